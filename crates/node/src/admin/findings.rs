//! Builds `GET /v1/findings`: the topics and groups that need an operator. A limit that works and a worker that is busy do not.

use std::collections::BTreeSet;

use mortarmq_admin_api::{Finding, FindingKind, GroupStats, group_command, topic_argument};
use mortarmq_calls::member_text;
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::names::source_name;
use mortarmq_shard::queue::QUEUE_GROUP;
use mortarmq_shard::{Group, Role, Setting, State, Topic};
use mortarmq_types::{GroupId, MonotonicTime, TopicIncarnation};

use crate::admin::Admin;
use crate::admin::group_view::live_stats;
use crate::api::views::topics::unread_messages;
use crate::api::views::trace::message_id;
use crate::base::Base;
use crate::consume::Consumers;
use crate::engine::Engine;
use crate::waiting::{Diagnosis, WaitReason, lease_scan_limit};

/// The findings that any topic can have. `leads_since` is when this node became the leader.
pub(crate) fn about_topics(
    engine: &Engine,
    consumers: &Consumers,
    admin: &Admin,
    leads_since: MonotonicTime,
    visible: Option<&BTreeSet<TopicIncarnation>>,
) -> Vec<Finding> {
    let state = engine.base.state();
    let diagnosis = Diagnosis::new(engine, consumers, lease_scan_limit(state.topics.values().map(|topic| &**topic)));

    let mut findings = Vec::new();
    for (id, topic) in &state.topics {
        let source = source_name(&topic.name).and_then(|name| state.topic_by_name(name));
        if visible.is_some_and(|visible| !visible.contains(&source.map_or(*id, |(id, _)| id))) {
            continue;
        }

        findings.extend(unread(state, admin, *id, topic));
        for &id in topic.groups.values() {
            let group = &state.groups[&id];
            if group.is_paused || state.counters(group).depth > 0 {
                let stats = live_stats(id, &admin.ages, &diagnosis);
                let subject = Subject { admin, diagnosis: &diagnosis, topic, id, group, stats };
                findings.extend(subject.findings(source.map(|(_, source)| source)));
            }
        }
    }

    if !knows_workers(&engine.base, leads_since) {
        findings.retain(|finding| finding.kind != FindingKind::NoConsumer);
    }
    findings
}

/// Whether this node has led for long enough to have heard from every worker. It learns of one only with its next request.
pub(super) fn knows_workers(base: &Base, leads_since: MonotonicTime) -> bool {
    base.clock.last_turn().since_ms(leads_since) >= LASTING_S * 1000
}

/// The backlog of a topic that has no group.
fn unread(state: &State, admin: &Admin, id: TopicIncarnation, topic: &Topic) -> Option<Finding> {
    let messages = Some(unread_messages(topic)).filter(|count| *count > 0 && !is_delay_queue(topic))?;
    let age_s = Some(admin.ages.oldest_unread_s(state, id)).filter(|age_s| *age_s >= LASTING_S)?;

    let detail = format!("it has {} and has never had a consumer", count(messages, "message"));
    let remedy = format!("start a consumer, or look at them: mortarmq peek {}", topic_argument(&topic.name));
    let finding = Finding::new(FindingKind::NoConsumer, detail, remedy);
    Some(Finding { topic: Some(topic.name.clone()), messages, age_s, ..finding })
}

/// A group that has unsettled messages, or is paused.
struct Subject<'a> {
    admin: &'a Admin,
    diagnosis: &'a Diagnosis<'a>,
    topic: &'a Topic,
    id: GroupId,
    group: &'a Group,
    stats: GroupStats,
}

impl Subject<'_> {
    /// `source` is the topic whose dead letters this one holds.
    fn findings(&self, source: Option<&Topic>) -> Vec<Finding> {
        let backlog = match source.filter(|_| self.group.name == DEAD_LETTER_GROUP) {
            _ if self.group.is_paused => Some(self.paused()),
            Some(source) => self.dead_letters(source),
            None => self.full().or_else(|| self.no_consumer()),
        };
        self.blocked().chain(self.old_lease()).chain(backlog).collect()
    }

    fn paused(&self) -> Finding {
        let detail = format!("it is paused, and keeps {}", count(self.stats.depth, "message"));
        let remedy = format!("resume it: {}", group_command("resume", &self.topic.name, &self.group.name));
        Finding { age_s: 0, ..self.finding(FindingKind::Paused, detail, remedy) }
    }

    fn blocked(&self) -> impl Iterator<Item = Finding> {
        let waits = self.diagnosis.group_view(self.id).into_iter();
        waits.filter(|wait| BLOCKING.iter().any(|reason| reason.name() == wait.reason)).map(|wait| {
            let detail = format!("{}: {}", wait.reason, wait.detail);
            self.finding(FindingKind::Blocked, detail, wait.remedy.unwrap_or_default())
        })
    }

    fn full(&self) -> Option<Finding> {
        let cause = match self.stats.oldest_ready_s {
            _ if !self.stats.full => return None,
            _ if !self.has_consumer() && !is_delay_queue(self.topic) => "has no consumer",
            LASTING_S.. if self.has_consumer() => "its consumers do not keep up",
            _ => return None,
        };

        let detail = format!("it is full and {cause}, so the topic refuses messages");
        let name = topic_argument(&self.topic.name);
        let remedy = format!("add a consumer, or raise the limit: mortarmq topics describe {name}");
        Some(self.finding(FindingKind::Full, detail, remedy))
    }

    fn no_consumer(&self) -> Option<Finding> {
        let messages = self.stats.ready();
        if messages == 0 || self.stats.oldest_ready_s < LASTING_S || self.has_consumer() || is_delay_queue(self.topic) {
            return None;
        }

        let detail = format!("it has {} and no consumer", count(messages, "ready message"));
        // A deleted group `default` would come back with the next consumer, and start with the oldest retained message.
        let discard = match self.group.name.as_str() {
            QUEUE_GROUP => format!("mortarmq topics purge --group {QUEUE_GROUP} {}", topic_argument(&self.topic.name)),
            group => group_command("delete", &self.topic.name, group),
        };
        let remedy = format!("start a consumer, or drop the messages if nobody needs them: {discard}");
        Some(Finding { messages, ..self.finding(FindingKind::NoConsumer, detail, remedy) })
    }

    fn dead_letters(&self, source: &Topic) -> Option<Finding> {
        let dead_letters = count(self.stats.depth, "dead letter");
        let (lasting_s, detail, advice) = match source.settings.dead_letter_exchange() {
            Some(exchange) => (
                FORWARDED_WITHIN_S,
                format!(
                    "it keeps {dead_letters}: the exchange {exchange:?} has no topic that takes them, or they would cycle"
                ),
                "add a binding for later ones, and redrive these to their own queue or purge them",
            ),
            None => (LASTING_S, format!("it keeps {dead_letters}"), "fix their cause and redrive them, or purge them"),
        };

        let remedy = format!("{advice}: mortarmq dlq list {}", topic_argument(&source.name));
        let finding = self.finding(FindingKind::DeadLetters, detail, remedy);
        let stays = self.stats.oldest_ready_s >= lasting_s && !self.has_consumer();
        stays.then(|| Finding { topic: Some(source.name.clone()), group: None, ..finding })
    }

    fn old_lease(&self) -> Option<Finding> {
        let Diagnosis { engine, consumers, .. } = self.diagnosis;
        let (lease, age_s) = self.admin.oldest_leases.hanging(self.id, self.group, engine.base.clock.last_turn())?;
        let worker = consumers.worker_of(self.id, lease.partition, lease.member);
        let is_consumer = self.group.members.get(&lease.member).is_some_and(|member| member.terms.role.is_consumer());
        let member = is_consumer.then(|| member_text(lease.member));

        let detail =
            format!("message {} of partition {} has been running for over {age_s} s", lease.seq, lease.partition);
        let find = match &member {
            Some(member) => format!("mortarmq connections list --search {member}"),
            None => group_command("describe", &self.topic.name, &self.group.name),
        };
        let remedy = format!("restart its worker, unless the job is this long: {find}");
        Some(Finding {
            messages: 1,
            age_s,
            partition: Some(lease.partition.get()),
            sequence: Some(lease.seq.get()),
            job_id: message_id(engine.base.state(), self.group.topic, lease.partition, lease.seq),
            member,
            worker,
            ..self.finding(FindingKind::OldLease, detail, remedy)
        })
    }

    /// A client that polls with `basic.get` is a member, but not among the consumers.
    fn has_consumer(&self) -> bool {
        self.stats.consumers > 0 || self.group.members.values().any(|member| member.terms.role != Role::Lock)
    }

    fn finding(&self, kind: FindingKind, detail: String, remedy: String) -> Finding {
        Finding {
            topic: Some(self.topic.name.clone()),
            group: Some(self.group.name.clone()),
            messages: self.stats.depth,
            age_s: self.stats.oldest_ready_s,
            ..Finding::new(kind, detail, remedy)
        }
    }
}

/// Whether a topic's messages leave by expiring, as in the retry queues of RabbitMQ.
fn is_delay_queue(topic: &Topic) -> bool {
    topic.settings.dead_letter_exchange().is_some() && (topic.has_ttl || topic.settings.get(Setting::TtlMs) > 0)
}

pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Outlasts the restart of a worker.
pub(super) const LASTING_S: u64 = 30;
/// A dead letter that is older has been passed by the forwarder.
const FORWARDED_WITHIN_S: u64 = 2;
/// A healthy group can run at `max_in_flight`, `max_leases` or `rate_limit`, and a node reports its own faults.
const BLOCKING: [WaitReason; 6] = [
    WaitReason::UnreadableIndex,
    WaitReason::StateEntriesMax,
    WaitReason::MaxAckedAhead,
    WaitReason::MaxPassedOver,
    WaitReason::HotKeyLimit,
    WaitReason::HolderLimit,
];
