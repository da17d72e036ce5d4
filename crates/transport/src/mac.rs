//! Numbered, authenticated frames, which cannot be modified, dropped, replayed or moved to another connection undetected.
//!
//! A frame is the length of its payload (u32, big-endian), the payload, and a tag under the key for its direction. The frame number
//! starts at 0 and is not transmitted.
//!
//! | [`MacKey`] | Payload | Tag |
//! |---|---|---|
//! | `Gcm` | encrypted | that of AES-256-GCM, with the frame number as the nonce (u96) and the length as associated data |
//! | `Tls` | as it is | none |

use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use tokio::io::{AsyncRead, AsyncReadExt};

/// The key of one direction of one connection. It cannot be cloned, because two writers would repeat a nonce.
#[derive(PartialEq, Eq)]
pub enum MacKey {
    /// AES-256-GCM. In `ring` it is faster than its MAC alone, and many times faster than SHA-256 without processor support.
    Gcm([u8; 32]),
    /// None, because the connection's TLS session gives the same protection.
    Tls,
}

/// Adds a tag to each outgoing frame.
#[derive(Debug)]
pub struct MacWriter(Direction);

/// Verifies the tag of each incoming frame.
#[derive(Debug)]
pub struct MacReader(Direction);

#[derive(Debug)]
struct Direction {
    algorithm: Algorithm,
    /// The number of the next frame.
    number: u64,
    /// The bytes that AES-GCM has processed under the key, in whole blocks and with one block for each tag.
    gcm_bytes: u64,
}

#[derive(Debug)]
enum Algorithm {
    Gcm(Box<LessSafeKey>),
    Tls,
}

impl MacWriter {
    /// Starts at frame 0.
    #[must_use]
    pub fn new(key: MacKey) -> Self {
        Self(Direction::new(key))
    }

    /// How much the key has encrypted; see [`KEY_BYTES_MAX`].
    #[must_use]
    pub const fn key_bytes(&self) -> u64 {
        self.0.gcm_bytes
    }

    /// Appends an authenticated frame to `out`; `write` appends its payload.
    ///
    /// # Panics
    /// If the payload is 4 GiB or larger.
    pub fn seal(&mut self, out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
        let begin = out.len();
        out.extend_from_slice(&[0; LENGTH_BYTES]);
        write(out);
        let (length, payload) = out[begin..].split_at_mut(LENGTH_BYTES);
        length.copy_from_slice(&encode_length(payload.len()));

        let Direction { algorithm, number, gcm_bytes } = &mut self.0;
        match algorithm {
            Algorithm::Gcm(key) => {
                *gcm_bytes += gcm_cost(payload.len());
                let tag = key.seal_in_place_separate_tag(nonce(*number), Aad::from(length), payload);
                out.extend_from_slice(tag.expect("GCM takes up to 64 GiB").as_ref());
            }
            Algorithm::Tls => {}
        }
        *number += 1;
    }
}

impl MacReader {
    /// Starts at frame 0.
    #[must_use]
    pub fn new(key: MacKey) -> Self {
        Self(Direction::new(key))
    }

    /// How much the key has decrypted; see [`KEY_BYTES_MAX`].
    #[must_use]
    pub const fn key_bytes(&self) -> u64 {
        self.0.gcm_bytes
    }

    /// Verifies a frame and returns its payload. `rest` is the frame after its length prefix.
    fn open(&mut self, length: usize, mut rest: BytesMut) -> Option<Bytes> {
        let Direction { algorithm, number, gcm_bytes } = &mut self.0;
        match algorithm {
            Algorithm::Gcm(key) => {
                *gcm_bytes += gcm_cost(length);
                key.open_in_place(nonce(*number), Aad::from(encode_length(length)), &mut rest).ok()?;
            }
            Algorithm::Tls => {}
        }
        *number += 1;
        rest.truncate(length);
        Some(rest.freeze())
    }
}

impl Direction {
    fn new(key: MacKey) -> Self {
        let algorithm = match key {
            MacKey::Gcm(key) => {
                let key = UnboundKey::new(&AES_256_GCM, &key).expect("the key has 32 bytes");
                Algorithm::Gcm(Box::new(LessSafeKey::new(key)))
            }
            MacKey::Tls => Algorithm::Tls,
        };
        Self { algorithm, number: 0, gcm_bytes: 0 }
    }

    const fn tag_bytes(&self) -> usize {
        if matches!(self.algorithm, Algorithm::Tls) { 0 } else { TAG_BYTES }
    }
}

impl std::fmt::Debug for MacKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Gcm(_) => "Gcm(...)",
            Self::Tls => "Tls",
        })
    }
}

const fn gcm_cost(length: usize) -> u64 {
    (length.next_multiple_of(AES_BLOCK_BYTES) + AES_BLOCK_BYTES) as u64
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[NONCE_LEN - size_of::<u64>()..].copy_from_slice(&number.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

fn encode_length(length: usize) -> [u8; LENGTH_BYTES] {
    u32::try_from(length).expect("frames are far below 4 GiB").to_be_bytes()
}

/// Reads the payload length of the next frame, in bytes.
///
/// # Errors
/// An I/O error, or a length above `most`.
pub async fn read_length(stream: &mut (impl AsyncRead + Unpin), most: usize) -> io::Result<usize> {
    let length = stream.read_u32().await? as usize;
    if length > most {
        let text = format!("frame of {length} bytes exceeds the limit of {most}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(length)
}

/// Reads and verifies the payload of a frame whose length has been read.
///
/// # Errors
/// An I/O error, or a tag that is not valid for the next frame of this link.
pub async fn read_payload(
    stream: &mut (impl AsyncRead + Unpin),
    opener: &mut MacReader,
    length: usize,
) -> io::Result<Bytes> {
    let bytes = length + opener.0.tag_bytes();
    let mut rest = BytesMut::with_capacity(bytes).limit(bytes);
    while rest.has_remaining_mut() {
        if stream.read_buf(&mut rest).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    let opened = opener.open(length, rest.into_inner());
    opened.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "frame has an invalid MAC"))
}

/// The maximum payload size: an append message with one entry, which is a batch of commands.
pub const FRAME_MAX: usize = 72 << 20;
/// A connection must end once an AES-GCM key has processed this much. TLS 1.3 allows about 390 GB (RFC 8446, section 5.5).
/// A TLS session counts nothing, because it renews its own keys.
pub const KEY_BYTES_MAX: u64 = 64 << 30;
const AES_BLOCK_BYTES: usize = 16;
const LENGTH_BYTES: usize = 4;
const TAG_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::{FRAME_MAX, MacKey, MacReader, MacWriter, read_length, read_payload};
    use bytes::BytesMut;

    const KEY: [u8; 32] = [3; 32];

    async fn opened(opener: &mut MacReader, mut bytes: &[u8]) -> std::io::Result<Vec<u8>> {
        let length = read_length(&mut bytes, FRAME_MAX).await?;
        Ok(read_payload(&mut bytes, opener, length).await?.to_vec())
    }

    fn sealed(sealer: &mut MacWriter, payload: &[u8]) -> Vec<u8> {
        let mut out = BytesMut::new();
        sealer.seal(&mut out, |out| out.extend_from_slice(payload));
        out.to_vec()
    }

    #[tokio::test]
    async fn what_is_sealed_is_opened_once_and_in_order() {
        let (mut sealer, mut opener) = (MacWriter::new(MacKey::Gcm(KEY)), MacReader::new(MacKey::Gcm(KEY)));
        let frames = [&b"first"[..], b"", b"third"].map(|payload| sealed(&mut sealer, payload));
        assert_eq!(opened(&mut opener, &frames[0]).await.expect("the first"), b"first");
        assert!(opened(&mut opener, &frames[0]).await.is_err(), "repeated");
        assert!(opened(&mut opener, &frames[2]).await.is_err(), "one was left out");
        assert_eq!(opened(&mut opener, &frames[1]).await.expect("the second"), b"");
        assert_eq!(opened(&mut opener, &frames[2]).await.expect("the third"), b"third");
        assert!(opened(&mut MacReader::new(MacKey::Gcm([4; 32])), &frames[0]).await.is_err(), "of another link");
    }

    #[tokio::test]
    async fn a_frame_of_which_one_bit_was_changed_is_not_opened() {
        let frame = sealed(&mut MacWriter::new(MacKey::Gcm(KEY)), b"an entry");
        for bit in 0..frame.len() * 8 {
            let mut changed = frame.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(opened(&mut MacReader::new(MacKey::Gcm(KEY)), &changed).await.is_err(), "bit {bit}");
        }
    }

    /// The expected bytes come from OpenSSL.
    #[tokio::test]
    async fn the_second_frame_has_the_documented_bytes() {
        let keys = || [MacKey::Gcm(KEY), MacKey::Tls];
        let expected = ["0000000290acc7f28638519451b7bb3eec553dd08b24", "000000026869"];

        for ((writing, reading), expected) in keys().into_iter().zip(keys()).zip(expected) {
            let (mut sealer, mut opener) = (MacWriter::new(writing), MacReader::new(reading));
            let frames = [b"hi"; 2].map(|payload| sealed(&mut sealer, payload));
            assert_eq!(frames[1].iter().map(|byte| format!("{byte:02x}")).collect::<String>(), expected);

            for frame in frames {
                assert_eq!(opened(&mut opener, &frame).await.expect("it is intact"), b"hi");
            }
        }
    }
}
