//! Presents the reasons: their counts, their due times, and the sentences and remedies that every interface shows.

use std::collections::BTreeMap;

use mortarmq_admin_api::{WaitView, group_command, group_set_command};
use mortarmq_calls::member_text;
use mortarmq_delivery::State as MessageState;
use mortarmq_shard::{Group, State};
use mortarmq_types::{ClusterTime, GroupId, KeyHash, MemberId, Partition, Seq};

use super::consumers::Demand;
use super::partition::PartitionDiagnosis;
use super::{Diagnosis, Wait, WaitReason};

impl Diagnosis<'_> {
    /// The number of a group's partitions that have each reason.
    pub(crate) fn counts(&self, id: GroupId) -> BTreeMap<String, u64> {
        let reasons = self.by_reason(id).into_iter();
        reasons.map(|(reason, waits)| (reason.name().to_owned(), waits.len() as u64)).collect()
    }

    /// A group's reasons, most serious first. Each describes the partition whose wait ends first.
    pub(crate) fn group_view(&self, id: GroupId) -> Vec<WaitView> {
        let state = self.engine.base.state();
        let due = |wait: &&Wait| Awaited::new(state, &state.groups[&id], wait).due.map_or(u64::MAX, ClusterTime::get);

        let mut views = Vec::new();
        for waits in self.by_reason(id).into_values() {
            let first = waits.iter().min_by_key(due).expect("a reason is listed with its first partition");
            views.push(WaitView { partitions: waits.len() as u64, ..self.view(id, first, None) });
        }
        views
    }

    /// The reason why a message waits in a group. `key` is [`KeyHash::NONE`] if its record is unreadable.
    pub(crate) fn message_view(&self, id: GroupId, partition: Partition, seq: Seq, key: KeyHash) -> Option<WaitView> {
        let demand = Demand::new(self, id);
        let wait = PartitionDiagnosis::new(self, &demand, id, partition).message_wait(seq, key)?;
        Some(self.view(id, &wait, Some((partition, seq))))
    }

    fn by_reason(&self, id: GroupId) -> BTreeMap<WaitReason, Vec<Wait>> {
        let mut reasons: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for wait in self.waits(id) {
            reasons.entry(wait.reason).or_default().push(wait);
        }
        reasons
    }

    /// `asked` is the message that the view is about, if it is not about a whole group.
    fn view(&self, id: GroupId, wait: &Wait, asked: Option<(Partition, Seq)>) -> WaitView {
        let state = self.engine.base.state();
        let group = &state.groups[&id];
        let awaited = Awaited::new(state, group, wait);
        let due_in_ms = awaited.due.map(|due| due.since_ms(self.engine.base.time()));
        let member = awaited.member.map(member_text);

        let subject = match (wait.seq, &member) {
            (Some(seq), _) if asked == Some((wait.partition, seq)) => "; it".to_owned(),
            (Some(seq), _) => format!("; message {seq} of partition {}", wait.partition),
            (None, Some(member)) => format!("; waiting for consumer {member}"),
            (None, None) => String::new(),
        };
        let time = due_in_ms.map(duration).unwrap_or_default();

        WaitView {
            reason: wait.reason.name().to_owned(),
            blocking: wait.reason.is_blocking(),
            partitions: 1,
            partition: wait.partition.get(),
            sequence: wait.seq.map(Seq::get),
            limit: wait.limit,
            member,
            due_in_ms,
            due_at_ms: awaited.due.map(|due| state.wall.after_ms(due.since_ms(state.time)).get()),
            detail: format!("{}{subject}{}{time}", summary(wait), awaited.status),
            remedy: remedy(wait, &state.topics[&group.topic].name, &group.name),
        }
    }
}

/// The state of the message or consumer that a wait names.
struct Awaited {
    /// The words between its name and the time until `due`.
    status: &'static str,
    due: Option<ClusterTime>,
    member: Option<MemberId>,
}

impl Awaited {
    fn new(state: &State, group: &Group, wait: &Wait) -> Self {
        let number = wait.partition.index();
        let untimed = |status| Self { status, due: None, member: wait.member };
        let topic = &state.topics[&group.topic];
        let now = state.now(topic);
        let timed = |status, due| Self { status, due: Some(topic.clock.cluster_time(due)), member: wait.member };

        if wait.reason == WaitReason::Paused
            && let Some(end) = group.resumes_at(now)
        {
            return timed(" for another ", end);
        }
        if wait.reason == WaitReason::RateLimit
            && let Some(until) = group.rate_limited_until(now)
        {
            return timed("; the next one is allowed in ", until);
        }

        let Some(seq) = wait.seq else {
            return match group.assignment.as_ref().and_then(|assignment| assignment.owners[number]?.ends_at) {
                Some(end) if wait.reason == WaitReason::Handover => timed(" for at most ", now.when_lease(end)),
                _ => untimed(""),
            };
        };

        let deliveries = &group.partitions[number];
        if matches!(wait.reason, WaitReason::KeyInterval | WaitReason::KeyPaused)
            && let Some(end) = deliveries.lease_of(seq).and_then(|entry| deliveries.interval_end(entry.key_hash, now))
        {
            return timed(" can be leased in ", end.max(now.cluster));
        }
        if let Some(due) = deliveries.deferred_until(seq) {
            return timed(" is due in ", now.when_delay(due).max(now.cluster));
        }

        match deliveries.lease_of(seq).map(|entry| entry.state) {
            Some(MessageState::Leased(lease)) => {
                let member = Some(deliveries.granted(&lease).member);
                Self { member, ..timed(" is leased for another ", now.when_lease(lease.deadline)) }
            }
            Some(MessageState::Scheduled { due }) => timed(" is retried in ", due),
            Some(MessageState::Held) => untimed(" is unreadable"),
            Some(MessageState::Waiting { .. } | MessageState::Deferred { .. }) => {
                untimed(" is waiting to be delivered")
            }
            None => match topic.partitions[number].schedule.due_of(seq) {
                Some(due) if wait.reason == WaitReason::Delayed => {
                    timed(" is due in ", now.when_delay(due).max(now.cluster))
                }
                _ => untimed(" is next"),
            },
        }
    }
}

fn summary(wait: &Wait) -> String {
    let limit = |what: &str| format!("the limit of {} on {what} is reached", wait.limit.unwrap_or_default());

    match wait.reason {
        WaitReason::Unavailable => "this node cannot commit: it has no leader or majority, or is fenced".into(),
        WaitReason::Disk => "deliveries are paused because the disk is full or too slow".into(),
        WaitReason::UnreadableIndex => "nothing may pass a message whose record and index entry are unreadable".into(),
        WaitReason::Unreadable => "a message with a corrupt record is held".into(),
        WaitReason::StateEntriesMax => limit("the cluster's state entries") + ", so a blocked key cannot be passed",
        WaitReason::MaxAckedAhead => limit("messages settled past the oldest unsettled one"),
        WaitReason::MaxPassedOver => limit("messages that are leased or wait for a retry or their key"),
        WaitReason::HotKeyLimit => limit("waiting messages of hot keys"),
        WaitReason::HolderLimit => limit("receives that hold leases"),
        WaitReason::Paused => "the group is paused".into(),
        WaitReason::RateLimit => limit("the group's deliveries per rate_interval_ms"),
        WaitReason::MaxLeases => limit("the leased messages of the whole group"),
        WaitReason::MaxInFlight => limit("leased messages"),
        WaitReason::Repositioning => {
            "a seek, a purge, retention or a change of order or fairness is being applied".into()
        }
        WaitReason::Handover => format!("partition {} is moving to another consumer", wait.partition),
        WaitReason::Priority => format!("messages of priority {} go first", wait.limit.unwrap_or_default()),
        WaitReason::Isolation => "a message that may crash its consumer needs a consumer to itself".into(),
        WaitReason::NoConsumer => "no consumer is connected or waiting for messages".into(),
        WaitReason::Disconnected => "a consumer has lost its connection, and its session has not ended yet".into(),
        WaitReason::SlowConsumer => "a consumer is not reading the messages that were sent to it".into(),
        WaitReason::NoCredit => "no consumer has enough credit for the next message".into(),
        WaitReason::NotPolling => "the consumers are not asking for more messages".into(),
        WaitReason::MaxLeasesPerKey => limit("the leased messages of one key"),
        WaitReason::KeyPaused => "a job has paused its key".into(),
        WaitReason::KeyInterval => format!("a key has had a lease in the last {} ms", wait.limit.unwrap_or_default()),
        WaitReason::UniqueJob => "a unique job of the same key has begun, and must end first".into(),
        WaitReason::KeyOrder => "another message of the same key must be settled first".into(),
        WaitReason::Backoff => "a retry is not due yet".into(),
        WaitReason::Delayed => "a delay is not over yet".into(),
        WaitReason::Leased => "a delivery is not settled yet".into(),
    }
}

fn remedy(wait: &Wait, topic: &str, group: &str) -> Option<String> {
    let set =
        |advice: &str, setting: &str| format!("{advice}: {}", group_set_command(topic, group, &[setting.to_owned()]));

    Some(match wait.reason {
        WaitReason::Unavailable => "check the nodes: mortarmq broker status".into(),
        WaitReason::Disk => "check the leader's disk: mortarmq doctor".into(),
        WaitReason::UnreadableIndex | WaitReason::Unreadable => {
            "a cluster repairs it from another node; on a single node, restore a backup or drop it with mortarmq jobs cancel".into()
        }
        WaitReason::StateEntriesMax => {
            "settle that message, or raise the limit: mortarmq defaults set state_entries_max=N".into()
        }
        WaitReason::MaxAckedAhead => set("settle that message, or remove the limit", "max_acked_ahead=0"),
        WaitReason::MaxPassedOver if wait.limit < Some(PASSED_OVER_MAX) => {
            set("settle messages, or raise the limit", &format!("max_passed_over={PASSED_OVER_MAX}"))
        }
        WaitReason::MaxPassedOver => "settle messages, or add partitions for new ones".into(),
        WaitReason::HotKeyLimit if wait.seq.is_none() => "add consumers, or add partitions for new messages".into(),
        WaitReason::HotKeyLimit | WaitReason::KeyOrder => "settle the key's first message".into(),
        WaitReason::UniqueJob => "let that job finish, or cancel it".into(),
        WaitReason::HolderLimit => "settle messages, or receive more of them with each request".into(),
        WaitReason::Paused => format!("resume it: {}", group_command("resume", topic, group)),
        WaitReason::RateLimit => set("wait, or remove the limit", "rate_limit=0"),
        WaitReason::MaxLeases => set("settle messages, or remove the limit", "max_leases=0"),
        WaitReason::MaxInFlight => set("settle messages, or remove the limit", "max_in_flight=0"),
        WaitReason::MaxLeasesPerKey => set("settle that message, or remove the limit", "max_leases_per_key=0"),
        WaitReason::KeyPaused => format!("wait, or resume all keys: {}", group_command("resume", topic, group)),
        WaitReason::KeyInterval => set("wait, or remove the limit", "key_interval_ms=0"),
        WaitReason::Priority => "add consumers, or cancel the message and publish it with a higher priority".into(),
        WaitReason::NoConsumer => "start a consumer".into(),
        WaitReason::Disconnected | WaitReason::SlowConsumer => "check that consumer and its network".into(),
        WaitReason::NoCredit => {
            "add consumers, or raise their credit: credit_count and credit_bytes, or the prefetch count of basic.qos".into()
        }
        WaitReason::Isolation | WaitReason::NotPolling => "add consumers".into(),
        WaitReason::Repositioning | WaitReason::Handover | WaitReason::Backoff | WaitReason::Delayed | WaitReason::Leased => {
            return None;
        }
    })
}

/// Formats a duration in its two largest units, after rounding it up to a second.
fn duration(ms: u64) -> String {
    match ms.div_ceil(1000) {
        seconds @ ..60 => format!("{seconds}s"),
        seconds @ 60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        seconds @ 3600..86_400 => format!("{}h {}m", seconds / 3600, seconds % 3600 / 60),
        seconds => format!("{}d {}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// The highest value of `max_passed_over`.
const PASSED_OVER_MAX: u64 = 1_000_000;
