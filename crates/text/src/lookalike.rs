//! Characters that web pages and word processors put in place of ASCII, and that nobody can spot in a syntax error.

/// A clause to append to a JSON or TOML syntax error in `line`, which counts from 1. It is empty unless the line has such a
/// character outside its strings and comment, and it quotes no text, which could be a secret.
#[must_use]
pub fn lookalike_hint(text: &str, line: usize) -> String {
    let mut characters = text.lines().nth(line.saturating_sub(1)).unwrap_or_default().chars().zip(1_usize..);
    let mut open_quote = None;

    while let Some((character, column)) = characters.next() {
        match (open_quote, character) {
            (Some('"'), '\\') => _ = characters.next(),
            (Some(quote), _) if quote == character => open_quote = None,
            (None, '"' | '\'') => open_quote = Some(character),
            (None, '#') => break,
            (None, _) if let Some(name) = name_of(character) => {
                return format!("; column {column} has {name} (U+{:04X}): remove or retype it", u32::from(character));
            }
            _ => {}
        }
    }
    String::new()
}

const fn name_of(character: char) -> Option<&'static str> {
    Some(match character {
        '\u{a0}' | '\u{202f}' => "a no-break space",
        '\u{feff}' => "a byte order mark",
        '\0' | '\u{1a}' | '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}' => {
            "an invisible character"
        }
        '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => "a typographic quote",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "a typographic dash",
        '\u{ff01}'..='\u{ff5e}' => "a full-width character",
        _ if character.is_whitespace() && !character.is_ascii() => "a Unicode space",
        _ => return None,
    })
}
