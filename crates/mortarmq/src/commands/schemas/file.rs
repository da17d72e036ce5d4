//! Reads a schema file.

use std::io::Read;
use std::path::Path;

use serde_json::value::RawValue;

use crate::errors::Failure;

/// Reads one JSON value from a file, or from stdin if the path is `-`. Its text is kept, so that numbers keep their
/// digits and keys their order.
///
/// # Errors
/// If the file cannot be read or is not JSON in UTF-8.
pub(super) fn read(path: &Path) -> Result<Box<RawValue>, Failure> {
    let is_stdin = path == Path::new("-");
    let name = if is_stdin { "stdin".to_owned() } else { path.display().to_string() };
    let mut bytes = Vec::new();
    let read = match is_stdin {
        true => std::io::stdin().take(BYTES_MAX + 1).read_to_end(&mut bytes),
        false => std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes)),
    };
    read.map_err(|error| {
        Failure::arguments(format!("cannot read {name}: {error}"), "pass a JSON Schema file, or - for stdin")
    })?;
    parse(&bytes).map_err(|problem| {
        Failure::arguments(format!("{name} {problem}"), "save the schema as UTF-8 JSON, without comments")
    })
}

/// The error completes a sentence that starts with the file's name.
fn parse(bytes: &[u8]) -> Result<Box<RawValue>, String> {
    if bytes.len() as u64 > BYTES_MAX {
        return Err(format!("is larger than {} KiB, the maximum for a schema", BYTES_MAX / 1024));
    }
    // JSON starts with an ASCII character, so a wide encoding shows in the first two bytes.
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..]) {
        return Err("is UTF-16 or UTF-32, not UTF-8".to_owned());
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        format!("is not valid UTF-8 at line {line}")
    })?;
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Err("is empty".to_owned());
    }
    // A `Value` gives more precise errors than a `RawValue`, but it rejects numbers that do not fit an `f64`.
    serde_json::from_str(text).map_err(|error| {
        format!("is not valid JSON: {}", serde_json::from_str::<serde_json::Value>(text).err().unwrap_or(error))
    })
}

/// The broker's limit.
const BYTES_MAX: u64 = 256 * 1024;

#[cfg(test)]
mod tests {
    use super::{BYTES_MAX, parse};

    #[test]
    fn the_text_is_kept_without_its_byte_order_mark() {
        let text = "{\r\n  \"z\": 1.10,\r\n  \"a\": 1E2\r\n}";
        assert_eq!(parse(format!("\u{feff}{text}\r\n").as_bytes()).expect("valid").get(), text);
    }

    #[test]
    fn a_bad_file_is_rejected_with_its_cause() {
        for (bytes, cause) in [
            (&b" \n"[..], "is empty"),
            (b"\xff\xfe{\0}\0", "is UTF-16"),
            (b"{\0}\0", "is UTF-16"),
            (b"{\n\"title\": \"caf\xe9\"}", "is not valid UTF-8 at line 2"),
            (b"{\n\"type\": \"object\",\n}", "trailing comma at line 3"),
            (b"{} {}", "trailing characters at line 1"),
            (&vec![b' '; BYTES_MAX as usize + 1], "is larger than 256 KiB"),
        ] {
            let problem = parse(bytes).expect_err(cause);
            assert!(problem.contains(cause), "{problem}");
        }
    }
}
