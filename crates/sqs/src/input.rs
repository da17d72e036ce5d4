//! The parameters of a request. Both protocols are parsed into one tree, which has the names and shapes of the JSON protocol.

pub(crate) mod json;
pub(crate) mod query;

use std::borrow::Cow;
use std::ops::RangeInclusive;

use crate::error::Error;
use crate::text::quoted;

/// Named values: the parameters of a request, the members of a structure, or the entries of a map.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Fields<'a>(Vec<(Cow<'a, str>, Value<'a>)>);

/// A value. Text is borrowed from the request unless it had escapes.
#[derive(Debug, PartialEq)]
enum Value<'a> {
    Null,
    Text(Cow<'a, str>),
    Integer(i64),
    List(Vec<Self>),
    Fields(Fields<'a>),
    /// A JSON value of a type that no parameter has.
    Other,
}

impl<'a> Fields<'a> {
    pub(crate) fn text(&self, name: &str) -> Result<Option<&str>, Error> {
        self.find(name).map(|value| value.text(name)).transpose()
    }

    /// A text that must be present and not empty.
    pub(crate) fn required(&self, name: &str) -> Result<&str, Error> {
        self.text(name)?.filter(|text| !text.is_empty()).ok_or_else(|| Error::missing(name))
    }

    pub(crate) fn number(&self, name: &str, range: RangeInclusive<u32>) -> Result<Option<u32>, Error> {
        let number = match self.find(name) {
            None => return Ok(None),
            Some(Value::Integer(number)) => u32::try_from(*number).ok(),
            Some(Value::Text(text)) => text.parse().ok(),
            Some(Value::Null | Value::List(_) | Value::Fields(_) | Value::Other) => None,
        };
        let invalid = || Error::invalid(format!("{name} must be an integer from {} to {}", range.start(), range.end()));
        number.filter(|number| range.contains(number)).map(Some).ok_or_else(invalid)
    }

    /// A list of texts; empty if absent.
    pub(crate) fn texts(&self, name: &str) -> Result<Vec<&str>, Error> {
        self.list(name)?.iter().map(|value| value.text(name)).collect()
    }

    /// A list of structures; empty if absent.
    pub(crate) fn structures(&self, name: &str) -> Result<Vec<&Self>, Error> {
        self.list(name)?.iter().map(|value| value.fields(name)).collect()
    }

    /// A map of texts; empty if absent.
    pub(crate) fn text_map(&self, name: &str) -> Result<Vec<(&str, &str)>, Error> {
        self.map(name)?.iter().map(|(key, value)| Ok((&**key, value.text(key)?))).collect()
    }

    /// A map of structures; empty if absent.
    pub(crate) fn structure_map(&self, name: &str) -> Result<Vec<(&str, &Self)>, Error> {
        self.map(name)?.iter().map(|(key, value)| Ok((&**key, value.fields(key)?))).collect()
    }

    fn list(&self, name: &str) -> Result<&[Value<'a>], Error> {
        match self.find(name) {
            None => Ok(&[]),
            Some(Value::List(values)) => Ok(values),
            // The Query protocol's form of an empty list.
            Some(Value::Text(text)) if text.is_empty() => Ok(&[]),
            Some(_) => Err(wrong_type(name, "a list")),
        }
    }

    fn map(&self, name: &str) -> Result<&[(Cow<'a, str>, Value<'a>)], Error> {
        self.find(name).map_or(Ok(&[]), |value| Ok(&value.fields(name)?.0))
    }

    fn find(&self, name: &str) -> Option<&Value<'a>> {
        self.0.iter().find(|(key, value)| key == name && !matches!(value, Value::Null)).map(|(_, value)| value)
    }
}

impl<'a> Value<'a> {
    fn text(&self, name: &str) -> Result<&str, Error> {
        let Self::Text(text) = self else { return Err(wrong_type(name, "a string")) };
        Ok(text)
    }

    fn fields(&self, name: &str) -> Result<&Fields<'a>, Error> {
        let Self::Fields(fields) = self else { return Err(wrong_type(name, "a structure or map")) };
        Ok(fields)
    }
}

fn wrong_type(name: &str, expected: &str) -> Error {
    Error::invalid(format!("invalid value for {}: expected {expected}", quoted(name)))
}

/// Bounds the memory of the tree. The largest valid request, a full batch with all attributes, has about 1,200 names and values.
const VALUES_MAX: usize = 2048;
