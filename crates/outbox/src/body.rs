//! The body of a batch, read from its messages without another copy of them.

use std::collections::VecDeque;
use std::io::{self, Read};

/// The JSON body of a batch produce.
#[derive(Debug)]
pub struct Body<'a> {
    /// The unread parts.
    parts: VecDeque<&'a [u8]>,
}

impl<'a> Body<'a> {
    /// Takes each message as JSON.
    pub(crate) fn new(messages: &[&'a str]) -> Self {
        let mut parts = VecDeque::from([br#"{"messages":["#.as_slice()]);
        for (index, message) in messages.iter().enumerate() {
            if index > 0 {
                parts.push_back(b",");
            }
            parts.push_back(message.as_bytes());
        }
        parts.push_back(b"]}");
        Self { parts }
    }

    /// The number of bytes that are still to be read.
    #[must_use]
    pub fn remaining_bytes(&self) -> usize {
        self.parts.iter().map(|part| part.len()).sum()
    }
}

impl Read for Body<'_> {
    /// Fills the buffer, so that small messages share a write to the socket.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len()
            && let Some(part) = self.parts.front_mut()
        {
            filled += part.read(&mut buffer[filled..])?;
            if part.is_empty() {
                self.parts.pop_front();
            }
        }
        Ok(filled)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::Body;

    #[test]
    fn buffers_of_any_size_give_the_same_body() {
        let expected = br#"{"messages":[1,22,333]}"#;
        for size in 1..=expected.len() {
            let mut body = Body::new(&["1", "22", "333"]);
            assert_eq!(body.remaining_bytes(), expected.len());

            let mut buffer = vec![0; size];
            for chunk in expected.chunks(size) {
                let count = body.read(&mut buffer).unwrap();
                assert_eq!(&buffer[..count], chunk);
            }
            assert_eq!(body.read(&mut buffer).unwrap(), 0);
        }
    }
}
