//! Snapshot encoding of a fair group's keys. It ends a snapshot of version 4 or 5. Each list has a count (8 bytes) and ascends.
//!
//! | field | bytes | meaning, unit | guards against |
//! |---|---|---|---|
//! | max_leases, interval | 4, 4 | the limits per key; ms | a timer that differs between replicas |
//! | superseding | 1 | 1 with `keeps_latest`; from apply version 5 on, plus 2 with `follows_uniqueness`; from 6 on, plus 4 during comparisons | |
//! | indexed_below | 8 | 0 without an index; otherwise 1 more than the first entry that it lacks, or all ones | a change that stops halfway |
//! | clock | 8 | the latest delivery that the partition has seen | replicas that deliver differently |
//! | last_isolated | 8, 8 | from version 5 on: the key hash and delivery of the latest isolated lease | as above |
//! | keys | n × 24 | hash, and the delivery and sequence since which the key waits | as above |
//! | intervals | n × 24 | hash, and the cluster time and lease time of the key's last lease; its top bit marks a pause | a lease too soon after a restart |
//! | scanned_to | 8 | with either rule, as are the next two: the end of the scan | a message that supersedes none |
//! | latest | n × 16 | sequence and key hash | as above |
//! | outdated | n × 16 | a leased message and its successor | a retry beside its successor |
//! | awaited_below, uncompared | 8, n × 16 | during comparisons: the end of those that leases wait for, or 0; the pairs | another key's message dropped |
//! | unique_leases | n × 8 | with `follows_uniqueness`: the unique messages that are leased, or have begun under a lease | two unique jobs of a key at once |

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mortarmq_types::{DeliveryId, KeyHash, LeaseTime, Seq, TopicTime, mutant};

use super::{Fields, NUMBER_MAX, SnapshotError};
use crate::collections::chunked::ChunkedMap;
use crate::fair::comparisons::Uncompared;
use crate::fair::intervals::LastLease;
use crate::fair::isolated::LastIsolated;
use crate::fair::latest::Latest;
use crate::fair::turns::Rank;
use crate::fair::{Key, Stored};
use crate::rules::FairRules;

pub(super) fn put(out: &mut BytesMut, fair: &Stored) {
    out.put_u32(fair.rules.max_leases);
    out.put_u32(fair.rules.interval_ms);
    let uncompared = &fair.latest.uncompared;
    let is_comparing = *uncompared != Uncompared::default();
    out.put_u8(
        u8::from(fair.rules.keeps_latest) | u8::from(fair.rules.follows_uniqueness) << 1 | u8::from(is_comparing) << 2,
    );
    out.put_u64(fair.indexed_below.map_or(0, |end| end.get().saturating_add(1)));
    out.put_u64(fair.clock.get());
    if let Some(last) = fair.last_isolated {
        out.put_u64(last.key.get());
        out.put_u64(last.delivery.get());
    }

    put_rows(out, &fair.keys, |hash, key| [hash.get(), key.rank.since.0.get(), key.rank.since.1.get()]);
    put_rows(out, &fair.intervals, |hash, last| {
        [hash.get(), last.cluster.get(), last.lease.get() | if last.is_pause { PAUSE_BIT } else { 0 }]
    });

    if fair.rules.supersedes() {
        out.put_u64(fair.latest.scanned_to.get());
        put_rows(out, &fair.latest.by_seq, |seq, hash| [seq.get(), hash.get()]);
        put_rows(out, &fair.latest.outdated, |seq, by| [seq.get(), by.get()]);
    }
    if is_comparing {
        out.put_u64(uncompared.awaited_below.map_or(0, Seq::get));
        put_rows(out, &uncompared.pairs, |earlier, later| [earlier.get(), later.get()]);
    }
    if fair.rules.follows_uniqueness {
        put_rows(out, &fair.unique_leases, |seq, ()| [seq.get()]);
    }
}

/// The counts of the keys are left at 0. The latest messages join the `unchanged` ones.
pub(super) fn take(fields: &mut Bytes, version: u8, unchanged: Latest) -> Result<Stored, SnapshotError> {
    let (max_leases, interval_ms) = (fields.try_get_u32()?, fields.try_get_u32()?);
    let flags = match fields.try_get_u8()? {
        flags @ (0..=3 | 5..=7) => flags,
        found => return Err(SnapshotError::Field { field: "superseding", found: found.into() }),
    };
    let rules = FairRules { max_leases, interval_ms, keeps_latest: flags & 1 != 0, follows_uniqueness: flags & 2 != 0 };
    let indexed_below = match fields.try_get_u64()? {
        u64::MAX => Some(Seq::MAX),
        number => number.checked_sub(1).map(Seq::new),
    };
    let clock = DeliveryId::new(fields.u64_in("clock", 0, NUMBER_MAX)?);
    let last_isolated = if version >= 5 { Some(take_last_isolated(fields, clock)?) } else { None };

    let keys = take_rows(fields, "keys", |[hash, delivery, seq]| {
        let mut since = (DeliveryId::new(delivery), Seq::new(seq));
        mutant!(TurnsForgotten, since = Default::default());
        (KeyHash::new(hash), Key { rank: Rank { since, ..Rank::default() }, ..Key::default() })
    })?;
    let intervals = take_rows(fields, "intervals", |[hash, cluster, lease]| {
        let is_pause = lease & PAUSE_BIT != 0;
        (
            KeyHash::new(hash),
            LastLease { cluster: TopicTime::new(cluster), lease: LeaseTime::new(lease & !PAUSE_BIT), is_pause },
        )
    })?;

    let mut latest = if rules.supersedes() { take_latest(fields, unchanged)? } else { Latest::default() };
    latest.uncompared = if flags & 4 != 0 { take_uncompared(fields)? } else { Uncompared::default() };
    let unique_leases = if rules.follows_uniqueness {
        take_rows(fields, "unique_leases", |[seq]| (Seq::new(seq), ()))?
    } else {
        ChunkedMap::default()
    };
    Ok(Stored { rules, indexed_below, clock, last_isolated, keys, intervals, latest, unique_leases })
}

fn take_latest(fields: &mut Bytes, mut latest: Latest) -> Result<Latest, SnapshotError> {
    latest.scanned_to = Seq::new(fields.try_get_u64()?);
    for (seq, key) in take_rows(fields, "latest", |[seq, hash]| (Seq::new(seq), KeyHash::new(hash)))?.iter() {
        if latest.by_seq.insert(*seq, *key).is_some() || latest.by_key.insert(*key, *seq).is_some() {
            return Err(SnapshotError::Field { field: "latest", found: seq.get() });
        }
    }

    latest.outdated = take_rows(fields, "outdated", |[seq, by]| (Seq::new(seq), Seq::new(by)))?;
    Ok(latest)
}

fn take_uncompared(fields: &mut Bytes) -> Result<Uncompared, SnapshotError> {
    let awaited_below = Some(Seq::new(fields.try_get_u64()?)).filter(|end| *end != Seq::ZERO);
    let pairs = take_rows(fields, "uncompared", |[earlier, later]| (Seq::new(earlier), Seq::new(later)))?;
    if awaited_below.is_none() && pairs.is_empty() {
        return Err(SnapshotError::Field { field: "uncompared", found: 0 });
    }
    Ok(Uncompared { pairs, awaited_below })
}

fn take_last_isolated(fields: &mut Bytes, clock: DeliveryId) -> Result<LastIsolated, SnapshotError> {
    let key = KeyHash::new(fields.try_get_u64()?);
    Ok(LastIsolated { key, delivery: DeliveryId::new(fields.u64_in("last_isolated", 0, clock.get())?) })
}

fn put_rows<K: Ord + Copy, V: Clone, const N: usize>(
    out: &mut BytesMut,
    list: &ChunkedMap<K, V>,
    numbers: impl Fn(&K, &V) -> [u64; N],
) {
    out.put_u64(list.len() as u64);
    list.iter().flat_map(|(key, value)| numbers(key, value)).for_each(|number| out.put_u64(number));
}

fn take_rows<K: Ord + Copy, V: Clone, const N: usize>(
    fields: &mut Bytes,
    field: &'static str,
    row: impl Fn([u64; N]) -> (K, V),
) -> Result<ChunkedMap<K, V>, SnapshotError> {
    let mut rows: Vec<(K, V)> = Vec::new();
    for _ in 0..fields.count(field, 8 * N)? {
        let numbers = std::array::from_fn(|_| fields.get_u64());
        let (key, value) = row(numbers);
        if rows.last().is_some_and(|(before, _)| *before >= key) {
            return Err(SnapshotError::Field { field, found: numbers[0] });
        }
        rows.push((key, value));
    }
    Ok(rows.into_iter().collect())
}

const PAUSE_BIT: u64 = 1 << 63;
