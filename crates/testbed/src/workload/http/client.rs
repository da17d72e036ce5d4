//! Sends HTTP requests to the workload's topic, and maps each response to an outcome.

use std::io::ErrorKind;
use std::time::Duration;

use mortarmq_client::Recording;
use mortarmq_history::Outcome;
use serde::de::DeserializeOwned;
use ureq::http::HeaderMap;

use super::HttpWorkload;
use crate::cluster::agent;

/// A client that sends its requests to one node at a time. Clones share their connections.
#[derive(Clone)]
pub(super) struct HttpClient {
    pub(super) http: HttpWorkload,
    /// The client's name in the history.
    pub(super) name: String,
    agent: ureq::Agent,
    node: usize,
}

/// A request to a route below `/v1/topics/TOPIC/`.
#[derive(Clone)]
pub(super) struct Request {
    /// The route and its query.
    target: String,
    /// The body of a POST, or `None` for a GET.
    body: Option<Vec<u8>>,
    pub(super) headers: Vec<(&'static str, String)>,
    /// Replaces the client's timeout.
    pub(super) timeout: Option<Duration>,
}

/// The result of a request.
#[derive(Clone)]
pub(super) struct Response {
    /// `None` if no complete response arrived. `body` then holds the error.
    pub(super) status: Option<u16>,
    /// When the request was sent and when it ended, in nanoseconds on the history's clock.
    pub(super) call: u64,
    pub(super) ret: u64,
    /// Whether the node refused the connection, so that nothing was sent.
    is_unsent: bool,
    url: String,
    headers: HeaderMap,
    body: String,
}

impl HttpClient {
    pub(super) fn new(http: &HttpWorkload, name: String, node: usize) -> Self {
        Self { http: http.clone(), name, agent: agent(http.timeout), node: node % http.nodes.len() }
    }

    /// Sends later requests to the next node.
    pub(super) fn next_node(&mut self) {
        self.node = (self.node + 1) % self.http.nodes.len();
    }

    /// Moves to the next node after a failed request. Pauses first, because all nodes may be down.
    pub(super) async fn fail_over(&mut self) {
        tokio::time::sleep(AFTER_A_FAILURE).await;
        self.next_node();
    }

    /// Sends a request once.
    pub(super) async fn send(&self, request: &Request) -> Response {
        let workload = &self.http.workload;
        let url = format!("{}/v1/topics/{}/{}", self.http.nodes[self.node], workload.topic, request.target);
        let mut request = request.clone();
        request.timeout.get_or_insert(self.http.timeout);
        if !workload.options.token.is_empty() {
            let token = String::from_utf8_lossy(&workload.options.token);
            request.headers.push(("authorization", format!("Bearer {token}")));
        }

        let agent = self.agent.clone();
        let sent = tokio::task::spawn_blocking(move || {
            let call = Recording::now_ns();
            let (status, is_unsent, headers, body) = match request.run(&agent, &url) {
                Ok((status, headers, body)) => (Some(status), false, headers, body),
                Err(error) => {
                    let is_unsent = matches!(&error, ureq::Error::Io(io) if io.kind() == ErrorKind::ConnectionRefused);
                    (None, is_unsent, HeaderMap::new(), error.to_string())
                }
            };
            Response { status, call, ret: Recording::now_ns(), is_unsent, url, headers, body }
        });
        match sent.await {
            Ok(response) => response,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down and is about to drop this task too.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Request {
    pub(super) const fn get(target: String) -> Self {
        Self { target, body: None, headers: Vec::new(), timeout: None }
    }

    pub(super) fn post(target: String, body: Vec<u8>) -> Self {
        Self { body: Some(body), ..Self::get(target) }
    }

    fn run(self, agent: &ureq::Agent, url: &str) -> Result<(u16, HeaderMap, String), ureq::Error> {
        let mut request = ureq::http::Request::builder()
            .method(if self.body.is_some() { "POST" } else { "GET" })
            .uri(url)
            .header("content-type", "application/json")
            .header("x-narad-client", "testbed");
        for (name, value) in self.headers {
            request = request.header(name, value);
        }
        let request = agent.configure_request(request.body(self.body.unwrap_or_default())?);
        let (head, mut body) = agent.run(request.timeout_global(self.timeout).build())?.into_parts();
        Ok((head.status.as_u16(), head.headers, body.read_to_string()?))
    }
}

impl Response {
    /// Maps the status to an outcome. `confirming` lists the statuses with which the route reports success.
    ///
    /// # Errors
    /// A status that a correct broker never returns to the workload.
    pub(super) fn outcome(&self, confirming: &[u16]) -> Result<Outcome, String> {
        match self.status {
            Some(status) if confirming.contains(&status) => Ok(Outcome::Ok),
            Some(429 | 503) => Ok(Outcome::Refused),
            None if self.is_unsent => Ok(Outcome::Refused),
            Some(500) | None => Ok(Outcome::Unknown),
            Some(_) => Err(format!("unexpected status: {self}")),
        }
    }

    /// Returns a copy with the status and body of one result of a batch.
    pub(super) fn with_result(&self, result: &serde_json::Value) -> Self {
        let status = result["status"].as_u64().and_then(|status| status.try_into().ok());
        // No route returns 0, so a result without a status is an unexpected one.
        Self { status: status.or(Some(0)), body: result.to_string(), ..self.clone() }
    }

    /// Parses a header that the response must have.
    pub(super) fn header<T: std::str::FromStr>(&self, name: &str) -> Result<T, String> {
        let value = self.headers.get(name).and_then(|value| value.to_str().ok()?.parse().ok());
        value.ok_or_else(|| format!("missing or invalid header {name}: {self}"))
    }

    /// The commit index and the epoch of a confirmed produce or settle.
    pub(super) fn position(&self) -> Result<(u64, u64), String> {
        Ok((self.header("mortar-commit-index")?, self.header("mortar-epoch")?))
    }

    /// Parses the body.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_str(&self.body).map_err(|error| format!("invalid body ({error}): {self}"))
    }
}

impl std::fmt::Display for Response {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.status {
            Some(status) => write!(formatter, "{} returned {status} {:.500}", self.url, self.body.trim_end()),
            None => write!(formatter, "{} failed: {}", self.url, self.body),
        }
    }
}

/// A client moves to the next node after one in this many requests, so that it also returns to a faulty node.
pub(super) const REQUESTS_PER_NODE: u64 = 25;
const AFTER_A_FAILURE: Duration = Duration::from_millis(30);

#[cfg(test)]
mod tests {
    use mortarmq_history::Outcome;

    use super::{HeaderMap, Response};

    #[test]
    fn p2_each_status_has_one_outcome_and_any_other_is_an_error() {
        let outcome = |status, is_unsent| {
            let (url, headers, body) = (String::new(), HeaderMap::new(), String::new());
            Response { status, call: 0, ret: 0, is_unsent, url, headers, body }.outcome(&[202]).ok()
        };
        assert_eq!(outcome(Some(202), false), Some(Outcome::Ok));
        for (status, is_unsent) in [(Some(429), false), (Some(503), false), (None, true)] {
            assert_eq!(outcome(status, is_unsent), Some(Outcome::Refused), "{status:?}");
        }
        for status in [Some(500), None] {
            assert_eq!(outcome(status, false), Some(Outcome::Unknown), "{status:?}");
        }
        for status in [200, 204, 400, 404, 410, 501, 502] {
            assert_eq!(outcome(Some(status), false), None, "{status}");
        }
    }
}
