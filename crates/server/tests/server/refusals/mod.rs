//! Table-driven tests of every wire protocol rejection over a real socket, one row each in the sibling files. A row checks the
//! code, outcome and op, that the text says what to do, whether the connection stays open, and that nothing was stored.
//!
//! Tested elsewhere: a full disk, using a real one (crates/mortarmq/tests/cli/full_disk.rs), and the connection limit
//! (`limits.rs`).

mod consume;
mod early;
mod publish;
mod settle;
mod topics;

use std::net::SocketAddr;

use bytes::{BufMut, BytesMut};
use mortarmq_server::{Running, Server};
use mortarmq_wire::ops::{Connect, Ping};
use mortarmq_wire::{ErrorCode, Op, Outcome};
use serde_json::{Map, Value};

use crate::support::{Client, config, get};

/// One rejection test case.
struct Row {
    name: &'static str,
    code: ErrorCode,
    /// The op that the ERR names, or 0 if none was read.
    op: u8,
    outcome: Outcome,
    /// Substrings expected in the error text: the cause and the remedy.
    substrings: &'static [&'static str],
    closes: bool,
    /// Sets up the case, and returns the connection and the bytes to send on it.
    request: fn(&Node) -> (Client, BytesMut),
}

/// A case in which the connection stays open.
const fn refused(
    name: &'static str,
    code: ErrorCode,
    op: Op,
    substrings: &'static [&'static str],
    request: fn(&Node) -> (Client, BytesMut),
) -> Row {
    Row { name, code, op: op as u8, outcome: Outcome::Refused, substrings, closes: false, request }
}

/// A case in which the node closes the connection.
const fn closing(
    name: &'static str,
    code: ErrorCode,
    op: u8,
    substrings: &'static [&'static str],
    request: fn(&Node) -> (Client, BytesMut),
) -> Row {
    Row { name, code, op, outcome: Outcome::Refused, substrings, closes: true, request }
}

impl Row {
    const fn unknown(self) -> Self {
        Self { outcome: Outcome::Unknown, ..self }
    }
}

/// A node, and the token that its clients use.
struct Node {
    running: Running,
    token: &'static [u8],
    dir: tempfile::TempDir,
}

impl Node {
    /// A node that requires no token.
    fn open() -> Self {
        Self::start(&[], b"")
    }

    /// A node with three tokens: full access to topics `shop*`, consume-only access to them, and an operator's.
    fn with_tokens() -> Self {
        let token = |name: &str, sha256: &str, grants: &str| {
            format!("{{\"name\":\"{name}\",\"sha256\":\"{sha256}\",\"grants\":[{grants}]}}")
        };
        let reader = "{\"action\":\"consume\",\"patterns\":[\"orders\"]}";
        let operator = "{\"action\":\"admin\"}";
        let tokens = format!("[{},{}]", token("reader", READER_SHA256, reader), token("ops", OPS_SHA256, operator));
        Self::start(&[("tokens", &tokens)], OPS)
    }

    fn start(flags: &[(&str, &str)], token: &'static [u8]) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let running = Server::start(config(dir.path(), flags)).expect("the node starts");
        Self { running, token, dir }
    }

    fn address(&self) -> SocketAddr {
        self.running.addresses().client
    }

    /// A connection that has not sent CONNECT.
    fn before_connect(&self) -> Client {
        Client::open(self.address())
    }

    /// A connection that has completed CONNECT.
    fn client(&self) -> Client {
        self.client_with(self.token)
    }

    fn client_with(&self, token: &[u8]) -> Client {
        let mut client = self.before_connect();
        client.send(|out| {
            Connect { token, client_name: b"refusals", wants_job_ids: false }.encode(out).expect("it fits")
        });
        assert_eq!(client.ok().0, Op::Connect);
        client
    }

    /// A connection, and its handle for a new topic with one partition.
    fn with_topic(&self, name: &str) -> (Client, u16) {
        let mut client = self.client();
        let topic = client.declare(name, "{\"partitions\":1}");
        (client, topic)
    }

    /// The stored state: every partition's last sequence and every group's balance.
    fn counters(&self) -> Value {
        let (status, body) = get(self.running.addresses().admin, "/stats", &String::from_utf8_lossy(self.token));
        assert_eq!(status, 200, "{body}");
        let stats: Value = serde_json::from_str(&body).expect("JSON");
        let topic = |topic: &Value| {
            let last: Vec<&Value> = items(&topic["partitions"]).iter().map(|found| &found["last_seq"]).collect();
            let balance = |group: &Value| -> Map<String, Value> {
                let keys = ["group", "produced", "delivered", "dropped", "dlq", "depth"];
                keys.iter().map(|key| ((*key).to_owned(), group[*key].clone())).collect()
            };
            let counters: Vec<_> = items(&topic["groups"]).iter().map(balance).collect();
            serde_json::json!({"topic": topic["topic"], "id": topic["id"], "last_seq": last, "books": counters})
        };
        items(&stats["topics"]).iter().map(topic).collect()
    }

    fn verify(&self, row: &Row) {
        let name = row.name;
        // If the test fails, the last row printed is the failing one.
        println!("row: {name}");
        let (mut client, request) = (row.request)(self);
        let before = self.counters();
        client.write(&request);
        let refused = client.err();
        assert_eq!(refused.code, Some(row.code), "{name}: {}", refused.text);
        assert_eq!((refused.request_op, refused.outcome), (row.op, row.outcome), "{name}: {}", refused.text);
        for part in row.substrings {
            assert!(refused.text.contains(part), "{name}: {part:?} is not in {:?}", refused.text);
        }
        assert!(refused.text.len() <= 512, "{name}");
        for inside in [".rs", "::", "panicked", "Some(", "Error", self.dir.path().to_str().expect("text")] {
            assert!(!refused.text.contains(inside), "{name}: {inside:?} is nobody's business: {:?}", refused.text);
        }
        assert_eq!(row.code.closes(), row.closes, "{name}: the registry says otherwise");
        if row.closes {
            assert_eq!(client.try_frame(), None, "{name}: the closing ERR is the last frame");
        } else {
            client.send(|out| Ping.encode(out));
            assert_eq!(client.ok().0, Op::Ping, "{name}: the connection stays open");
        }
        assert_eq!(self.counters(), before, "{name}: nothing was stored");
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Builds a raw frame, which may be invalid.
fn raw(op: u8, payload: &[u8]) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_u32(u32::try_from(payload.len() + 1).expect("short"));
    out.put_u8(op);
    out.put_slice(payload);
    out
}

/// A frame that `encode` writes.
fn frame(encode: impl FnOnce(&mut BytesMut)) -> BytesMut {
    let mut out = BytesMut::new();
    encode(&mut out);
    out
}

/// Returns `frame` with one payload byte overwritten.
fn with_byte(mut frame: BytesMut, at: usize, byte: u8) -> BytesMut {
    frame[5 + at] = byte;
    frame
}

#[test]
#[ignore = "slow"]
fn rejections_have_code_and_remedy() {
    let node = Node::open();
    let tables = [early::ROWS, topics::ROWS, publish::ROWS, consume::ROWS, settle::ROWS];
    for row in tables.into_iter().flatten() {
        node.verify(row);
    }
    node.running.stop();
}

#[test]
fn auth_rejections_have_code_and_remedy() {
    let node = Node::with_tokens();
    node.client().declare("orders", "");
    for row in early::AUTH_ROWS {
        node.verify(row);
    }
    node.running.stop();
}

#[test]
#[ignore = "slow"]
fn late_connect_is_rejected() {
    let node = Node::open();
    let mut silent = node.before_connect();
    let mut chatty = node.before_connect();
    chatty.send(|out| Ping.encode(out));
    assert_eq!(chatty.ok().0, Op::Ping, "a sign of life is no CONNECT");
    for client in [&mut silent, &mut chatty] {
        let refused = client.closing_err();
        assert_eq!((refused.code, refused.request_op), (Some(ErrorCode::AuthTimeout), 0), "{}", refused.text);
        assert!(refused.text.contains("reconnect"), "{}", refused.text);
    }
    node.running.stop();
}

const READER: &[u8] = b"reader-secret-0001";
const READER_SHA256: &str = "15094cd11dc641b129d1af641544e51bbb5c9580f16a723cac3274ec2944e014";
const OPS: &[u8] = b"operator-secret-1";
const OPS_SHA256: &str = "e67e512bb7fb256fc192194cad8c1774acbb2290da0e5ad1d5b72e34628db110";
