//! The parts of responses that name shards. A cluster with one shard leaves them out.

use mortarmq_admin_api::{MovePhase, ShardPosition, ShardView, TopicMoveView};
use mortarmq_shard::placement::{Decision, MoveRow, ShardRow};
use mortarmq_shard::{Placement, State};
use mortarmq_types::{MoveId, ShardId};

pub(crate) fn id(state: &State) -> Option<u32> {
    state.is_sharded().then(|| state.shard_id().get())
}

pub(crate) fn positions(state: &State) -> Vec<ShardPosition> {
    let position = |shard| ShardPosition { shard, epoch: state.epoch.get(), commit_index: state.commit_index.get() };
    id(state).map(position).into_iter().collect()
}

/// Describes a shard by what the placement table says of it.
pub(crate) fn without_leader(table: &Placement, id: ShardId, row: &ShardRow) -> ShardView {
    ShardView {
        id: id.get(),
        leader_id: None,
        replicas: row.replicas.keys().map(|node| node.get()).collect(),
        joining: Vec::new(),
        leaving: row.leaving.keys().map(|node| node.get()).collect(),
        open: row.is_open,
        awaits_restore: row.awaits_restore,
        topics: table.topic_count(id) as u64,
        bytes: None,
        quorum_state: READ_ONLY,
        ..ShardView::default()
    }
}

/// Describes a move by what the placement table says of it.
pub(crate) fn topic_move(table: &Placement, id: MoveId, row: &MoveRow) -> TopicMoveView {
    let (phase, reason) = match &row.decision {
        None => (MovePhase::Copying, None),
        Some(Decision::Done) if table.is_finished(row) => (MovePhase::Done, None),
        Some(Decision::Done) => (MovePhase::Finishing, None),
        Some(Decision::Aborted(reason)) => (MovePhase::Aborted, Some(reason.clone())),
    };

    TopicMoveView {
        id: id.get(),
        topics: vec![row.name.clone()],
        from: row.from.get(),
        to: row.to.get(),
        phase,
        reason,
        ..TopicMoveView::default()
    }
}

const READ_ONLY: u8 = 2;
