//! Durations in the syntax of Go's `time.ParseDuration`, such as `500ms` or `1m30s`.

/// Parses a duration into milliseconds, rounded up. A negative one is 0.
pub(crate) fn parse_ms(text: &str) -> Option<u64> {
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let mut total_ms = 0.0;
    loop {
        let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
        let (number, tail) = rest.split_at(rest.find(|character| !is_numeric(character))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let (_, unit_ms) = UNITS.iter().find(|(name, _)| *name == unit)?;
        total_ms += number.parse::<f64>().ok()? * unit_ms;
        rest = tail;
        if rest.is_empty() {
            // The conversion saturates.
            return Some(if text.starts_with('-') { 0 } else { total_ms.ceil() as u64 });
        }
    }
}

/// Writes a duration in seconds if it is a whole number of them, and otherwise in milliseconds.
pub(crate) fn format_ms(ms: u64) -> String {
    if ms.is_multiple_of(1000) { format!("{}s", ms / 1000) } else { format!("{ms}ms") }
}

/// Microseconds have three spellings: ASCII, the micro sign and the Greek letter.
const UNITS: [(&str, f64); 8] = [
    ("ns", 1e-6),
    ("us", 1e-3),
    ("\u{b5}s", 1e-3),
    ("\u{3bc}s", 1e-3),
    ("ms", 1.0),
    ("s", 1e3),
    ("m", 6e4),
    ("h", 3.6e6),
];

#[cfg(test)]
mod tests {
    use super::parse_ms;

    #[test]
    fn go_durations_are_read_and_anything_else_is_not() {
        let valid = [
            ("0", 0),
            ("-0", 0),
            ("-1s", 0),
            ("+1s", 1000),
            ("1m30s", 90_000),
            ("1.5s", 1500),
            (".5s", 500),
            ("1µs", 1),
        ];
        for (text, ms) in valid {
            assert_eq!(parse_ms(text), Some(ms), "{text}");
        }
        assert_eq!(parse_ms(&format!("{}h", "9".repeat(400))), Some(u64::MAX));
        for text in ["", "5", "s", ".s", "abc", "1d", "1s5", "1 s", "--1s", "1.2.3s", "1e3s", "1S"] {
            assert_eq!(parse_ms(text), None, "{text}");
        }
    }
}
