//! Model of transactions: the acks of live leases and a batch publish, both or neither.

use super::{Model, Seen, Verdict, allowed};
use mortarmq_shard::command::Transaction;
use mortarmq_shard::{Outcome, Refusal, SettleCode};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

impl Model {
    pub(super) fn transact(&mut self, both: &Transaction, seen: &Seen<'_>) -> Verdict {
        let Transaction { acks, mut batch } = both.clone();
        let of_item = |item: &mortarmq_shard::SettleItem| {
            let (number, seq, delivery) = (item.partition.index(), item.first_seq.get(), item.first_delivery.get());
            (0..u64::from(item.count)).map(move |place| (number, seq + place, delivery + place))
        };
        let deliveries: Vec<_> = acks.items.iter().flat_map(of_item).collect();
        // The acks are part of what a sequence number stands for.
        let ids: Vec<u8> = deliveries.iter().flat_map(|(.., delivery)| delivery.to_le_bytes()).collect();
        batch.records.iter_mut().for_each(|record| record.content_hash ^= xxh3_64(&ids));

        let (path, mut named) = (self.paths.get(&acks.path), BTreeSet::new());
        let pair = |(number, seq, _): &(usize, u64, u64)| path?.partitions.get(*number)?.pairs.get(seq);
        let is_live =
            |it: &(usize, u64, u64)| pair(it).and_then(|pair| pair.lease()).is_some_and(|lease| lease.delivery == it.2);
        let gone = deliveries.iter().position(|it| !is_live(it) || !named.insert(it.2));
        let were_acked = deliveries.iter().all(|it| pair(it).is_some_and(|pair| pair.was_acked_by(it.2)));
        let last = self.last_number(batch.topic, batch.requested, batch.producer_id);
        let known = batch.records.iter().filter(|record| (1..=last).contains(&record.producer_seq.get())).count();
        let is_repeat = known == batch.records.len();
        match seen.outcome {
            Outcome::Refused(Refusal::LeaseGone { item, are_all_acked, .. }) => {
                allowed!(
                    Some(*item) == gone && (were_acked || !are_all_acked),
                    "P2: item {gone:?} is gone, all acked: {were_acked}"
                );
                self.make_room_for(batch.records.len());
                self.reach(if *are_all_acked {
                    "transaction whose leases are acked"
                } else {
                    "transaction with a lost lease"
                });
                Ok(())
            }
            Outcome::Refused(Refusal::SeqReused { .. }) if known > 0 && !is_repeat => {
                self.make_room_for(batch.records.len());
                Ok(())
            }
            Outcome::PublishedBatch(stored) if is_repeat && stored.iter().all(|it| it.deduplicated) => {
                self.reach("transaction repeated");
                self.publish_batch(&batch, seen)
            }
            Outcome::PublishedBatch(_) => {
                allowed!(gone.is_none(), "P6: item {gone:?} is not a live lease, and its output is stored");
                self.publish_batch(&batch, seen)?;
                self.reach("transaction committed");
                let done = Outcome::Settled(vec![SettleCode::Done; deliveries.len()]);
                self.settle(&acks, &Seen { outcome: &done, effects: Vec::new() })
            }
            _ => {
                if gone.is_none() {
                    self.reach("transaction whose publish is refused");
                }
                self.publish_batch(&batch, seen)
            }
        }
    }
}
