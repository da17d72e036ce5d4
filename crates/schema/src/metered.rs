//! A view of the payload that charges the validator for every read.
//!
//! The library cannot be interrupted. Instead, once the budget is spent, all strings and containers appear empty, so
//! the validation ends quickly and its result is discarded. The budget counts steps rather than time, so all nodes
//! agree.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::HashSet;

use jsonschema::json::{Array, Json, Node, NodeIdentity, Object, SerdeJson, cmp};
use jsonschema::{JsonType, Keyword, ValidationError};
use serde_json::{Map, Number, Value};

use crate::json;
use crate::pattern::Width;

/// The limit on one validation.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    pub(crate) steps: usize,
    /// The charge for visiting an element or member. It covers the subschemas that never read it.
    pub(crate) steps_per_child: usize,
    /// The patterns that a member's name may be matched against.
    pub(crate) name_width: Width,
}

impl Budget {
    /// Runs `work` and returns its result, unless it exceeded the budget.
    pub(crate) fn run<T>(self, work: impl FnOnce() -> T) -> Option<T> {
        STEPS_LEFT.set(self.steps);
        STEPS_PER_CHILD.set(self.steps_per_child);
        NAME_WIDTH.set(self.name_width);
        ERRORS_LEFT.set(ERRORS_MAX);
        let result = work();
        (STEPS_LEFT.get() > 0).then_some(result)
    }
}

/// The JSON representation whose nodes are [`View`]s.
pub(crate) struct Metered;

impl Json for Metered {
    type Node<'a> = View<&'a Value>;
    type PreparedKey = String;
    type StringBuffer = ();

    const KEYS_PER_LOOKUP: usize = SerdeJson::KEYS_PER_LOOKUP;
    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>((): &mut (), string: &str, work: impl FnOnce(View<&Value>) -> T) -> T {
        work(View(&Value::from(string)))
    }
}

/// A part of the payload, or an iterator over parts.
#[derive(Clone, Copy)]
pub(crate) struct View<T>(pub(crate) T);

impl<'a> View<&'a Value> {
    fn read(&self) -> &'a Value {
        charge(1);
        self.0
    }

    fn canonical(&self) -> Option<String> {
        charge(1).then(|| json::canonical(self.0)).filter(|text| charge(text.len()))
    }
}

impl<'a> Node<'a, Metered> for View<&'a Value> {
    type Object = View<&'a Map<String, Value>>;
    type Array = View<&'a [Value]>;
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self::Object> {
        self.read().as_object().map(View)
    }

    fn as_array(&self) -> Option<Self::Array> {
        self.read().as_array().map(|elements| View(elements.as_slice()))
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        self.read().as_str().map(|text| Cow::Borrowed(if charge(text.len()) { text } else { "" }))
    }

    fn as_number(&self) -> Option<&'a Number> {
        self.read().as_number()
    }

    fn as_boolean(&self) -> Option<bool> {
        self.read().as_bool()
    }

    fn is_null(&self) -> bool {
        self.read().is_null()
    }

    fn json_type(&self) -> JsonType {
        JsonType::from(self.read())
    }

    fn equals_value(&self, expected: &Value) -> bool {
        self.json_type() == JsonType::from(expected)
            && charge(1)
            && charge(json::size(expected))
            && cmp::equal(self.0, expected)
    }

    /// The library calls this only to build an error. It gets no copy of the value. After [`ERRORS_MAX`] errors it gets no further
    /// reads, with which it would collect every error in every branch of a failed `anyOf`.
    fn to_value(&self) -> Cow<'a, Value> {
        ERRORS_LEFT.set(ERRORS_LEFT.get().saturating_sub(1));
        Cow::Owned(Value::Null)
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(std::ptr::from_ref(self.read()).addr()))
    }
}

impl<'a> Object<'a, Metered> for View<&'a Map<String, Value>> {
    type Node = View<&'a Value>;
    type MemberName = &'a str;
    type MembersIter = View<serde_json::map::Iter<'a>>;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn get(&self, key: &String) -> Option<Self::Node> {
        charge(1 + key.len() / 32).then(|| self.0.get(key))?.filter(|_| charge(STEPS_PER_CHILD.get())).map(View)
    }

    fn members(&self) -> Self::MembersIter {
        View(self.0.iter())
    }
}

impl<'a> Array<'a, Metered> for View<&'a [Value]> {
    type Node = View<&'a Value>;
    type ElementsIter = View<std::slice::Iter<'a, Value>>;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn elements(&self) -> Self::ElementsIter {
        View(self.0.iter())
    }

    /// The library's own hash collides for values such as `[[1], 2]` and `[[1, 2]]`, which makes its check quadratic.
    fn is_unique(&self) -> bool {
        let mut seen = HashSet::new();
        self.elements().all(|element| seen.insert(element.canonical()))
    }
}

impl<'a> Iterator for View<serde_json::map::Iter<'a>> {
    type Item = (&'a str, View<&'a Value>);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, member) = self.0.next()?;
        let steps = NAME_WIDTH.get().steps(name.len()).saturating_add(STEPS_PER_CHILD.get() + name.len());
        charge(steps).then_some((name, View(member)))
    }
}

impl<'a> Iterator for View<std::slice::Iter<'a, Value>> {
    type Item = View<&'a Value>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().filter(|_| charge(STEPS_PER_CHILD.get())).map(View)
    }
}

/// The `enum` keyword as a hash lookup. The library searches most lists linearly.
pub(crate) struct Enum {
    values: HashSet<String>,
    error: String,
}

impl Enum {
    pub(crate) fn new(values: &Value) -> Self {
        Self { values: json::children(values).map(json::canonical).collect(), error: crate::explain::one_of(values) }
    }
}

impl<'a> Keyword<'a, Metered> for Enum {
    fn validate(&self, value: View<&'a Value>) -> Result<(), ValidationError<'a>> {
        if self.is_valid(value) { Ok(()) } else { Err(ValidationError::custom(&self.error)) }
    }

    fn is_valid(&self, value: View<&'a Value>) -> bool {
        value.canonical().is_some_and(|text| self.values.contains(&text))
    }
}

/// Spends steps and returns whether the validation may go on reading.
pub(crate) fn charge(steps: usize) -> bool {
    if ERRORS_LEFT.get() == 0 {
        return false;
    }
    let left = STEPS_LEFT.get().saturating_sub(steps);
    STEPS_LEFT.set(left);
    left > 0
}

/// The error of a union, and that of its first branch.
const ERRORS_MAX: u8 = 2;

// The state is per thread because `Json::with_string_node` creates nodes without any context.
thread_local! {
    static STEPS_LEFT: Cell<usize> = const { Cell::new(0) };
    static STEPS_PER_CHILD: Cell<usize> = const { Cell::new(0) };
    static NAME_WIDTH: Cell<Width> = const { Cell::new(Width::ZERO) };
    static ERRORS_LEFT: Cell<u8> = const { Cell::new(ERRORS_MAX) };
}
