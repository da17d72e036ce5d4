//! Run-length encoding of SETTLE items, so that consecutive acks take one item in the log.

use mortarmq_shard::{SettleItem, SettleKind};
use mortarmq_types::{DeliveryId, Partition, Seq};

/// One delivery that a client settles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SingleSettle {
    pub partition: Partition,
    /// The message's sequence in that partition.
    pub seq: Seq,
    /// The delivery to settle.
    pub delivery_id: DeliveryId,
    /// How to settle it.
    pub kind: SettleKind,
}

/// Merges adjacent acks with consecutive sequences and delivery ids in one partition. Order is preserved, so the result
/// codes, one per delivery, match the items as the client sent them.
#[must_use]
pub fn fold(singles: impl IntoIterator<Item = SingleSettle>) -> Vec<SettleItem> {
    let mut items: Vec<SettleItem> = Vec::new();
    for single in singles {
        if let Some(last) = items.last_mut()
            && follows(last, &single)
        {
            last.count += 1;
            continue;
        }
        items.push(SettleItem {
            partition: single.partition,
            first_seq: single.seq,
            first_delivery: single.delivery_id,
            count: 1,
            kind: single.kind,
        });
    }
    items
}

/// Whether a delivery continues a run. The numbers come from a client, so they may overflow; that ends the run.
fn follows(run: &SettleItem, single: &SingleSettle) -> bool {
    let count = u64::from(run.count);
    run.kind == SettleKind::Ack
        && single.kind == SettleKind::Ack
        && run.partition == single.partition
        && run.first_seq.get().checked_add(count) == Some(single.seq.get())
        && run.first_delivery.get().checked_add(count) == Some(single.delivery_id.get())
}

#[cfg(test)]
mod tests {
    use super::{SingleSettle, fold};
    use mortarmq_shard::SettleKind;
    use mortarmq_types::{DeliveryId, Partition, Seq};

    fn single(partition: u16, seq: u64, delivery_id: u64, kind: SettleKind) -> SingleSettle {
        let (seq, delivery_id) = (Seq::new(seq), DeliveryId::new(delivery_id));
        SingleSettle { partition: Partition::new(partition), seq, delivery_id, kind }
    }

    /// Partition, first sequence, first delivery and count of each item.
    fn folded(singles: Vec<SingleSettle>) -> Vec<(u16, u64, u64, u32)> {
        let row = |item: mortarmq_shard::SettleItem| {
            (item.partition.get(), item.first_seq.get(), item.first_delivery.get(), item.count)
        };
        fold(singles).into_iter().map(row).collect()
    }

    #[test]
    fn acks_in_a_row_become_one_run() {
        let acks = (0..100).map(|step| single(3, 10 + step, 500 + step, SettleKind::Ack)).collect();
        assert_eq!(folded(acks), [(3, 10, 500, 100)]);
    }

    #[test]
    fn a_run_ends_where_partition_sequence_delivery_or_kind_breaks_it() {
        let ack = |partition, seq, delivery| single(partition, seq, delivery, SettleKind::Ack);
        assert_eq!(folded(vec![ack(0, 1, 1), ack(1, 2, 2)]), [(0, 1, 1, 1), (1, 2, 2, 1)]);
        assert_eq!(folded(vec![ack(0, 1, 1), ack(0, 3, 2)]), [(0, 1, 1, 1), (0, 3, 2, 1)]);
        assert_eq!(folded(vec![ack(0, 1, 1), ack(0, 2, 3)]), [(0, 1, 1, 1), (0, 2, 3, 1)]);
        assert_eq!(folded(vec![ack(0, 1, 1), ack(0, 1, 1)]), [(0, 1, 1, 1), (0, 1, 1, 1)]);
        let extend = single(0, 2, 2, SettleKind::Extend);
        assert_eq!(folded(vec![ack(0, 1, 1), extend, ack(0, 3, 3)]), [(0, 1, 1, 1), (0, 2, 2, 1), (0, 3, 3, 1)]);
    }

    #[test]
    fn nacks_are_not_folded() {
        let nack = |seq, error: &str| single(0, seq, seq, SettleKind::Nack { delay_ms: 0, error: error.to_owned() });
        assert_eq!(folded(vec![nack(1, "a"), nack(2, "a")]), [(0, 1, 1, 1), (0, 2, 2, 1)]);
        let release = |seq| single(0, seq, seq, SettleKind::Release);
        assert_eq!(folded(vec![release(1), release(2)]), [(0, 1, 1, 1), (0, 2, 2, 1)]);
    }

    #[test]
    fn maximum_numbers_do_not_wrap() {
        let acks = vec![single(0, u64::MAX, u64::MAX, SettleKind::Ack), single(0, 0, 0, SettleKind::Ack)];
        assert_eq!(folded(acks), [(0, u64::MAX, u64::MAX, 1), (0, 0, 0, 1)]);
    }
}
