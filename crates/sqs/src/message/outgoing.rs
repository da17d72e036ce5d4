//! A message that a client sends: its validation, its checksums and its idempotency key.

use md5::{Digest as _, Md5};
use mortarmq_shard::IdempotencyKey;
use sha2::Sha256;

use super::attribute::{self, Attribute};
use super::id_parameter;
use crate::error::{Code, Error};
use crate::input::Fields;
use crate::text::{hex, is_clean};

/// The validated parameters of a send, or of one entry of a batch.
#[derive(Debug)]
pub(crate) struct Outgoing<'a> {
    pub(crate) body: &'a str,
    /// Sorted by name.
    pub(crate) attributes: Vec<Attribute<'a>>,
    /// The value of the system attribute `AWSTraceHeader`.
    pub(crate) trace: Option<&'a str>,
    pub(crate) group_id: Option<&'a str>,
    pub(crate) deduplication_id: Option<&'a str>,
    /// `None` for the queue's delay.
    pub(crate) delay_s: Option<u32>,
    pub(crate) body_md5: String,
    pub(crate) attributes_md5: Option<String>,
    pub(crate) system_attributes_md5: Option<String>,
}

impl<'a> Outgoing<'a> {
    /// Reads a message. The caller checks that a FIFO message has its ids, because their absence fails a whole batch.
    pub(crate) fn parse(input: &'a Fields<'_>, is_fifo: bool) -> Result<Self, Error> {
        let body = input.required("MessageBody")?;
        if !is_clean(body) {
            let text =
                "a body may contain only U+9, U+A, U+D, U+20 to U+D7FF, U+E000 to U+FFFD and U+10000 to U+10FFFF";
            return Err(Error::new(Code::InvalidMessageContents, text));
        }
        let delay_s = input.number("DelaySeconds", 0..=DELAY_MAX_S)?;
        if is_fifo && delay_s.is_some_and(|delay_s| delay_s > 0) {
            return Err(Error::invalid("DelaySeconds is not valid for a message to a FIFO queue; set it on the queue"));
        }
        let deduplication_id = id_parameter(input, "MessageDeduplicationId")?;
        if !is_fifo && deduplication_id.is_some() {
            return Err(Error::invalid("MessageDeduplicationId is valid only for a FIFO queue"));
        }
        let attributes = attribute::parse(input, "MessageAttributes")?;
        let system_attributes = attribute::parse(input, "MessageSystemAttributes")?;
        Ok(Self {
            body,
            trace: trace_of(&system_attributes)?,
            group_id: id_parameter(input, "MessageGroupId")?,
            deduplication_id,
            delay_s: delay_s.filter(|_| !is_fifo),
            body_md5: hex(&Md5::digest(body)),
            attributes_md5: attribute::md5(&attributes),
            system_attributes_md5: attribute::md5(&system_attributes),
            attributes,
        })
    }

    /// The size that `MaximumMessageSize` limits.
    pub(crate) fn size_bytes(&self) -> usize {
        self.body.len() + self.attributes.iter().map(Attribute::size_bytes).sum::<usize>()
    }

    /// The deduplication id under `ContentBasedDeduplication`.
    pub(crate) fn content_id(&self) -> String {
        hex(&Sha256::digest(self.body))
    }

    /// The key that makes an SDK's retry a duplicate. It covers the content, in case a client reuses an invocation id.
    pub(crate) fn retry_key(&self, invocation_id: &str, entry_id: &str) -> IdempotencyKey {
        let (attributes_md5, group_id) = (self.attributes_md5.as_deref().unwrap_or(""), self.group_id.unwrap_or(""));
        IdempotencyKey::of([invocation_id, entry_id, &self.body_md5, attributes_md5, group_id].join("\0").as_bytes())
    }
}

fn trace_of<'a>(system_attributes: &[Attribute<'a>]) -> Result<Option<&'a str>, Error> {
    match system_attributes {
        [] => Ok(None),
        [Attribute { name: "AWSTraceHeader", data_type, value: std::borrow::Cow::Borrowed(value) }]
            if data_type == "String" && value.len() <= TRACE_BYTES_MAX =>
        {
            Ok(str::from_utf8(value).ok())
        }
        _ => Err(Error::invalid(format!(
            "the only system attribute is AWSTraceHeader, a String of at most {TRACE_BYTES_MAX} bytes"
        ))),
    }
}

pub(crate) const DELAY_MAX_S: u32 = 900;
/// The trace header is always stored in a record header. Real ones have at most 256 bytes.
pub(crate) const TRACE_BYTES_MAX: usize = 8 << 10;
