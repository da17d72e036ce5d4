//! Writes the body of a response as JSON or XML, so that an action describes its result only once.

use std::fmt::Display;
use std::io::Write as _;

use crate::error::{Code, Error};
use crate::text::is_allowed;

/// The protocol of a request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Json,
    Query,
}

/// The name of a list or map in JSON, and that of each of its elements in XML.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Names {
    pub(crate) json: &'static str,
    pub(crate) xml: &'static str,
}

/// A response body in progress.
pub(crate) struct Output {
    protocol: Protocol,
    bytes: Vec<u8>,
    /// The length of `bytes` before the first member of the result.
    result_start: usize,
}

impl Output {
    /// Begins the result of an action.
    pub(crate) fn begin(protocol: Protocol, action: &str) -> Self {
        let mut output = Self { protocol, bytes: Vec::with_capacity(INITIAL_BYTES), result_start: 0 };
        match protocol {
            Protocol::Json => output.raw(&["{"]),
            Protocol::Query => output.raw(&[PROLOG, "<", action, "Response", NAMESPACE, "><", action, "Result>"]),
        }
        output.result_start = output.bytes.len();
        output
    }

    /// Ends the result. XML has a result element, even an empty one, exactly if the action has output.
    pub(crate) fn finish(mut self, action: &str, has_output: bool, request_id: &str) -> Vec<u8> {
        if self.protocol == Protocol::Json {
            self.raw(&["}"]);
            return self.bytes;
        }
        if self.bytes.len() > self.result_start {
            self.raw(&["</", action, "Result>"]);
        } else {
            self.bytes.truncate(self.result_start - action.len() - "<Result>".len());
            if has_output {
                self.raw(&["<", action, "Result/>"]);
            }
        }
        self.raw(&["<ResponseMetadata><RequestId>", request_id, "</RequestId></ResponseMetadata>"]);
        self.raw(&["</", action, "Response>"]);
        self.bytes
    }

    /// The whole body of an error response.
    pub(crate) fn error(protocol: Protocol, error: &Error, fault: &str, request_id: &str) -> Vec<u8> {
        let mut output = Self { protocol, bytes: Vec::new(), result_start: 0 };
        match protocol {
            Protocol::Json => {
                output.raw(&["{\"__type\":\"com.amazonaws.sqs#", error.code.type_name(), "\""]);
                output.text("message", &error.message);
                output.raw(&["}"]);
            }
            Protocol::Query if error.code == Code::UnknownOperationException => {
                output.member(error.code.name(), |output| output.text("Message", &error.message));
            }
            Protocol::Query => {
                output.raw(&[PROLOG, "<ErrorResponse", NAMESPACE, "><Error>"]);
                output.text("Type", fault);
                output.text("Code", error.code.name());
                output.text("Message", &error.message);
                output.raw(&["<Detail/></Error><RequestId>", request_id, "</RequestId></ErrorResponse>"]);
            }
        }
        output.bytes
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    pub(crate) fn text(&mut self, name: &str, text: &str) {
        self.member(name, |output| output.string(text));
    }

    pub(crate) fn optional(&mut self, name: &str, text: Option<&str>) {
        text.into_iter().for_each(|text| self.text(name, text));
    }

    /// Writes a number or a boolean.
    pub(crate) fn literal(&mut self, name: &str, value: impl Display) {
        self.member(name, |output| write!(output.bytes, "{value}").expect("a vector accepts every write"));
    }

    /// Writes a list, even an empty one. `write` calls [`Self::string`] or [`Self::structure`].
    pub(crate) fn list<T>(
        &mut self,
        names: Names,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        match self.protocol {
            Protocol::Json => self.member(names.json, |output| {
                output.raw(&["["]);
                for item in items {
                    output.separate();
                    write(output, item);
                }
                output.raw(&["]"]);
            }),
            Protocol::Query => items.into_iter().for_each(|item| self.member(names.xml, |output| write(output, item))),
        }
    }

    /// Writes a map, unless it is empty. `write` calls [`Self::string`] or [`Self::structure`].
    pub(crate) fn map<'k, T>(
        &mut self,
        names: Names,
        entries: impl IntoIterator<Item = (&'k str, T)>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        let mut entries = entries.into_iter().peekable();
        match self.protocol {
            _ if entries.peek().is_none() => {}
            Protocol::Json => self.member(names.json, |output| {
                output.raw(&["{"]);
                for (key, value) in entries {
                    output.separate();
                    output.string(key);
                    output.raw(&[":"]);
                    write(output, value);
                }
                output.raw(&["}"]);
            }),
            Protocol::Query => self.list(names, entries, |output, (key, value)| {
                output.text(if names.xml == "Tag" { "Key" } else { "Name" }, key);
                output.member("Value", |output| write(output, value));
            }),
        }
    }

    /// Writes a structure as the value of an element.
    pub(crate) fn structure(&mut self, write_members: impl FnOnce(&mut Self)) {
        let (open, close) = if self.protocol == Protocol::Json { ("{", "}") } else { ("", "") };
        self.raw(&[open]);
        write_members(self);
        self.raw(&[close]);
    }

    /// Writes text as the value of an element.
    pub(crate) fn string(&mut self, text: &str) {
        if self.protocol == Protocol::Json {
            return serde_json::to_writer(&mut self.bytes, text).expect("a vector accepts every write");
        }
        // A parser would turn a literal CR into LF, and XML has no form at all for the other characters.
        let mut start = 0;
        for (index, special) in text.match_indices(|character| character == '\r' || !is_allowed(character)) {
            let replacement = if special == "\r" { "&#xD;" } else { "\u{fffd}" };
            self.raw(&[&quick_xml::escape::escape(&text[start..index]), replacement]);
            start = index + special.len();
        }
        self.raw(&[&quick_xml::escape::escape(&text[start..])]);
    }

    /// Writes a member whose name needs no escapes.
    fn member(&mut self, name: &str, write_value: impl FnOnce(&mut Self)) {
        match self.protocol {
            Protocol::Json => {
                self.separate();
                self.raw(&["\"", name, "\":"]);
                write_value(self);
            }
            Protocol::Query => {
                self.raw(&["<", name, ">"]);
                write_value(self);
                self.raw(&["</", name, ">"]);
            }
        }
    }

    /// Writes the comma before any JSON member or element but the first.
    fn separate(&mut self) {
        if !matches!(self.bytes.last(), Some(b'{' | b'[')) {
            self.bytes.push(b',');
        }
    }

    fn raw(&mut self, pieces: &[&str]) {
        pieces.iter().for_each(|piece| self.bytes.extend_from_slice(piece.as_bytes()));
    }
}

pub(crate) const ATTRIBUTES: Names = Names { json: "Attributes", xml: "Attribute" };
const PROLOG: &str = r#"<?xml version="1.0"?>"#;
const NAMESPACE: &str = r#" xmlns="http://queue.amazonaws.com/doc/2012-11-05/""#;
/// Enough for the response to a send.
const INITIAL_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use super::{ATTRIBUTES, Names, Output, Protocol};

    fn written(protocol: Protocol, has_output: bool, write: impl Fn(&mut Output)) -> String {
        let mut output = Output::begin(protocol, "A");
        write(&mut output);
        String::from_utf8(output.finish("A", has_output, "id")).expect("text")
    }

    #[test]
    fn text_stays_text_in_both_protocols() {
        let write = |output: &mut Output| {
            output.map(ATTRIBUTES, [("\"<", "]]>&\r\n\0{")], Output::string);
            output.list(Names { json: "Ns", xml: "N" }, [1, 2], |output, n| output.structure(|it| it.literal("V", n)));
        };
        let json = r#"{"Attributes":{"\"<":"]]>&\r\n\u0000{"},"Ns":[{"V":1},{"V":2}]}"#;
        assert_eq!(written(Protocol::Json, true, write), json);
        let xml = "<AResult><Attribute><Name>&quot;&lt;</Name><Value>]]&gt;&amp;&#xD;\n\u{fffd}{</Value></Attribute>\
                   <N><V>1</V></N><N><V>2</V></N></AResult>";
        assert!(written(Protocol::Query, true, write).contains(xml));
    }

    #[test]
    fn xml_has_a_result_element_exactly_if_the_action_has_output() {
        assert!(written(Protocol::Query, true, |_| {}).contains("/\"><AResult/><ResponseMetadata>"));
        assert!(written(Protocol::Query, false, |_| {}).contains("/\"><ResponseMetadata><RequestId>id<"));
    }
}
