//! A receive among the topics of a worker. Each shard's leader chooses among its own topics, and this module among the shards.
//!
//! The shards are asked one at a time without waiting, so a busy worker never gets more jobs than it has slots. Only if none has a
//! job does the receive wait in all of them. If two then respond at once, the later one's jobs are released.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mortarmq_calls::refusal::unexpected_response;
use mortarmq_calls::{Call, CallResponse, Candidate, Failure, GroupName, Receive, Received};
use mortarmq_shard::LeaseStyle;
use mortarmq_types::{ShardId, TopicIncarnation};
use mortarmq_wire::{ErrorCode, Outcome};

use super::{Offer, OfferedTopic, PATIENCE, Work, within_patience};
use crate::access::Action;
use crate::access::login::Caller;
use crate::messages::{Messages, Unsent, new_holder, random_id};
use crate::queue::{Queue, lock, stopping};

/// The result of a receive.
#[derive(Debug, Default)]
pub(super) struct Reception<'a> {
    pub(super) jobs: Option<(&'a str, Messages)>,
    pub(super) errors: Vec<(&'a str, Failure)>,
    /// Whether any shard has responded.
    pub(super) was_served: bool,
}

/// The offered topics of one shard.
#[derive(Debug, Default)]
struct Part<'a> {
    shard: ShardId,
    candidates: Vec<Candidate>,
    names: BTreeMap<TopicIncarnation, &'a str>,
}

/// One receive, on its way through the shards.
struct Search<'a, 'b> {
    queue: &'b Queue,
    work: Work<'b>,
    offer: Offer<'a>,
}

/// The last response of each shard that has had no job.
type Responses = BTreeMap<ShardId, Result<Received, Failure>>;

impl Queue {
    /// Leases jobs of one of the offered topics. Dropping the future ends the wait, and releases any jobs that were leased for it.
    pub(super) async fn receive_among<'a>(&self, caller: &Caller, work: Work<'_>, offer: Offer<'a>) -> Reception<'a> {
        let mut reception = Reception::default();
        let parts = self.split_by_shard(caller, offer.topics, &mut reception.errors).await;

        // A worker offers all of its free slots in every poll, so it counts for what it gets.
        let mut permit = match self.refuse_if_stopping().and_then(|()| self.consumes.admit(caller, 1)) {
            Ok(permit) => permit,
            Err(failure) => {
                parts.iter().for_each(|part| part.fail(&failure, &mut reception.errors));
                return reception;
            }
        };

        let mut responses = Responses::new();
        let found = Search { queue: self, work, offer }.run(&parts, &mut responses).await;
        for part in &parts {
            match responses.remove(&part.shard) {
                Some(Ok(received)) => self.note_served(part, received.skipped, &mut reception),
                Some(Err(failure)) => part.fail(&failure, &mut reception.errors),
                None => {}
            }
        }

        let Some((part, mut received)) = found else { return reception };
        self.note_served(part, std::mem::take(&mut received.skipped), &mut reception);
        let topic = part.name_of(received.group.topic).expect("the leader chooses one of the candidates");

        let incarnation = received.group.topic;
        let unsent = Unsent { queue: self, received: Some(received) };
        // The credential may have been revoked during the wait.
        let allowed = self.refresh(caller).await.and_then(|caller| caller.require(Action::Consume, topic));
        if let Err(failure) = allowed.and(self.confirm_ids(incarnation).await) {
            reception.errors.push((topic, failure));
            return reception;
        }

        // Failure rule 7: this process may have been paused since the node handed the messages over.
        let (received, now) = (unsent.keep(), self.backend.now());
        if received.messages.iter().all(|message| now < message.send_before) {
            permit.grow_to(received.messages.len());
            reception.jobs = Some((topic, Messages { received, now, permit }));
        } else {
            self.release(received);
        }
        reception
    }

    /// Groups the topics that the caller can consume. The shard of which the worker runs the fewest jobs comes first, and chance
    /// decides among equals.
    async fn split_by_shard<'a>(
        &self,
        caller: &Caller,
        topics: &[OfferedTopic<'a>],
        errors: &mut Vec<(&'a str, Failure)>,
    ) -> Vec<Part<'a>> {
        let offered = self.offered_topics(topics.iter().map(|topic| topic.name)).await;

        let mut parts: BTreeMap<ShardId, Part<'a>> = BTreeMap::new();
        for &OfferedTopic { name, running, ahead } in topics {
            match offered.find(caller, name) {
                Ok((shard, topic)) => {
                    let part = parts.entry(shard).or_insert_with(|| Part { shard, ..Part::default() });
                    part.candidates.push(Candidate { topic, running, ahead });
                    part.names.insert(topic, name);
                }
                Err(failure) => errors.push((name, failure)),
            }
        }

        let mut parts: Vec<_> = parts.into_values().collect();
        if parts.len() > 1 {
            parts.sort_by_cached_key(|part| (part.running(), random_id().unwrap_or_default()));
        }
        parts
    }

    /// Records a shard's response. A topic that the shard lacks but the catalog has is moving, and a later receive will find it.
    fn note_served<'a>(
        &self,
        part: &Part<'a>,
        skipped: Vec<(TopicIncarnation, Failure)>,
        reception: &mut Reception<'a>,
    ) {
        reception.was_served = true;
        let named = skipped.into_iter().filter_map(|(topic, failure)| Some((part.name_of(topic)?, failure)));
        reception.errors.extend(named.filter(|(_, failure)| !is_absence(failure)));
    }
}

impl<'a> Search<'a, '_> {
    /// Returns the first response that has jobs, and collects the others.
    async fn run<'p>(&self, parts: &'p [Part<'a>], responses: &mut Responses) -> Option<(&'p Part<'a>, Received)> {
        let wait_until = self.queue.now().after_ms(self.offer.wait_ms);
        let mut keep = |part: &'p Part<'a>, response: Result<Received, Failure>| match response {
            Ok(received) if !received.messages.is_empty() => Some((part, received)),
            other => {
                responses.insert(part.shard, other);
                None
            }
        };

        if let [part] = parts {
            return keep(part, self.ask(part, self.offer.wait_ms).await);
        }
        for part in parts {
            if let Some(found) = self.probe(part).await.and_then(|response| keep(part, response)) {
                return Some(found);
            }
        }
        if self.offer.wait_ms == 0 {
            return None;
        }

        let wait_ms = wait_until.since_ms(self.queue.now());
        let mut waits: FuturesUnordered<_> =
            parts.iter().map(|part| async move { (part, self.ask(part, wait_ms).await) }).collect();
        let deadline = tokio::time::Instant::now() + Duration::from_millis(wait_ms) + PATIENCE;
        while let Ok(Some((part, response))) = tokio::time::timeout_at(deadline, waits.next()).await {
            if let Some(found) = keep(part, response) {
                return Some(found);
            }
        }
        None
    }

    /// Asks a shard without waiting for a job. One that has recently kept such a receive waiting is left out.
    async fn probe(&self, part: &Part<'_>) -> Option<Result<Received, Failure>> {
        let stalled_shards = &self.queue.stalled_shards;
        if lock(stalled_shards).get(&part.shard).is_some_and(|at| at.elapsed() < STALL_MEMORY) {
            return None;
        }

        let response = within_patience(self.ask(part, 0)).await;
        if response.as_ref().is_err_and(Failure::lacks_leader) {
            lock(stalled_shards).insert(part.shard, Instant::now());
        }
        Some(response)
    }

    async fn ask(&self, part: &Part<'_>, wait_ms: u64) -> Result<Received, Failure> {
        let Self { queue, work, offer } = *self;
        let group = GroupName { topic: part.candidates[0].topic, name: work.group.to_owned() };
        let receive = Receive {
            group: group.clone(),
            holder: new_holder()?,
            max_messages: offer.max_messages,
            max_bytes: offer.max_bytes,
            wait_ms,
            lease_ms: offer.lease_ms,
            partition: None,
            style: LeaseStyle::Plain,
            keeps_order: false,
            worker: Some(Box::new(work.worker.clone())),
            among: part.candidates.clone(),
            is_one_group: work.is_one_group,
        };
        let reply = tokio::select! {
            biased;
            reply = queue.call(Call::Receive(receive), Outcome::Refused) => reply,
            () = queue.stop_requested() => return Err(stopping(Outcome::Refused)),
        };

        match reply.result {
            Ok(CallResponse::Received(received)) => Ok(received),
            Ok(_) => Err(unexpected_response()),
            // The topic that decides the shard was deleted just now. The next receive leaves it out.
            Err(failure) if is_absence(&failure) => Ok(Received::new(group, Vec::new())),
            Err(failure) => Err(failure),
        }
    }
}

impl<'a> Part<'a> {
    fn name_of(&self, topic: TopicIncarnation) -> Option<&'a str> {
        self.names.get(&topic).copied()
    }

    fn running(&self) -> u64 {
        self.candidates.iter().map(|candidate| u64::from(candidate.running)).sum()
    }

    fn fail(&self, failure: &Failure, errors: &mut Vec<(&'a str, Failure)>) {
        errors.extend(self.names.values().map(|name| (*name, failure.clone())));
    }
}

const fn is_absence(failure: &Failure) -> bool {
    matches!(failure.code, ErrorCode::UnknownTopic | ErrorCode::UnknownGroup)
}

/// While a shard is down, one receive in this time waits for it before it turns to the others.
const STALL_MEMORY: Duration = Duration::from_secs(10);
