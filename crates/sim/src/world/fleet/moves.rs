//! Moves topics between the shards of a fleet. A topic's clients and history stay in the world of its **home**, where it was created.

use mortarmq_node::{AdminOperation, Call};
use mortarmq_shard::family::{Family, Key, Move};
use mortarmq_shard::placement::{Decision, MoveTarget, NewMove};
use mortarmq_types::{MoveId, TopicIncarnation};

use super::{Fleet, shard_id};

/// How far a move has come in the committed states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStage {
    /// The table has it.
    Begun,
    /// The target has a piece.
    Copying,
    /// The source has paused the family.
    Exported,
    /// The target has verified the copy.
    Prepared,
    /// The table has its decision.
    Decided,
    /// The family is live again.
    Finished,
}

impl Fleet {
    /// The call that moves a topic's family.
    #[must_use]
    pub fn topic_move(topic: TopicIncarnation, to: usize) -> Call {
        let request = NewMove { key: Key::Id(topic), to: MoveTarget::Shard(shard_id(to)), unties: false };
        Call::Admin(AdminOperation::MoveTopic(request))
    }

    /// Requests a move through a node, and returns the id that it will have if no other request is faster.
    pub fn begin_move(&mut self, node: usize, topic: TopicIncarnation, to: usize) -> MoveId {
        self.call(node, Self::topic_move(topic, to));
        MoveId::new(self.table().moves().last_key_value().map_or(1, |(last, _)| last.get() + 1))
    }

    /// Runs until a move has reached a stage, for at most `ms`. Returns whether it has.
    pub fn run_to_stage(&mut self, ms: u64, id: MoveId, stage: MoveStage) -> bool {
        self.run_until(ms, |fleet| fleet.stage(id) >= Some(stage))
    }

    /// Waits up to a minute for the end of a move, and returns its decision.
    #[track_caller]
    pub fn finish_move(&mut self, id: MoveId) -> Decision {
        assert!(self.run_to_stage(60_000, id, MoveStage::Finished), "P12: move {id} stays at {:?}", self.stage(id));
        self.table().moves()[&id].decision.clone().expect("it has finished")
    }

    fn stage(&self, id: MoveId) -> Option<MoveStage> {
        let row = self.table().moves().get(&id)?;
        let phases =
            [row.from, row.to].map(|shard| self.shards[shard.get() as usize].world.newest_state()?.moves.get(&id));

        Some(match phases {
            _ if self.table().is_finished(row) => MoveStage::Finished,
            _ if row.decision.is_some() => MoveStage::Decided,
            [_, Some(Move::Prepared(_))] => MoveStage::Prepared,
            [Some(Move::Exported(_)), _] => MoveStage::Exported,
            [_, Some(Move::Receiving(progress, _))] if progress.pieces > 0 => MoveStage::Copying,
            _ => MoveStage::Begun,
        })
    }

    /// Tells each world how far the shards that serve its topics have come, and which topics are paused.
    pub(super) fn sample_topics(&mut self) {
        for (shard, overview) in self.seen.overviews.iter().enumerate() {
            let commit = self.shards[shard].world.samples.newest();

            for script in self.shards.iter_mut().filter(|script| !script.world.consumers.is_empty()) {
                for (_, listing) in overview.catalog.topics() {
                    script.world.samples.of_topics.entry(listing.id).or_default().note(script.world.now_us, commit);
                }
                for topic in overview.applied_placement.exported.values().flat_map(Family::topics) {
                    script.world.samples.paused_us.insert(topic, script.world.now_us);
                }
            }
        }
    }

    /// Moves each topic that has clients back, because their world checks its final state.
    pub(super) fn bring_topics_home(&mut self) {
        for _ in 0..HOMECOMINGS_MAX {
            let Some((topic, home)) = self.topic_away() else { return };

            let id = self.begin_move(0, topic, home);
            if self.run_to_stage(2000, id, MoveStage::Begun) {
                self.finish_move(id);
            }
        }
        panic!("P12: {:?} cannot move: {:?}", self.topic_away(), self.table().moves().last_key_value());
    }

    fn topic_away(&self) -> Option<(TopicIncarnation, usize)> {
        self.table().topics().find_map(|row| {
            let id = row.permit.id;
            let home =
                self.shards.iter().position(|it| !it.world.is_scripted || it.world.topics.incarnation(id).is_some())?;
            (shard_id(home) != row.shard).then_some((id, home))
        })
    }
}

const HOMECOMINGS_MAX: usize = 20;
