//! Snapshot tests: the golden bytes of both layouts, every corruption of them, and cases that random commands do not reach.

use super::section::Section;
use super::{SNAPSHOT_VERSION, SnapshotError};
use crate::apply::Shard;
use crate::catalog::{Listing, StoredUser};
use crate::command::{
    BatchBuilder, Command, CreateTopic, Deliver, EndMember, Grant, JoinGroup, PublishRunBuilder, RecordSizes,
};
use crate::command::{BatchTime, CreateQueue, Feed, NewLink, Settle, SettleItem, SettleKind, StartPolicy, Times};
use crate::record::NewRecord;
use crate::retention::Kept;
use crate::schedule::Schedule;
use crate::settings::{Defaults, GroupSettings, Setting, SettingsPatch, TopicSettings};
use crate::state::index_window::{IndexView, IndexWindow};
use crate::state::marks::{Mark, Marks};
use crate::state::{Reserved, State, Topic, topic_of};
use crate::{ChangeQueue, EndMoveTask, LeaseStyle, MoveTaskStatus, Profile, StartMoveTask, Take};
use bytes::{Bytes, BytesMut};
use mortarmq_delivery::{DuePosition, MessageMeta};
use mortarmq_types::{
    Cause, ClusterTime, DeliveryId, Epoch, GroupId, KeyHash, LeaseTime, MemberId, Partition, ProducerId, ProducerSeq,
    Seq, TopicIncarnation, TopicTime, WallTime,
};
use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;

const TOPIC: TopicIncarnation = TopicIncarnation::new(1);
const GROUP: GroupId = GroupId::new(1);
const MEMBER: MemberId = MemberId::new(70);
/// The size of a section header: kind, owner, number and length.
const HEADER_BYTES: usize = 1 + 8 + 2 + 8;

/// A topic with two partitions and a delayed message. In its group, one member has a leased, an acked and a nacked message. One
/// member is leaving, and the other is reserved for an isolated message.
fn small() -> Shard {
    let settings = SettingsPatch::of(vec![(Setting::Partitions, 2)]);
    let mut builder = BatchBuilder::default();
    builder.add(&Command::SetDefaults(Box::new(Defaults::BUILD)));
    builder.add(&Command::CreateTopic(CreateTopic { name: "Orders".to_owned(), settings }));
    builder.add(&join("billing", MEMBER));
    let mut run = run(1..4);
    let record = NewRecord {
        producer_id: ProducerId::new(9),
        producer_seq: ProducerSeq::new(4),
        key: b"k",
        has_headers: false,
        body: b"v",
    };
    run.add_timed(TOPIC, Partition::ZERO, RecordSizes::of_value(10), &record, Times { delay_ms: 500, ttl_ms: 900 });
    builder.add_run(&run.take().expect("four"));
    builder.add(&deliver(2));
    builder.add(&deliver(2));
    builder.add(&Command::Settle(Settle {
        group: GROUP,
        items: vec![
            item(0, 1, 1, SettleKind::Ack),
            item(0, 2, 2, SettleKind::Nack { delay_ms: 9, error: String::new() }),
        ],
    }));
    let mut shard = Shard::default();
    apply(&mut shard, &mut builder);
    let mut state = shard.state().clone();
    state.ending.push_back((GROUP, MemberId::new(71), Cause::ConsumerLost));
    state.group_mut(GROUP).expect("joined above").reserved =
        Some(Reserved { member: MEMBER, since: LeaseTime::new(900) });
    let shard = Shard::of(state);
    shard.check();
    shard
}

/// [`small`] under apply version 2, with an owner, two schemas and two users.
fn with_a_catalog() -> Shard {
    let mut state = small().state().clone();
    state.defaults = Some(Defaults { apply_version: 2, ..Defaults::BUILD });
    topic_of(&mut state.topics, TOPIC).expect("orders").schema_version = 2;
    let catalog = Arc::make_mut(&mut state.catalog);
    let schemas = vec!["true".into(), "{}".into()];
    catalog
        .list("Orders".to_owned(), Listing { id: TOPIC, owner: Some("ada".to_owned()), schemas, ..Listing::default() });
    let (created_at, updated_at) = (WallTime::new(5), WallTime::new(6));
    let user = StoredUser { hash: "hash".to_owned(), grants: "[]".to_owned(), created_at, updated_at };
    catalog.set_user("ada".to_owned(), Some(user.clone()));
    catalog.set_user("bob".to_owned(), Some(user));
    let shard = Shard::of(state);
    shard.check();
    shard
}

/// [`small`] with three links and three new messages: one link has copied a message, one has a delay, one has ended.
fn with_links() -> Shard {
    let (mut shard, mut builder) = (small(), BatchBuilder::default());
    builder.add(&Command::RaiseApplyVersion { version: 2 });
    for (name, delay_ms) in [("now", 0), ("later", 500), ("former", 0)] {
        let (name, link) = (name.to_owned(), Some(NewLink { parent: TOPIC, delay_ms, equal_schemas: 0 }));
        let (settings, queue) = Default::default();
        builder.add(&Command::CreateQueue(CreateQueue {
            name,
            settings,
            queue,
            omits_queue: false,
            owner: None,
            schema: None,
            link,
            profile: None,
        }));
    }
    builder.add_run(&run(5..7).take().expect("two"));
    for link in [3, 7] {
        builder.add(&Command::Feed(Feed { link: GroupId::new(link), max_messages: 1, range: None }));
    }
    apply(&mut shard, &mut builder);
    builder.add_run(&run(7..8).take().expect("one"));
    builder.add(&Command::Detach { parent: TOPIC, child: TopicIncarnation::new(4) });
    let stamp = BatchTime { time: ClusterTime::new(1100), ..BatchTime::default() };
    shard.apply(builder.close(stamp), Epoch::new(3)).expect("commands of this build");
    shard.check();
    shard
}

/// The links section of a shard without links: two counts of 0.
fn no_links() -> Bytes {
    let mut bytes = BytesMut::new();
    super::section::put(&mut bytes, Section::Links, |out| out.extend_from_slice(&[0; 16]));
    bytes.freeze()
}

/// The queues section of a shard whose topics have neither profiles nor move tasks.
fn no_queues(topics: usize) -> Bytes {
    let mut bytes = BytesMut::new();
    super::section::put(&mut bytes, Section::Queues, |out| out.extend_from_slice(&vec![0; 9 * topics]));
    bytes.freeze()
}

/// [`small`] with a profile, a visibility timeout, a canceled move task and a running one.
fn with_queues() -> Shard {
    let (mut shard, mut builder, text) = (small(), BatchBuilder::default(), str::to_owned);
    let profile = Profile {
        attributes: [(text("a"), text("1")), (text("b"), text("2"))].into(),
        tags: [(text("c"), text(""))].into(),
        dead_letter_topic: Some(text("failed")),
        has_strict_keys: true,
        ..Profile::default()
    };
    let (settings, queue, profile) = (SettingsPatch::default(), SettingsPatch::default(), Some(Box::new(profile)));
    let start = Command::StartMoveTask(StartMoveTask { topic: TOPIC, destination: Some(text("jobs")), rate: Some(7) });
    let grant = Grant::Take(Take { style: LeaseStyle::Repeatable, ..Take::default() });
    for command in [
        Command::RaiseApplyVersion { version: 2 },
        Command::ChangeQueue(ChangeQueue { topic: TOPIC, settings, queue, schema: None, profile }),
        start.clone(),
        Command::EndMoveTask(EndMoveTask {
            topic: TOPIC,
            task: shard.state().commit_index.get() + 3,
            status: MoveTaskStatus::Canceled,
        }),
        start,
        Command::Deliver(Deliver { group: GroupId::new(2), member: MEMBER, grant, max_messages: 1, range: None }),
    ] {
        builder.add(&command);
    }
    apply(&mut shard, &mut builder);
    shard
}

fn from_hex(text: &str) -> Bytes {
    let digits: String = text.split_whitespace().collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex digits")).collect()
}

fn apply(shard: &mut Shard, builder: &mut BatchBuilder) {
    let stamp = BatchTime { time: ClusterTime::new(1000), gap_ms: 10, wall: WallTime::new(1_700_000_000_000) };
    shard.apply(builder.close(stamp), Epoch::new(3)).expect("commands of this build");
}

fn join(group: &str, member: MemberId) -> Command {
    let (settings, start) = (SettingsPatch::default(), StartPolicy::Earliest);
    Command::JoinGroup(JoinGroup {
        topic: TOPIC,
        group: group.to_owned(),
        settings,
        start,
        member,
        secret_hash: 0xABCD,
    })
}

fn run(numbers: std::ops::Range<u64>) -> PublishRunBuilder {
    let mut run = PublishRunBuilder::default();
    for number in numbers {
        let (producer_id, producer_seq) = (ProducerId::new(9), ProducerSeq::new(number));
        let key: &[u8] = if number < 3 { b"k" } else { b"" };
        let record = NewRecord { producer_id, producer_seq, key, has_headers: false, body: b"v" };
        run.add(TOPIC, Partition::ZERO, 10, 10, &record);
    }
    run
}

fn deliver(max_messages: u32) -> Command {
    let grant = Grant::Push { window_messages: 2000, window_bytes: 1 << 20 };
    Command::Deliver(Deliver { group: GROUP, member: MEMBER, grant, max_messages, range: None })
}

fn item(partition: u16, seq: u64, delivery: u64, kind: SettleKind) -> SettleItem {
    let (first_seq, first_delivery) = (Seq::new(seq), DeliveryId::new(delivery));
    SettleItem { partition: Partition::new(partition), first_seq, first_delivery, count: 1, kind }
}

fn encoded(shard: &Shard) -> Bytes {
    let mut bytes = BytesMut::new();
    shard.snapshot().encode(&mut bytes);
    bytes.freeze()
}

/// Applies `damage` to the state, and returns the section and field named in the decode error.
fn refused(damage: impl FnOnce(&mut State)) -> (Section, &'static str) {
    let mut state = small().state().clone();
    damage(&mut state);
    match Shard::from_snapshot(encoded(&Shard::of(state))) {
        Err(SnapshotError::Field { section, field, .. }) => (section, field),
        other => panic!("the damage is not seen: {other:?}"),
    }
}

#[test]
fn version_1_has_these_bytes() {
    // Frozen: checkpoints contain these bytes. A layout change needs a new version.
    let golden = from_hex(include_str!("golden/v1.hex"));
    assert_eq!(encoded(&small()), golden);
    assert_eq!(Shard::from_snapshot(golden).expect("layout 1 stays readable").state(), small().state());
}

#[test]
fn version_2_is_version_1_with_sections_for_the_catalog_links_and_queues() {
    let (old, catalog) = (from_hex(include_str!("golden/v1.hex")), from_hex(include_str!("golden/catalog.hex")));
    let bytes = encoded(&with_a_catalog());
    // The shard section comes first and differs, because it holds the apply version and the missed time.
    let topics_at = 5 + HEADER_BYTES + usize::from(u16::from_be_bytes([old[22], old[23]])) + 4;
    assert_eq!(bytes[..5], *b"MMQI\x02");
    assert_eq!(
        bytes[topics_at + size_of::<u64>()..],
        [&old[topics_at..], &catalog, &no_links(), &no_queues(1)].concat()
    );
    assert_eq!(Shard::from_snapshot(bytes).expect("just written").state(), with_a_catalog().state());
}

#[test]
fn the_links_section_has_these_bytes() {
    let (bytes, golden) = (encoded(&with_links()), from_hex(include_str!("golden/links.hex")));
    assert!(bytes.ends_with(&[golden, no_queues(4)].concat()));
    assert_eq!(Shard::from_snapshot(bytes).expect("just written").state(), with_links().state());
}

#[test]
fn p11_invalid_links_are_rejected_despite_a_correct_checksum() {
    let (whole, links) = (encoded(&with_links()), from_hex(include_str!("golden/links.hex")));
    // Each case overwrites 8 bytes at an offset of the body. The links begin at 8 and 90, and the ended link at 212.
    for (at, value, expected, case) in [
        (0, 99, "links", "more than the body holds"),
        (8, 1, "link", "the id of a group"),
        (90, 3, "link", "a duplicate"),
        (90, 8, "link", "an id that was never assigned"),
        (16, 9, "parent", "an unknown topic"),
        (98, 2, "parent", "a child"),
        (24, 9, "child", "an unknown topic"),
        (24, 1, "child", "its own parent"),
        (106, 2, "child", "a second parent"),
        (32, 31_536_000_001, "delay_ms", "over a year"),
        (32, 1, "due marks", "a delay link without marks"),
        (34, 2, "cursor", "an unknown partition"),
        (42, 0, "start", "before the first message"),
        (42, 9, "start", "after the end"),
        (50, 4, "position", "before the start"),
        (50, 9, "position", "after the end"),
        (140, 1, "due marks", "the last message has none"),
        (148, 4, "mark", "before the position"),
        (164, 6, "mark", "a duplicate"),
        (164, 8, "mark", "after the last message"),
        (172, 1500, "mark due", "not ascending"),
        (172, 1601, "mark due", "more than the delay ahead"),
        (204, 2, "ended links", "more than the body holds"),
        (212, 2, "former child", "still a child"),
        (212, 5, "former child", "an unknown topic"),
        (228, u64::MAX, "copied", "too large"),
        (236, u64::MAX, "dropped", "too large"),
    ] {
        let mut body = links[HEADER_BYTES..links.len() - 4].to_vec();
        body[at..at + 8].copy_from_slice(&value.to_be_bytes());
        let mut bytes = BytesMut::from(&whole[..whole.len() - links.len() - no_queues(4).len()]);
        super::section::put(&mut bytes, Section::Links, |out| out.extend_from_slice(&body));
        match Shard::from_snapshot(bytes.freeze()).err() {
            Some(SnapshotError::Field { section: Section::Links, field, .. }) => assert_eq!(field, expected, "{case}"),
            other => panic!("{expected}, {case}: {other:?}"),
        }
    }
}

#[test]
fn the_queues_section_has_these_bytes() {
    let (bytes, golden) = (encoded(&with_queues()), from_hex(include_str!("golden/queues.hex")));
    let hex: String = bytes[bytes.len().saturating_sub(300)..].iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(bytes.ends_with(&golden), "the snapshot ends with {hex}");
    assert_eq!(Shard::from_snapshot(bytes).expect("just written").state(), with_queues().state());
}

#[test]
#[ignore = "slow"]
fn p11_any_change_of_the_queues_section_is_rejected_or_leaves_a_valid_state() {
    let (whole, queues) = (encoded(&with_queues()), from_hex(include_str!("golden/queues.hex")));
    let (body, mut rejected) = (&queues[HEADER_BYTES..queues.len() - 4], BTreeSet::new());
    for (at, byte) in (0..body.len()).flat_map(|at| [0, 1, 9, b'a', 0xFF].map(|byte| (at, byte))) {
        let mut bytes = BytesMut::from(&whole[..whole.len() - queues.len()]);
        let changed = [&body[..at], &[byte], &body[at + 1..]].concat();
        super::section::put(&mut bytes, Section::Queues, |out| out.extend_from_slice(&changed));
        match Shard::from_snapshot(bytes.freeze()) {
            Ok(shard) => shard.check(),
            Err(SnapshotError::Field { field, .. }) => _ = rejected.insert(field),
            Err(_) => {}
        }
    }
    for field in [
        "attributes",
        "has_strict_keys",
        "keys cleared",
        "move task",
        "status",
        "ranges",
        "range partition",
        "range end",
    ] {
        assert!(rejected.contains(field), "{field} is not among {rejected:?}");
    }
}

#[test]
fn p4_p11_a_link_that_contradicts_its_topics_is_rejected() {
    let rejected = |damage: fn(&mut State)| {
        let mut state = with_links().state().clone();
        damage(&mut state);
        match Shard::from_snapshot(encoded(&Shard::of(state))).err() {
            Some(SnapshotError::Field { section: Section::Links, field, .. }) => field,
            other => panic!("the damage is not seen: {other:?}"),
        }
    };
    let other_schemas = |state: &mut State| {
        let listing = Listing { id: TOPIC.next(), owner: None, schemas: vec!["true".into()], ..Listing::default() };
        Arc::make_mut(&mut state.catalog).list("now".to_owned(), listing);
    };
    assert_eq!(rejected(other_schemas), "child");
    let trimmed = |state: &mut State| {
        let partition = topic_of(&mut state.topics, TOPIC).expect("orders").partition_mut(1).expect("two");
        partition.last_seq = Seq::FIRST;
        partition.facts = IndexWindow::restore(Seq::FIRST, 10, Vec::new()).expect("none");
        partition.kept.first_seq = Seq::new(2);
        state.groups.remove(&GROUP);
    };
    assert_eq!(rejected(trimmed), "position", "the next message to copy is gone");
}

#[test]
fn p11_a_layout_that_does_not_match_the_apply_version_is_rejected() {
    // No checksum covers the version byte. Read as layout 1, a snapshot without its last section would lose every user.
    let (old, new) = (encoded(&small()), encoded(&with_a_catalog()));
    for (bytes, version) in [(&old[..], 2), (&new[..old.len()], 1)] {
        let mut bytes = BytesMut::from(bytes);
        bytes[4] = version;
        let error = Shard::from_snapshot(bytes.freeze()).err();
        assert_matches!(error, Some(SnapshotError::Field { field: "version", .. }));
    }
}

#[test]
fn p11_an_invalid_catalog_is_rejected_despite_a_correct_checksum() {
    let rejected = |from: &[u8], to: &[u8]| {
        let (whole, catalog) = (encoded(&with_a_catalog()), from_hex(include_str!("golden/catalog.hex")));
        let body = &catalog[HEADER_BYTES..catalog.len() - 4];
        let at = body.windows(from.len()).position(|it| it == from).expect("the catalog contains it");
        let mut bytes = BytesMut::from(&whole[..whole.len() - catalog.len() - no_links().len() - no_queues(1).len()]);
        let changed = [&body[..at], to, &body[at + from.len()..]].concat();
        super::section::put(&mut bytes, Section::Catalog, |out| out.extend_from_slice(&changed));
        match Shard::from_snapshot(bytes.freeze()) {
            Err(SnapshotError::Field { section: Section::Catalog, field, .. }) => field,
            other => panic!("the damage is not seen: {other:?}"),
        }
    };
    let schema = |bytes: usize| [&(bytes as u64).to_be_bytes()[..], &vec![b'x'; bytes]].concat();
    assert_eq!(rejected(b"ada", b"a\xFFa"), "owner");
    assert_eq!(rejected(b"true", b"tr\xFFe"), "schema");
    assert_eq!(rejected(b"\0\0\0\0\0\0\0\x04true", &schema(0)), "schema");
    assert_eq!(rejected(b"\0\0\0\0\0\0\0\x04true", &schema(4 << 20)), "schema", "both exceed the topic's limit");
    assert_eq!(rejected(b"\0\x02\0\x03ada", b"\x10\x01\0\x03ada"), "users");
    assert_eq!(rejected(b"bob", b"ada"), "user", "a duplicate");
    assert_eq!(rejected(b"bob", b"abe"), "user", "out of order");
}

#[test]
fn what_is_kept_of_a_partition_is_refused_where_it_contradicts_itself() {
    let kept = |damage: fn(&mut Kept)| {
        refused(|state| {
            damage(&mut topic_of(&mut state.topics, TOPIC).expect("orders").partition_mut(0).expect("0").kept)
        })
    };
    let section = Section::Partition(TOPIC, Partition::ZERO);
    assert_eq!(kept(|kept| kept.first_seq = Seq::ZERO), (section, "first_seq"));
    assert_eq!(kept(|kept| kept.first_seq = Seq::new(6)), (section, "first_seq"));
    assert_eq!(kept(|kept| kept.first_seq = Seq::new(2)), (section, "mark"), "1 is marked and not kept");
    assert_eq!(kept(|kept| kept.gone_bytes = 1), (section, "mark bytes"));
    assert_eq!(kept(|kept| kept.gone_bytes = u64::MAX), (section, "gone_bytes"));
    assert_eq!(kept(|kept| kept.stored_at = TopicTime::new(1001)), (section, "stored_at"));
    let marked = |kept: &mut Kept| {
        kept.marks =
            Marks::restore(vec![Mark { seq: Seq::new(1), before: TopicTime::new(1001), bytes_before: 0 }], Seq::new(1))
                .expect("one rises");
    };
    assert_eq!(kept(marked), (section, "mark time"));
    let emptied =
        |kept: &mut Kept| *kept = Kept { first_seq: Seq::new(5), stored_at: kept.stored_at, ..Kept::default() };
    assert_eq!(kept(emptied), (section, "first_seq"), "4 is delayed");
    let passed =
        |kept: &mut Kept| *kept = Kept { first_seq: Seq::new(2), stored_at: kept.stored_at, ..Kept::default() };
    assert_eq!(kept(passed), (Section::GroupPartition(GROUP, Partition::ZERO), "kept_from"), "the group is behind");
}

#[test]
fn p4_p11_a_group_without_a_partition_of_which_messages_are_gone_is_refused() {
    // Goal: every accepted snapshot passes the check. Method: omit the group's state for the second partition. Missing state
    // would mean "start at the first message".
    let left_out = |first_seq: u64| {
        let mut state = small().state().clone();
        let partition = topic_of(&mut state.topics, TOPIC).expect("orders").partition_mut(1).expect("two");
        partition.last_seq = Seq::new(2);
        partition.facts = IndexWindow::restore(Seq::new(2), 10, Vec::new()).expect("none");
        partition.kept.first_seq = Seq::new(first_seq);
        assert_eq!(state.group_mut(GROUP).expect("billing").partitions.pop(), Some(0));
        Shard::from_snapshot(encoded(&Shard::of(state)))
    };
    left_out(1).expect("a partition in which nothing happened").check();
    match left_out(2) {
        Err(SnapshotError::Field { section, field, .. }) => {
            assert_eq!((section, field), (Section::Group(GROUP), "omitted partition"));
        }
        other => panic!("the damage is not seen: {other:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn p11_every_changed_byte_and_every_truncation_is_refused() {
    assert_all_damage_is_rejected(&encoded(&small()));
    assert_all_damage_is_rejected(&encoded(&with_a_catalog()));
    assert_all_damage_is_rejected(&encoded(&with_links()));
}

fn assert_all_damage_is_rejected(whole: &Bytes) {
    for place in 0..whole.len() {
        assert!(Shard::from_snapshot(whole.slice(..place)).is_err(), "{place} bytes");
        for change in [1, 0x10, 0x80, 0xFF] {
            let mut bytes = BytesMut::from(&whole[..]);
            bytes[place] ^= change;
            assert!(Shard::from_snapshot(bytes.freeze()).is_err(), "byte {place} changed by {change}");
        }
    }
    let longer: Bytes = [&whole[..], b"0"].concat().into();
    let offset = whole.len() as u64;
    assert_eq!(Shard::from_snapshot(longer).err(), Some(SnapshotError::TrailingSection { offset }));
}

#[test]
fn p11_damage_is_named_by_its_section() {
    let mut bytes = BytesMut::from(&encoded(&small())[..]);
    assert_eq!(Shard::from_snapshot(Bytes::from_static(b"MMQX0")).err(), Some(SnapshotError::NotAnImage));
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    let error = Shard::from_snapshot(bytes.clone().freeze()).expect_err("it is damaged").to_string();
    assert!(error.starts_with("the section for partition 1 of group 1 at offset "), "{error}");
    assert!(error.ends_with(" fails its checksum"), "{error}");
    bytes[4] = SNAPSHOT_VERSION + 1;
    let error = Shard::from_snapshot(bytes.freeze()).err();
    assert_eq!(error, Some(SnapshotError::UnknownVersion { found: SNAPSHOT_VERSION + 1 }));
}

#[test]
fn what_contradicts_another_section_is_refused() {
    let change_group =
        |change: fn(&mut crate::state::Group)| refused(|state| change(state.group_mut(GROUP).expect("it is there")));
    let group = Section::Group(GROUP);
    let member = |group: &mut crate::state::Group, change: fn(&mut crate::state::Member)| {
        change(group.members.get_mut(&MEMBER).expect("it is there"));
    };
    assert_eq!(change_group(|group| group.cursor = 2), (group, "cursor"));
    let stranger = |group: &mut crate::state::Group| {
        group.reserved = group.reserved.map(|it| Reserved { member: MemberId::new(9), ..it })
    };
    assert_eq!(change_group(stranger), (group, "reserved"));
    assert_eq!(change_group(|group| group.topic = TOPIC.next()), (group, "topic"));
    assert_eq!(change_group(|group| "$no".clone_into(&mut group.name)), (group, "group"));
    assert_eq!(change_group(|group| group.members.clear()), (group, "holder"));
    assert_eq!(
        refused(|state| member(state.group_mut(GROUP).expect("there"), |it| it.held_bytes = 1)),
        (group, "held_bytes")
    );
    let messages = refused(|state| member(state.group_mut(GROUP).expect("there"), |it| it.held_messages = 9));
    assert_eq!(messages, (group, "held_messages"));
    let twin = |state: &mut State| {
        state.last_group_id = GroupId::new(2);
        state.groups.insert(GroupId::new(2), state.groups[&GROUP].clone());
    };
    assert_eq!(refused(twin), (Section::Group(GroupId::new(2)), "group"));
    let in_partition = Section::GroupPartition(GROUP, Partition::ZERO);
    assert_eq!(refused(|state| state.last_delivery = DeliveryId::new(2)), (in_partition, "delivery_id"));
    let beyond = refused(|state| {
        // After a seek to the start, the group remembers a position that the partition never had.
        let (far, moved, ended) = (Seq::new(9), &mut Vec::new(), &mut Vec::new());
        let (window, schedule) = (IndexWindow::new(1), state.topics[&TOPIC].partitions[0].schedule.clone());
        let facts = IndexView {
            range: None,
            trusts_hashes: false,
            window: &window,
            schedule: &schedule,
            returned: &Default::default(),
            uniqueness: &Default::default(),
        };
        let place = state.group_mut(GROUP).expect("there").partitions.make(0);
        place.seek(far, far, &facts, &mut 9, moved, ended).expect("nothing moves");
        place.seek(Seq::FIRST, far, &facts, &mut 9, moved, ended).expect("nothing moves");
    });
    assert_eq!(beyond, (in_partition, "position"));
    assert_eq!(refused(|state| state.ending[0].1 = MEMBER), (group, "member"));
    assert_eq!(refused(|state| state.ending.push_back(state.ending[0])), (Section::Shard, "ending consumer"));
    assert_eq!(refused(|state| state.ending[0].2 = Cause::Nacked), (Section::Shard, "ending cause"));
    assert_eq!(refused(|state| state.last_group_id = GroupId::ZERO), (Section::Shard, "ending group"));
    assert_eq!(refused(|state| state.last_topic = TopicIncarnation::ZERO), (Section::Shard, "topics"));
    assert_eq!(refused(|state| state.gaps_ms = 1001), (Section::Shard, "gaps"));
    assert_eq!(refused(|state| state.epoch = Epoch::new(2)), (Section::Topic(TOPIC), "created_epoch"));
}

#[test]
fn p4_a_schedule_that_contradicts_its_partition_or_its_groups_is_refused() {
    let change = |change: fn(&mut Schedule)| {
        refused(|state| {
            let topic = crate::state::topic_of(&mut state.topics, TOPIC).expect("it is there");
            change(&mut topic.partition_mut(0).expect("it is there").schedule);
        })
    };
    fn add(schedule: &mut Schedule, due: u64, seq: u64) {
        let fact = MessageMeta { key_hash: KeyHash::NONE, size_bytes: 1, expires_at_ms: 0 };
        schedule.add(DuePosition { due: TopicTime::new(due), seq: Seq::new(seq) }, fact);
    }
    let (partition, group) =
        (Section::Partition(TOPIC, Partition::ZERO), Section::GroupPartition(GROUP, Partition::ZERO));
    assert_eq!(change(|schedule| schedule.tell(TopicTime::new(1001))), (partition, "told"));
    assert_eq!(change(|schedule| add(schedule, 2000, 5)), (partition, "delayed seq"), "there is no such message");
    assert_eq!(change(|schedule| add(schedule, 2000, 2)), (group, "delayed"), "the group has it among the passed");
    assert_eq!(change(|schedule| add(schedule, 2000, 1)), (group, "delayed"), "it is settled");
    let forgotten = change(|schedule| _ = schedule.forget_to(crate::schedule::all_until(TopicTime::MAX), 9));
    assert_eq!(forgotten, (group, "delayed"), "the group has skipped it");
}

#[test]
fn p7_members_that_are_leaving_go_on_leaving_after_a_restart() {
    let mut shard = small();
    for first in [5, 1005] {
        let mut builder = BatchBuilder::default();
        builder.add_run(&run(first..first + 1000).take().expect("a thousand"));
        builder.add(&deliver(1024));
        apply(&mut shard, &mut builder);
    }
    let mut builder = BatchBuilder::default();
    builder.add(&Command::Settle(Settle { group: GROUP, items: vec![item(0, 3, 3, SettleKind::Ack)] }));
    builder.add(&deliver(1024));
    builder.add(&deliver(1024));
    builder.add(&Command::EndMember(EndMember { group: GROUP, member: MEMBER, lost: true }));
    apply(&mut shard, &mut builder);
    let mut restored = Shard::from_snapshot(encoded(&shard)).expect("just written");
    assert_eq!(restored.state(), shard.state());
    assert!(
        restored.state().ending.iter().any(|(_, member, _)| *member == MEMBER),
        "it holds more than one batch ends"
    );
    for _ in 0..3 {
        apply(&mut shard, &mut BatchBuilder::default());
        apply(&mut restored, &mut BatchBuilder::default());
        restored.check();
        assert_eq!(restored.state(), shard.state());
    }
    assert!(shard.state().ending.is_empty());
}

/// [`small`] with its leased message dead-lettered.
fn with_a_dead_letter() -> Shard {
    let mut shard = small();
    let group = &shard.state().groups[&GROUP];
    let held = group.partitions.made().find_map(|(number, partition)| {
        let live = |(seq, entry): (Seq, mortarmq_delivery::Entry)| Some((number, seq, entry.lease()?.delivery_id));
        partition.unsettled().find_map(live)
    });
    let (partition, seq, delivery) = held.expect("one message is held");
    let partition = u16::try_from(partition).expect("few");
    let mut builder = BatchBuilder::default();
    let kind = SettleKind::DeadLetter { error: String::new() };
    builder
        .add(&Command::Settle(Settle { group: GROUP, items: vec![item(partition, seq.get(), delivery.get(), kind)] }));
    apply(&mut shard, &mut builder);
    shard.check();
    shard
}

#[test]
fn p11_a_dead_letter_topic_that_does_not_fit_its_source_is_refused() {
    let good = with_a_dead_letter();
    assert_eq!(Shard::from_snapshot(encoded(&good)).expect("just written").state(), good.state());
    let dead = TOPIC.next();
    let refused = |damage: &dyn Fn(&mut State)| {
        let mut state = good.state().clone();
        damage(&mut state);
        match Shard::from_snapshot(encoded(&Shard::of(state))) {
            Err(SnapshotError::DeadLetters { topic, what }) if topic == dead => what,
            other => panic!("the damage is not seen: {other:?}"),
        }
    };
    let topic = |state: &mut State, id, change: &dyn Fn(&mut Topic)| {
        change(topic_of(&mut state.topics, id).expect("it is there"));
    };
    let renamed = |state: &mut State| topic(state, TOPIC, &|topic| topic.name = "Offers".to_owned());
    assert_eq!(refused(&renamed), "source");
    let limited = SettingsPatch::of(vec![(Setting::Partitions, 2), (Setting::MaxAttempts, 3)]);
    let limited = |state: &mut State| {
        topic(state, dead, &|topic| topic.settings = TopicSettings::new(&TopicSettings::BUILD, &limited))
    };
    assert_eq!(refused(&limited), "max_attempts");
    let of_group = |state: &mut State| {
        let topic = TopicSettings::new(&TopicSettings::BUILD, &SettingsPatch::of(vec![(Setting::MaxAttempts, 3)]));
        state.groups.get_mut(&GROUP.next()).expect("its own book").settings =
            GroupSettings::new(&topic, &SettingsPatch::default());
    };
    assert_eq!(refused(&of_group), "max_attempts of a group");
    let without_book = |state: &mut State| drop(state.groups.remove(&GROUP.next()));
    assert_eq!(refused(&without_book), "group");
}

#[test]
fn lineage_keeps_its_encoding() {
    let mut shard = small();
    let mut builder = BatchBuilder::default();
    builder.add(&Command::RaiseApplyVersion { version: 3 });
    for id in [1, 1, 2] {
        builder.add(&Command::SetClusterId([id; 16]));
    }
    apply(&mut shard, &mut builder);

    let mut bytes = BytesMut::new();
    shard.snapshot().encode(&mut bytes);

    assert_eq!(bytes[4], 3);
    assert!(bytes.ends_with(&from_hex(include_str!("golden/lineage.hex"))), "{bytes:x}");
    assert_eq!(Shard::from_snapshot(bytes.freeze()).expect("it is intact").state(), shard.state());
}

#[test]
fn job_ids_keep_their_encoding() {
    let mut shard = small();
    let mut builder = BatchBuilder::default();
    builder.add(&Command::RaiseApplyVersion { version: 6 });
    builder.add(&Command::SetClusterId([1; 16]));
    for key in [2, 3] {
        builder.add(&Command::SetIdKey(crate::job_ids::IdKey([key; 16])));
    }
    apply(&mut shard, &mut builder);

    let mut bytes = BytesMut::new();
    shard.snapshot().encode(&mut bytes);

    assert!(bytes.ends_with(&from_hex(include_str!("golden/job_ids.hex"))), "{bytes:x}");
    assert_eq!(Shard::from_snapshot(bytes.freeze()).expect("it is intact").state(), shard.state());
}

#[test]
fn sources_keep_their_encoding() {
    let mut shard = small();
    let settings = SettingsPatch::of(vec![(Setting::LeaseMs, 30_000), (Setting::Preset, 1)]);
    let mut builder = BatchBuilder::default();
    builder.add(&Command::RaiseApplyVersion { version: 3 });
    builder.add(&Command::CreateTopic(CreateTopic { name: "new".to_owned(), settings }));
    apply(&mut shard, &mut builder);

    let mut section = BytesMut::new();
    super::sources::put(&mut section, &shard.snapshot());
    let state = shard.state();
    // The settings that an upgrade keeps are stored values, and the four that it adds are unset.
    let upgraded = [vec![0; 19], vec![1; 4]].concat();
    let old_topics = [&[0], &upgraded[..]].concat().repeat(state.topics.len() - 1);
    let new_topic = from_hex("01 010101010101 03010101010101010101010101 01010101").to_vec();
    let groups = upgraded.repeat(state.groups.keys().count());
    assert_eq!(section, [upgraded, old_topics, new_topic, groups].concat());

    let mut bytes = BytesMut::new();
    shard.snapshot().encode(&mut bytes);
    assert_eq!(Shard::from_snapshot(bytes.freeze()).expect("it is intact").state(), state);
}
