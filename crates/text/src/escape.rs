//! Escaping of untrusted text.

/// Whether printing a character can do more than show it: a control character, a line separator, or a bidirectional control, which
/// reorders the text around it.
#[must_use]
pub fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes [unprintable](is_unprintable) characters, so that the text stays on one line and cannot inject terminal escape sequences.
#[must_use]
pub fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unprintable(character) {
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
