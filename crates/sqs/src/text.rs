//! Rules and encodings for text.

/// Whether a message body may have this character. XML 1.0 allows the same ones.
pub(crate) const fn is_allowed(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

/// Whether all characters are [allowed](is_allowed).
pub(crate) fn is_clean(text: &str) -> bool {
    // Without an early exit, this pass is vectorized. The encodings of U+FFFE and U+FFFF start with 0xEF.
    let is_suspect = |byte: u8| (byte < b' ' && byte != b'\n') || byte == 0xef;
    !text.bytes().fold(false, |found, byte| found | is_suspect(byte)) || text.chars().all(is_allowed)
}

/// The bytes as text, if they are a valid message body.
pub(crate) fn as_body(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.is_empty() && is_clean(text))
}

/// Lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    text.extend(nibbles.map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)])));
    text
}

/// A client's text as an error message shows it: short, quoted and escaped.
pub(crate) fn quoted(text: &str) -> String {
    let shown = &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)];
    format!("{shown:?}{}", if shown.len() < text.len() { "..." } else { "" })
}

const QUOTED_BYTES_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::is_clean;

    #[test]
    fn a_body_may_have_exactly_the_characters_of_xml() {
        assert!(is_clean("\t\n\r \u{d7ff}\u{e000}\u{fffd}\u{10000}\u{10ffff}"));
        for bad in ["\0", "a\u{8}", "\u{b}", "\u{1f}", "\u{fffe}", "a\u{ffff}"] {
            assert!(!is_clean(bad), "{bad:?}");
        }
    }
}
