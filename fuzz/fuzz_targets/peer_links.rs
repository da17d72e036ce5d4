//! Fuzzes the layers of a peer link around the messages of `peers`: the handshake, MAC-protected frames, the stream
//! of calls, heartbeat cards, bootstrap reports and memberships.
#![no_main]
#![allow(dead_code, reason = "the server and the node use more of the included modules")]

#[path = "../../crates/node/src/api"]
mod api {
    pub(crate) mod call_frame;
}
#[path = "../../crates/node/src/calls/channel.rs"]
mod channel;
// Under this path, rustfmt would not find the module's tests.
#[rustfmt::skip]
#[path = "../../crates/server/src/cluster/peers/handshake.rs"]
mod handshake;
#[path = "../../crates/server/src/cluster/peers/incarnations.rs"]
mod incarnations;
#[path = "../../crates/server/src/cluster/peers/messages.rs"]
mod messages;
#[path = "../../crates/server/src/cluster/peers/metadata.rs"]
mod metadata;
mod parsers;
#[path = "../../crates/server/src/cluster/peers/report.rs"]
mod report;

use std::sync::LazyLock;

use api::call_frame::Segment;
use bytes::{Bytes, BytesMut};
use channel::Channel;
use handshake::{Hello, Lane, ListenerState, LocalNode, Secret, Welcome, verify_proof, verify_welcome};
use mortarmq_calls::{Item, ToFollower, ToLeader};
use mortarmq_replica::{Change, Membership};
use mortarmq_server::config;
use mortarmq_transport::mac::{FRAME_MAX, MacKey, MacReader, MacWriter, read_length, read_payload};
use mortarmq_types::NodeId;
use tokio::runtime::{Builder, Runtime};

parsers::fuzz_parsers!(
    (hello, hellos),
    (sealed, || vec![b"\0\0\0\0first\nsecond\nthird".to_vec()]),
    (items::<ToLeader>, || streams(include_str!("../../crates/calls/tests/golden/to_leader.txt"))),
    (items::<ToFollower>, || streams(include_str!("../../crates/calls/tests/golden/to_follower.txt"))),
    (card, || vec![[&[7; 24][..], b"0.1.0"].concat()]),
    (report, || vec![vec![1; 17], vec![3; 21]]),
    (membership, memberships),
);

/// A hello round-trips, both ends reach the same verdict and keys, and a changed welcome or proof is refused.
fn hello(input: &[u8]) -> bool {
    let Some((&[flags, at, change], mut rest)) = input.split_first_chunk() else { return false };
    let Ok(bytes) = RUNTIME.block_on(messages::read_message(&mut rest, handshake::MESSAGE_MAX)) else { return false };
    let Ok(hello) = Hello::decode(&bytes) else { return false };
    assert_eq!(hello.encode(), bytes);
    let (dialer, mut listener) = (side(0), side(1));
    listener.cluster = listener.cluster.filter(|_| flags & 2 == 0);
    let state = ListenerState { is_open: flags & 1 == 0, dialer_release: Ok(()) };
    let welcome = Welcome::new(&listener, &hello, &bytes, state, [9; 32]);
    let changed = |bytes: &[u8]| {
        let mut changed = bytes.to_vec();
        changed[usize::from(at) % bytes.len()] ^= change.max(1);
        changed
    };
    for wrong in [&changed(&welcome.bytes)[..], rest] {
        assert!(verify_welcome(&dialer, &hello, &bytes, wrong).is_err(), "a forged welcome is accepted");
    }
    let answer = verify_welcome(&dialer, &hello, &bytes, &welcome.bytes);
    assert_eq!(answer.as_ref().err(), welcome.verdict.as_ref().err());
    let Ok((proof, keys)) = answer else { return false };
    for wrong in [&changed(&proof)[..], rest] {
        assert!(verify_proof(&listener, &bytes, &welcome.bytes, wrong).is_err(), "a forged proof is accepted");
    }
    let others = verify_proof(&listener, &bytes, &welcome.bytes, &proof).expect("the proof is valid");
    assert_eq!(keys, others);
    true
}

fn side(node: u16) -> LocalNode {
    LocalNode {
        key_bytes_max: u64::MAX,
        node: NodeId::new(node),
        incarnation: 1,
        cluster: Some([7; 16]),
        nodes: [0, 1, 2].map(NodeId::new).into(),
        versions: handshake::VERSIONS,
        secret: Secret::new("sixteen bytes or more").expect("long enough"),
        incarnations: incarnations::Incarnations::default(),
        directory: directory::Directory,
    }
}

/// Stands in for the server's directory, which would bring its sockets along: three founders, of which none was removed.
mod directory {
    use mortarmq_node::NodeTable;
    use mortarmq_types::NodeId;

    #[derive(Clone, Debug)]
    pub struct Directory;

    impl Directory {
        pub fn is_removed(&self, _node: NodeId, _incarnation: u32) -> bool {
            false
        }

        pub fn table(&self) -> NodeTable {
            NodeTable::default()
        }

        pub fn dials(&self, node: NodeId) -> &[()] {
            if node.get() < 3 { &[()] } else { &[] }
        }
    }
}

fn hellos() -> Vec<Vec<u8>> {
    let hello = |lane| Hello::new(&side(0), NodeId::new(1), lane, [8; 32]).encode();
    [Lane::Query, Lane::Log].map(hello).map(|bytes| [&[0, 0, 0, 0, bytes.len() as u8], &bytes[..]].concat()).into()
}

/// Seals each line as a frame, then flips, removes or repeats bytes. Only the frames before the change may be read.
fn sealed(input: &[u8]) -> bool {
    let Some((&[kind, high, low, amount], text)) = input.split_first_chunk() else { return false };
    let lines: Vec<&[u8]> = text[..text.len().min(4096)].split(|byte| *byte == b'\n').take(16).collect();
    let (mut writer, mut original, mut ends) = (MacWriter::new(MacKey::Gcm(KEY)), BytesMut::new(), Vec::new());
    for line in &lines {
        writer.seal(&mut original, |out| out.extend_from_slice(line));
        ends.push(original.len());
    }
    let at = usize::from(u16::from_be_bytes([high, low])) % original.len();
    let (mut bytes, range) = (original.to_vec(), at..original.len().min(at + usize::from(amount)));
    match kind % 3 {
        0 => bytes[at] ^= amount,
        1 => drop(bytes.drain(range)),
        _ => drop(bytes.splice(at..at, original[range].iter().copied())),
    }
    let intact = &lines[..ends.iter().take_while(|end| bytes.starts_with(&original[..**end])).count()];
    assert_eq!(RUNTIME.block_on(read_frames(MacKey::Gcm(KEY), &bytes)), intact);
    intact.len() == lines.len()
}

async fn read_frames(key: MacKey, mut bytes: &[u8]) -> Vec<Bytes> {
    let (mut reader, mut frames) = (MacReader::new(key), Vec::new());
    while let Ok(length) = read_length(&mut bytes, FRAME_MAX).await
        && let Ok(frame) = read_payload(&mut bytes, &mut reader, length).await
    {
        frames.push(frame);
    }
    frames
}

/// A stream of calls or replies gives the same items in any chunks, also if they are reordered, and the items round-trip.
fn items<T: Item>(input: &[u8]) -> bool {
    let Some((piece_bytes, stream)) = input.split_first() else { return false };
    let whole = reencode::<T>(stream, usize::MAX);
    assert_eq!(reencode::<T>(stream, usize::from(*piece_bytes).max(1)), whole);
    assert_eq!(reencode::<T>(&whole, usize::MAX), whole);
    !whole.is_empty()
}

/// Decodes items up to the first invalid one, and encodes them again.
fn reencode<T: Item>(stream: &[u8], piece_bytes: usize) -> Vec<u8> {
    let (mut channel, mut items) = (Channel::default(), Vec::<T>::new());
    let chunks: Vec<(u64, &[u8])> = (0..).zip(stream.chunks(piece_bytes)).collect();
    for &(number, data) in chunks.chunks(2).flat_map(|pair| pair.iter().rev()) {
        channel.handle(&Segment { received: 0, number, data: Bytes::copy_from_slice(data) });
        while let Some(item) = channel.next_item() {
            let Ok(item) = item else { return encode(&items) };
            items.push(item);
        }
    }
    encode(&items)
}

fn encode(items: &[impl Item]) -> Vec<u8> {
    let mut channel = Channel::default();
    items.iter().for_each(|item| channel.send(item));
    std::iter::from_fn(|| channel.poll()).map(|segment| segment.data).collect::<Vec<_>>().concat()
}

/// For each golden item, an input that holds it twice and is read in chunks of 5 bytes.
fn streams(golden: &str) -> Vec<Vec<u8>> {
    let stream = |line| {
        let item: Vec<u8> = percent_encoding::percent_decode_str(line).collect();
        let length = (item.len() as u32).to_be_bytes();
        [&[5][..], &length, &item, &length, &item].concat()
    };
    golden.lines().map(stream).collect()
}

fn card(input: &[u8]) -> bool {
    let Some((card, now_ms)) = metadata::NodeMetadata::read(input) else { return false };
    let mut again = BytesMut::new();
    card.put(now_ms, &mut again);
    assert_eq!(again, input);
    true
}

/// Stands in for the server's clock, which `metadata` imports.
mod runtime {
    pub mod clock {
        pub fn boot_id() -> std::io::Result<[u8; 16]> {
            Ok([0; 16])
        }
    }
}

fn report(input: &[u8]) -> bool {
    let Some((report, table)) = report::read_report(&Bytes::copy_from_slice(input)) else { return false };
    let mut again = BytesMut::new();
    report::put_report(&mut again, report, &table);
    assert_eq!(report::read_report(&again.freeze()), Some((report, table)));
    true
}

fn membership(input: &[u8]) -> bool {
    let encoded = [Membership::decode(input).map(|found| found.encode()), Change::decode(input).map(Change::encode)];
    encoded.iter().flatten().inspect(|again| assert_eq!(*again, input)).count() > 0
}

fn memberships() -> Vec<Vec<u8>> {
    vec![[1_u64, 2, 0, 3].map(u64::to_be_bytes).concat(), Change::Promote { id: 1 << 20 }.encode().into()]
}

const KEY: [u8; 32] = [3; 32];
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_io().build().expect("a runtime"));
