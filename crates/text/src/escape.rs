//! Escaping of untrusted text.

/// Escapes control characters, so that the text stays on one line and cannot inject terminal escape sequences.
#[must_use]
pub fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    #[test]
    fn text_stays_on_one_line_and_keeps_its_letters() {
        assert_eq!(super::one_line("\"a\nb\x1b[31m\" \\ \u{e9}\u{2028}"), "\"a\\nb\\u{1b}[31m\" \\ \u{e9}\\u{2028}");
    }
}
