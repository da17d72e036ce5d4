//! Goal: records survive a write/read round trip, and no input makes the reader panic or misreport what it skipped.
//! Method: property tests with random records and random bytes.

use std::borrow::Cow;
use std::io::Cursor;
use std::path::Path;

use mortarmq_history::{
    Balance, Cause, Counters, Deliver, Dialect, End, Extend, Fault, Limits, Nack, NackTo, Operate, OperateAction,
    OperateKind, Order, Outcome, PathInfo, Publish, Pull, Reader, Record, Run, Scrape, Settle, Source, VERSION,
    parse_line, write_line,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Select, select};
use strum::IntoEnumIterator;

type Text = Cow<'static, str>;

fn text() -> impl Strategy<Value = Text> {
    prop_oneof!["[a-z]{0,8}", any::<String>()].prop_map(Cow::Owned)
}

fn variant<T: IntoEnumIterator + Clone + std::fmt::Debug + 'static>() -> Select<T> {
    select(T::iter().collect::<Vec<T>>())
}

/// A call time, a return time and the outcome that the caller observed.
fn call() -> impl Strategy<Value = (u64, Option<u64>, Outcome)> {
    (any::<u64>(), any::<u64>(), any::<bool>(), variant::<Outcome>()).prop_map(|(one, other, returned, outcome)| {
        if returned { (one.min(other), Some(one.max(other)), outcome) } else { (one, None, Outcome::Unknown) }
    })
}

fn counters() -> impl Strategy<Value = Counters> {
    any::<[u64; 5]>().prop_map(|[produced, delivered, dropped, dlq, depth]| Counters {
        produced,
        delivered,
        dropped,
        dlq,
        depth,
    })
}

fn settle() -> impl Strategy<Value = Settle<'static>> {
    (option::of(text()), text(), text(), any::<[Option<u64>; 3]>(), call(), option::of(text())).prop_map(
        |(client, path, msg, [delivery_id, commit, epoch], (call, ret, outcome), txn)| Settle {
            client,
            path,
            msg,
            delivery_id,
            call,
            ret,
            outcome,
            commit,
            epoch,
            txn,
            visibility: None,
        },
    )
}

fn publish() -> impl Strategy<Value = Record<'static>> {
    let texts = (option::of(text()), text(), text(), option::of(text()), option::of(text()), option::of(text()));
    (texts, any::<[Option<u64>; 6]>(), call(), any::<(Option<u32>, Option<bool>)>()).prop_map(
        |((client, topic, msg, key, hash, txn), numbers, (call, ret, outcome), (partition, dedup))| {
            let [seq, producer_id, producer_seq, delay_ms, commit, epoch] = numbers;
            Record::Publish(Publish {
                client,
                topic,
                msg,
                key,
                call,
                ret,
                outcome,
                partition,
                seq,
                producer_id,
                producer_seq,
                delay_ms,
                dedup,
                hash,
                commit,
                epoch,
                txn,
            })
        },
    )
}

fn deliver() -> impl Strategy<Value = Record<'static>> {
    let texts = (option::of(text()), text(), text(), vec(option::of(text()), 4));
    let cause = option::of(variant::<Cause>());
    (texts, any::<[Option<u64>; 6]>(), call(), any::<[Option<u32>; 2]>(), cause, any::<Option<u8>>()).prop_map(
        |((client, path, msg, mut texts), numbers, (call, ret, _), [partition, attempt], cause, priority)| {
            let [seq, delivery_id, prev, lease_ms, commit, epoch] = numbers;
            Record::Deliver(Deliver {
                client,
                path,
                msg,
                key: texts.pop().flatten(),
                call,
                ret,
                partition,
                seq,
                delivery_id,
                attempt,
                cause,
                prev,
                lease_ms,
                hash: texts.pop().flatten(),
                commit,
                epoch,
                origin: texts.pop().flatten(),
                txn: texts.pop().flatten(),
                priority,
            })
        },
    )
}

fn run() -> impl Strategy<Value = Record<'static>> {
    let path = (
        text(),
        text(),
        any::<(Option<u64>, Option<u32>)>(),
        option::of(variant::<Order>()),
        vec(option::of(text()), 2),
    );
    let path = path.prop_map(|(path, topic, (lease_ms, max_attempts), order, mut texts)| PathInfo {
        path,
        topic,
        lease_ms,
        max_attempts,
        order,
        dlq: texts.pop().flatten(),
        source: texts.pop().flatten(),
    });
    (option::of(text()), any::<Option<u64>>(), vec(path, 0..4))
        .prop_map(|(run, lease_ms, paths)| Record::Run(Run { v: VERSION, run, lease_ms, paths }))
}

fn others() -> impl Strategy<Value = Record<'static>> {
    let operate = (option::of(text()), operate_kind(), text(), option::of(text()), call(), any::<[Option<u64>; 2]>())
        .prop_map(|(client, kind, path, msg, (call, ret, outcome), [commit, epoch])| {
            let action = [OperateAction::Cancel, OperateAction::LimitKeys(3)]
                .into_iter()
                .find(|action| action.kind() == kind && msg.is_some());
            Record::Operate(Operate { client, kind, path, msg, call, ret, outcome, commit, epoch, action })
        });
    let node = option::of(prop_oneof![any::<u64>().prop_map(|node| Cow::Owned(node.to_string())), text()]).boxed();
    let scrape = (text(), node.clone(), call(), any::<[Option<u64>; 2]>(), counters(), any::<bool>()).prop_map(
        |(path, node, (call, ret, _), [commit, epoch], counters, stale)| {
            Record::Scrape(Scrape { path, node, call, ret, commit, epoch, counters, stale })
        },
    );
    let fault =
        (text(), node, call()).prop_map(|(kind, node, (call, ret, _))| Record::Fault(Fault { kind, node, call, ret }));
    let balance = (text(), counters()).prop_map(|(path, counters)| Balance { path, counters });
    let end = (any::<u64>(), any::<bool>(), vec(balance, 0..4))
        .prop_map(|(at, drained, balance)| Record::End(End { at, drained, balance }));
    let pull = (option::of(text()), option::of(text()), any::<u64>())
        .prop_map(|(client, path, call)| Record::Pull(Pull { client, path, call, ret: None }));
    prop_oneof![operate, scrape, fault, end, pull]
}

fn record() -> impl Strategy<Value = Record<'static>> {
    prop_oneof![
        publish(),
        deliver(),
        settle().prop_map(Record::Ack),
        (settle(), variant::<NackTo>()).prop_map(|(settle, to)| Record::Nack(Nack { settle, to })),
        (settle(), any::<Option<u64>>()).prop_map(|(settle, lease_ms)| Record::Extend(Extend { settle, lease_ms })),
        run(),
        others(),
    ]
}

/// The records and unreadable lines of one file. It has none if it is invalid UTF-16, the only cause of a refusal.
fn read(bytes: Vec<u8>) -> (u64, u64) {
    let is_decodable = mortarmq_text::file::decode_stream(bytes.as_slice()).is_ok();
    let opened = Source::from_reader(Path::new("random"), Cursor::new(bytes));
    assert_eq!(opened.is_ok(), is_decodable);
    let Ok(source) = opened else { return (0, 0) };

    let mut reader = Reader::new(vec![source], Limits { line_bytes: 4096 });
    let mut seen = (0, 0);
    while let Some(line) = reader.next_line().expect("memory can be read") {
        if line.content.is_ok() { seen.0 += 1 } else { seen.1 += 1 }
    }
    assert_eq!((reader.counts().records, reader.counts().unreadable), seen);
    seen
}

/// The magic bytes of compressed files, and an empty prefix for a plain one.
const STARTS: &[&[u8]] = &[b"", b"\x28\xb5\x2f\xfd", b"\x1f\x8b\x08"];

#[test]
fn text_in_another_encoding_gives_no_record() {
    assert_eq!(read(b"\xff\xfe{".to_vec()), (0, 0), "invalid UTF-16 is refused");
    assert_eq!(read(b"\0{\0}\0\n".to_vec()), (0, 1), "UTF-16 without a mark is unreadable");
}

proptest! {
    #[test]
    fn what_is_written_is_read_back(record in record()) {
        let mut line = Vec::new();
        write_line(&mut line, &record);
        prop_assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
        line.pop();
        prop_assert_eq!(parse_line(&line, &mut Dialect::Ours), Ok(record));
    }

    #[test]
    fn no_bytes_make_the_reader_panic(bytes in vec(any::<u8>(), 0..600), start in select(STARTS)) {
        read([start, &bytes].concat());
    }

    #[test]
    fn a_file_with_flipped_and_missing_bytes_never_has_more_records(
        records in vec(record(), 1..6),
        flips in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in any::<prop::sample::Index>(),
        is_packed in any::<bool>(),
    ) {
        let mut bytes = Vec::new();
        records.iter().for_each(|record| write_line(&mut bytes, record));
        let newlines_added = flips.iter().filter(|(_, byte)| *byte == b'\n').count();
        if is_packed {
            bytes = zstd::bulk::compress(&bytes, 1).expect("memory takes every byte");
        }
        for (at, byte) in flips {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes.truncate(cut.index(bytes.len() + 1));
        let (read, unreadable) = read(bytes);
        if !is_packed {
            let lines = records.len() + newlines_added;
            prop_assert!(read + unreadable <= lines as u64, "{read} and {unreadable} of {lines}");
        }
    }
}

fn operate_kind() -> impl Strategy<Value = OperateKind> {
    prop_oneof![variant::<OperateKind>(), any::<u64>().prop_map(|delay_ms| OperateKind::Attach { delay_ms })]
}
