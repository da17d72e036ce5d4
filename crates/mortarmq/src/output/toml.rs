//! Makes TOML safe to print. Its writer leaves C1 and bidirectional controls as they are, even in strings that allow no escapes.

use std::collections::BTreeMap;
use std::ops::Range;

use mortarmq_text::is_unprintable;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::cell::quoted;

/// Returns an equivalent document in which every key or string with such a character is quoted and escaped.
///
/// # Panics
/// If the text is not TOML.
pub(crate) fn toml_for_terminal(mut text: String) -> String {
    let mut replacements = Replacements::new();
    visit_table(DeTable::parse(&text).expect("the caller has serialized it").get_ref(), &mut replacements);

    for (start, (end, string)) in replacements.into_iter().rev() {
        text.replace_range(start..end, &string);
    }
    text
}

/// The end and the new text of each token, by its start.
type Replacements = BTreeMap<usize, (usize, String)>;

fn visit_table(table: &DeTable<'_>, replacements: &mut Replacements) {
    for (key, value) in table {
        visit_string(key.get_ref(), key.span(), replacements);
        visit_value(value, replacements);
    }
}

fn visit_value(value: &Spanned<DeValue<'_>>, replacements: &mut Replacements) {
    match value.get_ref() {
        DeValue::String(string) => visit_string(string, value.span(), replacements),
        DeValue::Array(items) => items.iter().for_each(|item| visit_value(item, replacements)),
        DeValue::Table(table) => visit_table(table, replacements),
        _ => {}
    }
}

fn visit_string(string: &str, span: Range<usize>, replacements: &mut Replacements) {
    if string.contains(|character: char| !character.is_ascii() && is_unprintable(character)) {
        replacements.insert(span.start, (span.end, quoted(string)));
    }
}
