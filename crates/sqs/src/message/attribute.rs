//! Message attributes: their rules, and the encoding over which their MD5 is computed.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, BufMut as _};
use md5::{Digest as _, Md5};

use crate::error::Error;
use crate::input::Fields;
use crate::text::{as_body, hex, is_clean, quoted};

/// A valid message attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attribute<'a> {
    pub(crate) name: &'a str,
    pub(crate) data_type: Cow<'a, str>,
    /// Text, unless the type is binary.
    pub(crate) value: Cow<'a, [u8]>,
}

impl<'a> Attribute<'a> {
    /// Validates an attribute. The error is the rule that it breaks.
    pub(crate) fn new(name: &'a str, data_type: Cow<'a, str>, value: Cow<'a, [u8]>) -> Result<Self, &'static str> {
        if !is_name(name) {
            return Err(
                "a name has 1 to 256 letters, digits, `_`, `-` or inner single dots, and no prefix AWS. or Amazon.",
            );
        }
        if data_type.chars().nth(NAME_CHARACTERS_MAX).is_some() || data_type.ends_with('.') || !is_clean(&data_type) {
            return Err(TYPE_RULE);
        }
        match base_type(&data_type) {
            "String" | "Number" | "Binary" if value.is_empty() => Err("its value must not be empty"),
            "String" if as_body(&value).is_none() => Err("its value has characters that are not allowed"),
            "Number" if !is_decimal(&value) => Err("its value must be a decimal number"),
            "String" | "Number" | "Binary" => Ok(Self { name, data_type, value }),
            _ => Err(TYPE_RULE),
        }
    }

    pub(crate) fn is_binary(&self) -> bool {
        base_type(&self.data_type) == "Binary"
    }

    /// The bytes that count toward the size of a message.
    pub(crate) fn size_bytes(&self) -> usize {
        self.name.len() + self.data_type.len() + self.value.len()
    }
}

/// Reads a map of attributes from a request, and sorts it by name.
pub(crate) fn parse<'a>(input: &'a Fields<'_>, parameter: &str) -> Result<Vec<Attribute<'a>>, Error> {
    let entries = input.structure_map(parameter)?;
    if entries.len() > ATTRIBUTES_MAX {
        return Err(Error::invalid(format!("a message may have at most {ATTRIBUTES_MAX} attributes")));
    }
    let attribute = |(name, fields): (&'a str, &'a Fields<'_>)| {
        let invalid = |rule| Error::invalid(format!("invalid message attribute {}: {rule}", quoted(name)));
        let data_type = fields.text("DataType")?.unwrap_or("");
        let value = if base_type(data_type) == "Binary" {
            let decoded = STANDARD.decode(fields.text("BinaryValue")?.unwrap_or(""));
            Cow::Owned(decoded.map_err(|_| invalid("its value must be base64"))?)
        } else {
            Cow::Borrowed(fields.text("StringValue")?.unwrap_or("").as_bytes())
        };
        Attribute::new(name, data_type.into(), value).map_err(invalid)
    };
    let mut attributes = entries.into_iter().map(attribute).collect::<Result<Vec<_>, _>>()?;
    attributes.sort_unstable_by_key(|attribute| attribute.name);
    match attributes.windows(2).find(|pair| pair[0].name == pair[1].name) {
        Some(pair) => Err(Error::invalid(format!("the message attribute {} is given twice", quoted(pair[0].name)))),
        None => Ok(attributes),
    }
}

/// The MD5 of attributes that are sorted by name; `None` if there are none.
pub(crate) fn md5(attributes: &[Attribute<'_>]) -> Option<String> {
    (!attributes.is_empty()).then(|| hex(&Md5::digest(encode(attributes))))
}

/// Encodes attributes as SQS defines it for their MD5.
pub(super) fn encode(attributes: &[Attribute<'_>]) -> Vec<u8> {
    fn put(bytes: &mut Vec<u8>, field: &[u8]) {
        bytes.put_u32(u32::try_from(field.len()).expect("requests and records are limited to a few MiB"));
        bytes.put_slice(field);
    }
    let mut bytes = Vec::with_capacity(attributes.iter().map(|attribute| attribute.size_bytes() + 13).sum());
    for attribute in attributes {
        put(&mut bytes, attribute.name.as_bytes());
        put(&mut bytes, attribute.data_type.as_bytes());
        bytes.put_u8(if attribute.is_binary() { 2 } else { 1 });
        put(&mut bytes, &attribute.value);
    }
    bytes
}

/// The inverse of [`encode`]; `None` if the bytes are not valid attributes.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Vec<Attribute<'_>>> {
    fn take<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
        let length = usize::try_from(bytes.try_get_u32().ok()?).ok()?;
        bytes.split_off(..length)
    }
    let mut attributes = Vec::new();
    while !bytes.is_empty() && attributes.len() < ATTRIBUTES_MAX {
        let (name, data_type) = (str::from_utf8(take(&mut bytes)?).ok()?, str::from_utf8(take(&mut bytes)?).ok()?);
        bytes.try_get_u8().ok()?;
        attributes.push(Attribute::new(name, data_type.into(), take(&mut bytes)?.into()).ok()?);
    }
    bytes.is_empty().then_some(attributes)
}

fn base_type(data_type: &str) -> &str {
    data_type.split_once('.').map_or(data_type, |(base, _)| base)
}

fn is_name(name: &str) -> bool {
    let is_part =
        |part: &str| !part.is_empty() && part.chars().all(|it| it.is_alphanumeric() || matches!(it, '_' | '-'));
    let is_reserved = |(first, _): (&str, _)| first.eq_ignore_ascii_case("aws") || first.eq_ignore_ascii_case("amazon");
    name.chars().nth(NAME_CHARACTERS_MAX).is_none()
        && name.split('.').all(is_part)
        && !name.split_once('.').is_some_and(is_reserved)
}

fn is_decimal(value: &[u8]) -> bool {
    // The parser alone would also accept `inf` and `NaN`.
    value.iter().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte))
        && str::from_utf8(value).is_ok_and(|text| text.parse::<f64>().is_ok())
}

pub(super) const ATTRIBUTES_MAX: usize = 10;
/// The limit on a name, and on a type.
const NAME_CHARACTERS_MAX: usize = 256;
const TYPE_RULE: &str =
    "its type must be String, Number or Binary, with an optional .suffix, in at most 256 characters";

#[cfg(test)]
mod tests {
    use super::{Attribute, md5, parse};
    use crate::input::json;

    #[test]
    fn the_md5_matches_that_of_amazon() {
        let input = json::parse(br#"{"A":{"timestamp":{"DataType":"Number","StringValue":"1493147359900"}}}"#);
        let input = input.expect("valid");
        assert_eq!(md5(&parse(&input, "A").expect("valid")).as_deref(), Some("235c5c510d26fb653d073faed50ae77c"));
    }

    #[test]
    fn names_types_and_values_follow_the_rules() {
        let is_valid =
            |name, kind: &str, value: &str| Attribute::new(name, kind.into(), value.as_bytes().into()).is_ok();
        let (longest, too_long) = ("ß".repeat(256), "a".repeat(257));
        for name in ["a.1ø-_", "aws", "awsome.a", &longest] {
            assert!(is_valid(name, "String", "x"), "{name}");
        }
        for name in ["", ".a", "a.", "a..b", "aWs.a", "AMAZON.a", "a b", "§", &too_long] {
            assert!(!is_valid(name, "String", "x"), "{name}");
        }
        assert!(is_valid("a", "Number.float", "-1.50e3") && is_valid("a", "Binary.gif", "\0"));
        for (kind, value) in [("Text", "x"), ("Strings", "x"), ("String", ""), ("String", "\0"), ("Number", "inf")] {
            assert!(!is_valid("a", kind, value), "{kind} {value:?}");
        }
    }
}
