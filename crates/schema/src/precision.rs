//! Finds a number in a payload whose rounding could change the result of a keyword that applies to it.
//!
//! Rounding keeps the order of numbers, so it can only change a comparison that ends in a tie, a division, or whether a
//! number is an integer. Every branch, condition and name pattern is assumed to apply.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use serde_json::Value;

use crate::json::{Place, Rounded, RoundedNumber, children, members};
use crate::metered::charge;
use crate::outline::{IN_PLACE, Items, Outline, subschemas_of};

/// The numeric checks of each subschema, starting with the root.
pub(crate) struct NumberChecks(Vec<Checks>);

/// The numeric checks of one subschema, and the indexes of the subschemas that it applies.
#[derive(Default)]
struct Checks {
    /// The bits of the numbers that a value is compared with, as floats.
    operands: BTreeSet<u64>,
    has_divisor: bool,
    needs_integer: bool,
    in_place: Vec<usize>,
    by_place: BTreeMap<Place, usize>,
    /// For the children that are not in `by_place`.
    other_children: Vec<usize>,
    all_children: Vec<usize>,
}

impl NumberChecks {
    pub(crate) fn new(outline: &Outline<'_>) -> Self {
        let indexes: BTreeMap<_, _> = outline.subschemas.values().copied().map(ptr::from_ref).zip(0..).collect();
        let index_of = |schema: &Value| indexes.get(&ptr::from_ref(schema)).copied();
        let mut all: Vec<_> =
            outline.subschemas.values().map(|schema| Checks::new(outline, schema, index_of)).collect();

        // The numbers inside a listed array or object are compared with the descendants of a value.
        for (index, schema) in outline.subschemas.values().enumerate() {
            let mut operands = BTreeSet::new();
            for child in listed_values(schema).flat_map(children) {
                collect_numbers(child, &mut operands);
            }

            if !operands.is_empty() {
                let descendants = all.len();
                all[index].all_children.push(descendants);
                all.push(Checks { operands, all_children: vec![descendants], ..Checks::default() });
            }
        }
        Self(all)
    }

    /// Returns the byte offset of the first number that cannot be checked exactly. Spends the step budget.
    pub(crate) fn first_inexact(&self, rounded: &[Rounded]) -> Option<usize> {
        self.search(vec![0], rounded)
    }

    fn search(&self, mut pending: Vec<usize>, rounded: &[Rounded]) -> Option<usize> {
        let mut applied = BTreeMap::new();
        while let Some(index) = pending.pop() {
            if charge(1) && applied.insert(index, &self.0[index]).is_none() {
                pending.extend(&self.0[index].in_place);
            }
        }

        rounded.iter().take_while(|_| !applied.is_empty() && charge(applied.len())).find_map(|entry| match entry {
            Rounded::Number(number) => applied.values().any(|checks| checks.depend_on(number)).then_some(number.offset),
            Rounded::Child(place, inside) => {
                self.search(applied.values().flat_map(|checks| checks.for_child(place)).collect(), inside)
            }
        })
    }
}

impl Checks {
    fn new(outline: &Outline<'_>, schema: &Value, index_of: impl Fn(&Value) -> Option<usize> + Copy) -> Self {
        let under = |keywords: &'static [&str]| {
            let present = members(schema).filter(move |(keyword, _)| keywords.contains(keyword));
            present.flat_map(|(keyword, value)| subschemas_of(keyword, value)).map(|(_, child)| child)
        };
        let has_type = |name: &str| schema["type"] == name || children(&schema["type"]).any(|listed| listed == name);
        let bounds = ["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum"].map(|keyword| &schema[keyword]);

        let items = Items::new(schema, outline.draft);
        let elements = items.prefix.iter().enumerate().map(|(index, child)| (Place::Element(index), child));
        let properties = members(&schema["properties"]).map(|(name, child)| (Place::Member(name.to_owned()), child));
        let others = under(&["additionalProperties", "unevaluatedProperties", "unevaluatedItems"]).chain(items.rest);

        Self {
            operands: listed_values(schema).chain(bounds).filter_map(Value::as_f64).map(f64::to_bits).collect(),
            has_divisor: schema.get("multipleOf").is_some(),
            needs_integer: has_type("integer") && !has_type("number"),
            in_place: under(&IN_PLACE).chain(outline.target(schema)).filter_map(index_of).collect(),
            by_place: elements.chain(properties).filter_map(|(place, child)| Some((place, index_of(child)?))).collect(),
            other_children: others.filter_map(index_of).collect(),
            all_children: under(&["patternProperties", "contains"]).filter_map(index_of).collect(),
        }
    }

    fn depend_on(&self, number: &RoundedNumber) -> bool {
        self.has_divisor
            || self.needs_integer && number.lost_fraction
            || self.operands.contains(&number.value.to_bits())
    }

    fn for_child(&self, place: &Place) -> impl Iterator<Item = usize> {
        let own = self.by_place.get(place).map_or(&self.other_children[..], std::slice::from_ref);
        own.iter().chain(&self.all_children).copied()
    }
}

fn listed_values(schema: &Value) -> impl Iterator<Item = &Value> {
    children(&schema["enum"]).chain(schema.get("const"))
}

fn collect_numbers(value: &Value, numbers: &mut BTreeSet<u64>) {
    numbers.extend(value.as_f64().map(f64::to_bits));
    for child in children(value) {
        collect_numbers(child, numbers);
    }
}
