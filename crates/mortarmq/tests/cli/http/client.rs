//! A small HTTP client whose assertions print the request and the response.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use ureq::http::{HeaderMap, Request};

use super::{LONG, MIB};

/// One listener of one node, and the headers to send with every request.
#[derive(Clone)]
pub(crate) struct Api {
    agent: ureq::Agent,
    /// `127.0.0.1:PORT`.
    pub(crate) address: String,
    headers: BTreeMap<String, String>,
}

impl Api {
    /// Creates a client that sends `X-Narad-Client`, and so passes the cross-site guard.
    pub(crate) fn new(address: &str) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).timeout_global(Some(LONG));
        let agent = config.max_idle_connections_per_host(10).build().new_agent();
        let address = address.trim_start_matches("http://").to_owned();
        Self { agent, address, headers: BTreeMap::new() }.with("x-narad-client", "tests")
    }

    pub(crate) fn with(&self, header: &str, value: &str) -> Self {
        let mut api = self.clone();
        api.headers.insert(header.to_ascii_lowercase(), value.to_owned());
        api
    }

    pub(crate) fn without(&self, header: &str) -> Self {
        let mut api = self.clone();
        api.headers.remove(header);
        api
    }

    pub(crate) fn login(&self, user: &str, password: &str) -> Self {
        self.with("authorization", &format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))))
    }

    /// Sends a request. Fails if the connection does.
    pub(crate) fn try_send(&self, method: &str, path: &str, body: &[u8]) -> Result<Response, ureq::Error> {
        let mut request = Request::builder().method(method).uri(format!("http://{}{path}", self.address));
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let mut response = match method {
            "GET" | "HEAD" | "DELETE" => self.agent.run(request.body(())?)?,
            _ => self.agent.run(request.body(body)?)?,
        };
        let text = response.body_mut().with_config().limit(32 * MIB as u64).read_to_string()?;
        let request = format!("{method} {path:.300} {}", String::from_utf8_lossy(&body[..body.len().min(300)]));
        Ok(Response { request, status: response.status().as_u16(), headers: response.headers().clone(), text })
    }

    #[track_caller]
    pub(crate) fn send(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Response {
        match self.try_send(method, path, body.as_ref()) {
            Ok(response) => response,
            Err(error) => panic!("{method} {path:.300}: {error}"),
        }
    }

    #[track_caller]
    pub(crate) fn get(&self, path: &str) -> Response {
        self.send("GET", path, "")
    }

    #[track_caller]
    pub(crate) fn delete(&self, path: &str) -> Response {
        self.send("DELETE", path, "")
    }

    #[track_caller]
    pub(crate) fn post(&self, path: &str, body: Value) -> Response {
        self.send("POST", path, body.to_string())
    }

    #[track_caller]
    pub(crate) fn put(&self, path: &str, body: Value) -> Response {
        self.send("PUT", path, body.to_string())
    }

    /// Sends only the head of a request, on a new connection. The caller sends the body or disconnects.
    pub(crate) fn open(&self, method: &str, path: &str, content_length: usize) -> TcpStream {
        let mut head = format!("{method} {path} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n", self.address);
        head.extend(self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        let mut stream = TcpStream::connect(&self.address).expect("the node listens");
        stream.set_read_timeout(Some(LONG)).and_then(|()| stream.set_write_timeout(Some(LONG))).expect("not zero");
        let head = format!("{head}content-length: {content_length}\r\n\r\n");
        stream.write_all(head.as_bytes()).expect("the head fits in the socket buffer");
        stream
    }

    pub(crate) fn topic(&self, name: &str) -> Topic {
        Topic { api: self.clone(), path: format!("/v1/topics/{name}") }
    }

    /// Creates a topic. `settings` holds the fields other than `name`.
    #[track_caller]
    pub(crate) fn create(&self, name: &str, mut settings: Value) -> Topic {
        settings["name"] = name.into();
        self.post("/v1/topics", settings).expect(201);
        self.topic(name)
    }

    /// Creates a user whose password is its name, and returns a client that is logged in as that user.
    #[track_caller]
    pub(crate) fn create_user(&self, name: &str, grants: Value) -> Self {
        self.post("/v1/users", json!({"username": name, "password": name, "grants": grants})).expect(201);
        self.login(name, name)
    }
}

/// The routes of one topic.
#[derive(Clone)]
pub(crate) struct Topic {
    pub(crate) api: Api,
    pub(crate) path: String,
}

impl Topic {
    pub(crate) fn with(&self, header: &str, value: &str) -> Self {
        Self { api: self.api.with(header, value), path: self.path.clone() }
    }

    #[track_caller]
    pub(crate) fn get(&self, suffix: &str) -> Response {
        self.api.get(&format!("{}{suffix}", self.path))
    }

    #[track_caller]
    pub(crate) fn post(&self, suffix: &str, body: impl AsRef<[u8]>) -> Response {
        self.api.send("POST", &format!("{}{suffix}", self.path), body)
    }

    #[track_caller]
    pub(crate) fn patch(&self, body: Value) -> Response {
        self.api.send("PATCH", &self.path, body.to_string())
    }

    #[track_caller]
    pub(crate) fn delete(&self) -> Response {
        self.api.delete(&self.path)
    }

    #[track_caller]
    pub(crate) fn produce(&self, query: &str, payload: impl AsRef<[u8]>) -> Response {
        self.post(&format!("/produce?{query}"), payload)
    }

    #[track_caller]
    pub(crate) fn produce_batch(&self, messages: impl Into<Value>) -> Response {
        self.post("/produce/batch", json!({"messages": messages.into()}).to_string())
    }

    /// Produces the numbers below `count` as payloads, in one batch.
    #[track_caller]
    pub(crate) fn fill(&self, count: u64) {
        self.produce_batch(Value::from_iter((0..count).map(|number| json!({"payload": number})))).expect(202);
    }

    #[track_caller]
    pub(crate) fn consume(&self, query: &str) -> Response {
        self.get(&format!("/consume?{query}"))
    }

    /// Consumes a message that must be available.
    #[track_caller]
    pub(crate) fn take(&self, query: &str) -> Value {
        self.consume(query).expect(200).json()
    }

    /// Consumes a batch that must not be empty.
    #[track_caller]
    pub(crate) fn take_batch(&self, query: &str) -> Vec<Value> {
        self.take(query)["messages"].as_array().expect("a list of messages").clone()
    }

    /// Sends the receipt handle of `message` to the ack route.
    #[track_caller]
    pub(crate) fn settle(&self, message: &Value, query: &str) -> Response {
        self.post(&format!("/ack?receipt_handle={}&{query}", handle(message)), "")
    }

    #[track_caller]
    pub(crate) fn settle_batch(&self, handles: &[&str], query: &str) -> Response {
        self.post(&format!("/ack?{query}"), json!({"receipt_handles": handles}).to_string())
    }

    /// Consumes and acks in batches until a consume returns 204.
    #[track_caller]
    pub(crate) fn drain(&self, query: &str) -> Vec<Value> {
        let mut messages = Vec::new();
        loop {
            let response = self.consume(&format!("max=100&{query}")).expect_any(&[200, 204]);
            if response.status == 204 {
                return messages;
            }
            let batch = response.json()["messages"].as_array().expect("a list of messages").clone();
            let acks = self.settle_batch(&batch.iter().map(handle).collect::<Vec<_>>(), query).expect(200).json();
            assert_eq!(column(&acks["results"], "status"), json!(vec![204; batch.len()]));
            messages.extend(batch);
        }
    }

    /// Returns the number of messages ever stored in each partition.
    #[track_caller]
    pub(crate) fn high_watermarks(&self) -> Vec<u64> {
        let details = self.get("").expect(200).json();
        serde_json::from_value(column(&details["partition_stats"], "high_watermark")).expect("integers")
    }

    #[track_caller]
    pub(crate) fn stored(&self) -> u64 {
        self.high_watermarks().iter().sum()
    }
}

pub(crate) struct Response {
    request: String,
    headers: HeaderMap,
    pub(crate) status: u16,
    pub(crate) text: String,
}

impl Response {
    #[track_caller]
    pub(crate) fn expect(self, status: u16) -> Self {
        self.expect_any(&[status])
    }

    #[track_caller]
    pub(crate) fn expect_any(self, statuses: &[u16]) -> Self {
        assert!(statuses.contains(&self.status), "expected {statuses:?}: {self}");
        self
    }

    /// Asserts an error with the outcome `refused` whose message contains `cause`.
    #[track_caller]
    pub(crate) fn expect_refused(self, status: u16, cause: &str) -> Self {
        let response = self.expect(status);
        let body = response.json();
        let names_cause = body["error"].as_str().is_some_and(|error| error.contains(cause) && error.len() <= 2048);
        assert!(names_cause, "expected {cause:?} in a message of at most 2 KiB: {response}");
        assert!(body["code"].is_string() && body["outcome"] == "refused", "expected a refusal: {response}");
        response
    }

    /// Asserts that the error has this code and subcode.
    #[track_caller]
    pub(crate) fn expect_subcode(self, code: &str, subcode: Option<&str>) -> Self {
        let body = self.json();
        assert_eq!((body["code"].as_str(), body["subcode"].as_str()), (Some(code), subcode), "{self}");
        self
    }

    /// Asserts that the body is exactly this line of JSON, in which `*` stands for any one value. Returns the parsed body.
    #[track_caller]
    pub(crate) fn expect_line(self, status: u16, pattern: &str) -> Value {
        let response = self.expect(status);
        let request = &response.request;
        assert!(matches_line(&response.text, pattern), "{request}\nexpected {pattern}\nreceived {}", response.text);
        response.json()
    }

    /// Parses the body and checks the headers that every JSON response has.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.header("content-type"), Some("application/json"), "{self}");
        assert_eq!(self.header("content-length"), Some(self.text.len().to_string().as_str()), "{self}");
        assert!(self.text.ends_with('\n'), "no final newline: {self}");
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {self}"))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().expect("an ASCII header"))
    }
}

impl std::fmt::Display for Response {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} returned {} {:.600}", self.request, self.status, self.text)
    }
}

fn matches_line(mut text: &str, pattern: &str) -> bool {
    for (index, literal) in pattern.split('*').enumerate() {
        if index > 0 {
            let mut values = serde_json::Deserializer::from_str(text).into_iter::<Value>();
            let Some(Ok(_)) = values.next() else { return false };
            text = &text[values.byte_offset()..];
        }

        let Some(rest) = text.strip_prefix(literal) else { return false };
        text = rest;
    }
    text == "\n"
}

/// Reads the status and body from a connection of [`Api::open`]. Returns `None` if it closed without a response.
pub(crate) fn read_response(mut stream: TcpStream) -> Option<(u16, String)> {
    let mut bytes = Vec::new();
    // A reset may follow a complete response.
    let _ = stream.read_to_end(&mut bytes);
    let text = String::from_utf8_lossy(&bytes);
    let (head, body) = text.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}

#[track_caller]
pub(crate) fn handle(message: &Value) -> &str {
    message["receipt_handle"].as_str().expect("a receipt handle")
}

/// Returns one field of every object in a JSON array.
#[track_caller]
pub(crate) fn column(objects: &Value, field: &str) -> Value {
    objects.as_array().expect("an array").iter().map(|object| object[field].clone()).collect()
}

/// Returns the payloads, which must be numbers, in ascending order.
pub(crate) fn sorted_payloads(messages: &[Value]) -> Vec<u64> {
    let mut numbers: Vec<u64> = messages.iter().map(|message| message["payload"].as_u64().expect("a number")).collect();
    numbers.sort_unstable();
    numbers
}

/// Asserts that `object` has every field of `expected`. An expected `null` means that the field is absent.
#[track_caller]
pub(crate) fn assert_fields(object: &Value, expected: Value) {
    for (field, value) in expected.as_object().expect("an object") {
        assert_eq!(object.get(field), Some(value).filter(|value| !value.is_null()), "`{field}` of {object}");
    }
}

pub(crate) fn gzip(data: &[u8]) -> Vec<u8> {
    let mut child = Command::new("gzip").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("gzip runs");
    let mut stdin = child.stdin.take().expect("stdin is piped");
    std::thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(data).expect("gzip reads its input"));
        child.wait_with_output().expect("gzip exits").stdout
    })
}

/// Builds a zstd frame (RFC 8878) with a window of `2^window_log` bytes. It decodes to `padding_mib` MiB of spaces,
/// followed by `data`.
pub(crate) fn zstd(window_log: u8, padding_mib: usize, data: &[u8]) -> Vec<u8> {
    const RUN_LENGTH_BLOCK: usize = 2;
    const LAST_RAW_BLOCK: usize = 1;
    let mut frame = vec![0x28, 0xb5, 0x2f, 0xfd, 0, (window_log - 10) << 3];
    for _ in 0..padding_mib * 8 {
        frame.extend(&((MIB / 8) << 3 | RUN_LENGTH_BLOCK).to_le_bytes()[..3]);
        frame.push(b' ');
    }
    frame.extend(&(data.len() << 3 | LAST_RAW_BLOCK).to_le_bytes()[..3]);
    frame.extend(data);
    frame
}
