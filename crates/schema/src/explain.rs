//! Says what a failed keyword expected and what it found. Of a payload's value, only the type or length is shown.

use jsonschema::ValidationError;
use jsonschema::error::{TypeKind, ValidationErrorKind as Kind};
use serde_json::Value;

use crate::error::{describe, quote, shorten};

/// Explains why a schema rejects a payload.
pub(crate) fn violation(error: &ValidationError<'_>, payload: &Value) -> String {
    let mut text = failure(error, payload);

    // The payload is not read after the second error, so the errors of later or deeper alternatives mean nothing.
    if let Some(cause) = alternatives(error).next() {
        text = format!("{text}; in the first, {}", failure(cause, payload));
    }
    shorten(&text, MESSAGE_BYTES_MAX)
}

/// Explains why the meta-schema rejects a document.
pub(crate) fn invalid_document(mut error: &ValidationError<'_>, document: &Value) -> String {
    // The alternative that got furthest is probably the intended one.
    while let Some(deepest) = alternatives(error).min_by_key(|it| std::cmp::Reverse(it.instance_path().as_str().len()))
    {
        error = deepest;
    }

    let pointer = error.instance_path().as_str();
    match (error.kind(), document.pointer(pointer)) {
        (Kind::Enum { options }, Some(Value::String(found))) => {
            format!("{} is invalid: {}, found {}", quote(pointer), one_of(options), quote(found))
        }
        (kind, found) if let Some(problem) = problem(kind, found) => {
            format!("{} is invalid: {problem}", quote(pointer))
        }
        (kind, _) => describe(kind.keyword(), pointer, "fails in the meta-schema"),
    }
}

pub(crate) fn one_of(values: &Value) -> String {
    format!("expected one of {}", shorten(&values.to_string(), OPERAND_BYTES_MAX))
}

pub(crate) fn match_of(pattern: &str) -> String {
    format!("expected a match of '{}'", shorten(pattern, OPERAND_BYTES_MAX))
}

/// The first error of each branch of a union.
fn alternatives<'a>(error: &'a ValidationError<'_>) -> impl Iterator<Item = &'a ValidationError<'static>> + use<'a> {
    let branches = match error.kind() {
        Kind::AnyOf { context } | Kind::OneOfNotValid { context } => context.as_slice(),
        _ => &[],
    };
    branches.iter().map_while(|errors| errors.first())
}

fn failure(error: &ValidationError<'_>, payload: &Value) -> String {
    let pointer = error.instance_path().as_str();
    let keyword = match error.kind() {
        Kind::FalseSchema => error.schema_path().as_str().rsplit('/').next().unwrap_or("false"),
        kind => kind.keyword(),
    };

    match problem(error.kind(), payload.pointer(pointer)) {
        Some(problem) => describe(keyword, pointer, &format!("fails: {problem}")),
        None => describe(keyword, pointer, "fails"),
    }
}

fn problem(kind: &Kind, found: Option<&Value>) -> Option<String> {
    Some(match kind {
        Kind::Required { property: Value::String(name) } => format!("{} is missing", quote(name)),
        Kind::AdditionalProperties { unexpected } | Kind::UnevaluatedProperties { unexpected } => {
            format!("{} is not allowed", quote(unexpected.first()?))
        }
        Kind::Type { kind: TypeKind::Single(expected) } => format!("expected {expected}, found {}", type_of(found?)),
        Kind::Type { kind: TypeKind::Multiple(expected) } => {
            let names: Vec<_> = expected.iter().map(|name| name.to_string()).collect();
            format!("expected {}, found {}", names.join(" or "), type_of(found?))
        }
        Kind::Constant { expected_value } => {
            format!("expected {}", shorten(&expected_value.to_string(), OPERAND_BYTES_MAX))
        }
        Kind::Enum { options } => one_of(options),
        Kind::Pattern { pattern } => match_of(pattern),
        Kind::Custom { message, .. } => message.clone(),
        Kind::Format { format } if format == "date-time" || format == "time" => {
            format!("expected the format '{format}' of RFC 3339, with a time zone")
        }
        Kind::Format { format } => format!("expected the format {}", quote(format)),
        Kind::Minimum { limit } => format!("expected at least {limit}"),
        Kind::Maximum { limit } => format!("expected at most {limit}"),
        Kind::ExclusiveMinimum { limit } => format!("expected more than {limit}"),
        Kind::ExclusiveMaximum { limit } => format!("expected less than {limit}"),
        Kind::MultipleOf { multiple_of } => format!("expected a multiple of {multiple_of}"),
        Kind::MinLength { limit } | Kind::MinItems { limit } | Kind::MinProperties { limit } => {
            format!("expected at least {limit}, found {}", length_of(found?))
        }
        Kind::MaxLength { limit } | Kind::MaxItems { limit } | Kind::MaxProperties { limit } => {
            format!("expected at most {limit}, found {}", length_of(found?))
        }
        Kind::UniqueItems => "two items are equal".to_owned(),
        Kind::AnyOf { .. } | Kind::OneOfNotValid { .. } => "no alternative matches".to_owned(),
        Kind::OneOfMultipleValid { .. } => "more than one alternative matches".to_owned(),
        _ => return None,
    })
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn length_of(value: &Value) -> usize {
    value.as_str().map_or_else(|| crate::json::children(value).count(), |text| text.chars().count())
}

/// Each failed branch of a union holds a copy of its operand.
const OPERAND_BYTES_MAX: usize = 128;
/// A whole error must fit in 2 KiB.
const MESSAGE_BYTES_MAX: usize = 1900;
