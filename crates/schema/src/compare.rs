//! The compatibility check between two versions of a schema.
//!
//! The check is a proof search that fails closed. `case` collects the subschemas that a value of the old version
//! satisfies, and `prover` derives each keyword of the new version from them, splitting unions into cases as needed.
//! The other modules hold the rules for the keywords.

mod arrays;
mod assertions;
mod case;
mod conditions;
mod equality;
mod objects;
mod prover;
mod unions;

use self::prover::Prover;
use crate::error::{Incompatible, SchemaError, describe};
use crate::json::canonical;
use crate::outline::{Outline, parse_document, parse_effective};
use crate::stack::on_large_stack;

/// An allowed change to a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The documents are equal as JSON, or differ only in annotations.
    Same,
    /// The new version accepts what the old one did, except for payloads with a property that it did not declare.
    Widened,
}

/// Checks that `new` may follow `old`. Both documents must have compiled.
///
/// # Errors
///
/// The new version may reject a payload that the old one accepts, or it removes a property.
pub fn compare(old: &str, new: &str) -> Result<Change, Incompatible> {
    on_large_stack(|| {
        let invalid = |error: SchemaError| Incompatible::Unproven(error.0);
        let old_root = parse_effective(old).map_err(invalid)?;
        let new_root = parse_effective(new).map_err(invalid)?;
        let old = Outline::new(&old_root).map_err(invalid)?;
        let new = Outline::new(&new_root).map_err(invalid)?;
        if old.draft != new.draft {
            return Err(Incompatible::Unproven(describe("$schema", "", "names another draft")));
        }

        let essence = |outline: &Outline<'_>| canonical(&outline.without(|keyword, _| ANNOTATIONS.contains(&keyword)));
        if essence(&old) == essence(&new) {
            return Ok(Change::Same);
        }

        Prover::run(&old, &new).map(|()| Change::Widened)
    })
    .map_err(Incompatible::Unproven)?
}

/// Whether two documents are equal as JSON values, annotations included. Both must have compiled.
///
/// # Errors
///
/// A document cannot be parsed.
pub fn is_same_value(one: &str, other: &str) -> Result<bool, SchemaError> {
    if one == other {
        return Ok(true);
    }
    on_large_stack(|| Ok(canonical(&parse_document(one)?) == canonical(&parse_document(other)?)))
        .map_err(SchemaError)?
}

pub(crate) const ANNOTATIONS: [&str; 8] =
    ["title", "description", "examples", "$comment", "default", "deprecated", "readOnly", "writeOnly"];
