//! Session resumption: a member presents its secret on a new connection, and is sent the leased messages that it lacks.
//!
//! A disconnected member keeps all of its leases, even those whose messages were never written to the connection,
//! because the broker cannot know which ones arrived. The leases run unchanged, and end with the session
//! (`consumer_lost`) if it is not resumed.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Failure, Resume, Subscribe};
use mortarmq_delivery::Leased;
use mortarmq_shard::command::{ResumeMember, STEPS_MAX};
use mortarmq_shard::{Command, Group, NoticeKind, Outcome, Refusal};
use mortarmq_types::{CommitIndex, DeliveryId, MemberId, Partition, mutant};

use crate::api::address::{Destination, ReplySlot};
use crate::api::config::Now;
use crate::api::options;
use crate::api::reply::Response;
use crate::consume::Consumers;
use crate::consume::sends::{Pending, Unread};
use crate::consume::sessions::SessionKey;
use crate::engine::Engine;
use crate::write::waiter::{NewSession, WaiterKind};

impl Consumers {
    /// Proposes a resume, so that the log decides whether the member still exists. A valid secret renews the session meanwhile.
    pub(crate) fn add_resume(
        &mut self,
        engine: &mut Engine,
        now: Now,
        to: ReplySlot,
        subscribe: Subscribe,
        resume: options::Resume,
    ) {
        let (topic, group, member) = (subscribe.topic, subscribe.group, resume.member);
        let secret_hash = secret_hash(resume.secret);
        let group_id = engine.base.state().group_of_member(topic, &group, member, secret_hash);
        if let Some(group_id) = group_id {
            self.dispatch_mut().sessions.renew((group_id, member), now.monotonic);
        }
        let session = NewSession {
            subscription: subscribe.subscription,
            secret: resume.secret,
            credit_messages: subscribe.credit_messages,
            credit_bytes: subscribe.credit_bytes,
            resumed: Some(Arc::new(resume.held)),
            declared: None,
        };
        let command = Command::ResumeMember(ResumeMember { topic, group, member, secret_hash, subscribed_at: None });
        engine.writes.add_resume(&command, WaiterKind::Join { to, session, replaces: group_id.map(|_| member) });
    }

    /// Attaches a session to the stream whose resume was applied, and queues everything that the client has missed.
    pub(crate) fn continue_session(
        &mut self,
        engine: &mut Engine,
        to: ReplySlot,
        resume: &Resume,
        outcome: &Outcome,
    ) -> Result<Response, Failure> {
        let topic = engine.base.state().topics.get(&resume.topic);
        if resume.client.is_some() && topic.is_none_or(|topic| !topic.groups.contains_key(&resume.group)) {
            return Err(failure(&Refusal::UnknownTopic));
        }

        let gone = || failure(&Refusal::UnknownMember);
        let Outcome::Joined { group: group_id, member } = *outcome else { return Err(gone()) };
        let key = (group_id, member);
        let destination = (to.address, resume.subscription);

        // The same batch may have ended the member.
        let group = engine.base.state().groups.get(&group_id).filter(|group| group.members.contains_key(&member));
        let group = group.ok_or_else(gone)?;
        let settings = group.settings.clone();
        let notices = group.assignment.iter().flat_map(|assignment| assignment.notices_for(member));
        let (assigned, revoked): (Vec<_>, Vec<_>) = notices.partition(|notice| notice.kind == NoticeKind::Assign);

        let owned: BTreeSet<u64> = assigned.iter().map(|notice| notice.ownership_epoch).collect();
        if !resume.ownerships.iter().all(|epoch| owned.contains(epoch)) || !engine.connections.is_open(to.address) {
            return Err(gone());
        }

        self.end_subscription(engine, key);
        let session = self.dispatch_mut().sessions.get_mut(key).ok_or_else(gone)?;
        session.connection = Some(destination);
        session.client.clone_from(&resume.client);
        session.credit_epoch = resume.credit_epoch;
        session.set_messages(u32::from(resume.credit_messages), resume.credit_messages == u16::MAX);
        session.set_bytes(u64::from(resume.credit_bytes), resume.credit_bytes == u32::MAX);
        session.follow(&settings);
        self.dispatch_mut().sessions.set_priority(key, resume.priority);
        engine.connections.subscribe(to.address, resume.subscription, key);
        self.wake_group(group_id);

        // As on an unbroken stream, a partition's messages come between its two notices.
        self.sends.close_gate(destination, to.slot);
        for notice in assigned {
            self.sends.push(destination, Pending::Notice(notice));
        }
        self.resend_leases(engine, key, destination, |id| {
            id <= resume.last_delivery || resume.held.binary_search(&id).is_ok()
        });
        for notice in revoked {
            self.sends.push(destination, Pending::Notice(notice));
        }
        if resume.has_pull {
            self.sends.push(destination, Pending::PullEnded(Ok(0)));
        }
        Ok(Response::Heartbeat)
    }

    /// Ends a member's subscription on whichever connection it has. Queued messages are dropped, and the next request
    /// that names the subscription is told that it has ended.
    pub(crate) fn end_subscription(&mut self, engine: &mut Engine, key: SessionKey) {
        let gone = failure(&Refusal::UnknownMember);
        if let Some(destination) = self.dispatch().sessions.get(key).and_then(|session| session.connection) {
            let (address, subscription) = destination;
            engine.connections.unsubscribe(address, subscription);
            self.sends.end(destination, &gone);
            self.advance(engine, destination);
        }
        if let Some((id, _)) = self.dispatch().pulls.of_member(key) {
            self.fail_pull(engine, id, &gone);
        }
    }

    /// Resends each live lease of a member that its client lacks, unchanged except for the remaining lease time. Credit
    /// does not limit this, because these leases already count against the window.
    ///
    /// # Source
    /// Wire rule 6; failure rule 7: a lease is released if it is not written within half of the time it had left at the resume.
    pub(crate) fn resend_leases(
        &mut self,
        engine: &mut Engine,
        key: SessionKey,
        destination: Destination,
        is_held: impl Fn(DeliveryId) -> bool,
    ) {
        let (id, member) = key;
        let state = engine.base.state();
        let applied_at = engine.base.clock.monotonic(state.time);
        let Some(group) = state.groups.get(&id) else { return };
        let now = state.group_now(id);

        let is_held = |id| {
            mutant!(HeldResent, return false);
            is_held(id)
        };

        let mut leases = Vec::new();
        for (number, partition) in group.partitions.made() {
            for (seq, entry) in partition.held_by(member) {
                let Some(lease) = entry.lease().filter(|lease| !is_held(lease.delivery_id)) else { continue };
                let left_ms = lease.deadline.since_ms(now.lease);
                if left_ms == 0 {
                    // The lease has expired; the next batch ends it.
                    continue;
                }
                let mut unread = Unread {
                    is_repeat: false,
                    lease: Leased::new(seq, &entry, &lease, partition.source_of(seq)),
                    lease_until: applied_at.after_ms(left_ms),
                    send_before: applied_at.after_ms(left_ms / 2),
                    position: partition.granted(&lease).granted_at,
                };
                mutant!(ResendChanged, unread.position = state.position());
                leases.push((Partition::from_index(number), unread));
            }
        }

        // In this order, one id tells the next resume how far this one got.
        leases.sort_unstable_by_key(|(_, unread)| unread.lease.delivery_id);
        mutant!(ResumeByPartition, leases.sort_by_key(|(partition, _)| *partition));

        let topic = group.topic;
        for (partition, batch) in into_batches(leases) {
            self.queue(engine, destination, topic, (id, partition), batch, None);
        }
    }
}

/// Proposes a pipeline's resume. It does not renew the session, because the client may be long gone.
pub(crate) fn add_auto_resume(engine: &mut Engine, to: ReplySlot, resume: Box<Resume>) {
    let Resume { topic, member, subscribed_at, .. } = *resume;
    let (group, secret_hash) = (resume.group.clone(), secret_hash(resume.secret));
    let state = engine.base.state();
    let found = state.group_of_member(topic, &group, member, secret_hash).map(|id| &state.groups[&id].members[&member]);
    let replaces = found.is_some_and(|found| found.subscribed_at == subscribed_at).then_some(member);

    let command = ResumeMember { topic, group, member, secret_hash, subscribed_at: Some(subscribed_at) };
    engine.writes.add_resume(&Command::ResumeMember(command), WaiterKind::Resume { to, resume, replaces });
}

/// Groups consecutive leases of one partition.
fn into_batches(leases: Vec<(Partition, Unread)>) -> Vec<(Partition, Vec<Unread>)> {
    let mut batches: Vec<(Partition, Vec<Unread>)> = Vec::new();
    let mut bytes = 0;
    for (partition, unread) in leases {
        match batches.last_mut() {
            Some((last, batch)) if *last == partition && batch.len() < STEPS_MAX as usize && bytes < BATCH_BYTES => {
                batch.push(unread);
            }
            _ => {
                batches.push((partition, vec![unread]));
                bytes = 0;
            }
        }
        bytes += u64::from(unread.lease.size_bytes);
    }
    batches
}

/// The deliveries in `held` that a member still leases, ascending. `None` if the member cannot be resumed automatically.
pub(super) fn resumable(
    group: &Group,
    member: MemberId,
    held: Option<&BTreeSet<DeliveryId>>,
) -> Option<Vec<DeliveryId>> {
    if group.members[&member].subscribed_at == CommitIndex::ZERO {
        return None;
    }
    let Some(held) = held else { return Some(Vec::new()) };

    let entries = group.partitions.made().flat_map(|(_, partition)| partition.held_by(member));
    let leased: BTreeSet<_> = entries.filter_map(|(_, entry)| Some(entry.lease()?.delivery_id)).collect();
    Some(leased.intersection(held).copied().collect())
}

/// The hash of a secret, which the log stores instead of the secret.
pub(crate) fn secret_hash(secret: u64) -> u64 {
    mortarmq_shard::record::key_hash(&secret.to_be_bytes()).get()
}

/// The approximate record bytes in memory at once for one subscription: a message is only sent with its whole batch.
const BATCH_BYTES: u64 = 1 << 20;
