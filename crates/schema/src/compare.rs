//! The compatibility check between two versions of a schema.
//!
//! The check is structural and fails closed: each keyword of the new version must follow from the old version by a
//! known rule. Dropping a keyword is allowed unless that changes the meaning of one that remains.

use std::collections::{BTreeSet, HashSet};

use jsonschema::Draft;
use serde_json::Value;

use crate::error::{Incompatible, SchemaError, describe, quote};
use crate::expansion::has_unevaluated;
use crate::json::{self, canonical, children, join, members};
use crate::number;
use crate::outline::{Outline, holds_subschemas, parse_document, subschemas_of};
use crate::stack::on_large_stack;

/// An allowed change to a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The documents are equal as JSON, or differ only in annotations.
    Same,
    /// The new version accepts what the old one did, except that it may constrain a new optional property.
    Widened,
}

/// Checks that `new` may follow `old`. Both documents must have compiled.
///
/// # Errors
///
/// The new version may reject a payload that the old one accepts, or it removes a property.
pub fn compare(old: &str, new: &str) -> Result<Change, Incompatible> {
    on_large_stack(|| {
        let invalid = |error: SchemaError| Incompatible(error.0);
        let (old_root, new_root) = (parse_document(old).map_err(invalid)?, parse_document(new).map_err(invalid)?);
        let (old, new) = (Outline::new(&old_root).map_err(invalid)?, Outline::new(&new_root).map_err(invalid)?);
        if old.draft != new.draft {
            return Err(Incompatible(describe("$schema", "", "cannot change")));
        }
        let essence = |outline: &Outline<'_>| canonical(&outline.without(|keyword, _| ANNOTATIONS.contains(&keyword)));
        if essence(&old) == essence(&new) {
            return Ok(Change::Same);
        }
        let mut check = Check { old, new, assumed: BTreeSet::new(), trail: Vec::new(), depth: 0, steps: 0 };
        let result = check.root(&old_root, &new_root);
        if check.steps > STEPS_MAX {
            return Err(Incompatible("the versions are too complex to compare".to_owned()));
        }
        result.map(|()| Change::Widened).map_err(|failure| failure.into_error())
    })
    .map_err(Incompatible)?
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

/// The relation to prove between an old and a new subschema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relation {
    /// They are the same once references are resolved.
    Equal,
    /// The new one accepts everything that the old one does.
    Covers,
    /// As `Covers`, but the new one may declare optional properties that the old one left unconstrained.
    Extends,
}

type Claim = (*const Value, *const Value, Relation);
type Outcome<'a> = Result<(), Failure<'a>>;

struct Failure<'a> {
    keyword: &'a str,
    problem: String,
    /// The path to the keyword's subschema, innermost segment first.
    path: Vec<&'a str>,
}

impl<'a> Failure<'a> {
    fn new(keyword: &'a str, problem: &str) -> Self {
        Self { keyword, problem: problem.to_owned(), path: Vec::new() }
    }

    fn inside(mut self, segment: &'a str) -> Self {
        self.path.push(segment);
        self
    }

    fn into_error(self) -> Incompatible {
        let pointer: String = self.path.iter().rev().map(|segment| join("", segment)).collect();
        Incompatible(describe(self.keyword, &pointer, &self.problem))
    }
}

struct Check<'a> {
    old: Outline<'a>,
    new: Outline<'a>,
    /// The claims that are proven or in progress. Assuming the latter is sound, because every cycle descends into a
    /// child.
    assumed: BTreeSet<Claim>,
    /// The same claims in order, so that a failure can retract those that may depend on it.
    trail: Vec<Claim>,
    depth: usize,
    steps: usize,
}

impl<'a> Check<'a> {
    fn root(&mut self, old: &'a Value, new: &'a Value) -> Outcome<'a> {
        // A subschema may become unconstrained, but the root may not lose its properties that way.
        if self.constraints(self.resolve(&self.new, new)).next().is_none() {
            self.properties_remain(self.resolve(&self.old, old), new)?;
        }
        self.prove(old, new, Relation::Extends)
    }

    fn prove(&mut self, old: &'a Value, new: &'a Value, relation: Relation) -> Outcome<'a> {
        self.spend(if self.depth < DEPTH_MAX { 1 } else { STEPS_MAX })?;
        let claim: Claim = (old, new, relation);
        if !self.assumed.insert(claim) {
            return Ok(());
        }
        let mark = self.trail.len();
        self.trail.push(claim);
        self.depth += 1;
        let outcome = self.subschema(old, new, relation);
        self.depth -= 1;
        if outcome.is_err() {
            for claim in self.trail.drain(mark..) {
                self.assumed.remove(&claim);
            }
        }
        outcome
    }

    fn subschema(&mut self, old: &'a Value, new: &'a Value, relation: Relation) -> Outcome<'a> {
        self.spend(own_cost(old) + own_cost(new))?;
        if let Some(target) = self.alias(&self.old, old) {
            return self.prove(target, new, relation);
        }
        if let Some(target) = self.alias(&self.new, new) {
            return self.prove(old, target, relation);
        }
        if relation == Relation::Equal {
            return self.equal(old, new);
        }
        if old == false {
            return Ok(());
        }
        require(new != false, "false", "rejects every value")?;
        if has_unevaluated(new) {
            let keyword =
                if new.get("unevaluatedItems").is_some() { "unevaluatedItems" } else { "unevaluatedProperties" };
            return self
                .equal(old, new)
                .map_err(|_| Failure::new(keyword, "requires its whole subschema to be unchanged"));
        }
        let constraints: Vec<_> = self.constraints(new).collect();
        if !constraints.is_empty() {
            self.properties_remain(old, new)?;
        }
        constraints.into_iter().try_for_each(|(keyword, value)| self.keyword(old, new, keyword, value, relation))
    }

    /// Proves that the old subschema implies one keyword of the new one.
    fn keyword(
        &mut self,
        old: &'a Value,
        new: &'a Value,
        keyword: &'a str,
        value: &'a Value,
        relation: Relation,
    ) -> Outcome<'a> {
        let before = old.get(keyword);
        if let Some(allowed) = assertion_follows(old, keyword, value, self.old.draft) {
            return require(allowed, keyword, if before.is_some() { "became stricter" } else { "was added" });
        }
        match keyword {
            "properties" => {
                members(value).try_for_each(|(name, property)| self.property(old, name, property, relation))
            }
            "additionalProperties" | "items" if !value.is_array() && !old[keyword].is_array() => {
                // These keywords apply to whatever their sibling leaves over.
                let sibling = if keyword == "items" { "prefixItems" } else { "patternProperties" };
                let is_comparable = old.get(sibling).is_none() || new.get(sibling).is_some();
                match before.filter(|_| is_comparable && value != false) {
                    Some(before) => self.prove(before, value, relation).map_err(|failure| failure.inside(keyword)),
                    None if is_comparable && old[keyword] == false => Ok(()),
                    None => self
                        .prove(&ANYTHING, value, Relation::Covers)
                        .map_err(|_| Failure::new(keyword, "became stricter")),
                }
            }
            "anyOf" | "allOf" => self.branches(old, keyword, value, relation),
            "contains" if old["minContains"].as_f64() == Some(0.0) && new.get("minContains").is_none() => {
                Err(Failure::new("minContains", "became stricter"))
            }
            _ if self.new.reference_keywords().contains(&keyword) => {
                let target = self.new.target(new).ok_or_else(|| Failure::new(keyword, "cannot be resolved"))?;
                match self.old.target(old) {
                    Some(before) => self.prove(before, target, relation),
                    None => self.prove(old, target, Relation::Covers),
                }
                .map_err(|failure| failure.inside(keyword))
            }
            _ => self.unchanged(keyword, before, value),
        }
    }

    fn property(&mut self, old: &'a Value, name: &'a str, property: &'a Value, relation: Relation) -> Outcome<'a> {
        let outcome = match (old["properties"].get(name), old.get("additionalProperties")) {
            (Some(before), _) => self.prove(before, property, relation),
            (None, _) if old.get("patternProperties").is_some() => self.prove(&ANYTHING, property, Relation::Covers),
            (None, Some(rest)) if rest == false || self.constraints(rest).next().is_some() => {
                self.spend(own_cost(rest))?;
                self.prove(rest, property, relation)
            }
            (None, _) if relation == Relation::Extends && !self.is_required(old, name)? => Ok(()),
            (None, _) => self.prove(&ANYTHING, property, Relation::Covers),
        };
        outcome.map_err(|failure| failure.inside(name).inside("properties"))
    }

    fn is_required(&mut self, schema: &Value, name: &str) -> Result<bool, Failure<'a>> {
        self.spend(own_cost(&schema["additionalProperties"]) + json::size(&schema["required"]))?;
        Ok(children(&schema["required"]).any(|required| required == name))
    }

    fn properties_remain(&self, old: &Value, new: &Value) -> Outcome<'a> {
        match members(&old["properties"]).find(|(name, _)| new["properties"].get(name).is_none()) {
            Some((name, _)) => Err(Failure::new("properties", &format!("no longer has {}", quote(name)))),
            None => Ok(()),
        }
    }

    /// Proves that each old `anyOf` branch is covered by a new one, or that each new `allOf` branch follows from an old
    /// one.
    fn branches(&mut self, old: &'a Value, keyword: &'a str, value: &'a Value, relation: Relation) -> Outcome<'a> {
        let (Some(before), Some(after)) = (old[keyword].as_array(), value.as_array()) else {
            return Err(Failure::new(keyword, "was added"));
        };
        let (all, candidates) = if keyword == "anyOf" { (before, after) } else { (after, before) };
        for (index, branch) in all.iter().enumerate() {
            let mut matches = |candidate, relation| {
                let (old, new) = if keyword == "anyOf" { (branch, candidate) } else { (candidate, branch) };
                self.prove(old, new, relation).is_ok()
            };
            // Only a branch that kept its position may gain properties; otherwise unrelated branches would match.
            let is_matched = candidates.get(index).is_some_and(|candidate| matches(candidate, relation))
                || candidates.iter().any(|candidate| matches(candidate, Relation::Covers));
            require(is_matched, keyword, &format!("became stricter in branch {index}"))?;
        }
        Ok(())
    }

    fn equal(&mut self, old: &'a Value, new: &'a Value) -> Outcome<'a> {
        if !(old.is_object() && new.is_object()) {
            return require(old == new, "type", "changed");
        }
        if let Some((keyword, _)) = self.constraints(old).find(|(keyword, _)| new.get(keyword).is_none()) {
            return Err(Failure::new(keyword, "was removed"));
        }
        for (keyword, value) in self.constraints(new).collect::<Vec<_>>() {
            if !self.new.reference_keywords().contains(&keyword) {
                self.unchanged(keyword, old.get(keyword), value)?;
            }
        }
        match (self.old.target(old), self.new.target(new)) {
            (Some(old), Some(new)) => self.prove(old, new, Relation::Equal),
            (old, new) => require(old.is_none() && new.is_none(), "$ref", "changed"),
        }
    }

    fn unchanged(&mut self, keyword: &'a str, before: Option<&'a Value>, after: &'a Value) -> Outcome<'a> {
        let before = before.ok_or_else(|| Failure::new(keyword, "was added"))?;
        let is_equal = if holds_subschemas(keyword) {
            let (before, after) = (subschemas_of(keyword, before), subschemas_of(keyword, after));
            before.len() == after.len()
                && before
                    .iter()
                    .zip(&after)
                    .all(|(old, new)| old.0 == new.0 && self.prove(old.1, new.1, Relation::Equal).is_ok())
        } else {
            canonical(before) == canonical(after)
        };
        require(is_equal, keyword, "changed; it can only stay the same or be dropped")
    }

    /// Returns the target of a subschema that is nothing but a reference. Older drafts ignore a reference's siblings.
    fn alias(&self, outline: &Outline<'a>, schema: &'a Value) -> Option<&'a Value> {
        let ignores_siblings = matches!(outline.draft, Draft::Draft4 | Draft::Draft6 | Draft::Draft7);
        outline.target(schema).filter(|_| ignores_siblings || self.constraints(schema).count() == 1)
    }

    fn resolve(&self, outline: &Outline<'a>, schema: &'a Value) -> &'a Value {
        std::iter::successors(Some(schema), |schema| self.alias(outline, schema))
            .take(DEPTH_MAX)
            .last()
            .unwrap_or(schema)
    }

    /// Returns the keywords that can affect validation.
    fn constraints(&self, schema: &'a Value) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
        let id = self.new.id_keyword();
        members(schema).filter(move |(keyword, _)| {
            *keyword != id && !ANNOTATIONS.contains(keyword) && !STRUCTURE.contains(keyword)
        })
    }

    fn spend(&mut self, steps: usize) -> Outcome<'a> {
        self.steps = self.steps.saturating_add(steps);
        require(self.steps <= STEPS_MAX, "$ref", "is too complex")
    }
}

/// Returns whether the old subschema implies a new keyword, or `None` if there is no rule for that keyword's values.
fn assertion_follows(old: &Value, keyword: &str, value: &Value, draft: Draft) -> Option<bool> {
    let before = &old[keyword];
    let numbers = before.as_number().zip(value.as_number());
    let order = numbers.and_then(|(before, after)| number::order(before, after));
    let set = |values: &Value| children(values).map(canonical).collect::<HashSet<_>>();
    let constant = |value: &Value| HashSet::from([canonical(value)]);
    Some(match keyword {
        "type" => {
            let after = type_names(value);
            let is_kept = |name: &&str| after.contains(name) || *name == "integer" && after.contains(&"number");
            !before.is_null() && type_names(before).iter().all(is_kept)
        }
        "enum" | "const" => {
            // Draft 4 has no `const`.
            let old_constant = old.get("const").filter(|_| draft != Draft::Draft4 || keyword == "const");
            let after = if keyword == "enum" { set(value) } else { constant(value) };
            old_constant
                .map(constant)
                .or_else(|| old.get("enum").map(set))
                .is_some_and(|before| before.is_subset(&after))
        }
        // In draft 4, the exclusive bounds are flags too.
        "uniqueItems" | "exclusiveMinimum" | "exclusiveMaximum" if value.is_boolean() => {
            value == false || before == true
        }
        "minLength" | "minItems" | "minProperties" if value.as_f64() == Some(0.0) => true,
        "minimum" | "exclusiveMinimum" | "minLength" | "minItems" | "minProperties" => {
            order.is_some_and(|order| order.is_ge())
        }
        "maximum" | "exclusiveMaximum" | "maxLength" | "maxItems" | "maxProperties" => {
            order.is_some_and(|order| order.is_le())
        }
        "multipleOf" => numbers.and_then(|(before, after)| number::is_multiple(before, after)) == Some(true),
        "required" => set(value).is_subset(&set(before)),
        _ => return None,
    })
}

fn type_names(types: &Value) -> Vec<&str> {
    children(types).chain([types]).filter_map(Value::as_str).collect()
}

/// Estimates the work of comparing a subschema's own keywords.
fn own_cost(schema: &Value) -> usize {
    let cost = |(keyword, value)| match keyword {
        "$defs" | "definitions" => 0,
        _ if holds_subschemas(keyword) => {
            members(value).map(|(name, _)| name.len() / 32).sum::<usize>() + children(value).count()
        }
        _ => json::size(value),
    };
    if schema.is_object() { members(schema).map(|member| 1 + cost(member)).sum() } else { json::size(schema) }
}

fn require<'a>(condition: bool, keyword: &'a str, problem: &str) -> Outcome<'a> {
    if condition { Ok(()) } else { Err(Failure::new(keyword, problem)) }
}

static ANYTHING: Value = Value::Bool(true);

pub(crate) const ANNOTATIONS: [&str; 8] =
    ["title", "description", "examples", "$comment", "default", "deprecated", "readOnly", "writeOnly"];

/// The keywords that matter only through references, which are resolved.
const STRUCTURE: [&str; 6] = ["$schema", "$defs", "definitions", "$anchor", "$dynamicAnchor", "$recursiveAnchor"];

// Matching branches is quadratic, and two reference cycles of different lengths unroll to the product of their lengths.
const STEPS_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 1024;
