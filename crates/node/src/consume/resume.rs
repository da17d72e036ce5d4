//! Session resumption: a member presents its secret on a new connection, and is sent the leased messages that it lacks.
//!
//! A disconnected member keeps all of its leases, even those whose messages were never written to the connection,
//! because the broker cannot know which ones arrived. The leases run unchanged, and end with the session
//! (`consumer_lost`) if it is not resumed.

use std::collections::BTreeSet;
use std::sync::Arc;

use mortarmq_delivery::Leased;
use mortarmq_shard::command::{ResumeMember, STEPS_MAX};
use mortarmq_shard::{Command, Refusal};
use mortarmq_types::{ConnectionId, DeliveryId, Partition};

use crate::api::config::Now;
use crate::api::options::Resume;
use crate::api::refusal::failure;
use crate::api::request::Subscribe;
use crate::consume::sends::{Destination, Unread};
use crate::consume::sessions::SessionKey;
use crate::node::Node;
use crate::write::open_batch::{NewSession, WaiterKind};

impl Node {
    /// Proposes a resume, so that the log decides whether the member still exists. A valid secret renews the session meanwhile.
    pub(crate) fn add_resume(
        &mut self,
        now: Now,
        connection: ConnectionId,
        slot: u64,
        subscribe: Subscribe,
        resume: Resume,
    ) {
        let (topic, group, member) = (subscribe.topic, subscribe.group, resume.member);
        let secret_hash = secret_hash(resume.secret);
        if let Some(path) = self.shard.state().path_of_member(topic, &group, member, secret_hash) {
            self.dispatch_mut().sessions.renew((path, member), now.monotonic);
        }
        let session = NewSession {
            subscription: subscribe.subscription,
            secret: resume.secret,
            credit_messages: subscribe.credit_messages,
            credit_bytes: subscribe.credit_bytes,
            resumed: Some(Arc::new(resume.held)),
            declared: None,
        };
        let command = Command::ResumeMember(ResumeMember { topic, group, member, secret_hash });
        self.add_command(&command, WaiterKind::Join { connection, slot, session });
    }

    /// Ends a member's subscription on whichever connection it has. Queued messages are dropped, and the next request
    /// that names the subscription is told that it has ended.
    pub(crate) fn end_subscription(&mut self, key: SessionKey) {
        let gone = failure(&Refusal::UnknownMember);
        if let Some(destination) = self.dispatch().sessions.get(key).and_then(|session| session.connection) {
            let (connection, subscription) = destination;
            self.connections.unsubscribe(connection, subscription);
            self.consumers.sends.end(destination, &gone);
            self.advance(destination);
        }
        if let Some((id, _)) = self.dispatch().pulls.of_member(key) {
            self.fail_pull(id, &gone);
        }
    }

    /// Resends each live lease of a member that is not in `held`, unchanged except for the remaining lease time. Credit
    /// does not limit this, because these leases already count against the window.
    ///
    /// # Source
    /// Wire rule 6; failure rule 7: a lease is released if it is not written within half of the time it had left at the resume.
    pub(crate) fn resend_leases(&mut self, key: SessionKey, destination: Destination, held: &BTreeSet<DeliveryId>) {
        let (id, member) = key;
        let state = self.shard.state();
        let (now, begun) = (state.now(), self.clock.monotonic(state.time));
        let Some(path) = state.paths.get(&id) else { return };
        let topic = path.topic;
        let mut batches = Vec::new();
        for (number, partition) in path.partitions.made() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            for (seq, entry) in partition.held_by(member) {
                let Some(lease) = entry.lease().filter(|lease| !held.contains(&lease.delivery_id)) else { continue };
                let left_ms = lease.deadline.since_ms(now.lease);
                if left_ms == 0 {
                    // The lease has expired; the next batch ends it.
                    continue;
                }
                batch.push(Unread {
                    lease: Leased::new(seq, entry, lease, partition.source_of(seq)),
                    lease_until: begun.after_ms(left_ms),
                    send_before: begun.after_ms(left_ms / 2),
                    position: partition.granted(lease).granted_at,
                });
                bytes += u64::from(entry.size_bytes);
                if batch.len() >= STEPS_MAX as usize || bytes >= BATCH_BYTES {
                    batches.push((Partition::from_index(number), std::mem::take(&mut batch)));
                    bytes = 0;
                }
            }
            if !batch.is_empty() {
                batches.push((Partition::from_index(number), batch));
            }
        }

        if state.topics[&topic].has_priorities() {
            batches.sort_by_key(|(partition, _)| std::cmp::Reverse(*partition));
        }
        for (partition, batch) in batches {
            self.queue(destination, id, topic, partition, batch, None);
        }
    }
}

/// The hash of a secret, which the log stores instead of the secret.
pub(crate) fn secret_hash(secret: u64) -> u64 {
    mortarmq_shard::record::key_hash(&secret.to_be_bytes()).get()
}

/// The approximate record bytes in memory at once for one subscription: a message is only sent with its whole batch.
const BATCH_BYTES: u64 = 1 << 20;
