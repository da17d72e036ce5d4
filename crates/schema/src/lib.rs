//! JSON Schema for topics: compilation, validation and the compatibility check between versions.
//!
//! The `jsonschema` crate evaluates schemas. This crate bounds its stack, time and memory, because schemas and payloads
//! both come from clients: `outline` and `expansion` limit the shape of a schema, and `metered` limits one validation.

mod compare;
mod error;
mod expansion;
mod explain;
mod folding;
mod json;
mod lint;
mod metered;
mod number;
mod outline;
mod pattern;
mod precision;
mod schema;
mod stack;

pub use compare::{Change, compare, is_same_value};
pub use error::{Incompatible, SchemaError, Violation};
pub use folding::is_costly_to_fold;
pub use lint::warnings;
pub use outline::DOCUMENT_BYTES_MAX;
pub use schema::Schema;
