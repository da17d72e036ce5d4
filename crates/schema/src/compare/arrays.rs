//! The rules for the elements of an array.

use serde_json::Value;

use super::case::Case;
use super::prover::{Failure, Outcome, Prover, Relation};
use crate::outline::Items;

impl<'a> Prover<'a> {
    /// Proves each position of the longest prefix, and one more that stands for the rest.
    pub(super) fn items(&mut self, old: &Case<'a>, new: &'a Value, relation: Relation) -> Outcome<'a> {
        let before: Vec<_> = old.parts.iter().map(|part| Items::new(part, self.draft)).collect();
        let after = Items::new(new, self.draft);
        let longest = before.iter().map(|items| items.prefix.len()).fold(after.prefix.len(), usize::max);
        let length_max = old.all("maxItems").filter_map(Value::as_u64).min().unwrap_or(u64::MAX);

        for index in (0..=longest).take_while(|index| (*index as u64) < length_max) {
            let Some(element) = after.at(index) else { break };
            self.spend(before.len())?;

            let schemas: Vec<_> = before.iter().filter_map(|items| items.at(index)).collect();
            self.prove(&schemas, element, relation)?;
        }
        Ok(())
    }

    pub(super) fn contains(&mut self, old: &Case<'a>, new: &'a Value) -> Outcome<'a> {
        let has_counts = self.draft.is_known_keyword("minContains");
        let count = |schema: &Value, keyword| if has_counts { schema[keyword].as_f64() } else { None };
        let least = |schema| count(schema, "minContains").unwrap_or(1.0);
        let most = |schema| count(schema, "maxContains").unwrap_or(f64::INFINITY);

        // With a maximum, more matching elements can be too many.
        let relation = if most(new).is_finite() { Relation::Equal } else { Relation::Covers };
        for part in &old.parts {
            if let Some(before) = part.get("contains")
                && least(new) <= least(part)
                && most(new) >= most(part)
                && self.prove(&[before], &new["contains"], relation).is_ok()
            {
                return Ok(());
            }
        }
        Err(Failure::unproven(new, "contains", "may reject more values"))
    }
}
