//! Goal: the work for a message depends neither on idle consumers and partitions, nor much on blocked messages before it.
//! Method: count commands, journal bytes and visited partitions, for every way to wait for messages.

mod limits;

use mortarmq_node::{Call, CallResponse, Delivery, GroupName, Receive, Request};
use mortarmq_shard::{LeaseStyle, NoticeKind, SettleKind, Times};
use mortarmq_storage::MemoryDisk;
use mortarmq_types::{MemberId, Partition, TopicIncarnation};

use crate::support::{CONNECTION, Rig, RigOptions, number_of, publish, publish_timed, run_of, settle, subscribe};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waiting {
    Push,
    Pull,
    ExclusivePush,
    ExclusivePull,
    Receive,
    PinnedReceive,
}

const SHARED: [Waiting; 3] = [Waiting::Push, Waiting::Pull, Waiting::Receive];
const EXCLUSIVE: [Waiting; 2] = [Waiting::ExclusivePush, Waiting::ExclusivePull];

/// A node with one topic and one group.
struct Group {
    rig: Rig,
    topic: TopicIncarnation,
    /// The id of the last consumer, which is also its subscription.
    last_id: u16,
}

impl Group {
    fn new(partitions: u16, options: RigOptions) -> Self {
        let mut rig = Rig::start(&MemoryDisk::new(), options).expect("a fresh disk");
        rig.connect(CONNECTION);
        let topic = rig.declare("orders", partitions).expect("no crash");
        Self { rig, topic, last_id: 0 }
    }

    fn request(&mut self, request: Request) {
        let replies = self.rig.request(CONNECTION, vec![request]).expect("no crash");
        assert!(replies.iter().all(|reply| reply.result.is_ok()), "{replies:?}");
    }

    /// Adds consumers that each wait for one message.
    fn add(&mut self, waiting: Waiting, count: u16) {
        for _ in 0..count {
            self.last_id += 1;
            match waiting {
                Waiting::Receive => self.receive(None),
                Waiting::PinnedReceive => self.receive(Some(Partition::new(self.last_id - 1))),
                Waiting::Push | Waiting::ExclusivePush => self.join(waiting, 1),
                Waiting::Pull | Waiting::ExclusivePull => {
                    self.join(waiting, 0);
                    self.pull();
                }
            }
        }
    }

    fn join(&mut self, waiting: Waiting, window: u16) {
        let mut request = subscribe(self.topic, "billing", self.last_id, self.last_id.into(), window);
        if let Request::Subscribe(subscribe) = &mut request {
            subscribe.is_exclusive = EXCLUSIVE.contains(&waiting);
        }
        self.request(request);

        while let Some(confirmation) = self.next_revocation() {
            self.request(confirmation);
        }
    }

    fn next_revocation(&self) -> Option<Request> {
        let (_, owner) = self.stored().assignment.as_ref()?.ownerships().find(|(_, owner)| owner.ends_at.is_some())?;
        let subscription = u16::try_from(owner.member.get()).expect("a small id");
        Some(Request::ConfirmNotice { subscription, kind: NoticeKind::Revoke, ownership_epoch: owner.epoch })
    }

    fn pull(&mut self) {
        self.request(Request::Pull {
            subscription: self.last_id,
            max_messages: 1,
            max_bytes: 0,
            min_bytes: 0,
            wait_ms: 5000,
        });
    }

    fn receive(&mut self, partition: Option<Partition>) {
        let receive = Receive {
            group: GroupName { topic: self.topic, name: "billing".to_owned() },
            holder: MemberId::new(self.last_id.into()),
            max_messages: 1,
            max_bytes: 0,
            wait_ms: 5000,
            lease_ms: None,
            partition,
            keeps_order: true,
            style: LeaseStyle::Plain,
            worker: None,
            among: Vec::new(),
            is_one_group: false,
        };
        self.rig.node.handle_call(self.rig.now, self.last_id.into(), Call::Receive(receive));
        self.rig.pump().expect("no crash");
    }

    fn stored(&self) -> &mortarmq_shard::Group {
        self.rig.node.shard().state().groups.values().next().expect("a group")
    }

    fn commands(&self) -> u64 {
        self.rig.node.position().commit_index.get()
    }

    fn deliveries(&mut self) -> Vec<Delivery> {
        let mut deliveries = self.rig.take_deliveries();
        for reply in std::mem::take(&mut self.rig.calls).into_values() {
            let Ok(CallResponse::Received(received)) = reply.result else { panic!("{reply:?}") };
            deliveries.extend(received.messages);
        }
        deliveries
    }

    fn numbers(&mut self) -> Vec<u64> {
        self.deliveries().iter().map(number_of).collect()
    }
}

#[test]
#[ignore = "slow"]
fn publish_needs_one_deliver() {
    for waiting in SHARED.into_iter().chain(EXCLUSIVE).chain([Waiting::PinnedReceive]) {
        let mut group = Group::new(20, RigOptions::DEFAULT);
        group.add(waiting, 20);

        for number in 0..20 {
            let before = group.commands();
            group.request(publish(group.topic, 0, number..number + 1, b""));
            assert_eq!((group.numbers(), group.commands() - before), (vec![number], 2), "{waiting:?}");
        }
    }
}

#[test]
fn publish_and_lease_share_a_commit() {
    for waiting in SHARED.into_iter().chain(EXCLUSIVE) {
        for key in ["", "a key"] {
            let mut group = Group::new(8, RigOptions::DEFAULT);
            group.add(waiting, 8);

            group.rig.slow = true;
            group.request(publish(group.topic, 0, 7..8, key.as_bytes()));
            group.rig.finish_one(0).expect("no crash");
            assert_eq!(group.numbers(), [7], "{waiting:?}, key {key:?}");
        }
    }
}

#[test]
fn p4_unpredicted_partition_is_delivered() {
    let mut group = Group::new(8, RigOptions::DEFAULT);
    let other = group.rig.declare("other", 1).expect("no crash");
    group.add(Waiting::ExclusivePush, 8);

    // The leader looks only at the first publishes of a batch.
    let requests = vec![publish(other, 0, 0..100, b""), publish(group.topic, 0, 7..8, b"")];
    group.rig.request(CONNECTION, requests).expect("no crash");
    assert_eq!(group.numbers(), [7]);
}

#[test]
fn idle_partitions_are_not_visited() {
    let mut group = Group::new(1024, RigOptions::DEFAULT);
    group.add(Waiting::Push, 1);

    for number in 0..10 {
        group.request(publish(group.topic, 0, number..number + 1, b""));
        let delivery = group.deliveries().pop().expect("a delivery");
        group.request(settle(1, &delivery, SettleKind::Ack));

        let stored = group.stored();
        let pending = stored.pending_partitions(&group.rig.node.shard().state().topics[&group.topic]);
        let visited =
            [pending.numbers().count(), stored.partitions.leased().count(), stored.partitions.isolating().count()];
        assert_eq!(visited, [1; 3], "only the partition that has just changed");
    }
}

#[test]
fn new_group_has_no_pending_partitions() {
    let mut group = Group::new(1, RigOptions::DEFAULT);
    group.topic = group.rig.declare_with("unordered", 64, r#"{"order":"none"}"#).expect("no crash");
    group.add(Waiting::ExclusivePull, 1);

    let topic = &group.rig.node.shard().state().topics[&group.topic];
    assert_eq!(group.stored().pending_partitions(topic).numbers().count(), 0);
}

#[test]
fn ack_of_hot_key_wakes_one_consumer() {
    for waiting in SHARED {
        let mut group = Group::new(1, RigOptions::DEFAULT);
        group.add(Waiting::Push, 1);
        group.request(publish(group.topic, 0, 0..100, b"hot"));
        let held = group.deliveries().pop().expect("a delivery");
        group.request(Request::Credit { subscription: 1, add: false, messages: 0, bytes: 0 });
        group.add(waiting, 20);

        let before = group.commands();
        group.request(settle(1, &held, SettleKind::Extend));
        assert_eq!(group.commands() - before, 1, "{waiting:?}: an extension unblocks nothing");

        group.request(settle(1, &held, SettleKind::Ack));
        assert_eq!((group.numbers(), group.commands() - before), (vec![1], 3), "{waiting:?}");
    }
}

#[test]
fn p4_large_message_finds_the_member_with_space() {
    let mut group = Group::new(1, RigOptions::DEFAULT);
    group.add(Waiting::Push, 20);
    group.request(publish(group.topic, 0, 0..20, b""));
    assert_eq!(group.numbers().len(), 20, "no window is empty");
    for subscription in 1..=20 {
        let bytes = if subscription == 17 { 1000 } else { 10 };
        group.request(Request::Credit { subscription, add: false, messages: 2, bytes });
    }

    // The second message fits nowhere, and the search must end.
    for receivers in [vec![17], vec![]] {
        group.request(Request::Publish(run_of(group.topic, 0, 0, &[b'0'; 100], b"")));
        let found: Vec<u16> = group.rig.deliveries.drain(..).map(|(_, subscription, _)| subscription).collect();
        assert_eq!(found, receivers);
    }
}

/// A group whose next deliverable message, number 1, lies behind 8,000 that are blocked by their key or have these times.
/// The group is created last, so that the state has none of their index entries.
fn behind_blocked(times: Times, recent_bytes: u64) -> Group {
    let mut group = Group::new(1, RigOptions { recent_bytes, ..RigOptions::DEFAULT });
    let runs = [Times::default(), times].into_iter().cycle().take(800);
    let requests = runs.map(|times| publish_timed(group.topic, 0, 100..110, b"hot", times)).collect();
    group.rig.request(CONNECTION, requests).expect("no crash");
    group.request(publish(group.topic, 0, 1..2, b"other"));
    group.rig.advance(10).expect("no crash");
    group
}

#[test]
#[ignore = "slow"]
fn blocked_messages_are_passed_in_full_steps() {
    let delayed = Times { delay_ms: 60_000, ttl_ms: 0 };
    let expired = Times { delay_ms: 0, ttl_ms: 1 };

    for (times, recent_bytes) in [(Times::default(), 0), (Times::default(), 1 << 24), (delayed, 0), (expired, 0)] {
        for waiting in SHARED.into_iter().chain(EXCLUSIVE) {
            let mut group = behind_blocked(times, recent_bytes);
            group.add(waiting, 1);
            assert_eq!(group.numbers(), [100]);

            let before = group.commands();
            match waiting {
                Waiting::ExclusivePush => {
                    group.request(Request::Credit { subscription: 1, add: true, messages: 1, bytes: 0 })
                }
                Waiting::ExclusivePull => group.pull(),
                _ => group.add(waiting, 1),
            }

            let commands = group.commands() - before;
            assert_eq!(group.numbers(), [1], "{waiting:?}, {times:?}");
            assert!(commands <= 12, "{waiting:?}, {times:?}: {commands} commands for 8 full steps");
        }
    }
}

#[test]
fn one_consumer_passes_over_for_all() {
    let mut group = behind_blocked(Times::default(), 1 << 24);
    group.add(Waiting::Receive, 1);
    let commands_before = group.commands();
    let bytes_before = group.rig.journal_bytes;

    group.rig.slow = true;
    group.add(Waiting::Receive, 50);
    group.rig.catch_up().expect("no crash");

    assert_eq!(group.numbers(), [100, 1]);
    let commands = group.commands() - commands_before;
    let bytes = group.rig.journal_bytes - bytes_before;
    assert!(commands <= 12 && bytes <= 8000 * 30, "{commands} commands of {bytes} bytes");
}
