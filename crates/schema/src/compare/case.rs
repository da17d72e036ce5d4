//! The facts that are known about a value, and their division into cases.

use std::collections::BTreeMap;
use std::ptr;
use std::rc::Rc;

use jsonschema::Draft;
use serde_json::Value;

use super::prover::{Outcome, Prover};
use crate::json::{canonical, children, members};

/// The values that satisfy all of some subschemas. Each field is a necessary condition, so ignoring one is sound.
#[derive(Clone)]
pub(super) struct Case<'a> {
    /// The subschemas, with their references and `allOf` expanded.
    pub(super) parts: Vec<&'a Value>,
    /// The unions of the parts for which no branch has been chosen.
    pub(super) unions: Vec<Union<'a>>,
    /// The other unions, each with its chosen branch.
    choices: Vec<(Union<'a>, &'a Value)>,
    pub(super) kinds: Kinds,
    /// The shortest `enum` or `const` of the parts.
    pub(super) listed: Option<Rc<Listed<'a>>>,
    /// Whether the goal must declare all the properties that the parts declare.
    pub(super) keeps_properties: bool,
}

/// An `anyOf`, or a `oneOf` if it is exclusive.
#[derive(Clone, Copy)]
pub(super) struct Union<'a> {
    pub(super) branches: &'a [Value],
    is_exclusive: bool,
}

/// The values of an `enum` or `const`.
pub(super) struct Listed<'a> {
    /// The values by their canonical text.
    pub(super) values: BTreeMap<String, &'a Value>,
    kinds: Kinds,
}

/// A set of JSON types, in which integers are apart from other numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Kinds(u8);

impl<'a> Case<'a> {
    /// Returns the values that the parts have for a keyword.
    pub(super) fn all(&self, keyword: &str) -> impl Iterator<Item = &'a Value> {
        self.parts.iter().filter_map(move |part| part.get(keyword))
    }

    pub(super) fn has(&self, keyword: &str) -> bool {
        self.all(keyword).next().is_some()
    }

    /// Returns the branches that were not chosen.
    pub(super) fn other_branches(&self) -> impl Iterator<Item = &'a Value> {
        self.choices.iter().flat_map(|(union, chosen)| union.except(chosen))
    }

    /// Returns the subschemas that the values are known to violate.
    pub(super) fn violated(&self) -> impl Iterator<Item = &'a Value> {
        let exclusive = self.choices.iter().filter(|(union, _)| union.is_exclusive);
        self.all("not").chain(exclusive.flat_map(|(union, chosen)| union.except(chosen)))
    }

    /// Whether the case is unconstrained, or treats all the members of an object alike.
    pub(super) fn is_map(&self) -> bool {
        self.parts.is_empty() || self.has("additionalProperties") && !self.has("properties") && self.unions.is_empty()
    }

    /// Whether a keyword may exclude values in a way that the rules for other keywords do not see.
    pub(super) fn has_opaque_keyword(&self) -> bool {
        OPAQUE.iter().any(|keyword| self.has(keyword))
    }

    /// The steps that a copy costs.
    fn size(&self) -> usize {
        8 + self.parts.len() + self.unions.len() + self.choices.len()
    }
}

impl<'a> Union<'a> {
    fn except(self, chosen: &Value) -> impl Iterator<Item = &'a Value> {
        self.branches.iter().filter(move |branch| !ptr::eq(*branch, chosen))
    }
}

impl Kinds {
    pub(super) const NONE: Self = Self(0);
    const NULL: Self = Self(1);
    const BOOLEAN: Self = Self(2);
    const INTEGER: Self = Self(4);
    pub(super) const FRACTION: Self = Self(8);
    pub(super) const STRING: Self = Self(16);
    pub(super) const ARRAY: Self = Self(32);
    pub(super) const OBJECT: Self = Self(64);
    pub(super) const NUMBER: Self = Self::INTEGER.or(Self::FRACTION);
    const ALL: Self = Self(127);

    /// Reads the value of `type`.
    pub(super) fn from_type(types: &Value) -> Self {
        let kind = |name| match name {
            "null" => Self::NULL,
            "boolean" => Self::BOOLEAN,
            "integer" => Self::INTEGER,
            "number" => Self::NUMBER,
            "string" => Self::STRING,
            "array" => Self::ARRAY,
            _ => Self::OBJECT,
        };
        children(types).chain([types]).filter_map(Value::as_str).map(kind).fold(Self::NONE, Self::or)
    }

    /// The kinds of the values that equal this one. In draft 4, `1.0` equals `1` but is not an integer.
    fn from_value(value: &Value, draft: Draft) -> Self {
        match value {
            Value::Null => Self::NULL,
            Value::Bool(_) => Self::BOOLEAN,
            Value::Number(_) if draft == Draft::Draft4 => Self::NUMBER,
            Value::Number(number) if number.as_f64().is_some_and(|float| float.fract() == 0.0) => Self::INTEGER,
            Value::Number(_) => Self::FRACTION,
            Value::String(_) => Self::STRING,
            Value::Array(_) => Self::ARRAY,
            Value::Object(_) => Self::OBJECT,
        }
    }

    /// The kinds that a keyword can reject.
    pub(super) fn checked_by(keyword: &str) -> Self {
        match keyword {
            "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => Self::NUMBER,
            "minLength" | "maxLength" | "pattern" | "format" | "contentEncoding" | "contentMediaType" => Self::STRING,
            "items" | "contains" => Self::ARRAY,
            "properties" | "propertyNames" | "required" => Self::OBJECT,
            _ if keyword.ends_with("Items") => Self::ARRAY,
            _ if keyword.ends_with("Properties") || keyword.starts_with("dependen") => Self::OBJECT,
            _ => Self::ALL,
        }
    }

    pub(super) const fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.and(other) != Self::NONE
    }

    pub(super) fn is_within(self, other: Self) -> bool {
        self.and(other) == self
    }
}

impl<'a> Prover<'a> {
    pub(super) fn case(&mut self, schemas: &[&'a Value]) -> Outcome<'a, Case<'a>> {
        let mut case = Case {
            parts: Vec::new(),
            unions: Vec::new(),
            choices: Vec::new(),
            kinds: Kinds::ALL,
            listed: None,
            keeps_properties: false,
        };
        for schema in schemas {
            self.add(&mut case, schema)?;
        }
        Ok(case)
    }

    /// Returns the part of a case that also satisfies some subschemas.
    pub(super) fn narrow(&mut self, case: &Case<'a>, schemas: &[&'a Value]) -> Outcome<'a, Case<'a>> {
        self.spend(case.size())?;

        let mut case = case.clone();
        for schema in schemas {
            self.add(&mut case, schema)?;
        }
        Ok(case)
    }

    /// Returns one case for each branch of a union.
    pub(super) fn split_union(&mut self, case: &Case<'a>, index: usize) -> Outcome<'a, Vec<Case<'a>>> {
        let mut cases = Vec::new();
        for branch in case.unions[index].branches {
            let mut chosen = self.narrow(case, &[branch])?;
            chosen.choices.push((chosen.unions.remove(index), branch));
            cases.push(chosen);
        }
        Ok(cases)
    }

    /// Returns one case for each kind, or else for each value, or none if the case cannot be split.
    pub(super) fn split_values(&mut self, case: &Case<'a>) -> Outcome<'a, Vec<Case<'a>>> {
        let mut cases = Vec::new();
        if case.kinds.0.count_ones() > 1 {
            for kinds in (0..u8::BITS).map(|bit| Kinds(1 << bit)).filter(|kind| kind.overlaps(case.kinds)) {
                cases.push(Case { kinds, ..self.narrow(case, &[])? });
            }
        } else if let Some(values) = self.values(case, Kinds::ALL)?
            && values.len() > 1
        {
            for value in values {
                cases.push(Case { listed: Some(self.list("const", value)), ..self.narrow(case, &[])? });
            }
        }
        Ok(cases)
    }

    /// Returns the values of some kinds that a case may have, if they are finite.
    pub(super) fn values(&mut self, case: &Case<'a>, kinds: Kinds) -> Outcome<'a, Option<Vec<&'a Value>>> {
        let kinds = kinds.and(case.kinds);
        let mut values: Vec<&Value> = match &case.listed {
            Some(listed) => {
                self.spend(listed.values.keys().map(|text| 1 + text.len() / 8).sum())?;
                listed.values.values().copied().collect()
            }
            None if kinds.is_within(Kinds::NULL.or(Kinds::BOOLEAN)) => LITERALS.iter().collect(),
            None => return Ok(None),
        };

        values.retain(|value| Kinds::from_value(value, self.draft).overlaps(kinds));
        Ok(Some(values))
    }

    /// Reads the value of `enum` or `const`.
    pub(super) fn list(&mut self, keyword: &str, value: &'a Value) -> Rc<Listed<'a>> {
        let draft = self.draft;
        let read = || {
            let values = if keyword == "enum" { children(value).collect() } else { vec![value] };
            let kinds = values.iter().map(|value| Kinds::from_value(value, draft)).fold(Kinds::NONE, Kinds::or);
            Rc::new(Listed { values: values.into_iter().map(|value| (canonical(value), value)).collect(), kinds })
        };
        Rc::clone(self.lists.entry(value).or_insert_with(read))
    }

    fn add(&mut self, case: &mut Case<'a>, schema: &'a Value) -> Outcome<'a> {
        self.spend(1 + members(schema).count() + case.parts.len() / 32)?;
        if let Some(target) = self.alias(schema) {
            return self.nested(|prover| prover.add(case, target));
        }

        let is_unconstrained = schema != false && self.constraints(schema).next().is_none();
        if is_unconstrained || case.parts.iter().any(|part| ptr::eq(*part, schema)) {
            return Ok(());
        }

        case.parts.push(schema);
        if schema == false {
            case.kinds = Kinds::NONE;
        }
        for (keyword, value) in self.constraints(schema) {
            match (keyword, value) {
                ("type", _) => case.kinds = case.kinds.and(Kinds::from_type(value)),
                ("anyOf" | "oneOf", Value::Array(branches)) => {
                    case.unions.push(Union { branches, is_exclusive: keyword == "oneOf" });
                }
                ("enum" | "const", _) => {
                    let listed = self.list(keyword, value);
                    case.kinds = case.kinds.and(listed.kinds);
                    case.listed = case.listed.take().into_iter().chain([listed]).min_by_key(|list| list.values.len());
                }
                _ => {}
            }
        }

        for part in children(&schema["allOf"]).chain(self.target(schema)) {
            self.nested(|prover| prover.add(case, part))?;
        }
        Ok(())
    }
}

static LITERALS: [Value; 3] = [Value::Null, Value::Bool(false), Value::Bool(true)];

const OPAQUE: [&str; 13] = [
    "pattern",
    "format",
    "multipleOf",
    "not",
    "if",
    "contains",
    "propertyNames",
    "patternProperties",
    "dependencies",
    "dependentRequired",
    "dependentSchemas",
    "unevaluatedItems",
    "unevaluatedProperties",
];
