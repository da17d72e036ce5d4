//! Limits on the subschemas that apply to a single value once references are expanded.
//!
//! The step budget in `metered` can only stop a validation when it reads the payload. These limits bound the work
//! between two reads.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::error::SchemaError;
use crate::json::{self, members};
use crate::outline::{IN_PLACE, Outline, subschemas_of};

/// The subschemas that apply to one value.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Expansion {
    /// Their number, counting one that is reached by several paths once per path.
    pub(crate) count: usize,
    /// The length of their longest chain.
    pub(crate) depth: usize,
}

impl Expansion {
    /// Returns the largest expansion in a document.
    pub(crate) fn largest(outline: &Outline<'_>) -> Result<Self, SchemaError> {
        let mut expander = Expander { outline, known: BTreeMap::new() };
        let mut largest = Self::default();
        // The library keeps copies of some subtrees, at worst one for each enclosing level.
        let mut compiled_size = size_with_copies(outline.subschemas[""], 1);
        for (pointer, schema) in &outline.subschemas {
            let expansion = expander.expand(schema, 1).map_err(|problem| {
                let mut keywords = outline.reference_keywords().iter().chain(&IN_PLACE);
                let keyword = keywords.find(|keyword| schema.get(keyword).is_some()).unwrap_or(&"$ref");
                SchemaError::at(keyword, pointer, &problem)
            })?;
            largest = Self { count: largest.count.max(expansion.count), depth: largest.depth.max(expansion.depth) };
            if has_unevaluated(schema) {
                compiled_size += expansion.count * SUBSCHEMA_SIZE;
            }
        }
        if compiled_size > COMPILED_SIZE_MAX {
            return Err(SchemaError("document needs too much memory to compile; shorten or flatten it".to_owned()));
        }
        Ok(largest)
    }
}

/// Returns whether a schema has a keyword that depends on what all its other keywords evaluated.
pub(crate) fn has_unevaluated(schema: &Value) -> bool {
    schema.get("unevaluatedProperties").is_some() || schema.get("unevaluatedItems").is_some()
}

struct Expander<'a> {
    outline: &'a Outline<'a>,
    /// The results so far; `None` marks a subschema that is being expanded.
    known: BTreeMap<*const Value, Option<Expansion>>,
}

impl Expander<'_> {
    fn expand(&mut self, schema: &Value, level: usize) -> Result<Expansion, String> {
        let too_deep = || format!("chains more than {DEPTH_MAX} references and subschemas on one value");
        match self.known.get(&std::ptr::from_ref(schema)) {
            Some(Some(expansion)) => return Ok(*expansion),
            Some(None) => return Err("leads to a reference cycle that does not descend into a child value".to_owned()),
            None if level > DEPTH_MAX => return Err(too_deep()),
            None => self.known.insert(schema, None),
        };
        let mut children = Vec::from_iter(self.outline.target(schema));
        let mut total = Expansion { count: 1, depth: 1 };
        for (keyword, value) in members(schema) {
            if IN_PLACE.contains(&keyword) {
                children.extend(subschemas_of(keyword, value).into_iter().map(|(_, child)| child));
            }
            // A failure copies the value of these keywords, or reports one error for each name in it.
            if matches!(keyword, "not" | "required" | "dependentRequired" | "dependencies") {
                total.count += json::size(value) / SUBSCHEMA_SIZE;
            }
        }
        // To find what is unevaluated, the library evaluates the children again.
        let passes = if has_unevaluated(schema) { 2 } else { 1 };
        for child in children {
            let child = self.expand(child, level + 1)?;
            total = Expansion { count: total.count + passes * child.count, depth: total.depth.max(child.depth + 1) };
        }
        if total.depth > DEPTH_MAX {
            return Err(too_deep());
        }
        if total.count > COUNT_MAX {
            return Err(format!("is too costly: it applies more than {COUNT_MAX} subschemas to one value"));
        }
        self.known.insert(schema, Some(total));
        Ok(total)
    }
}

fn size_with_copies(value: &Value, level: usize) -> usize {
    level * json::own_size(value) + json::children(value).map(|child| size_with_copies(child, level + 1)).sum::<usize>()
}

const COUNT_MAX: usize = 4096;
const DEPTH_MAX: usize = 32;

// In the units of `json::size`: 2 KiB and 64 MiB.
pub(crate) const SUBSCHEMA_SIZE: usize = 64;
const COMPILED_SIZE_MAX: usize = 2 << 20;
