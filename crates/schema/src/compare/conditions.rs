//! The rules for `if`, and for the keywords that depend on the presence of a property.

use serde_json::Value;

use super::case::Case;
use super::prover::{Failure, Outcome, Prover, Relation, require};
use crate::json::{self, children, members};

impl<'a> Prover<'a> {
    pub(super) fn conditional(&mut self, old: &Case<'a>, new: &'a Value, relation: Relation) -> Outcome<'a> {
        let condition = &new["if"];
        let mut earlier = old.parts.clone();
        earlier.retain(|part| part.get("if").is_some_and(|before| self.is_equal(before, condition)));

        for keyword in ["then", "else"] {
            let Some(consequence) = new.get(keyword) else { continue };
            if keyword == "then" && self.is_disjoint(old, condition)? {
                continue;
            }

            let before: Vec<_> = earlier.iter().filter_map(|part| part.get(keyword)).collect();
            self.consequence(old, &before, consequence, relation)?;
        }
        Ok(())
    }

    pub(super) fn dependencies(
        &mut self,
        old: &Case<'a>,
        new: &'a Value,
        keyword: &'a str,
        relation: Relation,
    ) -> Outcome<'a> {
        for (trigger, dependency) in members(&new[keyword]) {
            if self.member(&old.parts, trigger)?.iter().any(|schema| *schema == false) {
                continue;
            }

            let before: Vec<_> = old.all(keyword).filter_map(|dependencies| dependencies.get(trigger)).collect();
            if !dependency.is_array() {
                self.consequence(old, &before, dependency, relation)?;
                continue;
            }

            for name in children(dependency).filter_map(Value::as_str) {
                self.spend(before.iter().copied().map(json::size).sum())?;
                let was_listed =
                    before.iter().filter_map(|list| list.as_array()).flatten().any(|listed| listed == name);
                let failure = Failure::unproven(new, keyword, "now requires").about(name);
                require(was_listed || self.requires(old, name)?, failure)?;
            }
        }
        Ok(())
    }

    /// Proves a conditional subschema from those that applied under the same condition.
    fn consequence(&mut self, old: &Case<'a>, before: &[&'a Value], new: &'a Value, relation: Relation) -> Outcome<'a> {
        let relation = if before.is_empty() { Relation::Covers } else { relation };
        let mut case = self.narrow(old, before)?;
        case.keeps_properties = false;

        self.by_cases(&case, new, relation).map_err(|mut failure| {
            failure.is_breaking = false;
            failure
        })
    }
}
