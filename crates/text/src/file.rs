//! Text files as editors and Windows save them.
//!
//! A text is UTF-8, or UTF-16 with a byte order mark, and has any line ending. No other encoding is guessed, because a guess could
//! silently change a secret or a message. The errors for such a text have the kind `InvalidData`.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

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
/// If reading fails, or the text is too large or in another encoding.
pub fn read(source: impl Read, limit: usize) -> io::Result<String> {
    String::from_utf8(decode(&read_bytes(source, limit)?)?).map_err(|error| {
        let line = error.as_bytes()[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
        invalid(format!("line {line} is not valid UTF-8, and may be Latin-1 or Windows-1252; save the text as UTF-8"))
    })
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

/// Applies [`decode_stream`] to a whole text, and turns line endings of CR alone into LF.
///
/// # Errors
/// As for [`decode_stream`], or if the text has a zero byte.
pub fn decode(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    decode_stream(bytes)?.read_to_end(&mut text)?;
    if text.contains(&0) {
        return Err(zero_byte());
    }

    if !text.contains(&b'\n') {
        text.iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
    }
    Ok(text)
}

/// Drops a byte order mark, and converts UTF-16 to UTF-8. Any other bytes pass unchanged, and as they arrive.
///
/// # Errors
/// If reading fails, or the text is marked as UTF-16 and is too large or invalid.
pub fn decode_stream<'a>(mut source: impl BufRead + Send + 'a) -> io::Result<Box<dyn BufRead + Send + 'a>> {
    let (encoding, mark_bytes) = Encoding::for_bom(source.fill_buf()?).unwrap_or((UTF_8, 0));
    source.consume(mark_bytes);
    if encoding == UTF_8 {
        return Ok(Box::new(source));
    }

    let bytes = read_bytes(source, UTF_16_BYTES_MAX)?;
    let text = encoding.decode_without_bom_handling_and_without_replacement(&bytes);
    let text = text.ok_or_else(|| invalid(format!("the text is not valid {}; save it as UTF-8", encoding.name())))?;
    Ok(Box::new(io::Cursor::new(text.into_owned())))
}

/// Puts each boundary of a PEM text on a line of its own. A parser skips a section that is indented, or that was appended to a file with a
/// byte order mark or without a line break, and does not say so. The text around the sections need not be UTF-8.
///
/// # Errors
/// As for [`decode_stream`].
pub fn tidy_pem(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    decode_stream(bytes)?.read_to_end(&mut text)?;

    let text = String::from_utf8_lossy(&text).replace("\r\n", "\n").replace(['\r', '\u{feff}'], "\n");
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect::<String>().into_bytes())
}

/// How [`Lines`] treats its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// UTF-16 is converted. The byte order mark, the CR at the end of a line, and empty lines at the end of the input are dropped.
    Text,
    /// Only the LF is dropped.
    Raw,
}

/// The lines of a stream, each of bounded size. They need not be UTF-8.
pub struct Lines {
    source: Box<dyn BufRead + Send>,
    form: Form,
    limit: usize,
    is_first: bool,
    /// A line that was read ahead, and the number of empty lines that are still to be returned before it.
    ahead: Option<(u64, io::Result<Vec<u8>>)>,
}

impl Lines {
    /// Reads lines of at most `limit` bytes.
    pub fn new(source: impl BufRead + Send + 'static, form: Form, limit: usize) -> Self {
        Self { source: Box::new(source), form, limit, is_first: true, ahead: None }
    }

    fn read_line(&mut self) -> io::Result<Option<Vec<u8>>> {
        let is_first = std::mem::take(&mut self.is_first);
        // Decoding waits for the first bytes, so it cannot start in `new`.
        if is_first && self.form == Form::Text {
            self.source = decode_stream(std::mem::replace(&mut self.source, Box::new(io::empty())))?;
        }

        let mut line = Vec::new();
        // The margin holds the byte order mark and the line ending.
        if (&mut self.source).take(self.limit as u64 + 6).read_until(b'\n', &mut line)? == 0 {
            return Ok(None);
        }
        let is_ended = line.pop_if(|last| *last == b'\n').is_some();
        if self.form == Form::Text {
            line.pop_if(|last| *last == b'\r');
            if is_first && line.len() <= self.limit && line.contains(&0) {
                return Err(zero_byte());
            }
            if is_first && !is_ended && line.len() <= self.limit && line.contains(&b'\r') {
                return Err(lone_carriage_returns());
            }
            // Concatenated files have a mark in each part.
            if line.starts_with(BOM) {
                line.drain(..BOM.len());
            }
        }
        if line.len() > self.limit { Err(too_large(self.limit)) } else { Ok(Some(line)) }
    }
}

impl Iterator for Lines {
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

/// The byte order mark of UTF-8.
pub const BOM: &[u8] = "\u{feff}".as_bytes();
/// UTF-16 is converted in memory, so that an invalid text fails before any of it is used.
const UTF_16_BYTES_MAX: usize = 256 << 20;

fn zero_byte() -> io::Error {
    invalid("it has a zero byte, so it is not text in UTF-8, or in UTF-16 with a byte order mark".to_owned())
}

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
    fn utf_8_and_marked_utf_16_are_read_and_nothing_is_guessed() {
        for bytes in [&b"a\nb"[..], b"\xef\xbb\xbfa\r\nb\r\n", b"a\rb\r", b"\xff\xfea\0\n\0b\0", b"\xfe\xff\0a\0\n\0b"]
        {
            assert_eq!(read(bytes, 9).unwrap().lines().collect::<Vec<_>>(), ["a", "b"]);
        }
        for (bytes, cause) in [
            (&b"\xff\xfea\0b"[..], "not valid UTF-16LE"),
            (b"\xfe\xff\xd8\0\0a", "not valid UTF-16BE"),
            (b"a\0b\0", "zero byte"),
            (b"\xff\xfe\0\0a\0\0\0", "zero byte"),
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
        let lines = |bytes: &'static [u8], form| Lines::new(bytes, form, 7).map(Result::unwrap).collect::<Vec<_>>();
        let windows = b"\xef\xbb\xbfone\r\n\r\n\r\nt\xffo\r\n\r\n";
        assert_eq!(lines(windows, Form::Text), [&b"one"[..], b"", b"", b"t\xffo"]);
        assert_eq!(lines(windows, Form::Raw), [&b"\xef\xbb\xbfone\r"[..], b"\r", b"\r", b"t\xffo\r", b"\r"]);
        assert_eq!(lines(b"\xef\xbb\xbf1234567\r\n\xef\xbb\xbflast", Form::Text), [&b"1234567"[..], b"last"]);
        assert_eq!(lines(b"\xff\xfe\xe9\0\r\0\n\0b\0", Form::Text), ["\u{e9}".as_bytes(), b"b"]);
    }

    #[test]
    fn a_line_that_cannot_be_read_names_its_cause() {
        for (bytes, cause) in [
            (&b"12345678\n"[..], "limit of 7"),
            (b"a\rb\r", "CR alone"),
            (b"a\0\n\0", "zero byte"),
            (b"\xff\xfea", "not valid UTF-16LE"),
        ] {
            let error = Lines::new(bytes, Form::Text, 7).next().unwrap().unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
        assert!(Lines::new(BufReader::new(repeat(0)), Form::Raw, 1 << 20).next().unwrap().is_err());
    }
}
