//! Goal: a checkpoint loses and changes nothing, and a corrupt one is never trusted (P10, P11). Method: random commands; at
//! random points the shard's snapshot is encoded and decoded, and the restored copy then runs alongside the original.
//!
//! `MORTARMQ_SEED=N` sets the first seed.

use bytes::{Bytes, BytesMut};
use mortarmq_delivery::{DropReason, DuePosition, GroupPartition};
use mortarmq_shard::state::clock::ClockOffsets;
use mortarmq_shard::{Shard, StateSnapshot};
use mortarmq_types::Epoch;
use mortarmq_util::Rng;
use std::collections::BTreeMap;

use crate::random::{batch, first_seed};

/// Any thread can encode a snapshot, and can hold it indefinitely.
const fn assert_sendable<T: Send + 'static>() {}
const _: () = assert_sendable::<StateSnapshot>();

fn encoded(snapshot: &StateSnapshot) -> Bytes {
    let mut bytes = BytesMut::new();
    snapshot.encode(&mut bytes);
    bytes.freeze()
}

/// A shard after `batches` random batches.
fn lived(seed: u64, batches: u32) -> (Shard, Rng, u64) {
    let (mut shard, mut random, mut time) = (Shard::default(), Rng::new(seed), 0);
    for _ in 0..batches {
        let bytes = batch(&mut random, &mut time, shard.state());
        shard.apply(bytes, Epoch::new(1)).expect("these commands decode");
    }
    (shard, random, time)
}

/// Reports which kinds of snapshot content this shard has.
fn reached(shard: &Shard) -> [(&'static str, bool); 28] {
    let state = shard.state();
    let any = |test: fn(&GroupPartition) -> bool| {
        state.groups.values().flat_map(|group| group.partitions.made()).any(|(_, it)| test(it))
    };
    let partitions = state.topics.values().flat_map(|topic| &topic.partitions);
    let delayed: usize = partitions.map(|partition| partition.schedule.len()).sum();
    let mut topics = state.topics.values();
    let mut held = state.groups.values().flat_map(|group| group.members.values());
    let links = || state.topics.values().flat_map(|parent| state.links_from(parent).map(move |link| (link, parent)));
    [
        ("several topics", state.topics.len() > 1),
        ("several groups", state.groups.len() > 1),
        ("facts", topics.any(|topic| topic.partitions.iter().any(|partition| !partition.facts.is_empty()))),
        ("credit taken", held.any(|member| member.held_messages > 0)),
        ("several leases", any(|partition| partition.in_flight() > 1)),
        ("retries", any(|partition| partition.scheduled() > 0)),
        (
            "messages behind their key",
            any(|partition| {
                partition.passed_over() > partition.in_flight() + partition.scheduled() + partition.ready_messages()
            }),
        ),
        ("messages packed behind a crowded key", any(|partition| partition.packed() > 0)),
        ("settles", any(|partition| partition.settled_runs() > 0)),
        ("dead letters", state.topics.values().any(|topic| topic.holds_dead_letters())),
        ("gaps", state.gaps_ms > 0),
        ("delayed messages", delayed > 0),
        ("delayed messages that a group has skipped", any(|partition| partition.delayed() > 0)),
        ("messages that fell due", any(|partition| partition.due_position() != DuePosition::default())),
        ("dropped messages", any(|partition| partition.dropped_by(DropReason::Ttl) > 0)),
        (
            "single messages that are settled ahead",
            any(|partition| partition.reached() > partition.replay_end() && !partition.is_repositioning()),
        ),
        ("dropped dead letters", any(|partition| partition.dropped_by(DropReason::Redriven) > 0)),
        ("redriven messages", any(|partition| partition.sources().next().is_some())),
        ("layout 1", state.defaults().apply_version < 2),
        ("owners", state.catalog.topics().any(|(_, listing)| listing.owner.is_some())),
        ("several schema versions", state.catalog.topics().any(|(_, listing)| listing.schemas.len() > 1)),
        ("several users", state.catalog.users().len() > 1),
        ("links that have copied", links().any(|(link, _)| link.copied > 0)),
        ("messages that wait in a delay link", links().any(|(link, parent)| link.delay_ms > 0 && link.lag(parent) > 1)),
        ("ended links", state.topics.keys().filter_map(|id| state.links.ended(*id)).any(|ended| ended.dropped > 0)),
        ("images", state.moves.values().any(|open| open.image().is_some())),
        ("topics that have moved", state.topics.values().any(|topic| topic.clock != ClockOffsets::default())),
        ("a replay", any(|partition| partition.position() < partition.replay_end())),
    ]
}

#[test]
#[ignore = "slow"]
fn p10_a_shard_from_its_image_goes_on_as_if_nothing_had_happened() {
    let mut seen: BTreeMap<&str, u32> = BTreeMap::new();
    for seed in first_seed()..first_seed() + 900 {
        let (mut shard, mut random, mut time) = lived(seed, 0);
        let mut twin = Shard::default();
        for _ in 0..60 {
            let bytes = batch(&mut random, &mut time, shard.state());
            let applied = shard.apply(bytes.clone(), Epoch::new(1)).expect("these commands decode");
            let as_applied = twin.apply(bytes, Epoch::new(1)).expect("these commands decode");
            assert_eq!(as_applied.outcomes, applied.outcomes, "seed {seed}");
            assert_eq!(as_applied.effects, applied.effects, "seed {seed}");
            if random.below(6) == 0 {
                let snapshot = shard.snapshot();
                let bytes = encoded(&snapshot);
                assert_eq!(snapshot.commit_index(), shard.state().commit_index);
                twin = Shard::from_snapshot(bytes.clone()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                assert_eq!(twin.state(), shard.state(), "seed {seed}");
                twin.check();
                assert_eq!(encoded(&twin.snapshot()), bytes, "seed {seed}: equal states give equal bytes");
                for (what, is_there) in reached(&shard) {
                    *seen.entry(what).or_default() += u32::from(is_there);
                }
            }
        }
        assert_eq!(twin.state(), shard.state(), "seed {seed}");
        assert_eq!(encoded(&twin.snapshot()), encoded(&shard.snapshot()), "seed {seed}");
    }
    assert!(seen.values().all(|times| *times >= 20), "the images hardly hold some of this: {seen:?}");
}

#[test]
#[ignore = "slow"]
fn p10_an_image_stays_what_it_was_while_the_shard_goes_on() {
    for seed in first_seed()..first_seed() + 60 {
        let (mut shard, mut random, mut time) = lived(seed, 20);
        // Encode the reference before the shared state can change.
        let mut images: Vec<(StateSnapshot, Bytes)> = Vec::new();
        for _ in 0..40 {
            if random.below(4) == 0 {
                images.push((shard.snapshot(), encoded(&shard.snapshot())));
            }
            let bytes = batch(&mut random, &mut time, shard.state());
            shard.apply(bytes, Epoch::new(1)).expect("these commands decode");
        }
        for (snapshot, bytes) in &images {
            assert_eq!(encoded(snapshot), bytes, "seed {seed}: image at {}", snapshot.commit_index());
        }
    }
}

#[test]
#[ignore = "slow"]
fn p11_damage_under_a_right_checksum_is_refused_or_harmless() {
    // Goal: safety does not rest on the checksum alone. Any state that decodes keeps its invariants under later commands. Method:
    // change one byte of a section's body, fix the checksum, and keep applying commands if it is accepted.
    let (mut refused, mut accepted) = (0, 0);
    for seed in first_seed()..first_seed() + 40 {
        let (shard, mut random, time) = lived(seed, 40);
        let bytes = encoded(&shard.snapshot());
        let sections = sections(&bytes);
        for _ in 0..150 {
            let (start, end) = sections[usize::try_from(random.below(sections.len() as u64)).expect("small")];
            if end - start == HEADER_BYTES {
                continue;
            }
            let body_bytes = (end - start - HEADER_BYTES) as u64;
            let place = start + HEADER_BYTES + usize::try_from(random.below(body_bytes)).expect("small");
            let mut changed = BytesMut::from(&bytes[..]);
            changed[place] ^= 1 << random.below(8);
            let checksum = crc32c::crc32c(&changed[start..end]);
            changed[end..end + 4].copy_from_slice(&checksum.to_be_bytes());
            let Ok(mut shard) = Shard::from_snapshot(changed.freeze()) else {
                refused += 1;
                continue;
            };
            accepted += 1;
            shard.check();
            let mut time = time;
            for _ in 0..3 {
                let bytes = batch(&mut random, &mut time, shard.state());
                shard.apply(bytes, Epoch::new(1)).expect("these commands decode");
                shard.check();
            }
        }
    }
    assert!(refused > 500 && accepted > 500, "{refused} refused, {accepted} accepted");
}

/// Start and end of each section, without its checksum.
fn sections(bytes: &[u8]) -> Vec<(usize, usize)> {
    let (mut sections, mut start) = (Vec::new(), 5);
    while start < bytes.len() {
        let length = bytes[start + HEADER_BYTES - 8..start + HEADER_BYTES].try_into().expect("eight bytes");
        let end = start + HEADER_BYTES + usize::try_from(u64::from_be_bytes(length)).expect("small");
        sections.push((start, end));
        start = end + 4;
    }
    sections
}

const HEADER_BYTES: usize = 1 + 8 + 2 + 8;
