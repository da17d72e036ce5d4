//! Compares the stored messages of each child with those of its parent, without relying on consumers or the history.

use std::collections::BTreeMap;

use mortarmq_admin_api::BalanceView;

use crate::cluster::admin::Stored;
use crate::cluster::{Cluster, PATIENCE};
use crate::failure::{Failure, Outcome, ensure};
use crate::wait::wait_for;

/// The messages of a topic, by partition.
type Partitions = Vec<Vec<Stored>>;

/// Checks that each child holds exactly its parent's messages from the attach point on. Every node makes its own
/// copies, so each is read in turn as the leader, `leader` last. Call it when no link lags.
pub(crate) fn compare(cluster: &mut Cluster, leader: usize, counters: &BalanceView) -> Outcome {
    let Some(first) = counters.links.first() else { return Ok(()) };
    let (parent, _) = read(cluster, leader, &first.parent)?;
    for node in crate::run::others(leader).into_iter().chain([leader]) {
        cluster.transfer_to(node)?;
        for link in &counters.links {
            let (copies, offsets) = read(cluster, node, &link.child)?;
            let since_attach = |(all, offset): (&Vec<Stored>, u64)| all.iter().skip(offset as usize).cloned().collect();
            let originals: Partitions = parent.iter().zip(offsets).map(since_attach).collect();
            let count = originals.iter().flatten().count() as u64;
            ensure(count > 0 && count == link.copied, || {
                format!("P9: the parent has {count} messages since the attach, but the counters are {link:?}")
            })?;
            check(&originals, &copies)
                .map_err(|why| Failure::Broken(format!("P4, P8: {} on node {node}: {why}", link.name())))?;
        }
    }
    Ok(())
}

/// Reads all messages of a topic, and its attach offsets.
fn read(cluster: &Cluster, node: usize, topic: &str) -> Outcome<(Partitions, Vec<u64>)> {
    let (operator, admin) = (cluster.operator(), &cluster.network().of(node).admin);
    let summary = wait_for(&format!("node {node} describes {topic}"), PATIENCE, || Ok(operator.topic(admin, topic)))?;
    let read_partition = |partition| {
        let mut messages = Vec::new();
        loop {
            let from = messages.len() as u64 + 1;
            let what = format!("node {node} reads {topic}, partition {partition}, from {from}");
            let page = wait_for(&what, PATIENCE, || Ok(operator.peek(admin, topic, partition, from)))?;
            if page.is_empty() {
                return Ok(messages);
            }
            for (expected, peeked) in (from..).zip(page) {
                ensure(peeked.sequence == expected, || format!("{what}: sequence {expected} is missing"))?;
                messages.push(peeked.message);
            }
        }
    };
    Ok(((0..summary.partitions).map(read_partition).collect::<Outcome<_>>()?, summary.attach_offsets))
}

/// With equal partition counts, each partition must equal the parent's. Otherwise each key must have the same messages
/// in the same order in one partition, and messages without a key may be anywhere.
fn check(originals: &Partitions, copies: &Partitions) -> Result<(), String> {
    if originals.len() == copies.len() {
        let mut pairs = originals.iter().zip(copies).enumerate();
        return pairs.try_for_each(|(number, (left, right))| same(&format!("partition {number}"), left, right));
    }
    let (originals, copies) = (by_key(originals)?, by_key(copies)?);
    originals.keys().chain(copies.keys()).try_for_each(|key| {
        let [left, right] = [&originals, &copies].map(|lists| lists.get(key).map_or(&[][..], Vec::as_slice));
        same(&format!("key {key:?}"), left, right)
    })
}

/// Groups messages by key. Those without a key are sorted, because they have no order.
fn by_key(partitions: &Partitions) -> Result<BTreeMap<&str, Vec<Stored>>, String> {
    let (mut lists, mut homes) = (BTreeMap::<&str, Vec<Stored>>::new(), BTreeMap::new());
    for (number, messages) in partitions.iter().enumerate() {
        for message in messages {
            let home = *homes.entry(&message.key).or_insert(number);
            if home != number && !message.key.is_empty() {
                return Err(format!("key {:?} is in partitions {home} and {number}", message.key));
            }
            lists.entry(&message.key).or_default().push(message.clone());
        }
    }
    lists.entry("").or_default().sort();
    Ok(lists)
}

fn same(place: &str, originals: &[Stored], copies: &[Stored]) -> Result<(), String> {
    let differs = |at: &usize| originals.get(*at) != copies.get(*at);
    let Some(at) = (0..originals.len().max(copies.len())).find(differs) else { return Ok(()) };
    let [original, copy] = [originals, copies].map(|list| list.get(at).map_or("nothing", |message| &message.payload));
    Err(format!("{place} differs at index {at}: the parent has {original:.20}, and the child {copy:.20}"))
}

#[cfg(test)]
mod tests {
    use super::{Partitions, Stored, check};

    /// Parses partitions separated by `|`. The letters of a message are its key.
    fn topic(text: &str) -> Partitions {
        let stored = |word: &str| Stored {
            key: word.trim_end_matches(char::is_numeric).to_owned(),
            payload: word.to_owned(),
            producer_id: 0,
            producer_seq: 0,
        };
        text.split('|').map(|partition| partition.split_whitespace().map(stored).collect()).collect()
    }

    #[test]
    fn p4_a_gap_a_duplicate_or_another_order_of_a_key_is_found() {
        let checked = |copies| check(&topic("a1 7 a2 | 8 b1"), &topic(copies));
        assert_eq!(checked("a1 7 a2 | 8 b1"), Ok(()));
        assert_eq!(checked("8 | b1 a1 a2 | 7"), Ok(()));
        for wrong in [
            "a1 8 a2 | 7 b1",
            "a1 7 a2 | 8",
            "8 | b1 a1 | 7",
            "8 | a1 a2 | 7",
            "8 | b1 a1 a2 | 7 7",
            "8 | b1 a2 a1 | 7",
            "8 a1 | b1 a2 | 7",
            "8 c1 | b1 a1 a2 | 7",
        ] {
            assert!(checked(wrong).is_err(), "{wrong}");
        }
    }
}
