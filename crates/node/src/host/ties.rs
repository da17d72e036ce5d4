//! Brings families into one shard when a request or a setting ties them. The largest family stays, unless another cannot move.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::refusal::{back_pressure, cannot_move};
use mortarmq_calls::{AdminOperation, Call, CallReply, CallResponse, Failure, MoveResponse, Query, QueryResponse};
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::{Decision, MoveTarget, NewMove};
use mortarmq_types::{CommitIndex, MonotonicTime, MoveId, ShardId};
use mortarmq_wire::Subcode;

use super::Purpose;
use super::locate::{KeyLocation, locate_key};
use super::mirrors::Mirrors;
use super::routers::Routers;

/// The ties that were requested on this node lately.
#[derive(Debug, Default)]
pub(super) struct Ties {
    open: BTreeMap<u64, Tie>,
    last_number: u64,
    /// When the controller next queries the shards for their loose ties.
    next_search: MonotonicTime,
    /// The number of shards that have yet to respond to the current search for loose ties.
    searching: usize,
    /// The loose ties that seem to lead nowhere, by their shard.
    unconfirmed: BTreeMap<ShardId, Unconfirmed>,
}

/// Keys that the mirrors lack. They are reported absent once the mirror of shard 0 is newer than the shard's response.
#[derive(Debug)]
struct Unconfirmed {
    keys: BTreeSet<Key>,
    after: CommitIndex,
    sync: u64,
}

#[derive(Debug)]
struct Tie {
    keys: Vec<Key>,
    requested_at: MonotonicTime,
    step: Step,
    /// The size in bytes of each key's family, in the order of `keys`, as far as the shards have reported them.
    sizes: Vec<u64>,
    /// The index of the key whose move was last requested.
    moving: usize,
    /// The index of a key whose move has aborted.
    aborted: Option<usize>,
    /// The delay after the tie's next failure. The delay doubles, because each attempt may copy whole families.
    backoff_ms: u64,
}

#[derive(Debug)]
enum Step {
    /// The next call is due at this time.
    Due(MonotonicTime),
    Calling,
    Moving(MoveId),
    /// Two moves have aborted. Requests get this error until the given time.
    Failed(Failure, MonotonicTime),
}

/// The state of a requested tie.
pub(super) enum TieStatus {
    /// The tie is in progress. Holds the error for a request that reaches its deadline first.
    Waiting(Failure),
    /// Neither family can move, so the request fails now with this error.
    Failed(Failure),
}

impl Ties {
    /// Starts bringing the families of some keys into one shard, or reports how far that has come.
    pub(super) fn request(&mut self, now: MonotonicTime, mut keys: Vec<Key>) -> TieStatus {
        keys.sort();
        keys.dedup();
        let Some(tie) = self.open.values_mut().find(|tie| tie.keys == keys) else {
            if self.open.len() < TIES_MAX {
                self.last_number += 1;
                self.open.insert(self.last_number, Tie::new(now, keys));
            }
            return waiting_for("a move");
        };

        tie.requested_at = now;
        match &tie.step {
            Step::Failed(failure, _) => TieStatus::Failed(failure.clone()),
            Step::Moving(id) => waiting_for(&format!("move {id}, whose progress mortarmq shards list shows")),
            Step::Due(_) | Step::Calling => waiting_for("a move"),
        }
    }

    /// Makes the calls that are due, and forgets the ties that are made or no longer wanted.
    pub(super) fn advance(&mut self, mirrors: &Mirrors, routers: &mut Routers<Purpose>) {
        self.open.retain(|number, tie| tie.advance(*number, mirrors, routers));
    }

    pub(super) fn handle_reply(&mut self, now: MonotonicTime, number: u64, reply: CallReply) {
        let Some(tie) = self.open.get_mut(&number) else { return };

        match response_of(reply) {
            Some(QueryResponse::Move(MoveResponse::Size(Some(bytes)))) => {
                tie.sizes.push(bytes);
                tie.step = Step::Due(now);
            }
            Some(QueryResponse::TopicMove(view)) => tie.step = Step::Moving(MoveId::new(view.id)),
            _ => tie.start_over(now),
        }
    }

    /// Queries each shard for the settings that name something elsewhere. Such a name may have been created after its setting.
    pub(super) fn search(&mut self, mirrors: &Mirrors, routers: &mut Routers<Purpose>) {
        if routers.now < self.next_search || self.searching > 0 {
            return;
        }
        self.next_search = routers.now.after_ms(SEARCH_INTERVAL_MS);

        for shard in mirrors.placement().shards().keys() {
            if routers.leader(*shard).is_some() {
                self.searching += 1;
                routers.call(*shard, Purpose::Search, Call::Query(Query::LooseTies));
            }
        }
    }

    pub(super) fn handle_search_reply(
        &mut self,
        now: MonotonicTime,
        mirrors: &mut Mirrors,
        shard: ShardId,
        reply: CallReply,
    ) {
        self.searching -= 1;
        let after = reply.position.commit_index;
        let Some(QueryResponse::Move(MoveResponse::LooseTies(found))) = response_of(reply) else { return };

        let mut keys = BTreeSet::new();
        for (entity, key) in found {
            match locate_key(mirrors, &key) {
                KeyLocation::In(_) => _ = self.request(now, vec![entity.into(), key]),
                KeyLocation::Absent => _ = keys.insert(key),
                KeyLocation::AwaitingMirror(_) => {}
            }
        }

        if !keys.is_empty() && shard != ShardId::ZERO {
            let sync = mirrors.begin_sync();
            mirrors.require(ShardId::ZERO, sync);
            self.unconfirmed.insert(shard, Unconfirmed { keys, after, sync });
        }
    }

    /// Lets the dead letters go on whose targets exist in no shard.
    pub(super) fn report_absent(&mut self, mirrors: &mut Mirrors, routers: &mut Routers<Purpose>) {
        let confirmed: Vec<_> =
            self.unconfirmed.extract_if(.., |_, it| mirrors.require(ShardId::ZERO, it.sync)).collect();
        for (shard, Unconfirmed { keys, after, .. }) in confirmed {
            let keys = keys.into_iter().filter(|key| locate_key(mirrors, key) == KeyLocation::Absent).collect();
            routers.call(shard, Purpose::Report, Call::Admin(AdminOperation::AbsentTargets { keys, after }));
        }
    }
}

impl Tie {
    const fn new(now: MonotonicTime, keys: Vec<Key>) -> Self {
        Self {
            keys,
            requested_at: now,
            step: Step::Due(now),
            sizes: Vec::new(),
            moving: 0,
            aborted: None,
            backoff_ms: BACKOFF_MS,
        }
    }

    /// Makes the tie's next call if one is due. Returns whether the tie is still needed.
    fn advance(&mut self, number: u64, mirrors: &Mirrors, routers: &mut Routers<Purpose>) -> bool {
        let now = routers.now;
        if now.since_ms(self.requested_at) >= IDLE_MS_MAX {
            return false;
        }

        let mut shards = Vec::new();
        for key in &self.keys {
            match locate_key(mirrors, key) {
                KeyLocation::In(shard) => shards.push(shard),
                KeyLocation::Absent => return false,
                KeyLocation::AwaitingMirror(_) => return true,
            }
        }
        if shards.iter().all(|shard| *shard == shards[0]) {
            return false;
        }

        match self.step {
            Step::Due(at) if at <= now && shards.iter().all(|shard| routers.leader(*shard).is_some()) => {
                let (shard, call) = self.next_call(&shards);
                routers.call(shard, Purpose::Tie(number), call);
                self.step = Step::Calling;
            }
            Step::Moving(id) => self.follow_move(now, id, mirrors),
            Step::Failed(_, until) if until <= now => self.start_over(now),
            Step::Due(_) | Step::Calling | Step::Failed(..) => {}
        }
        true
    }

    fn next_call(&mut self, shards: &[ShardId]) -> (ShardId, Call) {
        if let Some(key) = self.keys.get(self.sizes.len()) {
            return (shards[self.sizes.len()], Call::Query(Query::FamilySize(key.clone())));
        }

        let largest = (0..shards.len()).max_by_key(|index| self.sizes[*index]);
        let staying = self.aborted.or(largest).expect("a tie has keys");
        self.moving = shards.iter().position(|shard| *shard != shards[staying]).expect("the keys are apart");

        let request = NewMove {
            key: self.keys[self.moving].clone(),
            to: MoveTarget::Beside(self.keys[staying].clone()),
            unties: false,
        };
        (ShardId::ZERO, Call::Admin(AdminOperation::MoveTopic(request)))
    }

    fn follow_move(&mut self, now: MonotonicTime, id: MoveId, mirrors: &Mirrors) {
        // The mirror of the table may not show the move yet.
        let Some((first, row)) = mirrors.placement().moves().range(id..).next() else { return };
        if *first != id {
            // The move ended so long ago that the table has dropped it.
            return self.start_over(now);
        }

        match &row.decision {
            None => {}
            Some(Decision::Aborted(reason)) if self.aborted.is_some() => {
                let text = format!("the request ties topics of different shards, and neither can move: {reason}");
                self.step =
                    Step::Failed(cannot_move(text).with_subcode(Subcode::TopicsMoving), now.after_ms(self.backoff_ms));
                self.backoff_ms = BACKOFF_MS_MAX.min(2 * self.backoff_ms);
                self.aborted = None;
            }
            Some(Decision::Aborted(_)) => {
                self.aborted = Some(self.moving);
                self.start_over(now);
            }
            // Either a third family is in yet another shard, or the family that was to stay has moved since.
            Some(Decision::Done) => self.start_over(now),
        }
    }

    fn start_over(&mut self, now: MonotonicTime) {
        self.sizes.clear();
        self.step = Step::Due(now.after_ms(RETRY_MS));
    }
}

fn waiting_for(what: &str) -> TieStatus {
    let text = format!("the request ties topics of different shards, and waits for {what}; nothing was stored: retry");
    TieStatus::Waiting(back_pressure(&text).with_subcode(Subcode::TopicsMoving))
}

fn response_of(reply: CallReply) -> Option<QueryResponse> {
    match reply.result {
        Ok(CallResponse::Query(response)) if !reply.is_stale => Some(*response),
        Ok(_) | Err(_) => None,
    }
}

/// The most ties in progress on a node. Further requests wait until one ends.
const TIES_MAX: usize = 64;
const RETRY_MS: u64 = 100;
const SEARCH_INTERVAL_MS: u64 = 1000;
/// A tie is dropped if nothing has requested it for this long, which exceeds the delay before a client's retry.
const IDLE_MS_MAX: u64 = 10_000;
const BACKOFF_MS: u64 = 30_000;
const BACKOFF_MS_MAX: u64 = 3_600_000;
