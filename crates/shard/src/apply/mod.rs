//! Apply: a pure function of the state and one committed batch. Each command has its own file; this one sequences and dispatches.
//!
//! The batch's timestamp first advances the clock and processes due deadlines (a bounded number per batch and the rest in the
//! next, so every use also checks its own deadline). Then the commands run. Any command that decodes applies without a panic.

mod append;
mod attach;
mod capacity;
mod change_defaults;
mod change_group;
mod change_job;
mod change_topic;
mod change_user;
mod create_group;
mod create_topic;
mod dead_letter;
mod declare;
mod delayed;
mod delete_group;
mod delete_topic;
mod deliver;
mod detach;
mod drop_dead;
mod due;
mod end_member;
mod ends;
mod enqueue;
mod evict;
mod exchange;
mod family;
mod feed;
mod forward;
mod handover;
mod import;
mod instructions;
mod isolation;
mod join_group;
mod member;
mod move_task;
mod owner;
mod parents;
mod placement;
mod placement_moves;
mod plan;
mod publish;
mod pull_again;
mod purge_group;
mod queue;
mod raise_apply_version;
mod record;
mod recovery;
mod recurring;
mod redrive;
mod reposition;
mod restored;
mod resume_member;
mod route;
mod seek_group;
mod set_cluster_id;
mod set_defaults;
mod set_id_key;
mod set_nodes;
mod set_paused;
mod settle;
mod signals;
mod take;
mod temporary;
mod transaction;
mod trim;
mod turns;

use crate::command::{Batch, BatchTime, Command, CommandError, Grant, Room, STEPS_MAX};
use crate::defaults::Defaults;
use crate::effect::Effect;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use crate::state::groups::Gone;
use bytes::Bytes;
use mortarmq_types::{CommitIndex, Epoch, TopicIncarnation};

pub(crate) use capacity::IDLE_LEAST_MS;
pub(crate) use create_topic::empty_partition;
pub use feed::{BATCH_COPY_BYTES, COPY_OVERHEAD_BYTES};

/// The state machine. A driver calls [`Shard::apply`] with each committed batch, in order, and nothing else.
#[derive(Clone, Debug, Default)]
pub struct Shard {
    state: State,
}

/// The result of applying one batch.
#[derive(Debug, Default)]
pub struct Applied {
    /// The commit index of the first outcome's command. The others follow consecutively, except after [`Effect::Jumped`].
    pub first_index: CommitIndex,
    /// One outcome per command, in order.
    pub outcomes: Vec<Outcome>,
    /// The effects for the driver to perform, in order.
    pub effects: Vec<Effect>,
    /// Members and groups of deleted topics that have now been freed. The timing is not part of the state: another replica
    /// may report them in a different batch.
    pub gone: Vec<Gone>,
    /// The batch's timestamp as it took effect.
    pub stamp: BatchTime,
}

impl Shard {
    /// Creates a shard that resumes from `state`.
    pub(crate) fn of(state: State) -> Self {
        Self { state }
    }

    /// The shard's state.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies one batch.
    ///
    /// # Errors
    /// If the bytes are not a batch of commands known to this build. The driver must stop: another version wrote the log,
    /// and skipping the command would make this replica diverge (P11).
    pub fn apply(&mut self, batch: Bytes, epoch: Epoch) -> Result<Applied, CommandError> {
        let mut batch = Batch::open(batch)?;
        let mut applied = Applied { first_index: self.state.commit_index.next(), ..Applied::default() };
        let commands = (batch.left as usize).min(64 * 1024);
        applied.outcomes.reserve(commands);
        applied.effects.reserve(commands);
        applied.stamp = due::advance(&mut self.state, batch.stamp);
        let newest = self.state.last_topic;
        due::end_due(&mut self.state, &mut applied.effects);
        self.free_for_topics(newest, &mut applied.gone);
        let mut copy_bytes_left = BATCH_COPY_BYTES;
        while let Some(command) = batch.next_command()? {
            // Update both together: an empty batch takes no commit index, so it must not change the epoch of the last one.
            self.state.commit_index = self.state.commit_index.next();
            self.state.epoch = epoch.max(self.state.epoch);
            if self.has_remains() {
                // Free deleted data at least as fast as commands can allocate new data (failure rule 9).
                self.state.free(&mut command.pieces_max(), &mut applied.gone);
            }
            let newest = self.state.last_topic;
            let outcome = run(&mut self.state, command, &mut copy_bytes_left, &mut applied.effects);
            self.free_for_topics(newest, &mut applied.gone);
            applied.outcomes.push(outcome);
        }

        finish_batch(&mut self.state, &mut applied.effects);
        self.free(&mut applied.gone);
        Ok(applied)
    }

    /// Whether any data of deleted topics is still in memory. [`Self::give_back`] frees it.
    #[must_use]
    pub fn has_remains(&self) -> bool {
        self.state.groups.has_remains()
    }

    /// Frees memory of deleted topics for up to [`STEPS_MAX`] steps, and returns the freed groups and members. This is for an
    /// idle driver: every batch does the same, and every command also frees as much as it may allocate.
    ///
    /// [`STEPS_MAX`]: crate::command::STEPS_MAX
    pub fn give_back(&mut self) -> Vec<Gone> {
        let mut gone = Vec::new();
        self.free(&mut gone);
        gone
    }

    fn free(&mut self, gone: &mut Vec<Gone>) {
        self.state.free(&mut (STEPS_MAX as usize), gone);
    }

    /// Frees as much as the topics created after `newest` allocated, whether for commands or for dead letters: their partitions,
    /// and those of a dead-letter topic's `default` group.
    fn free_for_topics(&mut self, newest: TopicIncarnation, gone: &mut Vec<Gone>) {
        if self.state.last_topic == newest || !self.has_remains() {
            return;
        }
        let made = self.state.topics.range(newest.next()..);
        let mut pieces = made.map(|(_, topic)| 2 * topic.partitions.len() + 4).sum();
        self.state.free(&mut pieces, gone);
    }

    /// Asserts every numbered invariant of the state.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        self.state.check();
    }
}

/// Does the work that commands leave until the end of their batch. Doing it twice changes nothing.
fn finish_batch(state: &mut State, effects: &mut Vec<Effect>) {
    if !state.links.is_empty() {
        enqueue::for_links(state, effects);
    }
    trim::let_unpinned_go(state, effects);
    state.room.clear();
}

fn run(state: &mut State, command: Command, copy_bytes_left: &mut u64, effects: &mut Vec<Effect>) -> Outcome {
    match command {
        // Publishes are the hot path, so they skip the version check. Nothing depends on it: under version 1, no topic has a schema.
        Command::Publish(publish) => publish::apply(state, publish, effects),
        Command::PublishBatch(batch) => publish::apply_batch(state, batch, effects),
        _ if let Some(refusal) = refusal_for_version(state, &command) => Outcome::Refused(refusal),
        Command::Route(route) => route::apply(state, route, effects).unwrap_or_else(Outcome::Refused),
        Command::Exchange(command) => exchange::apply(state, *command).unwrap_or_else(Outcome::Refused),
        Command::Family(command) => family::apply(state, *command, effects).unwrap_or_else(Outcome::Refused),
        Command::Placement(command) => placement::apply(state, *command, effects).unwrap_or_else(Outcome::Refused),
        Command::SetDefaults(defaults) => set_defaults::apply(state, *defaults, effects),
        Command::CreateTopic(create) => create_topic::apply(state, create).unwrap_or_else(Outcome::Refused),
        Command::DeleteTopic { name } => delete_topic::apply(state, &name, effects),
        Command::JoinGroup(join) => join_group::apply(state, join, effects),
        Command::EndMember(end) => end_member::apply(state, end, effects),
        Command::Member(command) => member::apply(state, command, effects).unwrap_or_else(Outcome::Refused),
        Command::Queue(command) => temporary::apply(state, command, effects).unwrap_or_else(Outcome::Refused),
        Command::CreateGroup(create) => create_group::apply(state, create),
        Command::CreateQueue(create) => queue::create(state, create).unwrap_or_else(Outcome::Refused),
        Command::ChangeQueue(change) => queue::change(state, change, effects).unwrap_or_else(Outcome::Refused),
        Command::DeleteIncarnation { topic } => delete_topic::apply_to(state, topic, effects),
        Command::Owner(command) => owner::apply(state, command, effects).unwrap_or_else(Outcome::Refused),
        Command::ChangeUser(change) => change_user::apply(state, change).unwrap_or_else(Outcome::Refused),
        Command::Attach { child, link } => attach::apply(state, child, link).unwrap_or_else(Outcome::Refused),
        Command::Detach { parent, child } => detach::apply(state, parent, child, effects),
        Command::Feed(feed) => feed::apply(state, &feed, copy_bytes_left, effects),
        Command::Forward(next) => forward::apply(state, *next, effects).unwrap_or_else(Outcome::Refused),
        Command::StartMoveTask(start) => move_task::start(state, start).unwrap_or_else(Outcome::Refused),
        Command::MoveTaskPage(next) => move_task::messages(state, next, effects).unwrap_or_else(Outcome::Refused),
        Command::EndMoveTask(end) => move_task::end(state, end).unwrap_or_else(Outcome::Refused),
        Command::Recurring(command) => recurring::apply(state, *command, effects).unwrap_or_else(Outcome::Refused),
        Command::Deliver(deliver) if let Grant::Take(take) = deliver.grant => {
            take::apply(state, &deliver, take, effects)
        }
        Command::Deliver(deliver) => deliver::apply(state, &deliver, effects),
        Command::LookAhead(command) => turns::look_ahead(state, command, effects),
        Command::ComparedKeys(command) => turns::follow_comparisons(state, &command, effects),
        Command::Settle(settle) => settle::apply(state, settle, effects),
        Command::PurgeGroup { group } => purge_group::apply(state, group, effects),
        Command::PurgeTopic { topic } => purge_group::apply_to_later(state, topic, effects),
        Command::SeekGroup { group, target } => seek_group::apply(state, group, &target, effects),
        Command::DeleteGroup { group } => delete_group::apply(state, group, effects),
        Command::ResumeMember(resume) => resume_member::apply(state, &resume),
        Command::Trim(trim) => trim::apply(state, trim, effects),
        Command::Evict(evict) => evict::apply(state, None, &evict, copy_bytes_left, effects),
        Command::EvictGroup { group, evict } => evict::apply(state, Some(group), &evict, copy_bytes_left, effects),
        Command::SetRoom { topic, room } => set_room(state, topic, room),
        Command::Redrive(redrive) => redrive::apply(state, &redrive, effects),
        Command::RedriveFromStep(command) => redrive::from_step(state, &command, effects),
        Command::DropDead(drop) => drop_dead::apply(state, &drop, effects),
        Command::ChangeJob(change) => change_job::apply(state, &change, effects).unwrap_or_else(Outcome::Refused),
        Command::CancelTree(cancel) => parents::cancel_tree(state, *cancel, effects).unwrap_or_else(Outcome::Refused),
        Command::CloseCancel(parent) => parents::close_cancel(state, parent),
        Command::SignalJob(signal) => signals::apply(state, &signal, effects).unwrap_or_else(Outcome::Refused),
        Command::Wake(wake) => parents::wake(state, wake, effects),
        Command::ChangeTopic(change) => change_topic::apply(state, &change, effects),
        Command::ChangeGroup(change) => change_group::apply(state, &change, effects),
        Command::SetPaused(command) => set_paused::apply(state, command, effects).unwrap_or_else(Outcome::Refused),
        Command::PauseFor(command) => set_paused::pause_for(state, command, effects).unwrap_or_else(Outcome::Refused),
        Command::Declare(command) => declare::apply(state, *command, effects).unwrap_or_else(Outcome::Refused),
        Command::ChangeDefaults(patch) => change_defaults::apply(state, &patch, effects),
        Command::RaiseApplyVersion { version } => raise_apply_version::apply(state, version, effects),
        Command::SetNodes(table) => set_nodes::apply(state, table),
        Command::Restored => restored::apply(state, effects),
        Command::SetClusterId(id) => set_cluster_id::apply(state, id),
        Command::SetIdKey(key) => set_id_key::apply(state, key),
        Command::Transaction(both) => transaction::apply(state, *both, effects).unwrap_or_else(Outcome::Refused),
        Command::Commit(commit) => transaction::commit(state, *commit, effects).unwrap_or_else(Outcome::Refused),
        Command::EndRevocation(end) => handover::end_revocation(state, end, effects),
    }
}

fn set_room(state: &mut State, topic: TopicIncarnation, room: Room) -> Outcome {
    state.room.insert(topic, room);
    Outcome::Done
}

/// Rejects a command whose apply version is not in force.
fn refusal_for_version(state: &State, command: &Command) -> Option<Refusal> {
    let (needed, active) = (command.apply_version(), state.defaults().apply_version);
    (needed > active.max(Defaults::BUILD.apply_version)).then_some(Refusal::ApplyVersion { needed, active })
}

#[cfg(test)]
mod tests;
