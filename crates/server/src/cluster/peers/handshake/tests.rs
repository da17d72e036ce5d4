//! Tests of the peer handshake.

use super::{Hello, Lane, ListenerState, LocalNode, Refusal, Secret, VERSIONS, Welcome, verify_proof, verify_welcome};
use crate::cluster::peers::Directory;
use crate::cluster::peers::incarnations::Incarnations;
use crate::config::PeerAddress;
use mortarmq_node::{NodeTable, Peer};
use mortarmq_shard::{NodeRow, NodeStatus};
use mortarmq_transport::mac::KEY_BYTES_MAX;
use mortarmq_types::NodeId;

const CLUSTER: [u8; 16] = [7; 16];
const OPEN: ListenerState = ListenerState { is_open: true, dialer_release: Ok(()) };

fn node(node: u16) -> LocalNode {
    let nodes = [0, 1, 2].map(NodeId::new).to_vec();
    let secret = Secret::new("a secret of the cluster").expect("long enough");
    let (incarnations, directory) = (Incarnations::default(), Directory::default());
    directory
        .configure(&[0, 1, 2].map(|id| PeerAddress { id, peer: "a:1".into(), client: "a:2".into(), http: None }), None);
    LocalNode {
        node: NodeId::new(node),
        incarnation: 1,
        cluster: Some(CLUSTER),
        nodes,
        versions: VERSIONS,
        key_bytes_max: KEY_BYTES_MAX,
        secret,
        incarnations,
        directory,
    }
}

/// Runs a full handshake and asserts that both sides derive the same keys.
fn handshake(dialer: &LocalNode, to: u16, listener: &LocalNode, lane: Lane, is_open: bool) -> Result<(), Refusal> {
    let bytes = Hello::new(dialer, NodeId::new(to), lane, [1; 32]).encode();
    let hello = Hello::decode(&bytes)?;
    let welcome = Welcome::new(listener, &hello, &bytes, ListenerState { is_open, ..OPEN }, [2; 32]);
    let (proof, keys) = verify_welcome(dialer, &hello, &bytes, &welcome.bytes)?;
    welcome.verdict?;
    let others = verify_proof(listener, &bytes, &welcome.bytes, &proof)?;
    assert_eq!(keys, others);
    assert_ne!(keys.dialer, keys.listener);
    Ok(())
}

#[test]
fn handshake_accepts_only_same_cluster() {
    assert_eq!(handshake(&node(0), 1, &node(1), Lane::Log, true), Ok(()));
    assert_eq!(handshake(&node(0), 1, &node(1), Lane::Control, false), Err(Refusal::NotOpen));
    assert_eq!(handshake(&node(0), 1, &node(1), Lane::Query, false), Ok(()), "a node that starts can be asked");
    let other = LocalNode { secret: Secret::new("another secret of it").expect("long enough"), ..node(1) };
    assert_eq!(handshake(&node(0), 1, &other, Lane::Control, true), Err(Refusal::Secret));
    assert_eq!(handshake(&node(0), 1, &node(2), Lane::Control, true), Err(Refusal::OtherNode));
    assert_eq!(handshake(&node(0), 0, &node(0), Lane::Control, true), Err(Refusal::OtherNode), "itself");
    let other = LocalNode { nodes: [1, 2, 3].map(NodeId::new).to_vec(), ..node(1) };
    assert_eq!(handshake(&node(0), 1, &other, Lane::Query, true), Err(Refusal::OtherPeers));
    let other = LocalNode { cluster: Some([8; 16]), ..node(1) };
    assert_eq!(handshake(&node(0), 1, &other, Lane::Log, true), Err(Refusal::OtherCluster));
    assert_eq!(handshake(&node(0), 1, &LocalNode { cluster: None, ..node(1) }, Lane::Log, true), Err(Refusal::NotOpen));
}

#[test]
fn highest_common_version_is_used() {
    for (dialer, listener, expected) in [
        (VERSIONS, VERSIONS, Ok(4)),
        ((1, 3), VERSIONS, Ok(3)),
        ((1, 2), VERSIONS, Err(Refusal::Version)),
        (VERSIONS, (1, 2), Err(Refusal::Version)),
        ((5, 5), VERSIONS, Err(Refusal::Version)),
    ] {
        let dialer = LocalNode { versions: dialer, ..node(0) };
        let listener = LocalNode { versions: listener, ..node(1) };
        let version = Hello::new(&dialer, listener.node, Lane::Log, [1; 32]).version(&listener);

        assert_eq!(handshake(&dialer, 1, &listener, Lane::Log, true).map(|()| version), expected);
    }
}

#[test]
fn release_decides_only_the_links_of_version_3() {
    let state = ListenerState { dialer_release: Err(Refusal::Version), ..OPEN };
    for (highest, lane, expected) in
        [(3, Lane::Log, Err(Refusal::Version)), (3, Lane::Query, Ok(())), (4, Lane::Log, Ok(()))]
    {
        let hello = Hello::new(&LocalNode { versions: (1, highest), ..node(0) }, NodeId::new(1), lane, [1; 32]);
        assert_eq!(hello.validate(&node(1), state), expected, "version {highest} on {lane:?}");
    }
}

#[test]
fn rule_4_old_incarnation_is_rejected_both_ways() {
    let knows = |node: LocalNode, incarnation: u32| {
        node.incarnations.update(&[Peer { node_id: NodeId::new(2), data_incarnation: incarnation }]);
        node
    };
    let later = LocalNode { incarnation: 9, ..node(2) };
    for lane in [Lane::Control, Lane::Log] {
        assert_eq!(handshake(&node(2), 1, &knows(node(1), 9), lane, true), Err(Refusal::Replaced));
        assert_eq!(handshake(&knows(node(1), 9), 2, &node(2), lane, true), Err(Refusal::ListenerReplaced));
        assert_eq!(handshake(&later, 1, &knows(node(1), 9), lane, true), Ok(()));
        assert_eq!(handshake(&later, 1, &knows(node(1), 1), lane, true), Ok(()), "whoever lags hears it");
        assert_eq!(handshake(&knows(node(1), 9), 2, &later, lane, true), Ok(()));
    }
    assert_eq!(handshake(&node(2), 1, &knows(node(1), 9), Lane::Query, true), Ok(()), "it may ask");
}

#[test]
fn handshake_follows_node_table() {
    let (added, listener) = (LocalNode { nodes: Vec::new(), incarnation: 9, ..node(3) }, node(1));
    let verdicts = |dialer: &LocalNode| {
        [Lane::Query, Lane::Control, Lane::Log].map(|lane| handshake(dialer, 1, &listener, lane, true))
    };
    assert_eq!(verdicts(&added), [Ok(()), Ok(()), Err(Refusal::Unknown)]);

    let row = |status, incarnation| NodeRow::new(status, incarnation, Default::default());
    let rows = [(2, row(NodeStatus::Removed, 1)), (3, row(NodeStatus::Wanted, 0))];
    let rows = rows.map(|(node, row)| (NodeId::new(node), row)).into();
    listener.directory.adopt(NodeTable { version: 1, rows }.into());
    assert_eq!(verdicts(&added), [Ok(()); 3]);
    assert_eq!(verdicts(&node(2)), [Ok(()), Err(Refusal::Removed), Err(Refusal::Removed)]);
    assert_eq!(handshake(&listener, 2, &node(2), Lane::Control, true), Err(Refusal::ListenerReplaced));
    let other_peers = LocalNode { nodes: [1, 3].map(NodeId::new).to_vec(), ..added };
    assert_eq!(verdicts(&other_peers), [Ok(()); 3]);
}

#[test]
fn flipped_bit_fails_handshake() {
    let (dialer, listener) = (node(0), node(1));
    let bytes = Hello::new(&dialer, NodeId::new(1), Lane::Log, [1; 32]).encode();
    let hello = Hello::decode(&bytes).expect("sound");
    for bit in 0..bytes.len() * 8 {
        let mut changed = bytes.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        let Ok(heard) = Hello::decode(&changed) else { continue };
        let welcome = Welcome::new(&listener, &heard, &changed, OPEN, [2; 32]);
        assert!(verify_welcome(&dialer, &hello, &bytes, &welcome.bytes).is_err(), "bit {bit} of the hello");
    }
    let welcome = Welcome::new(&listener, &hello, &bytes, OPEN, [2; 32]).bytes;
    let (proof, _) = verify_welcome(&dialer, &hello, &bytes, &welcome).expect("sound");
    for bit in 0..welcome.len() * 8 {
        let mut changed = welcome.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(verify_welcome(&dialer, &hello, &bytes, &changed).is_err(), "bit {bit} of the welcome");
    }
    for bit in 0..proof.len() * 8 {
        let mut changed = proof.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(verify_proof(&listener, &bytes, &welcome, &changed).is_err(), "bit {bit} of the proof");
    }
    for cut in 0..welcome.len() {
        assert!(verify_welcome(&dialer, &hello, &bytes, &welcome[..cut]).is_err());
    }
    assert!((0..bytes.len()).all(|cut| Hello::decode(&bytes[..cut]).is_err()));
}

#[test]
fn secret_has_minimum_length_and_is_redacted() {
    assert_eq!(Secret::new("fifteen letters"), None);
    let secret = Secret::new("sixteen letters!").expect("long enough");
    assert!(!format!("{secret:?}").contains("letters"));
}
