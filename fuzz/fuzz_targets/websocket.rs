//! Fuzzes the WebSocket handshake and framing. Any chunking gives the same result as a simple decoder of the whole input, and
//! the output is valid WebSocket however the socket splits the writes.
//!
//! Input: the read size, the write size, the size of a frame that the server sends, then the client's bytes.
#![no_main]

// The module under test gets the in-memory `Stream` below instead of a socket.
extern crate self as mortarmq_transport;

mod parsers;
#[path = "../../crates/native/src/web_socket/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the server uses more of it")]
mod web_socket;

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use web_socket::{Origins, WebFault, WebSocket};

parsers::fuzz_parsers!((handshake, handshakes), (frames, conversations));

fn handshake(input: &[u8]) -> bool {
    // The size limit applies only to an incomplete request, so a longer one may pass if it arrives at once.
    let Some(([read_bytes], request)) = input.split_first_chunk().filter(|_| input.len() < 16 << 10) else {
        return false;
    };
    let (whole, pieces) = (run(request, [0, 0], &[]), run(request, [*read_bytes, 0], &[]));
    assert_eq!((&whole.received, &whole.end), (&pieces.received, &pieces.end), "the chunking changed the result");
    let (head, rest) = split_head(&whole.written);
    assert_eq!(head, split_head(&pieces.written).0, "the chunking changed the response");
    let is_accepted = head.starts_with("HTTP/1.1 101 ");
    if !is_accepted && !head.is_empty() {
        assert!(head.contains(&format!("\r\ncontent-length: {}\r\n", rest.len())), "{head}");
        assert!(whole.received.is_empty() && whole.end == End::Closed, "a refused client was read");
    }
    is_accepted
}

fn frames(input: &[u8]) -> bool {
    let Some((&[read_bytes, write_bytes, size], frames)) = input.split_first_chunk() else { return false };
    // The sizes reach each encoding of the length, and exceed the encoder's buffer.
    let messages = [wire_frame(usize::from(size).pow(2) * 5 / 4 + 1), wire_frame(usize::from(write_bytes) + 1)];
    let found = run(&[UPGRADE, b"\r\n", frames].concat(), [read_bytes, write_bytes], &messages.concat());
    let mut expected = Model::default();
    let end = expected.decode(frames).err().unwrap_or(End::Open);
    assert_eq!((&found.received, &found.end), (&expected.received, &end));

    let (mut rest, mut sent) = (split_head(&found.written).1, [const { Vec::new() }; 3]);
    while !rest.is_empty() {
        let (first, mask, length) = header(&mut rest).expect("a whole header");
        assert!(mask.is_none() && sent[2].is_empty(), "a frame is masked or follows the close");
        let kind = [0x82, 0x8a, 0x88].iter().position(|kind| *kind == first).expect("a message, a pong or a close");
        sent[kind].push(rest.split_off(..length).expect("a whole payload").to_vec());
    }
    let [binary, pongs, close] = sent;
    assert!(binary == messages, "each wire frame is one message");
    let mut pings = expected.pings.iter();
    assert!(pongs.iter().all(|pong| pings.any(|ping| ping == pong)), "a pong answers no ping");
    assert_eq!(pongs.last(), expected.pings.last(), "the last ping is answered");
    assert_eq!(close, [if end == End::Fault { 1002_u16 } else { 1000 }.to_be_bytes()]);
    end != End::Fault && !found.received.is_empty()
}

#[derive(Debug, PartialEq)]
enum End {
    Open,
    Closed,
    Fault,
}

struct Run {
    received: Vec<u8>,
    written: Vec<u8>,
    end: End,
}

/// Reads all of `input` while it writes `output`, then closes. A size of 0 is unlimited.
fn run(input: &[u8], [read_bytes, write_bytes]: [u8; 2], mut output: &[u8]) -> Run {
    let origins = Origins::read(r#"["loopback", "https://shop.example"]"#).expect("valid origins");
    let mut socket = WebSocket::new(Arc::new(origins));
    let limit = |bytes: u8, scale| if bytes == 0 { usize::MAX } else { usize::from(bytes) * scale };
    let (read_bytes, write_bytes) = (limit(read_bytes, 1), limit(write_bytes, 1 + output.len() / 64));
    let mut stream = Stream { input: Bytes::copy_from_slice(input), ..Stream::default() };
    let (mut received, mut end) = (BytesMut::new(), End::Open);
    while (end == End::Open && (!stream.input.is_empty() || socket.is_readable()))
        || !output.is_empty()
        || socket.wants_write()
    {
        (stream.readable_bytes, stream.writable_bytes) = (read_bytes, write_bytes);
        match socket.read(&mut stream, &mut received) {
            Ok(0) => end = End::Closed,
            Err(error) if WebFault::from_io(&error).is_some() => end = End::Fault,
            read => _ = unless_blocked(read),
        }
        if !output.is_empty() && !stream.written.is_empty() {
            // A frame may be offered in parts.
            let part = &output[..output.len().min(read_bytes.saturating_mul(4 + output.len() / 64))];
            output.advance(unless_blocked(socket.write(&mut stream, part)));
        }
        unless_blocked(socket.flush(&mut stream));
    }
    stream.writable_bytes = usize::MAX;
    socket.end(&mut stream);
    Run { received: received.to_vec(), written: stream.written, end }
}

fn unless_blocked<T: Default>(result: io::Result<T>) -> T {
    result.inspect_err(|error| assert_eq!(error.kind(), ErrorKind::WouldBlock)).unwrap_or_default()
}

/// A socket that blocks after a number of bytes.
#[derive(Default)]
pub struct Stream {
    input: Bytes,
    written: Vec<u8>,
    readable_bytes: usize,
    writable_bytes: usize,
}

impl Stream {
    fn try_read_buf(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        let count = take(&mut self.readable_bytes, self.input.len())?;
        into.extend_from_slice(&self.input.split_to(count));
        Ok(count)
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = take(&mut self.writable_bytes, bytes.len())?;
        self.written.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn try_flush(&mut self) -> io::Result<usize> {
        Ok(0)
    }
}

fn take(budget: &mut usize, wanted: usize) -> io::Result<usize> {
    let count = wanted.min(*budget);
    *budget -= count;
    if count == 0 { Err(ErrorKind::WouldBlock.into()) } else { Ok(count) }
}

/// RFC 6455, section 5, with the rule that a message holds exactly one wire frame.
#[derive(Default)]
struct Model {
    received: Vec<u8>,
    pings: Vec<Vec<u8>>,
}

impl Model {
    fn decode(&mut self, mut rest: &[u8]) -> Result<(), End> {
        let mut message_start = None;
        while let Some((first, mask, length)) = header(&mut rest) {
            let mask = mask.ok_or(End::Fault)?;
            let masked = rest.split_off(..length.min(rest.len())).expect("within the input");
            let payload: Vec<u8> = masked.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect();
            let is_complete = payload.len() == length;
            match (first, message_start) {
                (0x88, _) if length <= 125 && is_complete => return Err(End::Closed),
                (0x89, _) if length <= 125 && is_complete => self.pings.push(payload),
                (0x88..=0x8a, _) if length <= 125 => {}
                (0x02 | 0x82, None) | (0x00 | 0x80, Some(_)) => {
                    let start = *message_start.get_or_insert(self.received.len());
                    self.received.extend(payload);
                    let frame_bytes = (&self.received[start..]).try_get_u32().map(|length| 4 + length as usize);
                    let end = frame_bytes.map_or(usize::MAX, |bytes| start + bytes);
                    let is_last = first & 0x80 != 0 && is_complete;
                    if self.received.len() > end || (is_last && self.received.len() < end) {
                        self.received.truncate(end);
                        return Err(End::Fault);
                    }
                    message_start = message_start.filter(|_| !is_last);
                }
                _ => return Err(End::Fault),
            }
        }
        Ok(())
    }
}

/// The first byte, the mask and the payload length of a frame; `None` if the header is incomplete.
fn header(rest: &mut &[u8]) -> Option<(u8, Option<[u8; 4]>, usize)> {
    let [first, second] = rest.try_get_u16().ok()?.to_be_bytes();
    let length = match second & 0x7f {
        126 => rest.try_get_u16().ok()?.into(),
        127 => rest.try_get_u64().ok()?,
        length => length.into(),
    };
    let mask = if second & 0x80 == 0 { None } else { Some(rest.try_get_u32().ok()?.to_be_bytes()) };
    Some((first, mask, usize::try_from(length).unwrap_or(usize::MAX)))
}

/// Splits the server's output after its HTTP head.
fn split_head(written: &[u8]) -> (&str, &[u8]) {
    let end = written.windows(4).position(|bytes| bytes == b"\r\n\r\n").map_or(0, |at| at + 4);
    (str::from_utf8(&written[..end]).expect("the head is text"), &written[end..])
}

fn wire_frame(length: usize) -> Vec<u8> {
    [&(length as u32).to_be_bytes()[..], &b"0123456".repeat(length / 7 + 1)[..length]].concat()
}

fn handshakes() -> Vec<Vec<u8>> {
    let origins = ["", "Origin: http://localhost:3000\r\n", "origin: https://Shop.example\r\nCookie: a=b\r\n"];
    origins.map(|origin| [&[7], UPGRADE, origin.as_bytes(), b"\r\n", &masked(0x82, &wire_frame(3))].concat()).into()
}

fn conversations() -> Vec<Vec<u8>> {
    let frame = wire_frame(200);
    let fragments = [(0x02, &frame[..3]), (0x89, b"ping"), (0x00, b""), (0x8a, b"pong"), (0x80, &frame[3..])];
    let fragments = fragments.map(|(first, payload)| masked(first, payload)).concat();
    vec![
        [&[0, 0, 0], &masked(0x82, &wire_frame(5))[..]].concat(),
        [&[3, 1, 255], &fragments[..], &masked(0x88, b"\x03\xe8bye")].concat(),
    ]
}

fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
    let (mask, length) = ([1, 20, 0, 255], u8::try_from(payload.len()).expect("examples are short"));
    let mut frame = if length < 126 { vec![first, 0x80 | length] } else { vec![first, 0x80 | 126, 0, length] };
    frame.extend(mask);
    frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    frame
}

const UPGRADE: &[u8] = b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
