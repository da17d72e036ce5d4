//! The proof search: its memory, its budget, and the choice of a rule for each keyword.
//!
//! # Invariants
//!
//! A rule never concludes anything from a failed proof. Once the budget is spent, all results are discarded.

use std::collections::BTreeMap;
use std::ptr;
use std::rc::Rc;

use jsonschema::Draft;
use serde_json::Value;

use super::case::{Case, Kinds, Listed};
use crate::error::{Incompatible, describe, quote};
use crate::json::members;
use crate::outline::Outline;
use crate::pattern::Patterns;

/// The state of one comparison. In its methods, `old` is the premise and `new` the goal; a negation swaps the documents.
pub(super) struct Prover<'a> {
    pub(super) draft: Draft,
    /// The targets of the references in both documents.
    targets: BTreeMap<*const Value, &'a Value>,
    /// The values of each `enum` and `const` that has been read.
    pub(super) lists: BTreeMap<*const Value, Rc<Listed<'a>>>,
    patterns: Patterns,
    /// The property that last told two branches apart, and probably will again.
    pub(super) last_tag: Option<&'a str>,
    /// A claim in progress counts as proven. That is sound, because every cycle descends into a child value.
    claims: BTreeMap<Claim, Outcome<'a>>,
    /// The proven claims in order, so that a failure can retract those that may depend on it.
    trail: Vec<Claim>,
    depth: usize,
    steps: usize,
}

/// The relation to prove between old subschemas and a new one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// They are the same once references are resolved.
    Equal,
    /// The new one accepts every value that all the old ones accept.
    Covers,
    /// As `Covers`, but the new one may declare more optional properties, and may not remove any.
    Extends,
}

type Claim = (Vec<*const Value>, *const Value, Relation);
pub(super) type Outcome<'a, T = ()> = Result<T, Failure<'a>>;

/// A keyword of the new version that was not proven.
#[derive(Clone, Copy)]
pub(super) struct Failure<'a> {
    schema: &'a Value,
    keyword: &'a str,
    problem: &'static str,
    /// The property that the problem is about.
    pub(super) name: Option<&'a str>,
    /// False if the proof may have failed only for lack of a rule. It affects only the message.
    pub(super) is_breaking: bool,
}

impl<'a> Failure<'a> {
    pub(super) const fn breaking(schema: &'a Value, keyword: &'a str, problem: &'static str) -> Self {
        Self { schema, keyword, problem, name: None, is_breaking: true }
    }

    pub(super) const fn unproven(schema: &'a Value, keyword: &'a str, problem: &'static str) -> Self {
        Self { schema, keyword, problem, name: None, is_breaking: false }
    }

    pub(super) const fn about(self, name: &'a str) -> Self {
        Self { name: Some(name), ..self }
    }

    fn into_error(self, outline: &Outline<'_>) -> Incompatible {
        let found = outline.subschemas.iter().find(|(_, schema)| ptr::eq(**schema, self.schema));
        let mut text = describe(self.keyword, found.map_or("", |(pointer, _)| pointer), self.problem);
        if let Some(name) = self.name {
            text = format!("{text} {}", quote(name));
        }

        if self.is_breaking { Incompatible::Breaking(text) } else { Incompatible::Unproven(text) }
    }
}

impl<'a> Prover<'a> {
    /// Proves that one document extends another of the same draft.
    pub(super) fn run(old: &Outline<'a>, new: &Outline<'a>) -> Result<(), Incompatible> {
        let mut targets = BTreeMap::new();
        for outline in [old, new] {
            let schemas = outline.subschemas.values();
            targets.extend(schemas.filter_map(|schema| Some((ptr::from_ref(*schema), outline.target(schema)?))));
        }

        let mut prover = Self {
            draft: new.draft,
            targets,
            lists: BTreeMap::new(),
            patterns: Patterns::default(),
            last_tag: None,
            claims: BTreeMap::new(),
            trail: Vec::new(),
            depth: 0,
            steps: 0,
        };
        let outcome = prover.root(old.subschemas[""], new.subschemas[""]);

        if prover.steps > STEPS_MAX {
            return Err(Incompatible::Unproven("the versions are too complex to compare".to_owned()));
        }
        outcome.map_err(|failure| failure.into_error(new))
    }

    fn root(&mut self, old: &'a Value, new: &'a Value) -> Outcome<'a> {
        self.prove(&[old], new, Relation::Extends)?;

        // A subschema may become a map or unconstrained, but the root may not lose its properties that way.
        let old = self.case(&[old])?;
        let goal = self.case(&[new])?;
        match self.names_to_keep(&old, new)?.first() {
            Some(name) if goal.is_map() => Err(Failure::breaking(new, "properties", "no longer has").about(name)),
            _ => Ok(()),
        }
    }

    /// Proves a relation, or recalls the result.
    pub(super) fn prove(&mut self, old: &[&'a Value], new: &'a Value, relation: Relation) -> Outcome<'a> {
        self.spend(CLAIM_STEPS + old.len())?;
        let claim: Claim = (old.iter().copied().map(ptr::from_ref).collect(), new, relation);
        if let Some(outcome) = self.claims.get(&claim) {
            return *outcome;
        }

        let mark = self.trail.len();
        self.claims.insert(claim.clone(), Ok(()));
        self.trail.push(claim.clone());
        let outcome = self.nested(|prover| prover.search(old, new, relation));

        if outcome.is_err() {
            for dependent in self.trail.drain(mark..) {
                self.claims.remove(&dependent);
            }
            self.claims.insert(claim, outcome);
        }
        outcome
    }

    fn search(&mut self, old: &[&'a Value], new: &'a Value, relation: Relation) -> Outcome<'a> {
        if relation == Relation::Equal {
            return self.equal(old[0], new);
        }
        if old.iter().any(|old| self.is_equal(old, new)) {
            return Ok(());
        }

        let relation = if old.is_empty() { Relation::Covers } else { relation };
        let mut case = self.case(old)?;
        // If several subschemas describe a value, each of their successors has only some of its properties.
        case.keeps_properties = relation == Relation::Extends && old.len() == 1;

        self.by_cases(&case, new, relation)
    }

    /// Proves a subschema for a whole case, or else for each of the cases that it splits into.
    pub(super) fn by_cases(&mut self, old: &Case<'a>, new: &'a Value, relation: Relation) -> Outcome<'a> {
        let names = if old.keeps_properties { self.names_to_keep(old, new)? } else { Vec::new() };
        let Err(mut failure) = self.covers(old, new, relation, &names) else { return Ok(()) };

        let cases = if !old.unions.is_empty() {
            self.split_union(old, 0)?
        } else if !self.case(&[new])?.unions.is_empty() {
            self.split_values(old)?
        } else {
            Vec::new()
        };
        if cases.is_empty() {
            failure.is_breaking &= !old.has_opaque_keyword();
            return Err(failure);
        }

        for case in cases {
            self.nested(|prover| prover.by_cases(&case, new, relation))?;
        }
        Ok(())
    }

    /// Proves every keyword of a subschema, and that it still declares the properties in `names`.
    pub(super) fn covers(
        &mut self,
        old: &Case<'a>,
        new: &'a Value,
        relation: Relation,
        names: &[&'a str],
    ) -> Outcome<'a> {
        if old.kinds == Kinds::NONE {
            return Ok(());
        }

        let goal = self.case(&[new])?;
        let names = self.properties_remain(&goal, names)?;

        for (index, &part) in goal.parts.iter().enumerate() {
            require(part != false, Failure::breaking(part, "false", "rejects every value"))?;
            if old.parts.get(index).into_iter().chain(&old.parts).any(|before| self.is_equal(before, part)) {
                continue;
            }

            self.spend(members(part).count())?;
            for (keyword, _) in self.constraints(part) {
                self.spend(1 + old.parts.len())?;
                if old.kinds.overlaps(Kinds::checked_by(keyword)) {
                    self.nested(|prover| prover.keyword(old, part, keyword, relation, &names))?;
                }
            }
        }
        Ok(())
    }

    fn keyword(
        &mut self,
        old: &Case<'a>,
        new: &'a Value,
        keyword: &'a str,
        relation: Relation,
        names: &[&'a str],
    ) -> Outcome<'a> {
        match keyword {
            // The branches of `allOf` are parts of the goal. The others are proven with `if` and `contains`.
            "allOf" | "then" | "else" | "minContains" | "maxContains" => Ok(()),
            "anyOf" | "oneOf" => self.union(old, new, keyword, relation, names),
            "not" => self.negation(old, new),
            "if" => self.conditional(old, new, relation),
            "dependencies" | "dependentRequired" | "dependentSchemas" => self.dependencies(old, new, keyword, relation),
            "required" => self.required(old, new),
            "properties" => self.properties(old, new, relation),
            "patternProperties" => self.pattern_properties(old, new, relation),
            "additionalProperties" => self.additional_properties(old, new, relation),
            "propertyNames" => self.names(old, new),
            "items" | "prefixItems" | "additionalItems" => self.items(old, new, relation),
            "contains" => self.contains(old, new),
            "unevaluatedItems" | "unevaluatedProperties" => {
                Err(Failure::unproven(new, keyword, "requires its whole subschema to be unchanged"))
            }
            _ => self.assertion(old, new, keyword),
        }
    }

    /// Returns the keywords that can affect validation, except references.
    pub(super) fn constraints(&self, schema: &'a Value) -> impl Iterator<Item = (&'a str, &'a Value)> + use<'a> {
        let draft = self.draft;
        members(schema).filter(move |(keyword, _)| match *keyword {
            "id" | "definitions" => false,
            "contentEncoding" | "contentMediaType" | "contentSchema" if draft > Draft::Draft7 => false,
            _ => draft.is_known_keyword(keyword) && !keyword.starts_with('$'),
        })
    }

    pub(super) fn target(&self, schema: &Value) -> Option<&'a Value> {
        self.targets.get(&ptr::from_ref(schema)).copied()
    }

    /// Returns the target of a subschema that is nothing but a reference. Older drafts ignore a reference's siblings.
    pub(super) fn alias(&self, schema: &'a Value) -> Option<&'a Value> {
        let target = self.target(schema)?;
        (self.draft <= Draft::Draft7 || self.constraints(schema).next().is_none()).then_some(target)
    }

    pub(super) fn is_match(&mut self, source: &str, text: &str) -> Outcome<'a, bool> {
        self.spend(1 + (source.len() + text.len()) / 32)?;
        let Ok(pattern) = self.patterns.compile(source) else { return self.spend(STEPS_MAX).map(|()| false) };

        self.spend(pattern.steps(text))?;
        Ok(pattern.is_match(&text.into()))
    }

    /// Runs a step of a recursion, within the depth limit.
    pub(super) fn nested<T>(&mut self, work: impl FnOnce(&mut Self) -> Outcome<'a, T>) -> Outcome<'a, T> {
        self.spend(if self.depth < DEPTH_MAX { 1 } else { STEPS_MAX })?;

        self.depth += 1;
        let outcome = work(self);
        self.depth -= 1;
        outcome
    }

    pub(super) fn spend(&mut self, steps: usize) -> Outcome<'a> {
        self.steps = self.steps.saturating_add(steps);
        require(self.steps <= STEPS_MAX, Failure::unproven(&Value::Null, "$ref", "is too complex"))
    }
}

pub(super) fn require(condition: bool, failure: Failure<'_>) -> Outcome<'_> {
    if condition { Ok(()) } else { Err(failure) }
}

// A step is about one lookup, or 32 bytes of memory. Matching branches is quadratic, splitting unions is exponential, and
// two reference cycles of different lengths unroll to the product of their lengths.
const STEPS_MAX: usize = 1 << 22;
const CLAIM_STEPS: usize = 8;
const DEPTH_MAX: usize = 2048;
