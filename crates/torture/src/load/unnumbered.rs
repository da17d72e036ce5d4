//! A producer without sequence numbers: a publish whose response is lost is never retried, by the client or its node.
//!
//! The client library always uses sequence numbers, so this speaks the protocol itself: one connection, one publish at a time.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use mortarmq_client::Recording;
use mortarmq_history::{Outcome, Publish as PublishRecord, Record};
use mortarmq_testbed::workload::{self, Phase, hash_of, value_of};
use mortarmq_types::{Partition, ProducerId, ProducerSeq};
use mortarmq_wire::ops::{Connect, Declare, DeclareOk, Publish, PublishOk, PublishOptions};
use mortarmq_wire::{Op, RecordBody, ServerFrame, Split, split_frame, write_body};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::site::{Site, TOPIC};
use crate::cluster::admin::TOKEN;

/// Publishes until the load phase ends, moving to the next node after any failure.
pub(crate) async fn run(site: Site, number: usize) -> workload::Result {
    let name = format!("unnumbered-{number}");
    let (mut count, mut node) = (0_u64, number);
    while site.phase() == Phase::Load {
        node += 1;
        let Some(mut line) = TopicConnection::open(&site.nodes[node % site.nodes.len()].client, &name).await else {
            tokio::time::sleep(AFTER_A_FAILURE).await;
            continue;
        };
        while site.phase() == Phase::Load {
            let id = format!("u{number}-{count}");
            count += 1;
            if !line.publish(&site, &name, &id).await {
                break;
            }
            tokio::time::sleep(BETWEEN_SENDS).await;
        }
    }
    Ok(())
}

/// A connection that has resolved the topic's id.
struct TopicConnection {
    stream: TcpStream,
    received: BytesMut,
    topic_id: u16,
}

/// The outcome of a request.
enum Response<T> {
    Ok(T),
    Refused,
    /// The response was unreadable or timed out.
    None,
}

impl TopicConnection {
    async fn open(address: &str, name: &str) -> Option<Self> {
        let stream = tokio::time::timeout(ANSWER_LIMIT, TcpStream::connect(address)).await.ok()?.ok()?;
        let mut line = Self { stream, received: BytesMut::new(), topic_id: 0 };
        let mut frame = BytesMut::new();
        Connect { token: TOKEN.as_bytes(), client_name: name.as_bytes(), wants_job_ids: false }
            .encode(&mut frame)
            .ok()?;
        let Response::Ok(()) = line.ask(Op::Connect, &frame, |_| Some(())).await else { return None };
        // The topic exists with the same settings, so this only looks it up.
        let mut frame = BytesMut::new();
        Declare { topic: TOPIC, partition_count: 0, delete: false, options: b"{}" }.encode(&mut frame).ok()?;
        let answer = line.ask(Op::Declare, &frame, |result| DeclareOk::decode(result).ok()).await;
        let Response::Ok(declared) = answer else { return None };
        line.topic_id = declared.topic_id;
        Some(line)
    }

    /// Publishes and records a message. Returns whether the connection is still usable.
    async fn publish(&mut self, site: &Site, client: &str, id: &str) -> bool {
        let value = value_of(id, 100);
        let (mut body, mut frame) = (BytesMut::new(), BytesMut::new());
        let is_made = write_body(&mut body, b"", None, &value).is_ok();
        let Some((body, _)) = RecordBody::parse(&body, false).ok().filter(|_| is_made) else { return false };
        let publish = Publish {
            topic_id: self.topic_id,
            partition: Partition::ANY,
            producer_id: ProducerId::ZERO,
            producer_seq: ProducerSeq::ZERO,
            body,
            options: PublishOptions::default(),
        };
        if publish.encode(&mut frame).is_err() {
            return false;
        }
        let (call, called) = (Recording::now_ns(), Instant::now());
        let answer = self.ask(Op::Publish, &frame, |result| PublishOk::decode(result).ok()).await;
        let ret = Recording::now_ns();
        let (outcome, stored) = match answer {
            Response::Ok(stored) => (Outcome::Ok, Some(stored)),
            Response::Refused => (Outcome::Refused, None),
            Response::None => (Outcome::Unknown, None),
        };
        if stored.is_some() {
            site.tally.record_confirm(id, called);
        }
        site.history.record(&Record::Publish(PublishRecord {
            client: Some(Cow::Borrowed(client)),
            topic: Cow::Borrowed(TOPIC),
            msg: Cow::Borrowed(id),
            key: None,
            call,
            ret: (outcome != Outcome::Unknown).then_some(ret),
            outcome,
            partition: stored.map(|stored| u32::from(stored.partition.get())),
            seq: stored.map(|stored| stored.seq.get()),
            producer_id: None,
            producer_seq: None,
            delay_ms: None,
            dedup: stored.map(|stored| stored.deduplicated),
            hash: Some(hash_of(&value).into()),
            commit: stored.map(|stored| stored.position.commit_index.get()),
            epoch: stored.map(|stored| stored.position.epoch.get()),
            txn: None,
        }));
        // A rejection usually means that this node cannot reach the leader, but another node may.
        outcome == Outcome::Ok
    }

    /// Sends a request and waits for its response.
    async fn ask<T>(&mut self, op: Op, frame: &[u8], read: impl Fn(&[u8]) -> Option<T>) -> Response<T> {
        let asked = tokio::time::timeout(ANSWER_LIMIT, async {
            self.stream.write_all(frame).await.ok()?;
            loop {
                if let Some(answer) = self.take_answer(op, &read)? {
                    return Some(answer);
                }
                if self.stream.read_buf(&mut self.received).await.ok()? == 0 {
                    return None;
                }
            }
        });
        asked.await.ok().flatten().unwrap_or(Response::None)
    }

    /// Takes the response from the buffer: `Some(None)` if it is incomplete, `None` if it is unreadable.
    fn take_answer<T>(&mut self, op: Op, read: impl Fn(&[u8]) -> Option<T>) -> Option<Option<Response<T>>> {
        loop {
            let Split::Frame { op: kind, payload, consumed } = split_frame(&self.received).ok()? else {
                return Some(None);
            };
            let answer = match (Op::from_number(kind)?, ServerFrame::decode(kind, payload)) {
                // Ignore pings: publishing already shows that the client is alive.
                (Op::Ping, _) => None,
                (_, Ok(ServerFrame::Ok(ok))) if ok.request_op == op => Some(read(ok.result).map(Response::Ok)?),
                (_, Ok(ServerFrame::Error(error))) => Some(match error.outcome {
                    mortarmq_wire::Outcome::Refused => Response::Refused,
                    mortarmq_wire::Outcome::Unknown => Response::None,
                }),
                _ => return None,
            };
            let _ = self.received.split_to(consumed);
            if answer.is_some() {
                return Some(answer);
            }
        }
    }
}

/// Number of producers.
pub(crate) const PRODUCERS: usize = 2;
const BETWEEN_SENDS: Duration = Duration::from_millis(20);
const AFTER_A_FAILURE: Duration = Duration::from_millis(50);
/// Longer than a node takes to report that it has no majority.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
