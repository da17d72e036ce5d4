//! A compiled schema and the validation of payloads.

use std::collections::BTreeSet;
use std::fmt;

use jsonschema::error::ValidationErrorKind;
use jsonschema::{ValidationError, Validator};
use serde_json::Value;

use crate::error::{SchemaError, Violation};
use crate::expansion::{Expansion, SUBSCHEMA_SIZE};
use crate::explain;
use crate::folding::is_costly_to_fold;
use crate::json::{self, Parsed};
use crate::lint::check_mistakes;
use crate::metered::{Budget, Enum, Metered, View};
use crate::outline::{Outline, anchor_in_id, parse_effective};
use crate::pattern::{self, Patterns, Width};
use crate::precision::NumberChecks;
use crate::stack::{INLINE_NESTING_MAX, on_large_stack};

/// One compiled version of a topic's schema.
pub struct Schema {
    /// `None` only while the schema is dropped.
    validator: Option<Validator<Metered>>,
    expansion: Expansion,
    subschemas: usize,
    name_width: Width,
    number_checks: NumberChecks,
}

impl Schema {
    /// Compiles a schema document. No reference is ever fetched.
    ///
    /// # Errors
    ///
    /// The document is not a valid JSON Schema, refers outside itself, or exceeds a limit.
    pub fn compile(document: &str) -> Result<Self, SchemaError> {
        on_large_stack(|| {
            let root = parse_effective(document)?;
            let outline = Outline::new(&root)?;
            let expansion = Expansion::largest(&outline)?;
            let mut patterns = compile_patterns(&outline)?;
            let name_limit = measure_name_patterns(&outline, &mut patterns);

            Ok(Self {
                validator: Some(build(&outline, patterns, name_limit)?),
                expansion,
                subschemas: outline.subschemas.len(),
                name_width: name_patterns(&outline).map(Width::of).fold(Width::ZERO, Width::plus),
                number_checks: NumberChecks::new(&outline),
            })
        })
        .map_err(SchemaError)?
    }

    /// As [`Self::compile`], with rules that earlier releases lacked, and that a stored schema may therefore break.
    ///
    /// # Errors
    ///
    /// Also if its patterns would take too long to compile, or if a check is misspelled.
    pub fn compile_new(document: &str) -> Result<Self, SchemaError> {
        let check = || {
            let root = parse_effective(document)?;
            let outline = Outline::new(&root)?;
            check_folding(&outline).and_then(|()| check_mistakes(document, &outline))
        };
        on_large_stack(check).map_err(SchemaError)??;
        Self::compile(document)
    }

    /// Checks that a payload is one JSON text that the schema accepts.
    ///
    /// # Errors
    ///
    /// The payload is not JSON, violates the schema, or exceeds a limit.
    pub fn validate(&self, payload: &[u8]) -> Result<(), Violation> {
        let text = str::from_utf8(payload).map_err(|_| Violation("payload is not valid UTF-8".to_owned()))?;
        if text.starts_with('\u{feff}') {
            return Err(Violation("payload is not valid JSON: it starts with a byte order mark".to_owned()));
        }
        let parsed = json::parse(text, PAYLOAD_DEPTH_MAX).map_err(|problem| Violation(format!("payload {problem}")))?;
        // Consumers get the original bytes, and parsers differ in which of the values they keep.
        if let Some(offset) = parsed.repeated_name {
            return Err(Violation(format!("payload repeats a member name at byte {offset}")));
        }

        let budget = Budget {
            steps: STEPS_MIN.saturating_add(payload.len().saturating_mul(STEPS_PER_BYTE)),
            steps_per_child: 1 + self.expansion.count / SUBSCHEMAS_PER_STEP,
            name_width: self.name_width,
        };
        if !parsed.rounded.is_empty()
            && let Some(offset) =
                budget.run(|| self.number_checks.first_inexact(&parsed.rounded)).ok_or_else(too_costly)?
        {
            return Err(Violation(format!(
                "payload has a number at byte {offset} with too many digits to check exactly"
            )));
        }

        let nesting = (parsed.depth + 1) * self.expansion.depth;
        let evaluate = || self.evaluate(&parsed, budget, nesting);
        if nesting <= INLINE_NESTING_MAX { evaluate() } else { on_large_stack(evaluate).map_err(Violation)? }
    }

    fn evaluate(&self, payload: &Parsed, budget: Budget, nesting: usize) -> Result<(), Violation> {
        let validator = self.validator.as_ref().expect("only drop takes the validator");
        if budget.run(|| validator.is_valid(View(&payload.value))).ok_or_else(too_costly)? {
            return Ok(());
        }

        // The library builds an error for each failed branch, and each holds its paths in the payload and the schema.
        let path_bytes = payload.depth * payload.key_bytes_max;
        let can_explain = nesting <= EXPLAINED_NESTING_MAX
            && path_bytes.saturating_mul(self.expansion.count * SUBSCHEMA_SIZE) <= EXPLAINED_BYTES_MAX;
        let error =
            can_explain.then(|| budget.run(|| validator.validate(View(&payload.value)).err())).flatten().flatten();
        Err(Violation(error.map_or_else(
            || "payload does not match the schema".to_owned(),
            |error| explain::violation(&error, &payload.value),
        )))
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Schema").field("subschemas", &self.subschemas).finish_non_exhaustive()
    }
}

impl Drop for Schema {
    fn drop(&mut self) {
        // Dropping a validator recurses along its references.
        if self.subschemas > INLINE_NESTING_MAX {
            let _ = on_large_stack(|| self.validator = None);
            // If no thread could start, a leak is better than an overflow.
            std::mem::forget(self.validator.take());
        }
    }
}

/// Builds the validator. An error in `name_limit` counts only if the library needs the pattern: it skips unused ones.
fn build(
    outline: &Outline<'_>,
    patterns: Patterns,
    name_limit: Result<usize, SchemaError>,
) -> Result<Validator<Metered>, SchemaError> {
    // Without a base URI, the library can resolve a reference only in this document, as the outline does.
    let mut document = outline.without(|keyword, value| {
        keyword == "$schema"
            || keyword == outline.id_keyword() && value.as_str().is_some_and(|id| anchor_in_id(id).is_none())
    });

    // The meta-schema does not look inside unknown keywords, so it gets a copy of each subschema there.
    for pointer in &outline.embedded {
        let copy = document.pointer(pointer).cloned().unwrap_or_default();
        if let definitions @ (Value::Null | Value::Object(_)) = &mut document["definitions"]
            && definitions.get(pointer).is_none()
        {
            definitions[pointer] = copy;
        }
    }

    jsonschema::options_for::<Metered>()
        .with_draft(outline.draft)
        .offline()
        .should_validate_formats(true)
        // Older drafts would parse JSON inside strings, outside this crate's limits.
        .without_content_media_type_support("application/json")
        .with_pattern_options(pattern::options(*name_limit.as_ref().unwrap_or(&pattern::SMALL_BYTES)))
        .with_format("regex", pattern::regex_format())
        .with_keyword("pattern", move |_, source, _| match source.as_str().and_then(|source| patterns.get(source)) {
            Some(pattern) => Ok(Box::new(pattern)),
            None => Err(ValidationError::schema("not a string")),
        })
        .with_keyword("enum", |_, values, _| Ok(Box::new(Enum::new(values))))
        .build(&document)
        .map_err(|error| {
            let pointer = error.instance_path().as_str();
            match error.kind() {
                ValidationErrorKind::Referencing(_) => {
                    SchemaError("a '$ref' or an anchor cannot be resolved".to_owned())
                }
                ValidationErrorKind::Format { format } if format == "regex" => {
                    name_limit.err().unwrap_or_else(|| SchemaError::at("pattern", pointer, pattern::INVALID))
                }
                _ => SchemaError(explain::invalid_document(&error, &document)),
            }
        })
}

fn check_folding(outline: &Outline<'_>) -> Result<(), SchemaError> {
    let of_values = outline.subschemas.values().filter_map(|schema| schema["pattern"].as_str());
    let sources: BTreeSet<_> = of_values.chain(name_patterns(outline)).collect();

    let translate = |source| jsonschema_regex::to_rust_regex(source).unwrap_or(source.into());
    if is_costly_to_fold(sources.into_iter().map(translate)) {
        return Err(SchemaError("its patterns ignore case in too many large classes; remove (?i)".to_owned()));
    }
    Ok(())
}

fn compile_patterns(outline: &Outline<'_>) -> Result<Patterns, SchemaError> {
    let mut patterns = Patterns::default();
    for (pointer, schema) in &outline.subschemas {
        if let Some(source) = schema["pattern"].as_str() {
            patterns.compile(source).map_err(|problem| SchemaError::at("pattern", pointer, &problem))?;
        }
    }
    Ok(patterns)
}

/// Charges the keys of `patternProperties` to the budget, and returns the size limit that the library needs for them.
fn measure_name_patterns(outline: &Outline<'_>, patterns: &mut Patterns) -> Result<usize, SchemaError> {
    let mut limit_bytes = pattern::SMALL_BYTES;
    for (pointer, schema) in &outline.subschemas {
        for (source, _) in json::members(&schema["patternProperties"]) {
            let invalid = |problem: String| SchemaError::at("patternProperties", pointer, &problem);
            limit_bytes = limit_bytes.max(patterns.compile(source).map_err(invalid)?.limit_bytes);
        }
    }
    Ok(limit_bytes)
}

/// Returns the distinct keys of all `patternProperties`.
fn name_patterns<'a>(outline: &Outline<'a>) -> impl Iterator<Item = &'a str> {
    let members = outline.subschemas.values().flat_map(|schema| json::members(&schema["patternProperties"]));
    members.map(|(source, _)| source).collect::<BTreeSet<_>>().into_iter()
}

fn too_costly() -> Violation {
    Violation(
        "payload is too costly to validate against this schema; send less at once, or simplify patterns and unions"
            .to_owned(),
    )
}

const PAYLOAD_DEPTH_MAX: usize = 256;

// A step is one read of a value or of a byte in a string. An ordinary schema needs a few steps per payload byte.
const STEPS_MIN: usize = 1 << 20;
const STEPS_PER_BYTE: usize = 64;
const SUBSCHEMAS_PER_STEP: usize = 16;

// Beyond these, a rejection does not name its keyword, because finding it could take too much memory.
const EXPLAINED_NESTING_MAX: usize = 1100;
const EXPLAINED_BYTES_MAX: usize = 256 << 20;
