//! One cell of a row, and its rendering in each output format.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mortarmq_amqp::message::PROPERTIES_HEADER;
use mortarmq_text::is_unprintable;
use serde_json::Value;

/// One value of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cell {
    /// No value: `-` in text, `null` in JSON.
    Absent,
    /// An unsigned number.
    Number(u64),
    /// A signed number.
    Signed(i64),
    /// UTF-8 text.
    Text(String),
    /// User data, which may not be UTF-8. Empty bytes print as an empty cell.
    Bytes(Bytes),
    /// A message's headers: `name=value` pairs in text, a list of objects in JSON.
    Headers(Vec<(Bytes, Bytes)>),
}

impl Cell {
    /// A number cell, or an absent one.
    pub(crate) fn number(value: Option<u64>) -> Self {
        value.map_or(Self::Absent, Self::Number)
    }

    /// A text cell, or an absent one.
    pub(crate) fn text(value: Option<&str>) -> Self {
        value.map_or(Self::Absent, |text| Self::Text(text.to_owned()))
    }

    /// Converts a JSON value; strings lose their quotes.
    pub(crate) fn json(value: &Value) -> Self {
        match value {
            Value::Null => Self::Absent,
            Value::String(text) => Self::Text(text.clone()),
            Value::Number(number) if number.is_u64() => Self::number(number.as_u64()),
            other => Self::Text(other.to_string()),
        }
    }

    /// The cell in TSV or a table. Backslashes and control characters are escaped, so a row is always one line, a cell is one
    /// field, and a message cannot inject terminal escape sequences. Bytes that are not UTF-8 become `\xNN`.
    pub(crate) fn shown(&self) -> String {
        match self {
            Self::Absent => "-".to_owned(),
            Self::Number(number) => number.to_string(),
            Self::Signed(number) => number.to_string(),
            Self::Text(text) => escaped(text.as_bytes(), |_| false),
            Self::Bytes(bytes) => escaped(bytes, |_| false),
            Self::Headers(headers) => {
                let pair = |(name, value): &(Bytes, Bytes)| {
                    if name == PROPERTIES_HEADER {
                        return format!("{PROPERTIES_HEADER}=({} bytes)", value.len());
                    }
                    format!("{}={}", escaped(name, |it| matches!(it, '=' | ',')), escaped(value, |it| it == ','))
                };
                headers.iter().map(pair).collect::<Vec<_>>().join(",")
            }
        }
    }

    /// `"name":value`; bytes that are not UTF-8 become `"name_base64":"…"`.
    fn json_field(&self, name: &str) -> String {
        match self {
            Self::Headers(headers) => format!("{}:{}", quoted(name), Self::headers_json(headers)),
            Self::Absent => format!("{}:null", quoted(name)),
            Self::Number(number) => format!("{}:{number}", quoted(name)),
            Self::Signed(number) => format!("{}:{number}", quoted(name)),
            Self::Text(text) => format!("{}:{}", quoted(name), quoted(text)),
            Self::Bytes(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => format!("{}:{}", quoted(name), quoted(text)),
                Err(_) => format!("{}:\"{}\"", quoted(&format!("{name}_base64")), STANDARD.encode(bytes)),
            },
        }
    }

    /// Headers as a JSON list of objects with `name` and `value`.
    pub(crate) fn headers_json(headers: &[(Bytes, Bytes)]) -> String {
        let field = |name, bytes: &Bytes| Self::Bytes(bytes.clone()).json_field(name);
        let objects =
            headers.iter().map(|(name, value)| format!("{{{},{}}}", field("name", name), field("value", value)));
        format!("[{}]", objects.collect::<Vec<_>>().join(","))
    }

    /// Whether a table right-aligns the cell.
    pub(crate) const fn is_number(&self) -> bool {
        matches!(self, Self::Number(_) | Self::Signed(_))
    }
}

/// A row as one JSON object and a newline.
pub(crate) fn json_line(row: impl IntoIterator<Item = Cell>, columns: &[&str]) -> String {
    let fields: Vec<_> = row.into_iter().zip(columns).map(|(cell, name)| cell.json_field(name)).collect();
    format!("{{{}}}\n", fields.join(","))
}

/// A string in JSON, which is also one in TOML.
pub(super) fn quoted(text: &str) -> String {
    json_for_terminal(Value::from(text).to_string())
}

/// Escapes the unprintable characters that JSON allows in a string: DEL, the C1 controls and the bidirectional controls.
pub(crate) fn json_for_terminal(json: String) -> String {
    let is_unsafe = |character| character > ' ' && is_unprintable(character);
    if !json.contains(is_unsafe) {
        return json;
    }
    json.chars().map(|it| if is_unsafe(it) { format!("\\u{:04x}", u32::from(it)) } else { it.to_string() }).collect()
}

fn escaped(bytes: &[u8], also: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\t' => text.push_str("\\t"),
                '\n' => text.push_str("\\n"),
                '\\' => text.push_str("\\\\"),
                other if is_unprintable(other) || also(other) => {
                    let mut buffer = [0; 4];
                    other.encode_utf8(&mut buffer).bytes().for_each(|byte| text.push_str(&format!("\\x{byte:02x}")));
                }
                other => text.push(other),
            }
        }
        chunk.invalid().iter().for_each(|byte| text.push_str(&format!("\\x{byte:02x}")));
    }
    text
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::Cell;

    fn bytes(bytes: &'static [u8]) -> Cell {
        Cell::Bytes(Bytes::from_static(bytes))
    }

    #[test]
    fn tsv_cell_never_breaks_its_row_and_shows_every_byte() {
        assert_eq!(bytes(b"a\tb\nc\\d").shown(), "a\\tb\\nc\\\\d");
        assert_eq!(bytes(b"\xff\xc3ok\xc3\xa9").shown(), "\\xff\\xc3ok\u{e9}");
        assert_eq!(bytes(b"").shown(), "");
        assert_eq!(Cell::Absent.shown(), "-");
        assert_eq!(Cell::Signed(-3).shown(), "-3");
    }

    #[test]
    fn no_format_passes_control_characters_to_the_terminal() {
        assert_eq!(bytes("\u{9b}\x7f\x1b".as_bytes()).json_field("v"), r#""v":"\u009b\u007f\u001b""#);
        assert_eq!(bytes(b"\x1b[2Jred\r").shown(), "\\x1b[2Jred\\x0d");
        assert_eq!(bytes("\u{9b}1m".as_bytes()).shown(), "\\xc2\\x9b1m");
    }

    #[test]
    fn headers_keep_their_order_duplicates_and_bytes() {
        let headers = Cell::Headers(vec![("a=".into(), "1,2".into()), ("a=".into(), Bytes::from_static(b"\xff"))]);
        assert_eq!(headers.shown(), "a\\x3d=1\\x2c2,a\\x3d=\\xff");
        assert_eq!(headers.json_field("h"), r#""h":[{"name":"a=","value":"1,2"},{"name":"a=","value_base64":"/w=="}]"#);
    }

    #[test]
    fn amqp_properties_are_summarized() {
        let headers = Cell::Headers(vec![("mortarmq-amqp".into(), "\x10\0\x02".into())]);
        assert_eq!(headers.shown(), "mortarmq-amqp=(3 bytes)");
    }

    #[test]
    fn json_field_is_base64_where_bytes_are_no_text() {
        assert_eq!(bytes(b"a\"b\n").json_field("value"), r#""value":"a\"b\n""#);
        assert_eq!(bytes(b"\xff\x00").json_field("value"), r#""value_base64":"/wA=""#);
        assert_eq!(Cell::Absent.json_field("cause"), r#""cause":null"#);
        assert_eq!(Cell::Number(u64::MAX).json_field("sequence"), r#""sequence":18446744073709551615"#);
    }
}
