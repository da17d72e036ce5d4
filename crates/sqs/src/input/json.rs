//! Parses the body of a request in the JSON protocol.

use std::borrow::Cow;
use std::cell::Cell;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::{Fields, VALUES_MAX, Value};
use crate::error::Error;

/// Parses a JSON object. An empty body is treated as `{}`.
pub(crate) fn parse(body: &[u8]) -> Result<Fields<'_>, Error> {
    if body.is_empty() {
        return Ok(Fields::default());
    }
    let (mut reader, values) = (serde_json::Deserializer::from_slice(body), Cell::new(0));
    match Counted(&values).deserialize(&mut reader).and_then(|value| reader.end().map(|()| value)) {
        Ok(Value::Fields(fields)) => Ok(fields),
        Ok(_) => Err(Error::invalid("invalid request body: expected a JSON object")),
        Err(error) => Err(Error::invalid(format!("invalid request body: {error}"))),
    }
}

/// Builds a value, and counts it toward [`VALUES_MAX`]. `serde_json` limits the depth.
#[derive(Clone, Copy)]
struct Counted<'a>(&'a Cell<usize>);

impl<'de> DeserializeSeed<'de> for Counted<'_> {
    type Value = Value<'de>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value<'de>, D::Error> {
        if self.0.replace(self.0.get() + 1) == VALUES_MAX {
            return Err(de::Error::custom(format!("more than {VALUES_MAX} names and values")));
        }
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Counted<'_> {
    type Value = Value<'de>;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Value<'de>, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Value<'de>, E> {
        Ok(Value::Other)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Value<'de>, E> {
        Ok(Value::Other)
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value<'de>, E> {
        Ok(Value::Integer(number))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value<'de>, E> {
        Ok(i64::try_from(number).map_or(Value::Other, Value::Integer))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Value<'de>, E> {
        Ok(Value::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value<'de>, E> {
        Ok(Value::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Value<'de>, A::Error> {
        std::iter::from_fn(|| elements.next_element_seed(self).transpose()).collect::<Result<_, _>>().map(Value::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value<'de>, A::Error> {
        let mut fields = Vec::new();
        while let Some((Value::Text(name), value)) = entries.next_entry_seed(self, self)? {
            fields.push((name, value));
        }
        Ok(Value::Fields(Fields(fields)))
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn null_is_absent_and_a_wrong_type_is_invalid_only_when_it_is_read() {
        let fields = parse(br#"{"A":null,"B":"\u00e9","C":7,"D":true,"E":-1}"#).expect("valid");
        assert_eq!((fields.text("A"), fields.text("B")), (Ok(None), Ok(Some("é"))));
        assert_eq!(fields.number("C", 0..=7), Ok(Some(7)));
        assert!(fields.text("C").is_err() && fields.texts("D").is_err());
        assert!(fields.number("C", 0..=6).is_err() && fields.number("E", 0..=7).is_err());
    }

    #[test]
    fn malformed_wide_and_deep_bodies_are_rejected() {
        let wide = format!(r#"{{"A":[{}0]}}"#, "0,".repeat(3000));
        for bad in ["[]", "{", "{} {}", r#"{"A":"\ud800"}"#, &wide, &r#"{"A":"#.repeat(100_000)] {
            assert!(parse(bad.as_bytes()).is_err(), "{bad:.20}");
        }
    }
}
