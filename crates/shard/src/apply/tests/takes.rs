//! Examples of leases without a member. The model in `tests/shard/contract` covers their combinations with other commands.

use super::*;
use crate::command::{ChangeGroup, Take};
use crate::defaults::Defaults;

/// A shard at apply version 2 with messages 1 to 5.
fn bench() -> Bench {
    let mut bench = Bench::ready();
    bench.run(&[Command::SetDefaults(Box::new(Defaults::BUILD)), Command::RaiseApplyVersion { version: 2 }]);
    bench.publish(1..6, b"", b"value");
    bench
}

fn take(holder: u64, lease_ms: Option<u32>) -> Command {
    let grant = Grant::Take(Take { lease_ms, ..Take::default() });
    Command::Deliver(Deliver { group: GROUP, member: MemberId::new(holder), grant, max_messages: 2, range: None })
}

/// Runs a take, and returns the sequence, delivery id and cause of each lease.
fn taken(bench: &mut Bench, holder: u64, lease_ms: Option<u32>) -> Vec<(u64, u64, Cause)> {
    let leases = delivered(bench.run(&[take(holder, lease_ms)])).into_iter().flat_map(|effect| effect.leases);
    leases.map(|lease| (lease.seq.get(), lease.delivery_id.get(), lease.cause)).collect()
}

#[test]
fn a_take_is_rejected_until_apply_version_2_is_in_force() {
    let mut bench = Bench::ready();
    bench.publish(1..6, b"", b"value");
    let applied = bench.run(&[take(1, None)]);
    assert_eq!(applied.outcomes, [Outcome::Refused(Refusal::ApplyVersion { needed: 2, active: 1 })]);
    assert_eq!(applied.effects, []);
}

#[test]
fn p5_a_retried_take_gets_its_live_leases_and_no_new_ones() {
    let mut bench = bench();
    let first = taken(&mut bench, 1, None);
    assert_eq!(first, [(1, 1, Cause::First), (2, 2, Cause::First)]);
    assert_eq!(taken(&mut bench, 1, None), first);
    assert_eq!(bench.settle(1, DeliveryId::new(1), SettleKind::Ack), SettleCode::Done);
    assert_eq!(taken(&mut bench, 1, None), first[1..]);
    assert_eq!(taken(&mut bench, 2, None), [(3, 3, Cause::First), (4, 4, Cause::First)]);
}

#[test]
fn a_holder_and_a_member_cannot_share_an_id() {
    let mut bench = bench();
    assert_eq!(bench.run(&[take(MEMBER.get(), None)]).outcomes, [Outcome::Refused(Refusal::HolderInUse)]);
    taken(&mut bench, 1, None);
    assert_eq!(bench.run(&[join("billing", MemberId::new(1))]).outcomes, [Outcome::Refused(Refusal::UnknownMember)]);
}

#[test]
fn a_lease_ends_after_the_duration_of_its_take_or_last_extension() {
    let mut bench = bench();
    taken(&mut bench, 1, Some(5000));
    bench.time_ms = 4999;
    assert_eq!(bench.settle(1, DeliveryId::new(1), SettleKind::ExtendFor { lease_ms: 100 }), SettleCode::Done);
    bench.time_ms = 5000;
    assert_eq!(bench.settle(2, DeliveryId::new(2), SettleKind::Ack), SettleCode::Unknown);
    assert_eq!(taken(&mut bench, 1, None), [(1, 1, Cause::First)]);
    bench.time_ms = 5099;
    assert_eq!(bench.settle(1, DeliveryId::new(1), SettleKind::Ack), SettleCode::Unknown);
}

#[test]
fn a_duration_of_0_returns_the_message_without_backoff() {
    let mut bench = bench();
    assert_eq!(taken(&mut bench, 1, Some(0)), [(1, 1, Cause::First), (2, 2, Cause::First)]);
    assert_eq!(taken(&mut bench, 2, None), [(1, 3, Cause::LeaseExpired), (2, 4, Cause::LeaseExpired)]);
    for code in [SettleCode::Done, SettleCode::Again] {
        assert_eq!(bench.settle(2, DeliveryId::new(4), SettleKind::ExtendFor { lease_ms: 0 }), code);
    }
    assert_eq!(taken(&mut bench, 3, None), [(2, 5, Cause::Nacked), (3, 6, Cause::First)]);
}

#[test]
fn a_group_without_members_expires_only_after_its_last_take_and_lease() {
    let mut bench = bench();
    let settings = SettingsPatch::of(vec![(Setting::ExpireIdleMs, 1000)]);
    let leave = Command::EndMember(EndMember { group: GROUP, member: MEMBER, lost: false });
    bench.run(&[Command::ChangeGroup(ChangeGroup { group: GROUP, settings }), leave]);
    bench.time_ms = 900;
    taken(&mut bench, 1, Some(1500));
    // The idle time ends at 1900, during the lease, and starts again.
    for (time_ms, exists) in [(1000, true), (1900, true), (2899, true), (2900, false)] {
        bench.time_ms = time_ms;
        bench.run(&[]);
        assert_eq!(bench.shard.state().groups.contains_key(&GROUP), exists, "at {time_ms} ms");
    }
}
