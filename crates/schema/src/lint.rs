//! Finds the parts of a valid schema that check nothing, and refuses those that were clearly meant to.

use std::collections::{BTreeMap, BTreeSet};

use jsonschema::Draft;
use serde_json::{Value, json};

use crate::compare::ANNOTATIONS;
use crate::error::{SchemaError, describe, quote};
use crate::json::{members, parse};
use crate::metered::Metered;
use crate::outline::{DEPTH_MAX, Outline, VALIDATE_FORMATS, parse_document};
use crate::stack::on_large_stack;

/// Describes the first ten keywords and formats that validation ignores. An invalid document has no warnings.
#[must_use]
pub fn warnings(document: &str) -> Vec<String> {
    let lint = || Some(ignored_parts(&Outline::new(&parse_document(document).ok()?).ok()?));
    on_large_stack(lint).ok().flatten().unwrap_or_default()
}

/// Refuses a repeated name, and an unknown keyword that resembles a check. Either would let invalid messages pass.
pub(crate) fn check_mistakes(document: &str, outline: &Outline<'_>) -> Result<(), SchemaError> {
    if let Some(offset) = parse(document, DEPTH_MAX).ok().and_then(|parsed| parsed.repeated_name) {
        return Err(SchemaError(format!("it repeats a member name at byte {offset}; remove one of the two")));
    }

    for (keyword, pointer) in unknown_keywords(outline) {
        let Some(check) = CHECKS.iter().find(|check| resembles(keyword, check)) else { continue };
        let remedy = if *check == keyword {
            "name a draft that has it in '$schema'".to_owned()
        } else {
            format!("write {}", quote(check))
        };
        let problem = format!("would check nothing; {remedy}, or start it with 'x-' if it is a note");
        return Err(SchemaError::at(keyword, pointer, &problem));
    }
    Ok(())
}

/// Whether two keywords differ only in case and by one typo.
fn resembles(keyword: &str, check: &str) -> bool {
    keyword.len().abs_diff(check.len()) <= 1
        && strsim::osa_distance(&keyword.to_lowercase(), &check.to_lowercase()) <= 1
}

fn ignored_parts(outline: &Outline<'_>) -> Vec<String> {
    let unknown =
        |(keyword, pointer)| describe(keyword, pointer, "is an unknown keyword in this schema's draft, and is ignored");

    let mut formats = BTreeMap::new();
    let ineffective = keywords(outline).filter_map(|(keyword, pointer, value)| match (keyword, value.as_str()) {
        (VALIDATE_FORMATS, _) if !(pointer.is_empty() && value.is_boolean()) => {
            Some(describe(keyword, pointer, "is ignored: it must be true or false, at the root"))
        }
        ("format", Some(name)) if !*formats.entry(name).or_insert_with(|| is_known_format(outline.draft, name)) => {
            Some(describe(keyword, pointer, &format!("is ignored: {} is an unknown format", quote(name))))
        }
        _ => None,
    });
    unknown_keywords(outline).map(unknown).chain(ineffective).take(WARNINGS_MAX).collect()
}

/// Each keyword of each subschema, with the subschema's JSON Pointer and the keyword's value.
fn keywords<'a>(outline: &'a Outline<'_>) -> impl Iterator<Item = (&'a str, &'a str, &'a Value)> {
    let subschemas = outline.subschemas.iter();
    subschemas
        .flat_map(|(pointer, schema)| members(schema).map(move |(keyword, value)| (keyword, pointer.as_str(), value)))
}

/// A member of the root that holds the target of a reference is no keyword.
fn unknown_keywords<'a>(outline: &'a Outline<'_>) -> impl Iterator<Item = (&'a str, &'a str)> {
    let containers: BTreeSet<_> = outline.embedded.iter().filter_map(|pointer| pointer.split('/').nth(1)).collect();
    keywords(outline).map(|(keyword, pointer, _)| (keyword, pointer)).filter(move |(keyword, pointer)| {
        !(is_known_keyword(outline.draft, keyword) || pointer.is_empty() && containers.contains(keyword))
    })
}

/// References reach `$defs` in every draft, and `x-` is the customary prefix of a deliberate extension. pydantic
/// writes `discriminator` for every tagged union.
fn is_known_keyword(draft: Draft, keyword: &str) -> bool {
    draft.is_known_keyword(keyword)
        || ANNOTATIONS.contains(&keyword)
        || matches!(keyword, "$defs" | "$vocabulary" | "discriminator")
        || keyword.starts_with("x-")
}

pub(crate) fn is_known_format(draft: Draft, name: &str) -> bool {
    let options = jsonschema::options_for::<Metered>().with_draft(draft).offline();
    options.should_validate_formats(true).should_ignore_unknown_formats(false).build(&json!({"format": name})).is_ok()
}

/// Keeps a response small.
const WARNINGS_MAX: usize = 10;

/// The keywords that can refuse a message. `if`, `then`, `else` and `not` are left out, as one typo away from `id`, `when` or `note`.
const CHECKS: &[&str] = &[
    "$ref",
    "additionalProperties",
    "allOf",
    "anyOf",
    "const",
    "contains",
    "dependentRequired",
    "dependentSchemas",
    "enum",
    "exclusiveMaximum",
    "exclusiveMinimum",
    "format",
    "items",
    "maxContains",
    "maxItems",
    "maxLength",
    "maxProperties",
    "maximum",
    "minContains",
    "minItems",
    "minLength",
    "minProperties",
    "minimum",
    "multipleOf",
    "oneOf",
    "pattern",
    "patternProperties",
    "prefixItems",
    "properties",
    "propertyNames",
    "required",
    "type",
    "unevaluatedItems",
    "unevaluatedProperties",
    "uniqueItems",
];
