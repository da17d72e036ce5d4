//! Seeks, purges and deletions of groups. Each responds with the number of messages that it replayed or dropped.

use mortarmq_admin_api::Repositioned;
use mortarmq_calls::refusal::{failure, not_leader, unknown_topic};
use mortarmq_calls::{Failure, QueryResponse};
use mortarmq_shard::{Command, Outcome, Refusal, Rule, SeekTarget, State};
use mortarmq_types::{GroupId, Partition, Position, Seq, WallTime};
use mortarmq_wire::ErrorCode;

use crate::admin::Admin;
use crate::api::output::{ReadJob, ReadResult};
use crate::base::Base;
use crate::engine::Engine;
use crate::write::waiter::WaiterKind;

impl Admin {
    /// Looks up each partition's sequence for `time`, off the loop. Messages published meanwhile come after all of them.
    pub(crate) fn begin_seek(
        &mut self,
        engine: &mut Engine,
        query_id: u64,
        name: &str,
        group_name: &str,
        time: WallTime,
    ) -> Result<(), Failure> {
        let state = engine.base.state();
        let (topic, found) = state.topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
        let group = found.groups.get(group_name).copied().ok_or_else(|| unknown_group(name, group_name))?;
        let ends = found.partitions.iter().map(|partition| partition.last_seq.next()).collect();
        let ticket = engine.read(engine.base.segments.last_ticket(), ReadJob::Since { topic, ends, time });
        self.seeking.insert(ticket, (query_id, group));
        Ok(())
    }

    /// Proposes a seek by time once its sequences are found. Returns whether the read belonged to such a seek.
    pub(super) fn propose_seek(&mut self, engine: &mut Engine, ticket: u64, result: &ReadResult) -> bool {
        let Some((query_id, group)) = self.seeking.remove(&ticket) else { return false };
        match result {
            _ if !engine.base.is_leader() => engine.base.reply(query_id, Err(not_leader(engine.base.leader()))),
            ReadResult::Since(seqs) => {
                let positions = seqs.iter().enumerate().map(|(number, seq)| (Partition::from_index(number), *seq));
                let command = Command::SeekGroup { group, target: SeekTarget::At(positions.collect()) };
                engine.writes.add_commands(&[command], WaiterKind::Admin { query: query_id });
            }
            ReadResult::Failed(reason) => engine.base.reply(query_id, Err(unreadable(reason))),
            ReadResult::Records(_)
            | ReadResult::Index(_)
            | ReadResult::Trace { .. }
            | ReadResult::History(_)
            | ReadResult::Search(_)
            | ReadResult::Matching { .. }
            | ReadResult::Keys(_)
            | ReadResult::File(_)
            | ReadResult::Piece(_)
            | ReadResult::Done
            | ReadResult::Range(_) => {
                engine.base.reply(query_id, Err(unreadable("unexpected kind of read result")));
            }
        }
        true
    }
}

/// Proposes one command for each group that an operation affects.
pub(crate) fn propose_for_groups(engine: &mut Engine, query_id: u64, commands: Vec<Command>) {
    if commands.is_empty() {
        engine.base.reply(query_id, Ok(QueryResponse::Repositioned(Repositioned::default())));
    } else {
        engine.writes.add_commands(&commands, WaiterKind::Admin { query: query_id });
    }
}

pub(crate) fn purge(state: &State, topic: &str, group_name: Option<&str>) -> Result<Vec<Command>, Failure> {
    if let Some(group_name) = group_name {
        return Ok(vec![Command::PurgeGroup { group: find_group(state, topic, group_name)? }]);
    }

    let (topic, found) = state.topic_by_name(topic).ok_or_else(|| unknown_topic(topic))?;
    let later = state.has(Rule::PurgeReachesLaterGroups).then_some(Command::PurgeTopic { topic });
    Ok(found.groups.values().map(|&group| Command::PurgeGroup { group }).chain(later).collect())
}

pub(crate) fn seek(state: &State, topic: &str, group_name: &str, target: SeekTarget) -> Result<Vec<Command>, Failure> {
    let group = find_group(state, topic, group_name)?;
    if let SeekTarget::At(positions) = &target {
        check_positions(positions, state.topics[&state.groups[&group].topic].partitions.len())?;
    }
    Ok(vec![Command::SeekGroup { group, target }])
}

pub(crate) fn group_deletion(state: &State, topic: &str, group: &str) -> Result<Vec<Command>, Failure> {
    Ok(vec![Command::DeleteGroup { group: find_group(state, topic, group)? }])
}

pub(super) fn find_group(state: &State, topic: &str, group: &str) -> Result<GroupId, Failure> {
    let (_, found) = state.topic_by_name(topic).ok_or_else(|| unknown_topic(topic))?;
    found.groups.get(group).copied().ok_or_else(|| unknown_group(topic, group))
}

/// Responds to an operation whose commands have been applied; `position` is that of the last command.
pub(crate) fn operation_applied(base: &mut Base, query_id: u64, outcomes: Vec<Outcome>, position: Position) {
    let is_one = outcomes.len() == 1;
    let mut sum = Repositioned::default();
    for outcome in outcomes {
        match outcome {
            Outcome::Repositioned { replayed, dropped, is_partial } => {
                sum.replayed += replayed;
                sum.dropped += dropped;
                sum.partial |= is_partial;
            }
            // In a purge of several groups, one deleted meanwhile has nothing to purge. No other refusal is possible.
            Outcome::Refused(Refusal::UnknownGroup) if !is_one => {}
            Outcome::Refused(refusal) => {
                return base.reply_at(query_id, position, Err(failure(&refusal)));
            }
            other => unreachable!("a purge or seek ends in Repositioned or Refused, not {other:?}"),
        }
    }
    base.reply_at(query_id, position, Ok(QueryResponse::Repositioned(sum)));
}

/// Rejects a position in an unknown partition before it is proposed.
pub(super) fn check_positions(positions: &[(Partition, Seq)], count: usize) -> Result<(), Failure> {
    let Some((unknown, _)) = positions.iter().find(|(partition, _)| partition.index() >= count) else { return Ok(()) };
    let partitions = u16::try_from(count).expect("at most 1024 partitions");
    Err(failure(&Refusal::UnknownPartition { requested: *unknown, partitions }))
}

/// The error for a failed time lookup. It is a refusal, because nothing was proposed.
fn unreadable(reason: &str) -> Failure {
    let text = format!("cannot look up the messages at that time: {reason}; no position was changed");
    Failure { outcome: mortarmq_wire::Outcome::Refused, ..Failure::new(ErrorCode::Internal, text) }
}

pub(crate) fn unknown_group(topic: &str, group: &str) -> Failure {
    Failure::new(ErrorCode::UnknownGroup, format!("group {group:?} does not exist on topic {topic:?}"))
}
