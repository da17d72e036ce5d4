//! Families and their moves, where the contract model's histories do not reach: refusals, and targets that have other topics.

use bytes::{Bytes, BytesMut};
use mortarmq_types::{
    DeliveryId, GroupId, MemberId, MoveId, Mutant, Partition, Seq, ShardId, TopicIncarnation, mutants,
};
use std::assert_matches;

use super::routes::{bind, exchange, keyed, topic};
use super::{Bench, GROUP, MEMBER, Shard, TOPIC, join, run_to};
use crate::command::{
    BatchBuilder, ChangeQueue, ChangeTopic, Command, Commit, Deliver, Editor, FamilyCommand, Feed, Grant, Import,
    MoveStep, NewLink, NewRoute, PublishRunBuilder, RecordSizes, RecurringAction, RecurringCommand, Route, Settle,
    SettleItem, SettleKind, StartMoveTask, Take, Times,
};
use crate::exchange::{ExchangeType, Routed};
use crate::family::{Entity, Family, Image, MOVES_MAX, MoveError};
use crate::profile::{PROFILE_BYTES_MAX, Profile};
use crate::record::NewRecord;
use crate::settings::{Defaults, Setting, SettingsPatch};
use crate::state::PARTITIONS_MAX;
use crate::{Effect, Outcome, Refusal};

const MOVE: MoveId = MoveId::new(5);
const SECOND: TopicIncarnation = TopicIncarnation::new(2);

impl Bench {
    pub(super) fn empty(id: u32, time_ms: u64) -> Self {
        let mut bench = Self { shard: Shard::default(), time_ms };
        let defaults = Defaults { apply_version: 3, ..Defaults::BUILD };
        bench.run(&[Command::SetDefaults(defaults.into()), family(FamilyCommand::SetShardId(ShardId::new(id)))]);
        bench
    }

    /// Shard 0 with the topics `a` and `b`.
    pub(super) fn source() -> Self {
        let mut bench = Self::empty(0, 1000);
        bench.run(&[topic("a", &[]), topic("b", &[])]);
        bench
    }

    pub(super) fn outcome(&mut self, command: Command) -> Outcome {
        self.run(&[command]).outcomes.remove(0)
    }

    pub(super) fn step(&mut self, step: MoveStep) -> Outcome {
        self.outcome(family(FamilyCommand::Move(MOVE, step)))
    }

    pub(super) fn family_of(&self, topic: TopicIncarnation) -> Family {
        self.shard.state().family_of(&Entity::Topic(topic)).unwrap()
    }

    fn export(&mut self, topic: TopicIncarnation) -> Bytes {
        self.step(MoveStep::Send(Entity::Topic(topic)));
        assert_eq!(self.step(MoveStep::Export(self.family_of(topic))), Outcome::Done);
        self.shard.state().moves[&MOVE].image().unwrap().encoded()
    }

    fn prepare(&mut self, image: Bytes) -> Outcome {
        self.step(MoveStep::Receive);
        let unreadable = Import { image: image.clone(), ..Import::default() };
        let import = decode(image).map_or(unreadable, |image| image.without_messages());

        match self.step(MoveStep::Import(import)) {
            Outcome::Done => self.step(MoveStep::Prepare),
            refused => refused,
        }
    }

    fn move_to(&mut self, target: &mut Self, topic: TopicIncarnation) {
        assert_eq!(target.prepare(self.export(topic)), Outcome::Done);
        assert_eq!([target.step(MoveStep::Adopt), self.step(MoveStep::Close)], [Outcome::Done, Outcome::Done]);
        assert_eq!(Shard::from_snapshot(target.encode()).unwrap().state(), target.shard.state());
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        self.shard.snapshot().encode(&mut bytes);
        bytes.freeze()
    }

    fn publish_timed(&mut self, topic: TopicIncarnation, times: Times) {
        let record =
            NewRecord { producer_id: 0.into(), producer_seq: 0.into(), key: b"", has_headers: false, body: b"v" };
        let mut run = PublishRunBuilder::default();
        run.add_timed(topic, Partition::ANY, RecordSizes::of_value(1), &record, times);

        let mut batch = BatchBuilder::default();
        batch.add_run(&run.take().unwrap());
        self.apply(&mut batch, 0);
    }

    /// Leases the first message of a topic's queue, and returns its ack.
    pub(super) fn lease_first(&mut self, topic: TopicIncarnation) -> Settle {
        let Command::JoinGroup(group) = join("default", MEMBER) else { unreachable!() };
        self.run(&[Command::JoinGroup(crate::JoinGroup { topic, ..group })]);
        self.publish_timed(topic, Times::default());

        let group_id = self.shard.state().topics[&topic].groups["default"];
        let grant = Grant::Take(Take::default());
        self.run(&[Command::Deliver(Deliver {
            group: group_id,
            member: MemberId::new(1),
            grant,
            max_messages: 1,
            range: None,
        })]);

        let first_delivery = self.shard.state().last_delivery;
        let kind = SettleKind::Ack;
        let item = SettleItem { partition: Partition::ZERO, first_seq: Seq::FIRST, first_delivery, count: 1, kind };
        Settle { group: group_id, items: vec![item] }
    }
}

fn family(command: FamilyCommand) -> Command {
    Command::Family(command.into())
}

fn decode(bytes: Bytes) -> Result<Image, MoveError> {
    crate::snapshot::image::decode(bytes, Default::default(), &Default::default())
        .map(|state| Image { state, since: 0.into() })
}

fn refused(error: MoveError) -> Outcome {
    Outcome::Refused(error.into())
}

fn attach(parent: TopicIncarnation, child: TopicIncarnation, delay_ms: u64) -> Command {
    Command::Attach { child, link: NewLink { parent, delay_ms, equal_schemas: 0 } }
}

fn set_profile(topic: TopicIncarnation, profile: Profile) -> Command {
    let [settings, queue] = Default::default();
    Command::ChangeQueue(ChangeQueue { topic, settings, queue, schema: None, profile: Some(profile.into()) })
}

fn dead_letters_to(exchange: &str, key: &str) -> Command {
    let mut settings = SettingsPatch::default();
    settings.add_text(Setting::DeadLetterExchange, exchange);
    settings.add_text(Setting::DeadLetterRoutingKey, key);
    Command::ChangeTopic(ChangeTopic { topic: TOPIC, settings })
}

fn schedule(topic: TopicIncarnation) -> Command {
    let action = RecurringAction::Set {
        editor: Editor::default(),
        definition: Default::default(),
        schema_version: 0,
        first_at: 60_000.into(),
    };
    Command::Recurring(RecurringCommand { topic, name: "hourly".to_owned(), action }.into())
}

#[test]
fn each_tie_joins_two_families() {
    let policy = Profile { dead_letter_topic: Some("b".to_owned()), ..Profile::default() };
    let task = StartMoveTask { topic: TOPIC, destination: Some("b".to_owned()), rate: None };
    let Command::Exchange(mut first) = exchange("w", ExchangeType::Direct) else { unreachable!() };
    if let crate::ExchangeCommand::Create(definition) = &mut *first {
        definition.settings.alternate = Some("x".to_owned());
    }

    for commands in [
        vec![attach(TOPIC, SECOND, 0)],
        vec![set_profile(TOPIC, policy)],
        vec![Command::StartMoveTask(task)],
        vec![family(FamilyCommand::Tie(SECOND, TOPIC))],
        vec![dead_letters_to("", "b")],
        vec![exchange("x", ExchangeType::Fanout), bind("a", ""), bind("b", "")],
        vec![dead_letters_to("w", "k"), Command::Exchange(first), exchange("x", ExchangeType::Fanout), bind("b", "")],
    ] {
        let mut bench = Bench::source();
        bench.publish_timed(TOPIC, Times::default());
        let (last, others) = commands.split_last().unwrap();

        bench.run(others);
        assert!(bench.family_of(TOPIC).topics().eq([TOPIC]), "{commands:?}");
        bench.outcome(last.clone());
        assert!(bench.family_of(SECOND).topics().eq([TOPIC, SECOND]), "{commands:?}");
    }
}

#[test]
fn transaction_ties_until_untied() {
    let mut bench = Bench::source();
    let acks = bench.lease_first(TOPIC);
    let mut batch = BatchBuilder::default();
    let record = NewRecord { producer_id: 9.into(), producer_seq: 1.into(), key: b"", has_headers: false, body: b"v" };
    let mut run = PublishRunBuilder::default();
    run.add_batch(SECOND, Partition::ANY, 9.into(), [(1, 1, record)].into_iter());
    batch.add_transaction(&acks, &run.take().unwrap());
    bench.apply(&mut batch, 0);

    let mut target = Bench::empty(1, 0);
    bench.move_to(&mut target, SECOND);
    assert!(target.family_of(TOPIC).topics().eq([TOPIC, SECOND]));

    target.outcome(family(FamilyCommand::Untie(TOPIC)));
    assert_eq!(target.shard.state().families().len(), 2);
}

#[test]
fn commands_of_a_closed_move_are_refused() {
    let export_late = || {
        let mut bench = Bench::source();
        bench.step(MoveStep::Send(Entity::Topic(TOPIC)));
        bench.step(MoveStep::Close);
        bench.step(MoveStep::Export(bench.family_of(TOPIC)))
    };
    assert_eq!(export_late(), refused(MoveError::WrongPhase));

    let mut target = Bench::empty(1, 0);
    let image = Bench::source().export(TOPIC);
    assert_eq!(target.prepare(image), Outcome::Done);
    target.step(MoveStep::Close);
    for step in [MoveStep::Adopt, MoveStep::Import(Import::default()), MoveStep::Prepare, MoveStep::Close] {
        assert_eq!(target.step(step), refused(MoveError::WrongPhase));
    }

    if mutants::choose(Some(Mutant::LateExport)) {
        assert_eq!(export_late(), Outcome::Done);
    }
}

#[test]
fn export_takes_only_the_copied_family() {
    let export_after_tie = || {
        let mut bench = Bench::source();
        let copied = bench.family_of(TOPIC);
        bench.step(MoveStep::Send(Entity::Topic(TOPIC)));
        bench.outcome(set_profile(SECOND, Profile { dead_letter_topic: Some("a".to_owned()), ..Profile::default() }));
        bench.step(MoveStep::Export(copied))
    };
    assert_eq!(export_after_tie(), refused(MoveError::FamilyChanged));

    let mut bench = Bench::source();
    bench.step(MoveStep::Send(Entity::Topic(TOPIC)));
    let both = Family([TOPIC, SECOND].map(Entity::Topic).into());
    assert_eq!(bench.step(MoveStep::Export(both)), refused(MoveError::FamilyChanged));
    assert_eq!(bench.step(MoveStep::Export(bench.family_of(SECOND))), refused(MoveError::FamilyChanged));

    if mutants::choose(Some(Mutant::ExportSplitsFamily)) {
        assert_eq!(export_after_tie(), Outcome::Done);
    }
}

#[test]
fn open_moves_are_limited() {
    let mut bench = Bench::source();
    bench.outcome(attach(TOPIC, SECOND, 0));
    bench.step(MoveStep::Send(Entity::Topic(TOPIC)));
    let mut open = |id: u64, step| bench.outcome(family(FamilyCommand::Move(id.into(), step)));
    assert_eq!(open(6, MoveStep::Send(Entity::Topic(SECOND))), refused(MoveError::Moving));

    for id in 1..MOVES_MAX as u64 {
        assert_eq!(open(10 + id, MoveStep::Receive), Outcome::Done);
    }
    let full = Refusal::CatalogQuota { what: "open moves", limit: MOVES_MAX };
    assert_eq!(open(99, MoveStep::Receive), Outcome::Refused(full));
}

#[test]
fn p4_export_includes_the_publishes_of_its_batch() {
    let mut bench = Bench::source();
    bench.outcome(attach(TOPIC, SECOND, 5000));
    bench.step(MoveStep::Send(Entity::Topic(TOPIC)));

    let mut batch = BatchBuilder::default();
    batch.add_run(&run_to(TOPIC, 1..3, b"", b"v").take().unwrap());
    batch.add(&family(FamilyCommand::Move(MOVE, MoveStep::Export(bench.family_of(TOPIC)))));
    assert_eq!(bench.apply(&mut batch, 0).outcomes[2], Outcome::Done);

    bench.step(MoveStep::Adopt);
    let state = bench.shard.state();
    assert_eq!(state.due_links(5999.into()).count(), 0);
    assert_eq!(state.due_links(6000.into()).count(), 1);
}

#[test]
fn p6_exported_family_does_not_count_as_deleted() {
    let mut bench = Bench::source();
    let acks = bench.lease_first(TOPIC);
    bench.export(TOPIC);
    let route = |keys| Route::new(&NewRoute { exchange: "", keys, idempotency_key: None, ..keyed(0) }).unwrap();

    let commit = Commit { settles: vec![acks], routes: vec![route(&[b"b"])] };
    for command in [Command::Commit(commit.into()), Command::Route(route(&[b"b", b"a"])), Command::Restored] {
        assert_eq!(bench.outcome(command), refused(MoveError::Moving));
    }
    assert_eq!(bench.shard.state().topics[&SECOND].partitions[0].last_seq, Seq::ZERO);
}

#[test]
fn p10_import_reports_where_the_batch_continues() {
    let mut bench = Bench::empty(1, 0);
    bench.step(MoveStep::Receive);

    let import = MoveStep::Import(Import { as_of: 900.into(), ..Import::default() });
    let applied = bench.run(&[family(FamilyCommand::Move(MOVE, import)), topic("c", &[])]);
    assert!(
        matches!(applied.effects[0], Effect::Jumped(at, to) if at == applied.first_index && to.commit_index.get() == 900)
    );
    assert_eq!(bench.shard.state().commit_index.get(), 901);
}

#[test]
fn p1_target_takes_each_piece_once_and_needs_all() {
    let mut source = Bench::source();
    source.publish_timed(TOPIC, Times::default());
    let whole = decode(source.export(TOPIC)).unwrap().without_messages();
    let mut first = whole.clone();
    first.chunks[0].first_seq = Seq::FIRST;

    let mut target = Bench::empty(1, 0);
    target.step(MoveStep::Receive);
    assert_eq!(target.step(MoveStep::Import(first.clone())), Outcome::Done);
    assert_eq!(target.step(MoveStep::Import(first)), refused(MoveError::OutOfOrder));
    assert_eq!(
        target.step(MoveStep::Prepare),
        refused(MoveError::Invalid(r#"the copy of topic "a" is incomplete"#.into()))
    );

    target.step(MoveStep::Import(Import { after: 1, image: Bytes::new(), ..whole }));
    assert_eq!(target.step(MoveStep::Prepare), Outcome::Done);
}

#[test]
#[ignore = "slow"]
fn image_reserves_names_and_quotas_in_both_shards() {
    let wide = |name: &str| topic(name, &[(Setting::Partitions, 1024)]);
    let mut source = Bench::empty(0, 0);
    source.run(&[wide("a"), exchange("x", ExchangeType::Fanout), bind("a", "")]);
    let mut target = Bench::empty(1, 0);
    target.prepare(source.export(TOPIC));

    for bench in [&mut source, &mut target] {
        assert_eq!(bench.outcome(topic("A", &[])), refused(MoveError::Moving));
        assert_eq!(bench.outcome(exchange("x", ExchangeType::Fanout)), refused(MoveError::Moving));

        let creates: Vec<_> = (0..64).map(|number| wide(&format!("t{number}"))).collect();
        let full = Refusal::CatalogQuota { what: "partitions", limit: PARTITIONS_MAX };
        assert_eq!(bench.run(&creates).outcomes[63], Outcome::Refused(full));
        assert_eq!(bench.step(MoveStep::Adopt), Outcome::Done);
        assert_eq!(bench.shard.state().topics.len(), 64);
    }
}

#[test]
fn move_spans_an_upgrade() {
    let mut source = Bench::source();
    source.lease_first(TOPIC);
    let mut target = Bench::empty(1, 0);
    target.run(&[Command::RaiseApplyVersion { version: 4 }]);

    source.move_to(&mut target, TOPIC);
    assert!(target.shard.state().topics[&TOPIC].has_read_group);
    assert_eq!(source.prepare(target.export(TOPIC)), Outcome::Refused(Refusal::ApplyVersion { needed: 4, active: 3 }));
}

#[test]
#[ignore = "slow"]
fn prepare_refuses_what_adoption_could_not_take() {
    let mut source = Bench::source();
    source.run(&[exchange("x", ExchangeType::Fanout), bind("a", ""), join("billing", MEMBER)]);
    let image = source.export(TOPIC);
    let prepare = |id, commands: &[Command]| {
        let mut target = Bench::empty(id, 0);
        target.run(commands);
        target.prepare(image.clone())
    };
    let conflict = |what: &str| refused(MoveError::Conflict(what.to_owned()));

    assert_eq!(prepare(1, &[Command::Restored, topic("A", &[])]), conflict("topic \"a\""));
    assert_eq!(prepare(1, &[topic("c", &[])]), conflict("topic id 0000000000000001"));
    assert_eq!(prepare(1, &[exchange("x", ExchangeType::Direct)]), conflict("exchange \"x\""));
    assert_matches!(prepare(0, &[]), Outcome::Refused(Refusal::Move(MoveError::Invalid(_))), "{GROUP} is not past");

    let wide = (0..64).map(|number| topic(&format!("t{number}"), &[(Setting::Partitions, 1024)]));
    let full = Refusal::CatalogQuota { what: "partitions", limit: PARTITIONS_MAX };
    assert_eq!(prepare(1, &[vec![Command::Restored], wide.collect()].concat()), Outcome::Refused(full));
}

#[test]
#[ignore = "slow"]
fn p11_damaged_or_nested_image_is_refused() {
    let mut source = Bench::source();
    source.lease_first(TOPIC);
    let image = source.export(TOPIC);

    let damaged = (0..image.len()).map(|at| {
        let mut bytes = BytesMut::from(&image[..]);
        bytes[at] ^= 4;
        bytes.freeze()
    });
    let mut target = Bench::empty(1, 0);
    for bytes in damaged.chain([source.encode(), image.slice(..image.len() - 1)]) {
        assert_matches!(target.prepare(bytes), Outcome::Refused(Refusal::Move(MoveError::Invalid(_))));
        target.step(MoveStep::Close);
    }
    assert_eq!(target.prepare(image), Outcome::Done);
}

#[test]
#[ignore = "slow"]
fn oversized_family_stays_live_until_the_upgrade() {
    let mut bench = Bench::source();
    let tags = (0..2).map(|number| (number.to_string(), "v".repeat(PROFILE_BYTES_MAX / 2 - 100))).collect();
    let profile = Profile { tags, dead_letter_topic: Some("a".to_owned()), ..Profile::default() };
    let mut commands = Vec::new();
    for number in 3..259 {
        commands.extend([topic(&format!("t{number}"), &[]), set_profile(number.into(), profile.clone())]);
    }
    bench.run(&commands);

    bench.step(MoveStep::Send(Entity::Topic(TOPIC)));
    let outcome = bench.step(MoveStep::Export(bench.family_of(TOPIC)));
    assert_matches!(outcome, Outcome::Refused(Refusal::Move(MoveError::TooLarge(_))));
    assert_eq!(bench.shard.state().topics.len(), 258);

    bench.step(MoveStep::Close);
    bench.at_version_4().move_to(&mut Bench::empty(1, 0).at_version_4(), TOPIC);
}

#[test]
fn p4_link_converts_times_to_the_childs_clock() {
    let mut source = Bench::source();
    let mut target = Bench::empty(1, 500_000);
    source.move_to(&mut target, TOPIC);
    target.run(&[topic("c", &[])]);
    let child = target.shard.state().last_topic;
    target.outcome(attach(TOPIC, child, 0));

    target.publish_timed(TOPIC, Times { delay_ms: 300, ttl_ms: 700 });
    target.time_ms += 100;
    let link = target.shard.state().topics[&child].parent.unwrap();
    let applied = target.run(&[Command::Feed(Feed { link, max_messages: 1, range: None })]);

    let Some(Effect::Feed(feed)) = applied.effects.first() else { panic!("{applied:?}") };
    assert_eq!(feed.copies[0].fact.expires_at_ms, 500_700);
    let due = |topic| target.shard.state().topics[&topic].partitions[0].schedule.due_of(Seq::FIRST);
    assert_eq!([due(TOPIC), due(child)], [Some(1300.into()), Some(500_300.into())]);
}

#[test]
fn p5_equal_delivery_ids_meet_in_one_commit() {
    let mut source = Bench::source();
    let mut target = Bench::empty(1, 0);
    source.move_to(&mut target, SECOND);
    let settles = vec![source.lease_first(TOPIC), target.lease_first(SECOND)];
    assert!(settles.iter().all(|settle| settle.items[0].first_delivery == DeliveryId::new(1)));
    assert_eq!(settles[1].group, GroupId::new((1 << 48) + 1));

    source.move_to(&mut target, TOPIC);
    let commit = Command::Commit(Commit { settles, routes: Vec::new() }.into());
    assert_eq!(target.outcome(commit), Outcome::Committed(Vec::new()));

    let state = target.shard.state();
    assert!(state.groups.values().all(|group| state.counters(group).delivered == 1));
    assert_eq!(state.families().len(), 1);
}

#[test]
fn p3_exchanges_and_schedules_with_equal_ids_stay_apart() {
    let mut source = Bench::empty(0, 1000);
    source.run(&[
        topic("a", &[]),
        topic("b", &[]),
        exchange("x", ExchangeType::Fanout),
        schedule(TOPIC),
        bind("a", ""),
    ]);
    let mut target = Bench::empty(1, 1 << 40);
    let own = TopicIncarnation::new((1 << 32) + 1);
    target.run(&[Command::Restored, topic("c", &[]), exchange("y", ExchangeType::Fanout), schedule(own)]);

    let route = Command::Route(Route::new(&keyed(7)).unwrap());
    source.outcome(route.clone());
    source.move_to(&mut target, TOPIC);

    assert_matches!(target.outcome(route), Outcome::Routed(Routed { deduplicated: true, .. }));
    let state = target.shard.state();
    let received = state.catalog.exchanges.iter().map(|found| state.route_counters(found.id).received);
    assert!(received.eq([1, 0]));
    assert_eq!(state.recurring.due(60_000.into()).count(), 2);
}

#[test]
fn only_a_new_shard_takes_an_id() {
    let mut bench = Bench::source();
    assert_eq!(bench.outcome(family(FamilyCommand::SetShardId(ShardId::new(3)))), refused(MoveError::NotNew));
    assert_eq!(Bench::empty(3, 0).shard.state().shard_id(), ShardId::new(3));
}

#[test]
fn golden_sections() {
    let mut bench = Bench::source();
    bench.outcome(family(FamilyCommand::Tie(TOPIC, SECOND)));
    bench.export(TOPIC);
    bench.time_ms += 2;
    bench.step(MoveStep::Adopt);
    bench.step(MoveStep::Send(Entity::Topic(SECOND)));

    let bytes = format!("{:x}", bench.encode());
    for golden in [
        "fffffffffffffffe fffffffffffffffe fffffffffffffffe",
        "18 0000000000000000 0000 0000000000000018 0000000000000001 0000000000000002 0000000000000001",
        "19 0000000000000000 0000 000000000000001a 0000000000000001 0000000000000005 00 00 0000000000000002",
    ] {
        assert!(bytes.contains(&golden.replace(' ', "")), "{golden} is not in {bytes}");
    }
}
