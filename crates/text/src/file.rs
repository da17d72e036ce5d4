//! Text files as editors and Windows save them.
//!
//! UTF-8 is read with or without a byte order mark, and with any line ending. Any other encoding is rejected by name, because a
//! guess could silently change a secret or a message. These errors have the kind `InvalidData`.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

/// Reads a whole file of at most `limit` bytes.
///
/// # Errors
/// As [`read`], or if the file cannot be opened.
pub fn read_file(path: &Path, limit: usize) -> io::Result<String> {
    read(File::open(path)?, limit)
}

/// Reads text of at most `limit` bytes. CRLF is kept, because every parser of ours accepts it.
///
/// # Errors
/// If reading fails, or the text is too large or not UTF-8.
pub fn read(source: impl Read, limit: usize) -> io::Result<String> {
    let bytes = read_bytes(source, limit)?;
    let bytes = without_bom(&bytes)?;
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        invalid(format!("line {line} is not valid UTF-8, and may be Latin-1 or Windows-1252; save the text as UTF-8"))
    })?;
    Ok(if text.contains('\n') { text.to_owned() } else { text.replace('\r', "\n") })
}

/// Reads at most `limit` bytes, unchanged.
///
/// # Errors
/// If reading fails, or there are more bytes.
pub fn read_bytes(source: impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit { Err(too_large(limit)) } else { Ok(bytes) }
}

/// Removes the byte order mark from the start of a text.
///
/// # Errors
/// If the first bytes show UTF-16 or UTF-32: by their mark, or by the zero bytes of ASCII characters.
pub fn without_bom(start: &[u8]) -> io::Result<&[u8]> {
    let encoding = match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => "UTF-32",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=127, 0, 1..=127, 0, ..] | [0, 1..=127, 0, 1..=127, ..] => "UTF-16",
        _ => return Ok(start.strip_prefix(BOM).unwrap_or(start)),
    };
    Err(invalid(format!("the text is {encoding}; save it as UTF-8")))
}

/// Puts each boundary of a PEM text on a line of its own. A parser skips a section that is indented, or that was appended to a file with a
/// byte order mark or without a line break, and does not say so. The text around the sections need not be UTF-8.
///
/// # Errors
/// As for [`without_bom`].
pub fn tidy_pem(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let text = String::from_utf8_lossy(without_bom(bytes)?).replace('\u{feff}', "\n");
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into_bytes())
}

/// How [`Lines`] treats its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// The byte order mark, the CR at the end of a line, and empty lines at the end of the input are dropped.
    Text,
    /// Only the LF is dropped.
    Raw,
}

/// The lines of a stream, each of bounded size. They need not be UTF-8.
#[derive(Debug)]
pub struct Lines<R> {
    source: R,
    form: Form,
    limit: usize,
    is_first: bool,
    /// A line that was read ahead, and the number of empty lines that are still to be returned before it.
    ahead: Option<(u64, io::Result<Vec<u8>>)>,
}

impl<R: BufRead> Lines<R> {
    /// Reads lines of at most `limit` bytes.
    pub const fn new(source: R, form: Form, limit: usize) -> Self {
        Self { source, form, limit, is_first: true, ahead: None }
    }

    fn read_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        // The margin holds the byte order mark and the line ending.
        if (&mut self.source).take(self.limit as u64 + 6).read_until(b'\n', &mut line)? == 0 {
            return Ok(None);
        }
        let is_ended = line.pop_if(|last| *last == b'\n').is_some();
        if self.form == Form::Text {
            line.pop_if(|last| *last == b'\r');
            if std::mem::take(&mut self.is_first) {
                line = without_bom(&line)?.to_vec();
                if !is_ended && line.len() <= self.limit && line.contains(&b'\r') {
                    return Err(lone_carriage_returns());
                }
            }
            // Concatenated files have a mark in each part.
            if line.starts_with(BOM) {
                line.drain(..BOM.len());
            }
        }
        if line.len() > self.limit { Err(too_large(self.limit)) } else { Ok(Some(line)) }
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut empty = 0;
        while self.ahead.is_none() {
            match self.read_line().transpose()? {
                Ok(line) if line.is_empty() && self.form == Form::Text => empty += 1,
                line => self.ahead = Some((empty, line)),
            }
        }
        if let Some((empty @ 1.., _)) = &mut self.ahead {
            *empty -= 1;
            return Some(Ok(Vec::new()));
        }
        self.ahead.take().map(|(_, line)| line)
    }
}

/// The error for a stream whose lines end in CR. It cannot be converted as it is read, because a line may contain a CR.
#[must_use]
pub fn lone_carriage_returns() -> io::Error {
    invalid("the lines end in CR alone; save the text with LF or CRLF".to_owned())
}

const BOM: &[u8] = "\u{feff}".as_bytes();

fn too_large(limit: usize) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, format!("it is larger than the limit of {limit} bytes"))
}

fn invalid(cause: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, repeat};

    use super::{Form, Lines, read};

    #[test]
    fn utf_8_is_read_in_every_form_and_other_encodings_are_named() {
        for bytes in [&b"a\nb"[..], b"\xef\xbb\xbfa\r\nb\r\n", b"a\rb\r"] {
            assert_eq!(read(bytes, 9).unwrap().lines().collect::<Vec<_>>(), ["a", "b"]);
        }
        for (bytes, cause) in [
            (&b"\xff\xfea\0"[..], "UTF-16"),
            (b"\xfe\xff\0a", "UTF-16"),
            (b"a\0b\0", "UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"a\ncaf\xe9", "line 2 is not valid UTF-8"),
            (b"0123456789", "limit of 9 bytes"),
        ] {
            let error = read(bytes, 9).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
        assert!(read(repeat(0), 1 << 20).is_err());
    }

    #[test]
    fn lines_lose_what_an_editor_added_unless_they_are_raw() {
        let lines = |bytes: &[u8], form| Lines::new(bytes, form, 7).map(Result::unwrap).collect::<Vec<_>>();
        let windows = b"\xef\xbb\xbfone\r\n\r\n\r\nt\xffo\r\n\r\n";
        assert_eq!(lines(windows, Form::Text), [&b"one"[..], b"", b"", b"t\xffo"]);
        assert_eq!(lines(windows, Form::Raw), [&b"\xef\xbb\xbfone\r"[..], b"\r", b"\r", b"t\xffo\r", b"\r"]);
        assert_eq!(lines(b"\xef\xbb\xbf1234567\r\n\xef\xbb\xbflast", Form::Text), [&b"1234567"[..], b"last"]);
    }

    #[test]
    fn a_line_that_cannot_be_read_names_its_cause() {
        for (bytes, cause) in [(&b"12345678\n"[..], "limit of 7"), (b"a\rb\r", "CR alone"), (b"\xff\xfea\0", "UTF-16")]
        {
            let error = Lines::new(bytes, Form::Text, 7).next().unwrap().unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
        assert!(Lines::new(BufReader::new(repeat(0)), Form::Raw, 1 << 20).next().unwrap().is_err());
    }
}
