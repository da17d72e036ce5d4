//! Model of transactions: settles of live leases and new messages, both or neither.

use super::{Model, Seen, Verdict, allowed};
use mortarmq_shard::command::{Commit, Route, Settle, Transaction};
use mortarmq_shard::{Effect, Outcome, Refusal, Routed, SettleCode, SettleItem, SettleKind};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

impl Model {
    pub(super) fn transact(&mut self, both: &Transaction, seen: &Seen<'_>) -> Verdict {
        let Transaction { acks, mut batch } = both.clone();
        let of_item = |item: &SettleItem| {
            let (number, seq, delivery) = (item.partition.index(), item.first_seq.get(), item.first_delivery.get());
            (0..u64::from(item.count)).map(move |place| (number, seq + place, delivery + place))
        };
        let deliveries: Vec<_> = acks.items.iter().flat_map(of_item).collect();
        // The acks are part of what a sequence number stands for.
        let ids: Vec<u8> = deliveries.iter().flat_map(|(.., delivery)| delivery.to_le_bytes()).collect();
        batch.records.iter_mut().for_each(|record| record.content_hash ^= xxh3_64(&ids));

        let (group, mut named) = (self.groups.get(&acks.group), BTreeSet::new());
        let pair = |(number, seq, _): &(usize, u64, u64)| group?.partitions.get(*number)?.pairs.get(seq);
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

    /// Checks a commit whose routes are anonymous, or a session's whole stream.
    pub(super) fn commit(&mut self, commit: &Commit, seen: &Seen<'_>) -> Verdict {
        let active = self.defaults().apply_version;
        if active < 3 {
            return seen.expect(&Outcome::Refused(Refusal::ApplyVersion { needed: 3, active }));
        }

        let Commit { settles, routes } = commit;
        let is_repeat = routes.first().is_some_and(|route| self.last_route_number("", route.producer_id) > 0);
        match seen.outcome {
            Outcome::Committed(results) if is_repeat => {
                self.reach("commit repeated");
                self.route_all(routes, results, seen)
            }
            Outcome::Committed(results) => {
                self.settle_all(singles(settles), routes.is_empty())?;
                self.route_all(routes, results, seen)
            }
            _ if is_repeat || !seen.effects.is_empty() => Err("P2, P3: a refused commit has taken effect".to_owned()),
            Outcome::Refused(Refusal::LeaseGone { item, .. }) => {
                self.check_lost_lease(&singles(settles)[..=*item], routes.is_empty())
            }
            _ => self.reject_routes(routes, seen),
        }
    }

    /// Every settle must take effect, or without routes, have done so before.
    fn settle_all(&mut self, mut singles: Vec<Settle>, may_repeat: bool) -> Verdict {
        singles.retain(|single| self.groups.contains_key(&single.group));
        singles
            .sort_by_key(|single| self.groups[&single.group].keeps_order().then(|| !single.items[0].first_seq.get()));

        let were_live: Vec<_> = singles.iter().map(|single| self.is_live(single)).collect();
        for (single, was_live) in singles.iter().zip(were_live) {
            allowed!(was_live || may_repeat, "P6: {single:?} is not a live lease, and the routes are stored");
            self.reach(if was_live { "commit settles a lease" } else { "commit repeats a settle" });
            self.settle_as(single, if was_live { SettleCode::Done } else { SettleCode::Again })?;
        }
        Ok(())
    }

    fn route_all(&mut self, routes: &[Route], results: &[Routed], seen: &Seen<'_>) -> Verdict {
        allowed!(results.len() == routes.len(), "{} results for {} routes", results.len(), routes.len());

        let mut effects = seen.effects.iter().copied().filter(|effect| matches!(effect, Effect::Append(_)));
        for (route, routed) in routes.iter().zip(results) {
            let copies = if routed.deduplicated { 0 } else { routed.result.copies() as usize };
            let own =
                Seen { outcome: &Outcome::Routed(routed.clone()), effects: effects.by_ref().take(copies).collect() };
            self.run_route(route, &own)?;
        }
        allowed!(effects.next().is_none(), "P3: a commit stores more than it reports");
        Ok(())
    }

    /// Checks that the last of these settles is a reason to refuse them.
    fn check_lost_lease(&mut self, singles: &[Settle], may_repeat: bool) -> Verdict {
        let (last, earlier) = singles.split_last().expect("the refusal names one");
        let is_named_twice = earlier.iter().any(|other| other.items[0].first_delivery == last.items[0].first_delivery);
        let may_fail =
            [SettleCode::Stale, SettleCode::Unknown].into_iter().any(|code| self.clone().settle_as(last, code).is_ok());
        let is_lost = last.items[0].kind == SettleKind::Resume || (!self.is_live(last) && (!may_repeat || may_fail));

        self.reach("commit with a lost lease");
        allowed!(self.groups.contains_key(&last.group) && (is_named_twice || is_lost), "{last:?} is valid");
        Ok(())
    }

    fn reject_routes(&mut self, routes: &[Route], seen: &Seen<'_>) -> Verdict {
        let is_refused_alone = |route: &Route| {
            let mut anonymous = route.clone();
            anonymous.record.producer_seq = 0.into();
            self.clone().run_route(&anonymous, seen).is_ok()
        };
        allowed!(routes.iter().any(is_refused_alone), "no route explains {:?}", seen.outcome);

        self.reach("commit whose route is refused");
        for exchange in routes.iter().map(Route::exchange) {
            if exchange.is_empty() || self.routing.find(exchange).is_ok() {
                let counters = &mut self.traffic(exchange).counters;
                counters.received += 1;
                counters.rejected += 1;
            }
        }
        Ok(())
    }

    fn is_live(&self, Settle { group, items }: &Settle) -> bool {
        let pair =
            || self.groups.get(group)?.partitions.get(items[0].partition.index())?.pairs.get(&items[0].first_seq.get());
        pair().and_then(|pair| pair.lease()).is_some_and(|lease| lease.delivery == items[0].first_delivery.get())
    }

    fn settle_as(&mut self, single: &Settle, code: SettleCode) -> Verdict {
        // In a transaction, no kind of settle outlasts its lease.
        let mut single = single.clone();
        match single.items[0].kind {
            _ if code == SettleCode::Done => {}
            SettleKind::AckMessage | SettleKind::AckHidden => single.items[0].kind = SettleKind::Ack,
            SettleKind::Hide { .. } => single.items[0].kind = SettleKind::Extend,
            _ => {}
        }

        self.settle(&single, &Seen { outcome: &Outcome::Settled(vec![code]), effects: Vec::new() })
    }
}

/// One settle for each delivery.
fn singles(settles: &[Settle]) -> Vec<Settle> {
    let mut singles = Vec::new();
    for settle in settles {
        for item in &settle.items {
            for offset in 0..u64::from(item.count) {
                let first_seq = (item.first_seq.get() + offset).into();
                let first_delivery = (item.first_delivery.get() + offset).into();
                let items = vec![SettleItem { first_seq, first_delivery, count: 1, ..item.clone() }];
                singles.push(Settle { group: settle.group, items });
            }
        }
    }
    singles
}
