//! Receipt handles: base64url of a version, the topic's incarnation, a receipt and a checksum.
//!
//! A handle refers to no state of the node that issued it, so it is valid at every node and after restarts.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf as _, BufMut as _};
use mortarmq_calls::Receipt;
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use crate::error::{Code, Error};

/// Identifies one delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) topic: TopicIncarnation,
    pub(crate) receipt: Receipt,
}

impl Handle {
    pub(crate) fn encode(self) -> String {
        let mut bytes = [0; BYTES];
        let (fields, checksum) = bytes.split_at_mut(CHECKED_BYTES);
        let mut rest = &mut *fields;
        rest.put_u8(VERSION);
        rest.put_u64(self.topic.get());
        rest.put_u16(self.receipt.partition.get());
        rest.put_u64(self.receipt.seq.get());
        rest.put_u64(self.receipt.nonce);
        checksum.copy_from_slice(&crc32c::crc32c(fields).to_be_bytes());
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(crate) fn decode(text: &str) -> Result<Self, Error> {
        let mut bytes = [0; BYTES];
        let is_whole = URL_SAFE_NO_PAD.decode_slice(text, &mut bytes) == Ok(BYTES);
        let (mut fields, checksum) = bytes.split_at(CHECKED_BYTES);
        if !is_whole || checksum != crc32c::crc32c(fields).to_be_bytes() || fields.get_u8() != VERSION {
            return Err(Self::invalid());
        }
        let topic = TopicIncarnation::new(fields.get_u64());
        let (partition, seq) = (Partition::new(fields.get_u16()), Seq::new(fields.get_u64()));
        Ok(Self { topic, receipt: Receipt { partition, seq, nonce: fields.get_u64() } })
    }

    pub(crate) fn invalid() -> Error {
        Error::new(Code::ReceiptHandleIsInvalid, "the receipt handle is not valid for this queue")
    }
}

const VERSION: u8 = 1;
const CHECKED_BYTES: usize = 1 + 8 + 2 + 8 + 8;
const BYTES: usize = CHECKED_BYTES + 4;

#[cfg(test)]
mod tests {
    use super::{Handle, Partition, Receipt, Seq, TopicIncarnation};

    #[test]
    fn a_handle_decodes_only_if_it_is_intact() {
        let receipt = Receipt { partition: Partition::new(3), seq: Seq::new(41), nonce: u64::MAX >> 1 };
        let handle = Handle { topic: TopicIncarnation::new(7), receipt };
        let text = handle.encode();
        assert_eq!(Handle::decode(&text), Ok(handle));
        for index in 0..text.len() {
            let other = if &text[index..=index] == "A" { "B" } else { "A" };
            assert!(Handle::decode(&format!("{}{other}{}", &text[..index], &text[index + 1..])).is_err(), "{index}");
            assert!(Handle::decode(&text[..index]).is_err(), "{index}");
        }
        assert!(Handle::decode(&format!("{text}AA")).is_err());
    }
}
