//! Brings two families into one shard when a request or a setting ties them. The smaller one moves, or else the other.

use std::collections::BTreeMap;

use mortarmq_calls::{AdminOperation, Call, CallReply, CallResponse, Failure, MoveResponse, Query, QueryResponse};
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::{Decision, MoveTarget, NewMove};
use mortarmq_types::{MonotonicTime, MoveId, ShardId};

use super::Purpose;
use super::locate::locate_key;
use super::mirrors::Mirrors;
use super::routers::Routers;
use crate::api::refusal::{back_pressure, cannot_move};

/// The ties that this node has been asked for lately.
#[derive(Debug, Default)]
pub(super) struct Ties {
    open: BTreeMap<u64, Tie>,
    last_number: u64,
    /// When the controller next asks the shards for their loose ties.
    next_search: MonotonicTime,
    /// The number of shards that have yet to answer that.
    searching: usize,
}

#[derive(Debug)]
struct Tie {
    keys: [Key; 2],
    wanted_at: MonotonicTime,
    step: Step,
    /// The sizes of the two families, as far as they are known.
    sizes: Vec<u64>,
    /// The side whose move has aborted, if any.
    aborted: Option<usize>,
}

#[derive(Debug)]
enum Step {
    /// The next call is due at this time.
    Due(MonotonicTime),
    Calling,
    Moving(MoveId),
    /// Neither family could move. Requests get this error until the given time.
    Failed(Failure, MonotonicTime),
}

impl Ties {
    /// Asks for a tie. Returns the error for a request that cannot wait for it, as `Err` if waiting is of no use.
    pub(super) fn request(&mut self, now: MonotonicTime, mut keys: [Key; 2]) -> Result<Failure, Failure> {
        let waiting = |what: &str| {
            back_pressure(&format!(
                "the request ties topics of different shards, and waits for {what}; nothing was stored: retry"
            ))
        };

        keys.sort();
        let Some(tie) = self.open.values_mut().find(|tie| tie.keys == keys) else {
            if self.open.len() < TIES_MAX {
                self.last_number += 1;
                let tie = Tie { keys, wanted_at: now, step: Step::Due(now), sizes: Vec::new(), aborted: None };
                self.open.insert(self.last_number, tie);
            }
            return Ok(waiting("a move"));
        };

        tie.wanted_at = now;
        match &tie.step {
            Step::Failed(failure, _) => Err(failure.clone()),
            Step::Moving(id) => Ok(waiting(&format!("move {id}, whose progress mortarmq shards list shows"))),
            Step::Due(_) | Step::Calling => Ok(waiting("a move")),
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

    /// Asks each shard for the settings that name something elsewhere. Such a name may have been created after its setting.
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

    pub(super) fn handle_found(&mut self, now: MonotonicTime, mirrors: &Mirrors, reply: CallReply) {
        self.searching -= 1;
        let Some(QueryResponse::Move(MoveResponse::LooseTies(found))) = response_of(reply) else { return };

        for (entity, key) in found {
            if matches!(locate_key(mirrors, &key), Ok(Some(_))) {
                _ = self.request(now, [entity.into(), key]);
            }
        }
    }
}

impl Tie {
    /// Returns whether it is still needed.
    fn advance(&mut self, number: u64, mirrors: &Mirrors, routers: &mut Routers<Purpose>) -> bool {
        let now = routers.now;
        let shards = match self.keys.each_ref().map(|key| locate_key(mirrors, key)) {
            _ if now.since_ms(self.wanted_at) >= WANTED_MS => return false,
            [Ok(Some(one)), Ok(Some(other))] if one != other => [one, other],
            [Ok(_), Ok(_)] => return false,
            _ => return true,
        };

        match self.step {
            Step::Due(at) if at <= now && shards.iter().all(|shard| routers.leader(*shard).is_some()) => {
                let (shard, call) = self.next_call(shards);
                routers.call(shard, Purpose::Tie(number), call);
                self.step = Step::Calling;
            }
            Step::Moving(id) => self.follow_move(now, id, mirrors),
            Step::Failed(_, until) => return now < until,
            Step::Due(_) | Step::Calling => {}
        }
        true
    }

    fn next_call(&self, shards: [ShardId; 2]) -> (ShardId, Call) {
        if let Some(key) = self.keys.get(self.sizes.len()) {
            return (shards[self.sizes.len()], Call::Query(Query::FamilySize(key.clone())));
        }

        let side = self.moving_side();
        let request = NewMove {
            key: self.keys[side].clone(),
            to: MoveTarget::Beside(self.keys[1 - side].clone()),
            unties: false,
        };
        (ShardId::ZERO, Call::Admin(AdminOperation::MoveTopic(request)))
    }

    fn moving_side(&self) -> usize {
        self.aborted.map_or(usize::from(self.sizes[1] < self.sizes[0]), |side| 1 - side)
    }

    fn follow_move(&mut self, now: MonotonicTime, id: MoveId, mirrors: &Mirrors) {
        match mirrors.placement().moves().range(id..).next().map(|(found, row)| (*found == id, &row.decision)) {
            None | Some((true, None)) => {}
            Some((true, Some(Decision::Aborted(reason)))) if self.aborted.is_some() => {
                let text = format!("the request ties topics of different shards, and neither can move: {reason}");
                self.step = Step::Failed(cannot_move(text), now.after_ms(FAILED_MS));
            }
            Some((true, Some(Decision::Aborted(_)))) => {
                self.aborted = Some(self.moving_side());
                self.start_over(now);
            }
            // The other family has moved on.
            Some(_) => self.start_over(now),
        }
    }

    fn start_over(&mut self, now: MonotonicTime) {
        self.sizes.clear();
        self.step = Step::Due(now.after_ms(RETRY_MS));
    }
}

fn response_of(reply: CallReply) -> Option<QueryResponse> {
    match reply.result {
        Ok(CallResponse::Query(response)) if !reply.is_stale => Some(*response),
        Ok(_) | Err(_) => None,
    }
}

/// Further requests wait for a free place.
const TIES_MAX: usize = 64;
const RETRY_MS: u64 = 100;
const SEARCH_INTERVAL_MS: u64 = 1000;
/// Longer than the pause before a client's retry.
const WANTED_MS: u64 = 10_000;
const FAILED_MS: u64 = 30_000;
