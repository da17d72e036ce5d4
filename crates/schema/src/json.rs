//! Parsing and comparing JSON values.
//!
//! `serde_json` checks the syntax, but this module builds the tree. `Value`'s own deserializer stops at 128 levels,
//! rounds numbers silently, and replaces an object whose key is its private `RawValue` marker with the JSON in that
//! member.

use std::fmt::Write;

use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use crate::number::{self, Rounding};

/// A parsed JSON text.
#[derive(Default)]
pub(crate) struct Parsed {
    pub(crate) value: Value,
    /// The deepest nesting of arrays and objects.
    pub(crate) depth: usize,
    pub(crate) key_bytes_max: usize,
    /// The byte offset of a member name that its object already had. The last value is kept.
    pub(crate) repeated_name: Option<usize>,
    pub(crate) rounded: Vec<Rounded>,
}

/// The numbers that lost digits, in a tree that has the shape of the value.
pub(crate) enum Rounded {
    Number(RoundedNumber),
    /// A child that is or contains such a number. The list is never empty.
    Child(Place, Vec<Rounded>),
}

pub(crate) struct RoundedNumber {
    pub(crate) offset: usize,
    pub(crate) value: f64,
    pub(crate) lost_fraction: bool,
}

/// The position of a child in its parent.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    Element(usize),
    Member(String),
}

impl Rounded {
    /// The byte offset of the first number.
    pub(crate) fn offset(&self) -> usize {
        match self {
            Self::Number(number) => number.offset,
            Self::Child(_, inside) => inside[0].offset(),
        }
    }
}

/// Parses one JSON text. The error is a predicate, for the caller to put a subject before.
pub(crate) fn parse(text: &str, depth_max: usize) -> Result<Parsed, String> {
    // Skipping a value does not recurse, and its errors quote no input.
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| format!("is not valid JSON: {error}"))?;
    let mut parser = Parser { text, offset: 0, depth_max, parsed: Parsed::default() };
    let value = parser.value(0)?;
    Ok(Parsed { value, ..parser.parsed })
}

/// Returns a text that two values share exactly if JSON Schema considers them equal.
pub(crate) fn canonical(value: &Value) -> String {
    let mut text = String::new();
    write_canonical(value, &mut text).expect("writing to a string cannot fail");
    text
}

/// Returns the elements of an array or the member values of an object.
pub(crate) fn children(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten().chain(value.as_object().into_iter().flat_map(Map::values))
}

/// Returns the members of an object, and nothing for any other value.
pub(crate) fn members(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(name, member)| (name.as_str(), member))
}

/// Estimates the memory of a value without its children, in units of 32 bytes.
pub(crate) fn own_size(value: &Value) -> usize {
    match value {
        Value::Object(map) => 20 + map.keys().map(|name| 1 + name.len() / 32).sum::<usize>(),
        Value::String(text) => 1 + text.len() / 32,
        _ => 1,
    }
}

/// Estimates the memory of a value, in units of 32 bytes.
pub(crate) fn size(value: &Value) -> usize {
    own_size(value) + children(value).map(size).sum::<usize>()
}

/// Appends a name to a JSON Pointer.
pub(crate) fn join(pointer: &str, name: &str) -> String {
    format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// Reads a text whose syntax is known to be valid.
struct Parser<'a> {
    text: &'a str,
    offset: usize,
    depth_max: usize,
    parsed: Parsed,
}

impl Parser<'_> {
    fn value(&mut self, depth: usize) -> Result<Value, String> {
        match self.peek() {
            Some(b'[' | b'{') if depth == self.depth_max => Err(format!("nests deeper than {depth} levels")),
            Some(b'[') => {
                self.open(depth);
                let mut elements = Vec::new();
                while !self.close() {
                    elements.push(self.child(depth, || Place::Element(elements.len()))?);
                }
                elements.shrink_to_fit();
                Ok(Value::Array(elements))
            }
            Some(b'{') => {
                self.open(depth);
                let mut members = Map::new();
                while !self.close() {
                    let start = self.offset;
                    let name = self.string()?;
                    self.parsed.key_bytes_max = self.parsed.key_bytes_max.max(name.len());

                    let member = self.child(depth, || Place::Member(name.clone()))?;
                    if members.insert(name, member).is_some() {
                        self.parsed.repeated_name.get_or_insert(start);
                    }
                }
                Ok(Value::Object(members))
            }
            Some(b'"') => self.string().map(Value::String),
            _ => self.literal(),
        }
    }

    fn child(&mut self, depth: usize, place: impl FnOnce() -> Place) -> Result<Value, String> {
        let mark = self.parsed.rounded.len();
        let value = self.value(depth + 1)?;

        if self.parsed.rounded.len() > mark {
            let inside = self.parsed.rounded.split_off(mark);
            self.parsed.rounded.push(Rounded::Child(place(), inside));
        }
        Ok(value)
    }

    /// Skips whitespace and separators, and returns the first byte of the next token.
    fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\r' | b'\n' | b',' | b':') = self.byte() {
            self.offset += 1;
        }
        self.byte()
    }

    fn byte(&self) -> Option<u8> {
        self.text.as_bytes().get(self.offset).copied()
    }

    fn open(&mut self, depth: usize) {
        self.offset += 1;
        self.parsed.depth = self.parsed.depth.max(depth + 1);
    }

    fn close(&mut self) -> bool {
        let closed = matches!(self.peek(), Some(b']' | b'}'));
        self.offset += usize::from(closed);
        closed
    }

    fn string(&mut self) -> Result<String, String> {
        let start = self.offset;
        let mut strings = serde_json::Deserializer::from_str(&self.text[start..]).into_iter();
        let string = strings.next().and_then(Result::ok);
        self.offset += strings.byte_offset();
        string.ok_or_else(|| format!("has an unpaired surrogate in the string at byte {start}"))
    }

    fn literal(&mut self) -> Result<Value, String> {
        let start = self.offset;
        while let Some(b'0'..=b'9' | b'a'..=b'z' | b'E' | b'+' | b'-' | b'.') = self.byte() {
            self.offset += 1;
        }
        Ok(match &self.text[start..self.offset] {
            "null" => Value::Null,
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            text => {
                let (number, rounding) = number::parse(text)
                    .ok_or_else(|| format!("has a number at byte {start} whose exponent is too large"))?;
                if rounding != Rounding::Exact
                    && let Some(value) = number.as_f64()
                {
                    let lost_fraction = rounding == Rounding::LostFraction;
                    self.parsed.rounded.push(Rounded::Number(RoundedNumber { offset: start, value, lost_fraction }));
                }
                Value::Number(number)
            }
        })
    }
}

fn write_canonical(value: &Value, text: &mut String) -> std::fmt::Result {
    match value {
        Value::Null | Value::Bool(_) => write!(text, "{value},"),
        Value::Number(number) => match number::whole(number) {
            Some(whole) => write!(text, "{whole},"),
            None => write!(text, "{number},"),
        },
        Value::String(string) => write!(text, "\"{}:{string}", string.len()),
        Value::Array(elements) => {
            write!(text, "[{}:", elements.len())?;
            elements.iter().try_for_each(|element| write_canonical(element, text))
        }
        Value::Object(members) => {
            write!(text, "{{{}:", members.len())?;
            members.iter().try_for_each(|(name, member)| {
                write!(text, "{}:{name}", name.len())?;
                write_canonical(member, text)
            })
        }
    }
}
