//! Goal: nodes of different releases understand each other's calls. Method: golden bytes of every variant, with every optional field
//! present, must decode and then encode to the same bytes.
//!
//! Each line of the files is one item, percent-encoded so that its names stay readable. Never change a line that the
//! previous release can send. A new variant or field gets a new line; give a new field
//! `#[serde(default, skip_serializing_if = ...)]`, so that the old lines hold.

use std::collections::BTreeSet;

use bytes::BytesMut;
use mortarmq_calls::{Item, ToFollower, ToLeader};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

const TO_LEADER: &str = include_str!("to_leader.txt");
const TO_FOLLOWER: &str = include_str!("to_follower.txt");
/// The replies of 0.5.0 that lack a `state_name`. `TO_FOLLOWER` has each with that field, which 0.5.0 skips.
const WITHOUT_STATE_NAME: &str = include_str!("without_state_name.txt");
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_');

#[test]
fn calls_keep_their_encoding() {
    assert_round_trips::<ToLeader>(TO_LEADER);
}

#[test]
fn replies_keep_their_encoding() {
    assert_round_trips::<ToFollower>(TO_FOLLOWER);
}

#[test]
fn replies_of_previous_release_gain_state_name() {
    for line in WITHOUT_STATE_NAME.lines() {
        let encoded = encode_again::<ToFollower>(line);
        assert!(TO_FOLLOWER.lines().any(|current| current == encoded), "{encoded}");
    }
}

#[test]
fn every_variant_has_golden_bytes() {
    let mut covered = variants_in::<ToLeader>(TO_LEADER);
    covered.extend(variants_in::<ToFollower>(TO_FOLLOWER));
    assert!(covered.iter().any(|variant| variant.name == "Letters"), "the search misses nested variants");

    for Variant { siblings, .. } in &covered {
        for name in siblings {
            let variant = Variant { name: name.clone(), siblings: siblings.clone() };
            assert!(covered.contains(&variant), "no golden bytes for {variant:?}");
        }
    }
}

fn assert_round_trips<T: Item>(golden: &str) {
    for line in golden.lines() {
        assert_eq!(encode_again::<T>(line), line);
    }
}

fn encode_again<T: Item>(line: &str) -> String {
    let bytes: Vec<u8> = percent_decode_str(line).collect();
    let item = T::decode(&bytes).unwrap_or_else(|error| panic!("{error}: {line}"));

    let mut encoded = BytesMut::new();
    item.encode(&mut encoded);
    percent_encode(&encoded, ESCAPED).to_string()
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Variant {
    name: String,
    /// The names of all variants of its enum.
    siblings: Vec<String>,
}

fn variants_in<T: Item>(golden: &str) -> BTreeSet<Variant> {
    let mut variants = BTreeSet::new();
    for line in golden.lines() {
        let bytes: Vec<u8> = percent_decode_str(line).collect();
        variants.extend((0..bytes.len()).filter_map(|offset| variant_at::<T>(&bytes, offset)));
    }
    variants
}

/// The variant whose name starts at `offset`, if any. Once that name is misspelled, serde's error lists the valid ones.
fn variant_at<T: Item>(bytes: &[u8], offset: usize) -> Option<Variant> {
    let mut misspelled = bytes.to_vec();
    misspelled[offset] = b'?';

    let error = T::decode(&misspelled).err()?.to_string();
    let mut quoted = error.strip_prefix("unknown variant `?")?.split('`').step_by(2);
    let name = format!("{}{}", char::from(bytes[offset]), quoted.next()?);

    Some(Variant { name, siblings: quoted.map(str::to_owned).collect() })
}
