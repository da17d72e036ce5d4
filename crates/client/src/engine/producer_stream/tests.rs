//! Tests of the producer stream: sequence numbers, retries and identity changes under rejections and disconnects.

use std::assert_matches;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use mortarmq_types::{CommitIndex, Epoch, Partition, Position, Seq, TopicIncarnation};
use mortarmq_util::Rng;
use mortarmq_wire::ops::{ErrorAnswer, PublishOk};
use mortarmq_wire::{ErrorCode, Op, Outcome, Request, ServerFrame, Split, split_frame};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::super::effects::{Effects, PublishResult, Weight};
use super::super::link::{Link, Sent};
use super::ProducerStream;
use crate::errors::{ClientError, ServerError};
use crate::message::Message;
use crate::options::{ProducerOptions, ReconnectOptions};

/// The fields of a PUB that the tests check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Attempt {
    producer_id: u64,
    number: u64,
    value: u64,
}

/// A model of the broker's sequence number check, with an unbounded deduplication window.
#[derive(Debug, Default)]
struct Model {
    /// Maps (producer ID, sequence number) to the stored value and its sequence in the partition.
    known: BTreeMap<(u64, u64), (u64, u64)>,
    next: BTreeMap<u64, u64>,
    stored: Vec<u64>,
}

impl Model {
    /// Applies an attempt from a lost connection and discards the response.
    fn late(&mut self, attempt: Attempt) {
        let _ = self.apply(attempt);
    }

    fn apply(&mut self, attempt: Attempt) -> Result<(u64, bool), ErrorCode> {
        let Attempt { producer_id, number, value } = attempt;
        if let Some((known, seq)) = self.known.get(&(producer_id, number)) {
            return if *known == value { Ok((*seq, true)) } else { Err(ErrorCode::ProducerSeqInvalid) };
        }
        match self.next.get(&producer_id) {
            None if number != 1 => Err(ErrorCode::SeqExpired),
            Some(next) if number > *next => Err(ErrorCode::SeqGap),
            Some(next) if number < *next => Err(ErrorCode::SeqExpired),
            None | Some(_) => {
                self.stored.push(value);
                let seq = self.stored.len() as u64;
                self.known.insert((producer_id, number), (value, seq));
                self.next.insert(producer_id, number + 1);
                Ok((seq, false))
            }
        }
    }
}

/// A producer stream connected to a model broker.
struct Bench {
    line: ProducerStream,
    link: Link,
    effects: Effects,
    scratch: BytesMut,
    now: Instant,
    next_value: u64,
    receipts: Vec<(u64, oneshot::Receiver<PublishResult>)>,
    model: Model,
}

impl Bench {
    fn new(producer_id: Option<u64>) -> Self {
        let options = ProducerOptions { producer_id, ..ProducerOptions::default() };
        let reconnect = ReconnectOptions { initial_ms: 1, max_ms: 1, give_up_after: None };
        let line = ProducerStream::new(0, "orders".to_owned(), &options, &reconnect, None, oneshot::channel().0);
        let mut bench = Self {
            line,
            link: Link::default(),
            effects: Effects::default(),
            scratch: BytesMut::new(),
            now: Instant::now(),
            next_value: 0,
            receipts: Vec::new(),
            model: Model::default(),
        };
        bench.connect();
        bench
    }

    fn publish(&mut self) -> Result<(), ClientError> {
        self.next_value += 1;
        let (sender, receiver) = oneshot::channel();
        let value = self.next_value.to_be_bytes();
        self.line.publish(&Message::of(&value), &mut self.scratch, Weight::default(), sender)?;
        self.receipts.push((self.next_value, receiver));
        self.line.pump(&mut self.link, &BTreeMap::new());
        Ok(())
    }

    fn connect(&mut self) {
        self.link.reset(true);
        self.line.open_topic().map(super::TopicUse::ask);
        self.line.resolved(Some((7, TopicIncarnation::new(1))), &mut self.effects);
        self.line.pump(&mut self.link, &BTreeMap::new());
    }

    /// Breaks the connection and returns the requests that were in flight.
    fn cut(&mut self) -> Vec<Attempt> {
        let unanswered = self.outgoing();
        self.link.reset(false);
        self.line.disconnected(&mut self.effects);
        unanswered
    }

    /// The in-flight requests, oldest first, without removing them.
    fn outgoing(&self) -> Vec<Attempt> {
        let (mut rest, mut attempts) = (&self.link.out[..], Vec::new());
        while let Ok(Split::Frame { op, payload, consumed }) = split_frame(rest) {
            let Ok(Request::Publish(publish)) = Request::decode(op, payload) else { panic!("only PUBs are sent") };
            assert_eq!((publish.topic_id, publish.partition), (7, Partition::ANY));
            let value = u64::from_be_bytes(publish.body.value().try_into().expect("eight bytes"));
            attempts.push(Attempt {
                producer_id: publish.producer_id.get(),
                number: publish.producer_seq.get(),
                value,
            });
            rest = &rest[consumed..];
        }
        attempts
    }

    /// Takes the oldest request off the link.
    fn take(&mut self) -> Option<(Attempt, u64)> {
        let attempt = *self.outgoing().first()?;
        let Ok(Split::Frame { consumed, .. }) = split_frame(&self.link.out) else { panic!("it was just read") };
        drop(self.link.out.split_to(consumed));
        let Some(Sent::Publish { index, .. }) = self.link.sent.pop_front() else { panic!("one entry per frame") };
        Some((attempt, index))
    }

    fn answer(&mut self, index: u64, answer: Result<(u64, bool), ErrorCode>) {
        match answer {
            Ok((seq, deduplicated)) => {
                let position = Position { epoch: Epoch::new(1), commit_index: CommitIndex::new(seq) };
                let ok = PublishOk { seq: Seq::new(seq), position, deduplicated, partition: Partition::new(0) };
                let mut frame = BytesMut::new();
                ok.encode(&mut frame);
                let Ok(ServerFrame::Ok(answer)) = ServerFrame::decode(Op::Ok.number(), &frame[5..]) else { panic!() };
                self.line.answered_ok(index, answer.result, &mut self.effects);
            }
            Err(code) => {
                let error = ServerError::from_answer(&ErrorAnswer::new(code, Op::Publish.number(), b"refused"));
                self.line.answered_error(index, error, false, self.now, &mut self.effects);
            }
        }
        self.line.pump(&mut self.link, &BTreeMap::new());
    }

    /// Responds to the oldest request with the model's result.
    fn serve(&mut self) -> bool {
        let Some((attempt, index)) = self.take() else { return false };
        let answer = self.model.apply(attempt);
        self.answer(index, answer);
        true
    }

    fn refuse(&mut self, code: ErrorCode) {
        let (_, index) = self.take().expect("something is sent");
        self.answer(index, Err(code));
    }

    fn pass_time(&mut self) {
        self.now += Duration::from_millis(10);
        self.line.on_timer(self.now);
        self.line.pump(&mut self.link, &BTreeMap::new());
    }

    fn serve_all(&mut self) {
        while !self.line.is_idle() {
            if !self.serve() {
                self.pass_time();
            }
        }
        std::mem::take(&mut self.effects).fire();
    }

    fn results(&mut self) -> Vec<(u64, PublishResult)> {
        std::mem::take(&mut self.effects).fire();
        let receipts = std::mem::take(&mut self.receipts);
        let resolved = |(value, mut receipt): (u64, oneshot::Receiver<PublishResult>)| {
            (value, receipt.try_recv().unwrap_or_else(|error| panic!("the receipt of {value}: {error}")))
        };
        receipts.into_iter().map(resolved).collect()
    }
}

fn numbers(attempts: &[Attempt]) -> Vec<u64> {
    attempts.iter().map(|attempt| attempt.number).collect()
}

#[test]
fn p3_numbers_follow_the_calls_and_a_repeat_after_a_cut_is_the_same_request() {
    let mut bench = Bench::new(None);
    (0..4).for_each(|_| bench.publish().unwrap());
    assert_eq!(numbers(&bench.outgoing()), [1, 2, 3, 4]);
    bench.serve();
    let unanswered = bench.cut();
    bench.publish().unwrap();
    bench.connect();
    let again = bench.outgoing();
    assert_eq!(again[..3], unanswered, "the same identity, number and bytes");
    assert_eq!(numbers(&again), [2, 3, 4, 5]);
    bench.serve_all();
    assert_eq!(bench.model.stored, [1, 2, 3, 4, 5]);
}

#[test]
fn p3_only_the_refused_publish_fails_and_those_behind_take_its_number() {
    let mut bench = Bench::new(None);
    (0..4).for_each(|_| bench.publish().unwrap());
    bench.serve();
    let producer_id = bench.outgoing()[0].producer_id;
    bench.refuse(ErrorCode::TooLarge);
    bench.publish().unwrap();
    bench.serve();
    assert!(numbers(&bench.outgoing()) == [4], "nothing new is sent before all in flight is answered");
    bench.serve();
    assert_eq!(numbers(&bench.outgoing()), [2, 3, 4], "values 3, 4 and 5 move down");
    assert!(bench.outgoing().iter().all(|attempt| attempt.producer_id == producer_id));
    bench.serve_all();
    assert_eq!(bench.model.stored, [1, 3, 4, 5]);
    let failed: Vec<_> = bench.results().into_iter().filter(|(_, result)| result.is_err()).collect();
    let [(2, Err(error))] = &failed[..] else { panic!("{failed:?}") };
    assert_eq!((error.code(), error.outcome()), (Some(ErrorCode::TooLarge), Outcome::Refused));
    assert_eq!((error.producer_id.get(), error.producer_seq.get()), (producer_id, 2));
}

#[test]
fn p3_publish_refused_for_now_keeps_its_number_and_so_does_what_is_behind() {
    let mut bench = Bench::new(None);
    (0..3).for_each(|_| bench.publish().unwrap());
    let first = bench.outgoing();
    bench.refuse(ErrorCode::Backpressure);
    // The broker does not know the producer yet, so it returns SEQ_EXPIRED for 2 and 3.
    assert!(bench.serve() && bench.serve() && bench.outgoing().is_empty());
    bench.pass_time();
    assert_eq!(bench.outgoing(), first);
    bench.serve_all();
    assert_eq!(bench.model.stored, [1, 2, 3]);
    assert!(bench.results().iter().all(|(_, result)| result.is_ok()));
}

#[test]
fn p3_publish_refused_for_now_waits_as_long_as_the_broker_asks_and_holds_the_others_back() {
    let mut bench = Bench::new(None);
    bench.publish().unwrap();
    let (_, index) = bench.take().expect("it is sent");
    let mut answer = ErrorAnswer::new(ErrorCode::Backpressure, Op::Publish.number(), b"not now");
    answer.retry_after_ms = 700;
    bench.line.answered_error(index, ServerError::from_answer(&answer), false, bench.now, &mut bench.effects);
    bench.publish().unwrap();
    assert_eq!(bench.line.deadline(), Some(bench.now + Duration::from_millis(700)));
    for (wait_ms, sent) in [(699, &[][..]), (1, &[1, 2])] {
        bench.now += Duration::from_millis(wait_ms);
        bench.line.on_timer(bench.now);
        bench.line.pump(&mut bench.link, &BTreeMap::new());
        let numbers: Vec<u64> = bench.outgoing().iter().map(|attempt| attempt.number).collect();
        assert_eq!(numbers, sent);
    }
}

#[test]
fn p2_publish_with_an_unanswered_attempt_is_unknown_when_refused_and_its_number_is_not_given_away() {
    let mut bench = Bench::new(None);
    bench.publish().unwrap();
    bench.serve();
    bench.publish().unwrap();
    let limbo = bench.cut();
    bench.connect();
    bench.publish().unwrap();
    bench.refuse(ErrorCode::Forbidden);
    assert_eq!(numbers(&bench.outgoing()), [3], "value 3 is in flight still");
    bench.serve();
    let moved = bench.outgoing();
    assert!(moved[0].number == 1 && moved[0].producer_id != limbo[0].producer_id, "a new identity: {moved:?}");
    bench.serve_all();
    bench.model.apply(limbo[0]).expect("the lost attempt arrives after all");
    assert_eq!(bench.model.stored, [1, 3, 2]);
    let results = bench.results();
    assert_eq!(results[1].1.as_ref().unwrap_err().outcome(), Outcome::Unknown);
    assert!(results[2].1.is_ok());
}

#[test]
fn p2_expired_number_is_unknown_and_the_producer_goes_on_as_another() {
    let mut bench = Bench::new(None);
    bench.publish().unwrap();
    bench.serve();
    bench.model.next.clear();
    bench.model.known.clear();
    bench.publish().unwrap();
    bench.serve();
    bench.publish().unwrap();
    bench.serve_all();
    let results = bench.results();
    let error = results[1].1.as_ref().unwrap_err();
    assert_eq!((error.code(), error.outcome()), (Some(ErrorCode::SeqExpired), Outcome::Unknown));
    assert!(results[2].1.is_ok());
}

#[test]
fn p3_identity_of_the_caller_ends_rather_than_to_be_changed() {
    let mut bench = Bench::new(Some(77));
    (0..2).for_each(|_| bench.publish().unwrap());
    assert_eq!(bench.outgoing()[0].producer_id, 77);
    bench.refuse(ErrorCode::ProducerSeqInvalid);
    bench.refuse(ErrorCode::SeqGap);
    let results = bench.results();
    assert_eq!(results[0].1.as_ref().unwrap_err().code(), Some(ErrorCode::ProducerSeqInvalid));
    let ended = &results[1].1.as_ref().unwrap_err().error;
    assert_matches!(ended, ClientError::IdentityEnded { .. }, "{ended}");
    assert_eq!(&bench.publish().unwrap_err(), ended);
}

#[test]
fn another_topic_of_the_same_name_gets_nothing() {
    let mut bench = Bench::new(None);
    bench.publish().unwrap();
    bench.cut();
    bench.publish().unwrap();
    bench.link.reset(true);
    bench.line.open_topic().map(super::TopicUse::ask);
    bench.line.resolved(Some((7, TopicIncarnation::new(2))), &mut bench.effects);
    bench.line.pump(&mut bench.link, &BTreeMap::new());
    assert!(bench.outgoing().is_empty());
    let outcomes: Vec<Outcome> = bench.results().into_iter().map(|(_, result)| result.unwrap_err().outcome()).collect();
    assert_eq!(outcomes, [Outcome::Unknown, Outcome::Refused]);
}

/// Every receipt must resolve correctly under disconnects, rejections, delays and unknown outcomes. The simulated
/// network may deliver an attempt from a lost connection to the model broker at any later time.
fn faults(seed: u64) {
    let mut draw = Rng::new(seed);
    let mut bench = Bench::new(None);
    let mut limbo: VecDeque<Attempt> = VecDeque::new();
    for _ in 0..300 {
        match draw.below(20) {
            0..7 => bench.publish().unwrap(),
            7..14 => drop(bench.serve()),
            14 if !bench.link.out.is_empty() => {
                let final_codes = [ErrorCode::TooLarge, ErrorCode::Forbidden];
                bench.refuse(final_codes[draw.below(2) as usize]);
            }
            15 if !bench.link.out.is_empty() => bench.refuse(ErrorCode::Backpressure),
            16 => {
                if let Some((attempt, index)) = bench.take() {
                    limbo.push_back(attempt);
                    bench.answer(index, Err(ErrorCode::QuorumLost));
                }
            }
            17 => {
                let lost = bench.cut();
                let arrive = draw.below(lost.len() as u64 + 1) as usize;
                limbo.extend(&lost[..arrive]);
                if draw.below(2) == 0 {
                    limbo.drain(..).for_each(|attempt| bench.model.late(attempt));
                }
                bench.connect();
            }
            18 => limbo.pop_front().into_iter().for_each(|attempt| bench.model.late(attempt)),
            _ => bench.pass_time(),
        }
    }
    bench.serve_all();
    limbo.into_iter().for_each(|attempt| bench.model.late(attempt));
    let stored = bench.model.stored.clone();
    let mut last_seq = 0;
    for (value, result) in bench.results() {
        let copies = stored.iter().filter(|stored| **stored == value).count();
        assert!(copies <= 1, "P3: value {value} is stored {copies} times");
        match result {
            Ok(published) => {
                let seq = published.seq.get();
                assert_eq!(stored[seq as usize - 1], value, "P1: the receipt of {value} names its place");
                assert!(last_seq < seq, "P8: {value} was confirmed at {seq}, its predecessor at {last_seq}");
                last_seq = seq;
            }
            Err(error) if error.outcome() == Outcome::Refused => {
                assert_eq!(copies, 0, "P2: {value} was refused and is stored");
            }
            Err(_) => {}
        }
    }
}

#[test]
#[ignore = "slow"]
fn p1_p2_p3_every_receipt_resolves_and_tells_the_truth_under_faults() {
    for seed in 0..500 {
        let outcome = std::panic::catch_unwind(|| faults(seed));
        assert!(outcome.is_ok(), "seed {seed}: call faults({seed}) to replay");
    }
}
