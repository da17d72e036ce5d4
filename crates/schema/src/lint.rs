//! Finds the parts of a valid schema that check nothing, which are usually misspellings.

use std::collections::{BTreeMap, BTreeSet};

use jsonschema::Draft;
use serde_json::json;

use crate::compare::ANNOTATIONS;
use crate::error::{describe, quote};
use crate::json::{members, parse};
use crate::metered::Metered;
use crate::outline::{DEPTH_MAX, Outline, VALIDATE_FORMATS, parse_document};
use crate::stack::on_large_stack;

/// Describes the first ten keywords, formats and repeated names that validation ignores. An invalid document has no warnings.
#[must_use]
pub fn warnings(document: &str) -> Vec<String> {
    let lint = || {
        let root = parse_document(document).ok()?;
        let repeated_name = parse(document, DEPTH_MAX).ok()?.repeated_name;
        Some(ignored_parts(&Outline::new(&root).ok()?, repeated_name))
    };
    on_large_stack(lint).ok().flatten().unwrap_or_default()
}

fn ignored_parts(outline: &Outline<'_>, repeated_name: Option<usize>) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(offset) = repeated_name {
        warnings.push(format!("the schema repeats a member name at byte {offset}, and its earlier value is ignored"));
    }

    let containers: BTreeSet<_> = outline.embedded.iter().filter_map(|pointer| pointer.split('/').nth(1)).collect();
    let mut formats = BTreeMap::new();
    for (pointer, schema) in &outline.subschemas {
        for (keyword, value) in members(schema) {
            let is_container = pointer.is_empty() && containers.contains(keyword);
            if keyword == VALIDATE_FORMATS && !(pointer.is_empty() && value.is_boolean()) {
                warnings.push(describe(keyword, pointer, "is ignored: it must be true or false, at the root"));
            } else if !is_container && !is_known_keyword(outline.draft, keyword) {
                warnings.push(describe(
                    keyword,
                    pointer,
                    "is an unknown keyword in this schema's draft, and is ignored",
                ));
            } else if keyword == "format"
                && let Some(name) = value.as_str()
                && !*formats.entry(name).or_insert_with(|| is_known_format(outline.draft, name))
            {
                warnings.push(describe(keyword, pointer, &format!("is ignored: {} is an unknown format", quote(name))));
            }

            if warnings.len() == WARNINGS_MAX {
                return warnings;
            }
        }
    }
    warnings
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
