//! Finds a text as a person would type it, in JSON as any program may have written it.

use std::fmt::Write as _;

use regex::bytes::{Regex, RegexBuilder};

/// A text that matches in any case, with whole numbers, and with a space for any white space and punctuation.
pub(super) struct Needle(Regex);

impl Needle {
    pub(super) fn new(text: &str) -> Self {
        let text = text.trim();
        let mut pattern = String::new();

        // Two digits can be a part of a date or a time, and other numbers of an address, as in `10.0.0.1:80`.
        let is_short_number = text.len() <= 2 && text.bytes().all(|byte| byte.is_ascii_digit());
        let joiners = if is_short_number { r".:\-" } else { "." };
        if text.starts_with(|first: char| first.is_ascii_digit()) {
            // The number may follow a JSON escape, or a hyphen that is no minus sign.
            let before =
                format!(r"^|[^0-9a-z.:\-]|[^0-9][.:]|[a-z]-|\\[nrt]|\\u[0-9a-f]{{4}}|[0-9][:\-&&[^{joiners}]]");
            write!(pattern, "(?-u:{before})").expect("a string takes any text");
        }
        let mut words = text.split_whitespace().peekable();
        while let Some(word) = words.next() {
            word.chars().for_each(|letter| push_spellings(&mut pattern, letter));

            let Some(next) = words.peek() else { break };
            let needs_gap = word.ends_with(char::is_alphanumeric) && next.starts_with(char::is_alphanumeric);
            pattern.push_str(r"(?:\s|[[:punct:]]|\\[nrt])");
            pattern.push(if needs_gap { '+' } else { '*' });
        }
        if text.ends_with(|last: char| last.is_ascii_digit()) {
            write!(pattern, "(?-u:$|[^0-9a-z{joiners}]|[{joiners}](?:$|[^0-9]))").expect("a string takes any text");
        }

        // The size of the pattern is linear in that of the text, which the request has limited.
        let regex = RegexBuilder::new(&pattern).case_insensitive(true).size_limit(usize::MAX).build();
        Self(regex.expect("every character of the text is escaped"))
    }

    pub(super) fn is_in(&self, bytes: &[u8]) -> bool {
        self.0.is_match(bytes)
    }
}

/// Adds a pattern for a character and its JSON escapes.
fn push_spellings(pattern: &mut String, letter: char) {
    let literal = regex::escape(letter.encode_utf8(&mut [0; char::MAX_LEN_UTF8]));
    if letter.is_ascii_alphanumeric() {
        return pattern.push_str(&literal);
    }

    pattern.push_str(if matches!(letter, '"' | '\\' | '/') { r"(?:\\?" } else { "(?:" });
    pattern.push_str(&literal);
    for spelling in [letter.to_string(), letter.to_lowercase().to_string(), letter.to_uppercase().to_string()] {
        pattern.push('|');
        for unit in spelling.encode_utf16() {
            write!(pattern, r"\\u{unit:04x}").expect("a string takes any text");
        }
    }
    pattern.push(')');
}

#[cfg(test)]
mod tests {
    use super::Needle;

    #[test]
    fn text_is_found_as_typed() {
        for (text, stored, is_found) in [
            ("42", r#"{"customer":42}"#, true),
            ("42", "42", true),
            ("42", r#""order-42." "cus_42" [41,42]"#, true),
            ("42", r#""a\n42""#, true),
            ("42", r#"[19.42, 42.5, -42, "2027-01-10T02:42:00", "7c-42d4-", "42ab", "a42"]"#, false),
            ("10", "2027-01-10", false),
            ("5432", "refused 127.0.0.1:5432", true),
            ("10.0.0.1", "10.0.0.1:80", true),
            ("customer 42", r#"{"customer":"42ab-77"}"#, false),
            ("42", r#"{"customer":1420}"#, false),
            ("42", "[421, 142]", false),
            ("42", r#""caf\u00e942""#, true),
            ("customer 42", r#"{"customer": 42}"#, true),
            ("customer 42", "customer:42", true),
            ("customer 42", r#"{"customer":7,"amount":42}"#, false),
            (r#""customer": 42"#, r#"{"customer":42}"#, true),
            ("4 2", "42", false),
            ("MÜLLER", r#""M\u00fcller""#, true),
            ("müller", "MÜLLER", true),
            ("🙂", r#""\ud83d\ude42""#, true),
            (r#"say "hi" a/b"#, r#""say \"hi\"\na\/b""#, true),
            ("a&b", r#""a\u0026b""#, true),
            ("a.*(", "abc(", false),
            ("a.*(", "xa.*(", true),
        ] {
            assert_eq!(Needle::new(text).is_in(stored.as_bytes()), is_found, "{text} in {stored}");
        }
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(32))]
        #[test]
        fn every_text_finds_itself(text in ".{1,24}") {
            proptest::prop_assert!(Needle::new(&text).is_in(text.as_bytes()));
        }
    }
}
