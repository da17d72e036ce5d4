//! Parses a request in the Query protocol, which flattens lists and maps into numbered names such as `Tag.1.Key`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use percent_encoding::percent_decode;

use super::{Fields, VALUES_MAX, Value};
use crate::error::Error;

/// The rest of a parameter's dotted name, and its value.
type Pair<'n, 'a> = (&'n str, Cow<'a, str>);

/// Parses the parameters of the URL's query and of a form in the body.
pub(crate) fn parse<'a>(query: &'a [u8], form: &'a [u8]) -> Result<Fields<'a>, Error> {
    let decoded = form_urlencoded::parse(query).chain(form_urlencoded::parse(form));
    let (names, values): (Vec<_>, Vec<_>) = decoded.take(VALUES_MAX + 1).unzip();
    if names.len() > VALUES_MAX {
        return Err(Error::invalid(format!("a request may have at most {VALUES_MAX} parameters")));
    }
    // The decoder replaces invalid UTF-8, which would silently change a message.
    if values.iter().any(|value| value.contains(char::REPLACEMENT_CHARACTER))
        && [query, form].iter().any(|encoded| percent_decode(encoded).decode_utf8().is_err())
    {
        return Err(Error::invalid("a parameter is not valid UTF-8"));
    }
    let pairs = names.iter().map(|name| &**name).zip(values);
    Ok(structure(pairs.filter(|(name, _)| name.len() <= NAME_BYTES_MAX).collect()))
}

fn structure<'a>(pairs: Vec<Pair<'_, 'a>>) -> Fields<'a> {
    let member = |(name, pairs): (&str, _)| {
        let (name, value) = match name {
            "AttributeName" => ("AttributeNames", list(pairs)),
            "MessageAttributeName" => ("MessageAttributeNames", list(pairs)),
            "MessageSystemAttributeName" => ("MessageSystemAttributeNames", list(pairs)),
            "TagKey" => ("TagKeys", list(pairs)),
            "AWSAccountId" => ("AWSAccountIds", list(pairs)),
            "ActionName" => ("Actions", list(pairs)),
            "Attribute" => ("Attributes", map(pairs, "Name")),
            "MessageAttribute" => ("MessageAttributes", map(pairs, "Name")),
            "MessageSystemAttribute" => ("MessageSystemAttributes", map(pairs, "Name")),
            "Tag" => ("Tags", map(pairs, "Key")),
            _ if name.ends_with("BatchRequestEntry") => ("Entries", list(pairs)),
            _ => return (Cow::Owned(name.to_owned()), value(pairs)),
        };
        (Cow::Borrowed(name), value)
    };
    Fields(group(pairs, first_segment).into_iter().map(member).collect())
}

fn value<'a>(mut pairs: Vec<Pair<'_, 'a>>) -> Value<'a> {
    match pairs.iter().position(|(rest, _)| rest.is_empty()) {
        Some(index) => Value::Text(pairs.swap_remove(index).1),
        None => Value::Fields(structure(pairs)),
    }
}

fn list<'a>(pairs: Vec<Pair<'_, 'a>>) -> Value<'a> {
    Value::List(elements(pairs).collect())
}

fn map<'a>(pairs: Vec<Pair<'_, 'a>>, key_name: &str) -> Value<'a> {
    let entry = |element| {
        let Value::Fields(Fields(mut members)) = element else { return None };
        let mut take = |name| Some(members.swap_remove(members.iter().position(|(key, _)| key == name)?).1);
        let Value::Text(key) = take(key_name)? else { return None };
        Some((key, take("Value").unwrap_or(Value::Text(Cow::Borrowed("")))))
    };
    elements(pairs).map(entry).collect::<Option<_>>().map_or(Value::Other, |entries| Value::Fields(Fields(entries)))
}

/// The elements of a list or map, in the order of their numbers. A single element needs no number.
fn elements<'a>(mut pairs: Vec<Pair<'_, 'a>>) -> impl Iterator<Item = Value<'a>> {
    // SDKs send an empty list as its bare name.
    pairs.retain(|(rest, value)| !rest.is_empty() || !value.is_empty());
    let numbered = group(pairs, |name| {
        let (number, rest) = first_segment(name);
        number.parse::<u64>().map_or((0, name), |number| (number, rest))
    });
    numbered.into_values().map(value)
}

fn group<'n, 'a, K: Ord>(
    pairs: Vec<Pair<'n, 'a>>,
    split: impl Fn(&'n str) -> (K, &'n str),
) -> BTreeMap<K, Vec<Pair<'n, 'a>>> {
    let mut groups: BTreeMap<K, Vec<_>> = BTreeMap::new();
    for (name, value) in pairs {
        let (key, rest) = split(name);
        groups.entry(key).or_default().push((rest, value));
    }
    groups
}

fn first_segment(name: &str) -> (&str, &str) {
    name.split_once('.').unwrap_or((name, ""))
}

/// No known parameter has a longer name, so others are ignored. This bounds the depth of the tree.
const NAME_BYTES_MAX: usize = 96;

#[cfg(test)]
mod tests {
    use super::parse;
    use crate::input::json;

    #[test]
    fn flattened_parameters_give_the_same_tree_as_json() {
        let entry = "SendMessageBatchRequestEntry";
        let form = format!(
            "{entry}.10.Id=c&{entry}.2.Id=a+%26&{entry}.2.MessageAttribute.1.Value.DataType=String&\
             {entry}.2.MessageAttribute.1.Name=x.y&Tag.1.Key=k&TagKey="
        );
        let json =
            br#"{"AttributeNames":["All"],"Entries":[{"Id":"a &","MessageAttributes":{"x.y":{"DataType":"String"}}},
            {"Id":"c"}],"Tags":{"k":""},"TagKeys":[]}"#;
        assert_eq!(parse(b"AttributeName=All", form.as_bytes()), json::parse(json));
    }

    #[test]
    fn invalid_utf8_is_rejected_but_a_replacement_character_is_kept() {
        assert!(parse(b"", b"MessageBody=%FF").is_err());
        assert_eq!(parse(b"", b"A=%EF%BF%BD").expect("valid").text("A"), Ok(Some("\u{fffd}")));
    }

    #[test]
    fn wide_and_deep_forms_are_bounded() {
        assert!(parse(b"", "a=b&".repeat(3000).as_bytes()).is_err());
        assert_eq!(parse(b"", "a.".repeat(100_000).as_bytes()), json::parse(b"{}"));
    }
}
