//! Reads a schema file.

use std::path::Path;

use mortarmq_server::schema::DOCUMENT_BYTES_MAX;
use serde_json::value::RawValue;

use crate::errors::Failure;

/// Reads one JSON value from a file, or from stdin if the path is `-`.
///
/// # Errors
/// If the file cannot be read or is not JSON.
pub(super) fn read(path: &Path) -> Result<Box<RawValue>, Failure> {
    let (name, text) = crate::values::file_or_stdin(path, DOCUMENT_BYTES_MAX)?;
    parse(&text).map_err(|problem| {
        Failure::arguments(format!("{name} {problem}"), "save the schema as UTF-8 JSON, without comments")
    })
}

/// Keeps the text, so that numbers keep their digits and keys their order. The error completes a sentence that starts
/// with the schema's name.
pub(crate) fn parse(text: &str) -> Result<Box<RawValue>, String> {
    if text.trim().is_empty() {
        return Err("is empty".to_owned());
    }
    // A `Value` gives more precise errors than a `RawValue`, but it rejects numbers that do not fit an `f64`.
    serde_json::from_str(text).map_err(|error| {
        let error = serde_json::from_str::<serde_json::Value>(text).err().unwrap_or(error);
        format!("is not valid JSON: {error}")
    })
}

#[cfg(test)]
mod tests {
    use super::{parse, read};

    #[test]
    fn a_file_may_have_a_byte_order_mark_but_no_unmarked_encoding_or_excess_size() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            read(file.path())
        };
        assert_eq!(read(b"\xef\xbb\xbf{}\r\n").unwrap().get(), "{}");
        assert_eq!(read(b"\xff\xfe{\0}\0").unwrap().get(), "{}");
        for (bytes, cause) in [
            (&b"{\0}\0"[..], "zero byte"),
            (b"{\n\"title\": \"caf\xe9\"}", "line 2 is not valid UTF-8"),
            (&vec![b' '; (256 << 10) + 1], "larger than the limit of 262144 bytes"),
        ] {
            let problem = read(bytes).expect_err(cause).cause().to_owned();
            assert!(problem.contains(cause), "{problem}");
        }
    }

    #[test]
    fn the_text_is_kept() {
        let text = "{\r\n  \"z\": 1.10,\r\n  \"a\": 1E2\r\n}";
        assert_eq!(parse(&format!("{text}\r\n")).expect("valid").get(), text);
    }

    #[test]
    fn a_bad_file_is_rejected_with_its_cause() {
        for (text, cause) in [
            (" \n", "is empty"),
            ("{\n\"type\": \"object\",\n}", "trailing comma at line 3"),
            ("{} {}", "trailing characters at line 1"),
        ] {
            let problem = parse(text).expect_err(cause);
            assert!(problem.contains(cause), "{problem}");
        }
    }
}
