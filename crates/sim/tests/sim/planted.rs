//! Goal: the simulator's checks detect bugs, also those checks that no mutant reaches first. Method: a script plants each bug,
//! mostly by changing the nodes' outputs, and expects the failure that names it.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::BytesMut;
use mortarmq_node::{Call, CatchUpBody, CatchUpMessage, ErrorCode, Failure, Output, Response, SegmentWork};
use mortarmq_replica::Snapshot;
use mortarmq_shard::record::{NewRecord, Record, open_record, write_record};
use mortarmq_sim::plan::Shape;
use mortarmq_sim::script::{Load, Script};
use mortarmq_types::{Attempt, Epoch, MemberId, Seq, TopicIncarnation};
use mortarmq_wire::write_body;

use crate::support::{checkpoint_all, followers, idle, restart_all, set_disk_low, subscribe_unordered};

/// Plants a bug in a short run, which must fail with `expected` in its first line or among the checker's findings.
#[track_caller]
fn expect_failure(expected: &str, plant: &dyn Fn(&mut Script, TopicIncarnation)) {
    let result = catch_unwind(AssertUnwindSafe(|| {
        let (mut sim, topic, leader) = idle(Script::settings(1), 1);
        sim.add_load(topic, Load { is_plain: true, ..Load::at(leader, 4000) });
        plant(&mut sim, topic);
        sim.add_consumer(topic);
        checkpoint_all(&mut sim);
        sim.end();
    }));

    let panic = result.expect_err(expected);
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied()).unwrap();
    let summary = text.lines().find(|line| line.contains("found: ")).or(text.lines().next()).unwrap();
    assert!(summary.contains(expected), "expected {expected:?}: {summary}");
}

#[track_caller]
fn plant_in_outputs(expected: &str, bug: fn(usize, &mut Output)) {
    expect_failure(expected, &|sim, _| {
        sim.intercept(move |node, output| {
            bug(node, output);
            true
        });
    });
}

fn results(output: &mut Output) -> Vec<&mut Result<Response, Failure>> {
    let Output::Replies { replies, .. } = output else { return Vec::new() };
    replies.iter_mut().map(|reply| &mut reply.result).collect()
}

#[test]
fn wrong_position() {
    for rule in ["sequence", "stored-twice"] {
        plant_in_outputs(rule, |_, output| {
            if let [Ok(Response::Published(published))] = &mut results(output)[..] {
                published.seq = Seq::FIRST;
            }
        });
    }
}

#[test]
fn stored_publish_refused() {
    plant_in_outputs("refused-delivered", |_, output| {
        for result in results(output) {
            if matches!(result, Ok(Response::Published(published)) if published.seq == Seq::FIRST) {
                *result = Err(Failure::new(ErrorCode::Backpressure, "planted"));
            }
        }
    });
}

#[test]
fn refused_publish_confirmed() {
    expect_failure("loss", &|sim, topic| {
        let mut last = None;
        sim.intercept(move |_, output| {
            for result in results(output) {
                if let Ok(Response::Published(published)) = result {
                    last = Some(*published);
                } else if let Some(published) = last.take_if(|_| result.is_err()) {
                    *result = Ok(Response::Published(published));
                }
            }
            true
        });
        sim.stop_producers();

        // The first publish of another producer is refused.
        for is_low in [true, false] {
            sim.run_for(100);
            for node in sim.nodes() {
                set_disk_low(sim, node, is_low);
            }
            sim.run_for(200);
            sim.add_load(topic, Load { is_plain: true, ..Load::at(sim.leader().unwrap(), 4000) });
        }
    });
}

#[test]
fn wrong_response() {
    plant_in_outputs("unexpected response to 1 publishes", |_, output| {
        if let [Ok(response @ Response::Published(_))] = &mut results(output)[..] {
            *response = Response::Pong;
        }
    });
    plant_in_outputs("settles: Settled", |_, output| {
        if let [Ok(Response::Settled(codes))] = &mut results(output)[..] {
            codes.push(codes[0]);
        }
    });
    plant_in_outputs("as another member", |_, output| {
        if let [Ok(Response::Subscribed { member, .. })] = &mut results(output)[..] {
            *member = MemberId::new(7);
        }
    });
}

#[test]
fn wrong_attempt() {
    plant_in_outputs("attempts", |_, output| {
        let Output::Deliveries { messages, .. } = output else { return };
        for message in messages {
            message.attempt = Attempt::new(message.attempt.get() + 1);
        }
    });
    plant_in_outputs("a delivery changed", |_, output| {
        let Output::Deliveries { messages, .. } = output else { return };
        let mut again = messages[0].clone();
        again.attempt = Attempt::new(9);
        messages.push(again);
    });
}

#[test]
fn keys_ignored() {
    expect_failure(" order", &|sim, topic| {
        let connection = sim.connect(sim.leader().unwrap());
        sim.send(connection, subscribe_unordered(topic, 0));
        sim.replies(connection, 1);
    });
}

#[test]
fn second_reply() {
    plant_in_outputs("replies once per slot", |_, output| {
        if let Output::Replies { replies, .. } = output {
            replies.push(replies[0].clone());
        }
    });
    expect_failure("a second reply", &|sim, _| {
        let [first, _] = [0, 0].map(|node| sim.call(node, Call::Sync));
        sim.intercept(move |_, output| {
            if let Output::Call { id, .. } = output {
                *id = first;
            }
            true
        });
    });
}

#[test]
fn wrong_peer_message() {
    expect_failure("names another sender", &|sim, _| {
        let mut first = None;
        sim.intercept(move |_, output| {
            if let Output::SendPeer { message, .. } = output {
                *message = first.get_or_insert_with(|| message.clone()).clone();
            }
            true
        });
    });
    plant_in_outputs("cannot decode a peer message", |_, output| {
        let Output::SendPeer { to, .. } = *output else { return };
        let word = CatchUpBody::Lost;
        let unnamed = CatchUpMessage { from: 0, to: 0, epoch: Epoch::new(1), snapshot: Snapshot::default(), word };
        *output = Output::SendCatchUp { to, message: Box::new(unnamed) };
    });
}

#[test]
fn wrong_disk_work() {
    plant_in_outputs("keeps no journal", |_, output| {
        if let Output::ReleaseJournal { keep_bytes, .. } = output {
            *keep_bytes = 0;
        }
    });
    plant_in_outputs("differs on nodes", |node, output| {
        if let (1, Output::Segments { work, .. }) = (node, output) {
            work.retain(|item| !matches!(item, SegmentWork::Ledger(event) if event.first_seq == Seq::FIRST));
        }
    });
    expect_failure("without an injected fault", &|sim, _| sim.disk(0).crash_at(sim.disk(0).operations() + 1));
}

#[test]
fn no_progress() {
    expect_failure("no publish is confirmed", &|sim, _| {
        sim.intercept(|_, output| !matches!(output, Output::SendPeer { .. }));
    });
    expect_failure("work is unfinished", &|sim, _| {
        sim.intercept(|_, output| !matches!(output, Output::Deliveries { .. }));
    });
    expect_failure("is behind", &|sim, _| {
        sim.cut(Shape::Alone, 1);
        sim.run_for(3000);
        sim.check_equal();
    });
}

#[test]
fn state_rolled_back() {
    expect_failure("regressed", &|sim, _| {
        // The replacement has a later epoch, so it breaks none of the node's promises.
        let (mut other, ..) = idle(Script::settings(1), 1);
        restart_all(&mut other, 0);
        let [node, _] = followers(other.wait_for_leader());
        other.run_for(100);

        sim.run_for(100);
        other.pause(node, 1000);
        other.with_node(node, |empty, _| sim.with_node(node, |node, _| std::mem::swap(node, empty)));
    });
}

#[test]
fn wrong_content() {
    fn replace(output: &mut Output, key: &[u8], offset: u64) {
        let Output::Deliveries { messages, .. } = output else { return };
        let Record { producer_id, producer_seq, .. } = messages[0].record;
        let mut body = BytesMut::new();
        let mut record = BytesMut::new();

        let value = (messages[0].seq.get() + offset).to_string();
        write_body(&mut body, key, None, value.as_bytes()).unwrap();
        write_record(&mut record, &NewRecord { producer_id, producer_seq, key, has_headers: false, body: &body });
        messages[0].record = open_record(&record.freeze()).unwrap();
    }

    plant_in_outputs("with another key", |_, output| replace(output, b"other", 0));
    plant_in_outputs("phantom", |_, output| replace(output, b"", 99_999));
    plant_in_outputs("of another topic", |_, output| {
        let Output::Deliveries { messages, .. } = output else { return };
        messages[0].topic = TopicIncarnation::new(99);
    });
}
