//! Carries out the placement table: sends each shard its instructions, opens new shards, retires replicas, aborts moves that are
//! stalled, and removes the rows of deleted topics.
//!
//! Only the node that leads shard 0 does this, but nothing depends on that. Every command can be repeated or delayed without harm,
//! and follows from the mirrors alone, so a new controller needs nothing from the previous one.

use std::collections::{BTreeMap, BTreeSet};

use mortarmq_calls::{AdminOperation, Call, CallReply, CallResponse, MoveCall, MoveResponse, Query, QueryResponse};
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::{AppliedPlacement, ShardRow};
use mortarmq_types::{MonotonicTime, MoveId, NodeId, ShardId, TopicIncarnation};

use super::Purpose;
use super::copier::STALL_MS;
use super::mirrors::{Mirrors, Presence};
use super::routers::Routers;

/// Sends the commands that the placement table needs from this node.
#[derive(Debug)]
pub(super) struct Controller {
    node: NodeId,
    /// The incarnations of this node's replicas that the table may not have yet.
    pub(super) unregistered: BTreeMap<ShardId, u32>,
    running: BTreeSet<ControllerTask>,
    /// The last call of each task since the last tick. Repeating a call sooner would only race with the mirror.
    recent: BTreeMap<ControllerTask, TaskCall>,
    /// The voters of each shard that is not open yet.
    voters: BTreeMap<ShardId, BTreeSet<u16>>,
    /// When each unused permit was first seen.
    permits: BTreeMap<TopicIncarnation, MonotonicTime>,
    /// The time at which each stall of a move was first seen.
    stalled_since: BTreeMap<(MoveId, Stall), MonotonicTime>,
    /// The number of pieces that the target of each paused move had at its last reply.
    pieces: BTreeMap<MoveId, u64>,
}

/// A step that the controller takes. Each task has at most one call in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ControllerTask {
    Register(ShardId),
    Follow(ShardId),
    Confirm(ShardId),
    CountVoters(ShardId),
    Open(ShardId),
    Retire(ShardId),
    Revoke(ShardId),
    Forget,
    ForgetExchanges,
    Abort(MoveId),
    /// Asks the target of a paused move whether the copy advances.
    CountPieces(MoveId, ShardId),
}

/// The call that a [`ControllerTask`] makes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum TaskCall {
    Command(PlacementCommand),
    /// Lists the voters of the shard that receives the call.
    QueryShards,
    MoveTaskStatus(MoveId),
}

/// A state in which a move may stay only for a limited time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stall {
    /// The source has exported the family, which serves no requests, and the target gets no further piece.
    Paused,
    /// The family is not paused, but the source or the target has no leader.
    Leaderless,
}

impl TaskCall {
    fn into_call(self) -> Call {
        match self {
            Self::Command(command) => Call::Admin(AdminOperation::Placement(command)),
            Self::QueryShards => Call::Query(Query::Shards),
            Self::MoveTaskStatus(id) => Call::Admin(AdminOperation::Move(id, MoveCall::Status)),
        }
    }
}

impl Stall {
    /// The duration after which the move is aborted.
    const fn limit_ms(self) -> u64 {
        match self {
            Self::Paused => PAUSE_MS,
            Self::Leaderless => STALL_MS,
        }
    }
}

impl ControllerTask {
    /// The shard that serves the task's call.
    const fn recipient(self) -> ShardId {
        match self {
            Self::Follow(shard) | Self::CountVoters(shard) | Self::Revoke(shard) | Self::CountPieces(_, shard) => shard,
            Self::Register(_)
            | Self::Confirm(_)
            | Self::Open(_)
            | Self::Retire(_)
            | Self::Forget
            | Self::ForgetExchanges
            | Self::Abort(_) => ShardId::ZERO,
        }
    }
}

impl Controller {
    pub(super) const fn new(node: NodeId) -> Self {
        Self {
            node,
            unregistered: BTreeMap::new(),
            running: BTreeSet::new(),
            recent: BTreeMap::new(),
            voters: BTreeMap::new(),
            permits: BTreeMap::new(),
            stalled_since: BTreeMap::new(),
            pieces: BTreeMap::new(),
        }
    }

    /// Whether this node leads shard 0, as far as it knows.
    pub(super) fn is_active(&self, routers: &Routers<Purpose>) -> bool {
        routers.leader(ShardId::ZERO) == Some(self.node)
    }

    pub(super) fn tick(&mut self) {
        self.recent.clear();
    }

    pub(super) fn handle_reply(&mut self, now: MonotonicTime, task: ControllerTask, reply: &CallReply) {
        self.running.remove(&task);
        let Ok(CallResponse::Query(response)) = &reply.result else { return };

        match (task, &**response) {
            (ControllerTask::CountVoters(shard), QueryResponse::Shards(view)) => {
                self.voters.insert(shard, view.shards.iter().flat_map(|shard| &shard.replicas).copied().collect());
            }
            (ControllerTask::CountPieces(id, _), QueryResponse::Move(MoveResponse::Receiving(progress)))
                if self.pieces.insert(id, progress.pieces).is_some_and(|before| before < progress.pieces) =>
            {
                self.stalled_since.entry((id, Stall::Paused)).and_modify(|since| *since = now);
            }
            _ => {}
        }
    }

    pub(super) fn start_tasks(&mut self, mirrors: &Mirrors, routers: &mut Routers<Purpose>) {
        let mut tasks = self.registrations(mirrors);
        if self.is_active(routers) {
            for (shard, row) in mirrors.placement().shards() {
                self.add_shard_tasks(*shard, row, mirrors.applied_placement(*shard), &mut tasks);
            }
            self.add_cleanup(mirrors, routers.now, &mut tasks);
            self.add_aborts(mirrors, routers, &mut tasks);
        } else {
            self.stalled_since.clear();
        }

        for (task, call) in tasks {
            let is_new = !self.running.contains(&task) && self.recent.get(&task) != Some(&call);
            if is_new && routers.leader(task.recipient()).is_some() {
                self.running.insert(task);
                self.recent.insert(task, call.clone());
                routers.call(task.recipient(), Purpose::Controller(task), call.into_call());
            }
        }
    }

    fn registrations(&mut self, mirrors: &Mirrors) -> TaskList {
        self.unregistered.retain(|shard, incarnation| {
            let Some(row) = mirrors.placement().shards().get(shard) else { return false };
            row.replicas.contains_key(&self.node) && row.latest_incarnation(self.node) < *incarnation
        });

        let mut tasks = TaskList::new();
        for (shard, incarnation) in &self.unregistered {
            let command = PlacementCommand::Register(*shard, self.node, *incarnation);
            tasks.push((ControllerTask::Register(*shard), TaskCall::Command(command)));
        }
        tasks
    }

    fn add_shard_tasks(
        &mut self,
        shard: ShardId,
        row: &ShardRow,
        applied_placement: &AppliedPlacement,
        tasks: &mut TaskList,
    ) {
        let applied = applied_placement.applied.clamp(row.confirmed, row.issued());
        if applied < row.issued() {
            let rest = row.instructions[(applied - row.confirmed) as usize..].to_vec();
            tasks.push((ControllerTask::Follow(shard), TaskCall::Command(PlacementCommand::Follow(applied, rest))));
        }
        if applied > row.confirmed {
            tasks.push((ControllerTask::Confirm(shard), TaskCall::Command(PlacementCommand::Confirm(shard, applied))));
        }

        // The shard lists a replica as leaving until a majority no longer needs its vote.
        let retirable = row
            .leaving
            .iter()
            .find(|(node, number)| applied_placement.applied >= **number && !applied_placement.leaving.contains(node));
        if let Some((node, number)) = retirable {
            tasks.push((
                ControllerTask::Retire(shard),
                TaskCall::Command(PlacementCommand::Retire(shard, *node, *number)),
            ));
        }

        if row.is_open {
            self.voters.remove(&shard);
        } else if row.staying().all(|node| self.is_voter(shard, node)) {
            tasks.push((ControllerTask::Open(shard), TaskCall::Command(PlacementCommand::Open(shard))));
        } else {
            tasks.push((ControllerTask::CountVoters(shard), TaskCall::QueryShards));
        }
    }

    fn is_voter(&self, shard: ShardId, node: NodeId) -> bool {
        self.voters.get(&shard).is_some_and(|voters| voters.contains(&node.get()))
    }

    fn add_aborts(&mut self, mirrors: &Mirrors, routers: &Routers<Purpose>, tasks: &mut TaskList) {
        let seen = std::mem::take(&mut self.stalled_since);
        self.pieces.retain(|id, _| seen.contains_key(&(*id, Stall::Paused)));

        for (id, row) in mirrors.placement().undecided() {
            let is_paused = mirrors.applied_placement(row.from).exported.contains_key(&id);
            let reason = match [row.from, row.to].into_iter().find(|shard| routers.leader(*shard).is_none()) {
                Some(shard) => format!("shard {shard} has no leader"),
                None if is_paused => {
                    format!("shard {} took nothing of the paused family for {} s", row.to, PAUSE_MS / 1000)
                }
                None => continue,
            };

            let stall = if is_paused { Stall::Paused } else { Stall::Leaderless };
            let since = seen.get(&(id, stall)).copied().unwrap_or(routers.now);
            self.stalled_since.insert((id, stall), since);
            let stalled_ms = routers.now.since_ms(since);
            if stalled_ms >= stall.limit_ms() {
                tasks.push((ControllerTask::Abort(id), TaskCall::Command(PlacementCommand::AbortMove(id, reason))));
            } else if is_paused && stalled_ms >= LONG_PAUSE_MS {
                tasks.push((ControllerTask::CountPieces(id, row.to), TaskCall::MoveTaskStatus(id)));
            }
        }
    }

    /// Frees the names of deleted topics, and of topics whose creation has failed.
    fn add_cleanup(&mut self, mirrors: &Mirrors, now: MonotonicTime, tasks: &mut TaskList) {
        let seen = std::mem::take(&mut self.permits);
        let mut gone = Vec::new();
        let mut expired: BTreeMap<ShardId, Vec<_>> = BTreeMap::new();

        for row in mirrors.unlisted() {
            let id = row.permit.id;
            match mirrors.presence(row) {
                Presence::Gone => gone.push(row.clone()),
                Presence::Permitted => {
                    let since = *self.permits.entry(id).or_insert(seen.get(&id).copied().unwrap_or(now));
                    if now.since_ms(since) >= PERMIT_MS {
                        expired.entry(row.shard).or_default().push((row.permit.name.clone(), id));
                    }
                }
                Presence::Unknown | Presence::AwaitingInstruction | Presence::Live | Presence::Moving => {}
            }
        }

        for (shard, mut permits) in expired {
            permits.truncate(NAMES_MAX);
            tasks.push((ControllerTask::Revoke(shard), TaskCall::Command(PlacementCommand::Revoke(permits))));
        }
        if !gone.is_empty() {
            gone.truncate(NAMES_MAX);
            tasks.push((ControllerTask::Forget, TaskCall::Command(PlacementCommand::Forget(gone))));
        }

        let exchanges: Vec<_> = mirrors
            .placement()
            .exchanges()
            .filter(|(name, _)| mirrors.presence_of(&Key::Exchange((*name).clone())) == Some(Presence::Gone))
            .take(NAMES_MAX)
            .map(|(name, row)| (name.clone(), *row))
            .collect();
        if !exchanges.is_empty() {
            tasks.push((
                ControllerTask::ForgetExchanges,
                TaskCall::Command(PlacementCommand::ForgetExchanges(exchanges)),
            ));
        }
    }
}

/// The tasks that are due, each with its call.
type TaskList = Vec<(ControllerTask, TaskCall)>;

/// A move aborts once its family has been paused for this long without progress.
pub(super) const PAUSE_MS: u64 = 5000;

/// Most pauses end sooner, and are not watched for progress.
const LONG_PAUSE_MS: u64 = 1000;

/// The time after which an unused permit is revoked. A creation takes a few commits, and a slower one is placed again.
const PERMIT_MS: u64 = 2000;

/// The most names in one command, which keeps the command within a small part of a batch.
const NAMES_MAX: usize = 1024;
