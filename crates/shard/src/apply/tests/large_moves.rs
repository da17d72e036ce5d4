//! Moves at apply version 4: the tables travel ahead of the image, and only lease time stops in the pause.

use mortarmq_types::{ClusterTime, CommitIndex, Epoch, MoveId, Partition, WallTime};
use std::assert_matches;

use super::{Bench, Shard, TOPIC};
use crate::command::{
    BatchBuilder, BatchTime, Command, FamilyCommand, Import, MoveStep, PublishExtras, PublishRunBuilder, RecordSizes,
    Rows, StatePiece, Times,
};
use crate::family::{Entity, Family, Move, MoveError, Tables};
use crate::idempotency::IdempotencyKey;
use crate::record::NewRecord;
use crate::{Outcome, Refusal, State};

const MOVE: MoveId = MoveId::new(5);

/// A source that sends the topic, and a target that receives it.
fn open_move() -> (Bench, Bench) {
    let mut source = Bench::source().at_version_4();
    let mut target = Bench::empty(1, 500).at_version_4();
    source.step(MoveStep::Send(Entity::Topic(TOPIC)));
    target.step(MoveStep::Receive);
    (source, target)
}

impl Bench {
    /// Publishes one message for each number, with that as its idempotency key.
    fn publish_keys(&mut self, numbers: std::ops::Range<u64>, delay_ms: impl Fn(u64) -> u64) {
        let record =
            NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: b"v" };
        let mut run = PublishRunBuilder::default();
        for number in numbers {
            let extras = PublishExtras {
                times: Times { delay_ms: delay_ms(number), ttl_ms: 0 },
                idempotency_key: Some(IdempotencyKey::of(&number.to_be_bytes())),
                ..PublishExtras::default()
            };
            run.add_asked(TOPIC, Partition::ANY, RecordSizes::of_value(1), &record, extras);
        }

        let mut batch = BatchBuilder::default();
        batch.add_run(&run.take().unwrap());
        self.apply(&mut batch, 0);
    }

    /// The tables of the topic, whether it is live or paused.
    fn tables(&self) -> Tables {
        let state = self.shard.state();
        let holder = state.moves.get(&MOVE).and_then(Move::image).map_or(state, |image| &*image.state);
        Tables::of(holder, &Family([Entity::Topic(TOPIC)].into()))
    }

    fn next_rows(&self, source: &Self, count: usize) -> Rows {
        let Move::Receiving(_, incoming) = &self.shard.state().moves[&MOVE] else { panic!("no copy") };
        source.tables().rows_after(&incoming.report().last_rows, count).0
    }

    /// Imports a piece with these rows, and restarts.
    fn import(&mut self, piece: Import, rows: Rows) -> Outcome {
        let Move::Receiving(progress, _) = &self.shard.state().moves[&MOVE] else { panic!("no copy") };
        let state = Some(StatePiece { rows, ..StatePiece::default() });
        let outcome = self.step(MoveStep::Import(Import { after: progress.pieces, state, ..piece }));

        let restarted = Shard::from_snapshot(self.encode()).unwrap();
        assert_eq!(restarted.state(), self.shard.state());
        self.shard = restarted;
        outcome
    }

    fn copy_rows(&mut self, source: &Self, count: usize) {
        assert_eq!(self.import(Import::default(), self.next_rows(source, count)), Outcome::Done);
    }

    fn pause(&mut self) -> Import {
        assert_eq!(self.step(MoveStep::Export(self.family_of(TOPIC))), Outcome::Done);
        self.shard.state().moves[&MOVE].image().unwrap().without_messages()
    }
}

#[test]
fn p3_tables_that_change_during_their_copy_arrive_exactly() {
    let (mut source, mut target) = open_move();
    let delay_ms = |number: u64| [0, 1000, 3_600_000, 250_000][number as usize % 4] * (1 + number % 3);

    // Keys expire and are used again, and messages fall due, both before and after their rows were copied.
    for round in 0..8 {
        source.publish_keys(round * 100..round * 100 + 100, delay_ms);
        source.publish_keys(0..5, delay_ms);
        target.copy_rows(&source, if round % 3 == 2 { 20 } else { 250 });
        source.time_ms += 110_000;
    }
    source.publish_keys(900..1000, delay_ms);
    let piece = source.pause();
    assert!(piece.image.len() < 4000, "the image has {} bytes", piece.image.len());

    let expected = source.tables();
    assert_eq!(target.import(piece, target.next_rows(&source, usize::MAX)), Outcome::Done);
    assert_eq!([target.step(MoveStep::Prepare), target.step(MoveStep::Adopt)], [Outcome::Done, Outcome::Done]);

    let Tables { keys, delayed } = target.tables();
    assert_eq!(keys, expected.keys);
    assert!(
        delayed
            .values()
            .map(|it| it.iter().collect::<Vec<_>>())
            .eq(expected.delayed.values().map(|it| it.iter().collect::<Vec<_>>()))
    );
    assert!((100..800).contains(&keys[&Entity::Topic(TOPIC)].len()));
}

#[test]
#[ignore = "slow"]
fn copy_drops_expired_rows_as_fast_as_large_pieces_add_them() {
    let (mut source, _) = open_move();
    let mut copy = Tables::default();

    for round in 0..3 {
        for first in (0..40).map(|run| (40 * round + run) * 1000) {
            source.publish_keys(first..first + 1000, |_| 0);
        }
        let mut tables = source.tables();
        for keys in tables.keys.values_mut() {
            keys.forget_before((CommitIndex::new(u64::MAX), 0), keys.len() as usize - 40_000);
        }

        copy.add(tables.rows_after(&copy.last_rows(), usize::MAX).0);
        assert_eq!(copy.bytes(), tables.bytes(), "round {round}");
    }
}

#[test]
fn p3_copy_with_a_missing_or_repeated_row_is_refused() {
    for (keys, delayed) in [(9, 10), (10, 9)] {
        let (mut source, mut target) = open_move();
        source.publish_keys(0..10, |_| 1000);
        let piece = source.pause();

        let mut rows = target.next_rows(&source, usize::MAX);
        rows.keys[0].keys.truncate(keys);
        rows.delayed[0].messages.truncate(delayed);
        assert_eq!(target.import(piece, rows.clone()), Outcome::Done);
        assert_eq!(target.import(Import::default(), rows), Outcome::Refused(MoveError::OutOfOrder.into()));
        assert_matches!(target.step(MoveStep::Prepare), Outcome::Refused(Refusal::Move(MoveError::Invalid(_))));

        target.copy_rows(&source, 1);
        assert_eq!(target.step(MoveStep::Prepare), Outcome::Done);
    }
}

#[test]
fn export_and_adoption_copy_no_group() {
    let (mut source, mut target) = open_move();
    let group = source.lease_first(TOPIC).group;
    let address = |state: &State| std::ptr::from_ref(&state.groups[&group].partitions[0]);
    let in_image = |bench: &Bench| address(&bench.shard.state().moves[&MOVE].image().unwrap().state);

    let live = address(source.shard.state());
    let piece = source.pause();
    assert_eq!(in_image(&source), live);

    target.import(piece, Rows::default());
    target.step(MoveStep::Prepare);
    let prepared = in_image(&target);
    target.step(MoveStep::Adopt);
    assert_eq!(address(target.shard.state()), prepared);
}

#[test]
fn p5_pause_stops_only_lease_time() {
    // The adopting shard's clock runs for 4 s, and may miss an outage that the wall clock measures.
    for (is_done, wall_ms, delay_ms) in [(true, 4500, 4000), (true, 19_000, 19_000), (false, 19_000, 19_000)] {
        let (mut source, mut target) = open_move();
        let now = |bench: &Bench| bench.shard.state().topic_now(TOPIC);
        let before = now(&source);

        let piece = source.pause();
        target.import(piece, Rows::default());
        target.step(MoveStep::Prepare);

        let holder = if is_done { &mut target } else { &mut source };
        let mut batch = BatchBuilder::default();
        batch.add(&Command::Family(FamilyCommand::Move(MOVE, MoveStep::Adopt).into()));
        let stamp =
            BatchTime { time: ClusterTime::new(holder.time_ms + 4000), gap_ms: 0, wall: WallTime::new(wall_ms) };
        holder.shard.apply(batch.close(stamp), Epoch::new(1)).unwrap();

        let after = now(holder);
        assert_eq!(after.lease, before.lease);
        assert_eq!([after.cluster.since_ms(before.cluster), after.delay.since_ms(before.delay)], [4000, delay_ms]);
    }
}
