//! The content and transfer codings of a request. Ignoring one would store bytes that no consumer knows how to read.

use std::io::Read as _;

use axum::http::HeaderMap;
use axum::http::header::{CONTENT_ENCODING, TRANSFER_ENCODING};
use bytes::Bytes;
use mortarmq_calls::ErrorCode;

use crate::body::{BATCH_BYTES, too_large};
use crate::refusal::Refusal;

/// A supported `Content-Encoding`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Compression {
    Gzip,
    Zstd,
}

impl Compression {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Option<Self>, Refusal> {
        let mut found = None;
        for value in headers.get_all(CONTENT_ENCODING) {
            found = match (value.as_bytes().to_ascii_lowercase().as_slice(), found) {
                // Naming the charset here is a harmless mistake.
                (b"" | b"identity" | b"utf-8", _) => found,
                (b"gzip", None) => Some(Self::Gzip),
                (b"zstd", None) => Some(Self::Zstd),
                _ => return Err(Refusal::media_type("unsupported Content-Encoding: want zstd, gzip or none")),
            };
        }
        Ok(found)
    }

    pub(crate) fn decode(self, body: &[u8], max_bytes: usize) -> Result<Bytes, Refusal> {
        let mut plain = Vec::new();
        let limit = max_bytes as u64 + 1;
        let decoded = match self {
            Self::Gzip => flate2::bufread::MultiGzDecoder::new(body).take(limit).read_to_end(&mut plain),
            Self::Zstd => zstd::Decoder::with_buffer(body).and_then(|mut decoder| {
                // A frame chooses the window that its decoder allocates. No valid body needs more than the largest limit.
                decoder.window_log_max(BATCH_BYTES.ilog2())?;
                decoder.take(limit).read_to_end(&mut plain)
            }),
        };
        decoded.map_err(|error| Refusal::parameter(format!("cannot decompress the request body: {error}")))?;

        if plain.len() > max_bytes {
            return Err(too_large(ErrorCode::TooLarge, max_bytes));
        }
        Ok(plain.into())
    }
}

/// Rejects every transfer coding but one `chunked`, which is all that hyper removes.
pub(crate) fn check_transfer_coding(headers: &HeaderMap) -> Result<(), Refusal> {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    if codings.next().is_none_or(|first| first.as_bytes().eq_ignore_ascii_case(b"chunked")) && codings.next().is_none()
    {
        return Ok(());
    }
    Err(Refusal::new(
        ErrorCode::UnknownOp,
        "unsupported Transfer-Encoding: use only chunked, and compress with Content-Encoding",
    ))
}
