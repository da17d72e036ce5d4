//! Small blocking client for the admin API. A command that sends one request has nothing else to do while it waits.

mod args;
mod download;
mod pages;
mod relay;
mod remedy;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mortarmq_admin_api::{CLUSTER_ID_HEADER, ErrorBody, SUBCODE_HEADER, Staleness, StatsView, TopicPage, TopicSummary};
use mortarmq_transport::TlsFault;
use mortarmq_wire::{ErrorCode, Outcome, Subcode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use ureq::http::Response;
use ureq::tls::TlsConfig;

use crate::errors::{Failure, PASS_A_TOKEN};
use crate::output::note;

pub(crate) use args::{AdminArgs, BothArgs, DEFAULT_ADMIN, DEFAULT_ADMIN_PORT, QueryArgs, url};

/// A client for the admin API of one node, or of the first ready one among several.
#[derive(Debug)]
pub(crate) struct Admin {
    agent: ureq::Agent,
    bases: Vec<String>,
    /// The index of the address in use; out of range until one is chosen.
    chosen: AtomicUsize,
    /// The index of the address that the next choice tries first.
    preferred: AtomicUsize,
    token: Option<String>,
}

/// The path and query of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route<'a> {
    /// Path segments, not yet percent-encoded.
    pub(crate) path: &'a [&'a str],
    /// Query parameters as name and value.
    pub(crate) query: &'a [(&'a str, &'a str)],
}

/// The HTTP method of a request, with its body as JSON text.
#[derive(Clone, Copy)]
pub(crate) enum Method<'a> {
    Get,
    Post(&'a str),
    Put(&'a str),
    Patch(&'a str),
    Delete,
}

impl Admin {
    /// Creates a client whose requests time out.
    ///
    /// # Errors
    /// Invalid arguments if the TLS flags are missing or unusable.
    pub(crate) fn new(args: &AdminArgs) -> Result<Self, Failure> {
        Self::waiting(args, Some(ANSWER_LIMIT))
    }

    /// Like [`Admin::new`], but without a response timeout, for long-running operations.
    ///
    /// # Errors
    /// As [`Admin::new`].
    pub(crate) fn patient(args: &AdminArgs) -> Result<Self, Failure> {
        Self::waiting(args, None)
    }

    /// A client for the health checks of a node on this machine. It sends no token, so it accepts any certificate.
    pub(crate) fn of_health(base: String) -> Self {
        let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(mortarmq_transport::provider());
        Self::with(vec![base], tls.disable_verification(true).build(), None, Some(ANSWER_LIMIT))
    }

    /// Asks a node for the id of its cluster; `None` if its response has none.
    ///
    /// # Errors
    /// Unreachable if no response arrives within `limit`.
    pub(crate) fn cluster_id(args: &AdminArgs, limit: Duration) -> Result<Option<u128>, Failure> {
        let response =
            Self::waiting(args, Some(limit))?.begin(Route { path: &["healthz"], query: &[] }, Method::Get)?;
        let header = response.headers().get(CLUSTER_ID_HEADER).and_then(|value| value.to_str().ok());
        Ok(header.and_then(|digits| u128::from_str_radix(digits, 16).ok()))
    }

    fn waiting(args: &AdminArgs, limit: Option<Duration>) -> Result<Self, Failure> {
        Ok(Self::with(args.bases()?, args.tls.config()?.unwrap_or_default(), args.token.clone(), limit))
    }

    fn with(bases: Vec<String>, tls: TlsConfig, token: Option<String>, limit: Option<Duration>) -> Self {
        let agent = ureq::Agent::config_builder()
            .tls_config(tls)
            .http_status_as_error(false)
            .timeout_global(limit)
            .timeout_connect(Some(ANSWER_LIMIT))
            // Ignore proxy environment variables: connect directly to the address that the user specified.
            .proxy(None)
            .build()
            .new_agent();
        Self { agent, bases, chosen: AtomicUsize::new(usize::MAX), preferred: AtomicUsize::new(0), token }
    }

    /// Sends a GET and parses the JSON response.
    ///
    /// # Errors
    /// Unreachable if the response is missing or invalid; otherwise the broker's error.
    pub(crate) fn get<T: DeserializeOwned>(&self, route: Route<'_>) -> Result<T, Failure> {
        self.send(route, Method::Get)
    }

    /// Sends a request and parses the JSON response. A response without a body parses as `()`.
    ///
    /// # Errors
    /// As [`Admin::get`]. Without a response, a change may or may not have been applied.
    pub(crate) fn send<T: DeserializeOwned>(&self, route: Route<'_>, method: Method<'_>) -> Result<T, Failure> {
        match self.ask(route, method)? {
            Ok(response) => self.parse(response.body()),
            Err(refusal) => Err(self.failure(refusal)),
        }
    }

    /// Sends a GET and returns the status and the raw body.
    ///
    /// # Errors
    /// Unreachable if no response arrives.
    pub(crate) fn text(&self, route: Route<'_>) -> Result<(u16, String), Failure> {
        self.exchange(route, Method::Get).map(|response| (response.status().as_u16(), response.into_body()))
    }

    /// Whether the node refuses a GET because it requires TLS.
    pub(crate) fn requires_tls(&self, route: Route<'_>) -> bool {
        matches!(self.ask(route, Method::Get), Ok(Err(refusal)) if refusal.subcode() == Some(Subcode::TlsRequired))
    }

    /// Sends a GET; `None` if the response is stale or an error, or the node is down.
    pub(crate) fn get_current<T: DeserializeOwned>(&self, route: Route<'_>) -> Option<T> {
        let (_, text) = self.text(route).ok().filter(|(status, _)| *status == 200)?;
        let Staleness { stale } = serde_json::from_str(&text).ok()?;
        if stale { None } else { serde_json::from_str(&text).ok() }
    }

    /// Sends a request and parses one header of the response as JSON, such as a number.
    ///
    /// # Errors
    /// As [`Admin::send`].
    pub(crate) fn send_for_header<T: DeserializeOwned>(
        &self,
        route: Route<'_>,
        method: Method<'_>,
        name: &str,
    ) -> Result<T, Failure> {
        self.parse(&self.send_for_header_text(route, method, name)?)
    }

    /// As [`Admin::send_for_header`], for a header that is not JSON.
    pub(crate) fn send_for_header_text(
        &self,
        route: Route<'_>,
        method: Method<'_>,
        name: &str,
    ) -> Result<String, Failure> {
        let response = self.ask(route, method)?.map_err(|refusal| self.failure(refusal))?;
        Ok(response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned())
    }

    /// Sends a PATCH with a JSON body.
    ///
    /// # Errors
    /// As [`Admin::get`]. Without a response, the change may or may not have been applied.
    pub(crate) fn patch<T: DeserializeOwned>(&self, route: Route<'_>, body: &serde_json::Value) -> Result<T, Failure> {
        self.send(route, Method::Patch(&body.to_string()))
    }

    /// Sends a POST with a JSON body. If the broker returns an error code, `remedy` replaces the code's generic remedy.
    ///
    /// # Errors
    /// As [`Admin::patch`].
    pub(crate) fn post<T: DeserializeOwned>(
        &self,
        route: Route<'_>,
        body: &serde_json::Value,
        remedy: &str,
    ) -> Result<T, Failure> {
        match self.ask(route, Method::Post(&body.to_string()))? {
            Ok(response) => self.parse(response.body()),
            Err(refusal) if refusal.code().is_some_and(|code| code != ErrorCode::NotAuthenticated) => {
                Err(self.failure(refusal).with_remedy(remedy.to_owned()))
            }
            Err(refusal) => Err(self.failure(refusal)),
        }
    }

    /// Sends a GET about one topic. If the topic does not exist, the failure suggests a similar name.
    ///
    /// # Errors
    /// As [`Admin::get`].
    pub(crate) fn get_of_topic<T: DeserializeOwned>(&self, topic: &str, route: Route<'_>) -> Result<T, Failure> {
        self.ask_of_topic(topic, route, Method::Get)
    }

    /// Fetches the statistics of one topic, or of all.
    ///
    /// # Errors
    /// As [`Admin::get_of_topic`].
    pub(crate) fn stats(&self, topic: Option<&str>) -> Result<StatsView, Failure> {
        let path = &["stats"];
        match topic {
            Some(topic) => self.get_of_topic(topic, Route { path, query: &[("topic", topic)] }),
            None => self.get(Route { path, query: &[] }),
        }
    }

    /// Sends a POST about one topic, with a JSON body.
    ///
    /// # Errors
    /// As [`Admin::get_of_topic`]. Without a response, the change may or may not have been applied.
    pub(crate) fn post_of_topic<T: DeserializeOwned>(
        &self,
        topic: &str,
        route: Route<'_>,
        body: &serde_json::Value,
    ) -> Result<T, Failure> {
        self.ask_of_topic(topic, route, Method::Post(&body.to_string()))
    }

    /// Sends a PATCH about one topic, with a JSON body.
    ///
    /// # Errors
    /// As [`Admin::post_of_topic`].
    pub(crate) fn patch_of_topic<T: DeserializeOwned>(
        &self,
        topic: &str,
        route: Route<'_>,
        body: &impl serde::Serialize,
    ) -> Result<T, Failure> {
        let body = serde_json::to_string(body).expect("request bodies have only string keys");
        self.ask_of_topic(topic, route, Method::Patch(&body))
    }

    /// Sends a DELETE about one topic.
    ///
    /// # Errors
    /// As [`Admin::post_of_topic`].
    pub(crate) fn delete_of_topic<T: DeserializeOwned>(&self, topic: &str, route: Route<'_>) -> Result<T, Failure> {
        self.ask_of_topic(topic, route, Method::Delete)
    }

    pub(crate) fn ask_of_topic<T: DeserializeOwned>(
        &self,
        topic: &str,
        route: Route<'_>,
        method: Method<'_>,
    ) -> Result<T, Failure> {
        if route.path.iter().any(|segment| segment.is_empty()) {
            // An empty path segment would select a different route.
            return Err(Failure::unknown_topic(topic, &[]));
        }
        match self.ask(route, method)? {
            Ok(response) => self.parse(response.body()),
            Err(refusal) if refusal.code() == Some(ErrorCode::UnknownTopic) => {
                // The list is only used to suggest a name, so a failure to fetch it is ignored.
                let known = self.topic_names().unwrap_or_default();
                Err(Failure::unknown_topic(topic, &known))
            }
            Err(refusal) if refusal.code() == Some(ErrorCode::UnknownPartition) => {
                // The registry's remedy is written for client authors, not for command-line users.
                let remedy = format!("list its partitions: mortarmq topics describe {topic}");
                Err(self.failure(refusal).with_remedy(remedy))
            }
            Err(refusal) if refusal.code() == Some(ErrorCode::UnknownGroup) => {
                let remedy = format!("list its groups: mortarmq groups list {topic}");
                Err(self.failure(refusal).with_remedy(remedy))
            }
            Err(refusal) => Err(self.failure(refusal)),
        }
    }

    /// The names of all topics.
    ///
    /// # Errors
    /// As [`Admin::get`].
    pub(crate) fn topic_names(&self) -> Result<Vec<String>, Failure> {
        Ok(self.topics()?.into_iter().map(|topic| topic.name).collect())
    }

    /// Fetches the summaries of all topics that the caller may see.
    pub(crate) fn topics(&self) -> Result<Vec<TopicSummary>, Failure> {
        Ok(self.topic_pages(false)?.topics)
    }

    /// Fetches all pages of the list of topics as one. With `is_partial`, a shard without a leader is left out.
    pub(crate) fn topic_pages(&self, is_partial: bool) -> Result<TopicPage, Failure> {
        let (mut topics, mut token) = (Vec::new(), String::new());
        loop {
            let mut query = vec![("limit", "1000"), ("page_token", &token)];
            query.extend(is_partial.then_some(("partial", "true")));
            let page: TopicPage = self.get(Route { path: &["v1", "topics"], query: &query })?;
            topics.extend(page.topics);
            if page.next_page_token.is_empty() {
                return Ok(TopicPage { topics, ..page });
            }
            token = page.next_page_token;
        }
    }

    fn ask(&self, route: Route<'_>, method: Method<'_>) -> Result<Result<Response<String>, Refusal>, Failure> {
        let response = self.exchange(route, method)?;
        if is_stale(response.body()) {
            note("stale: no majority has confirmed some of this response, so it may be out of date");
        }
        Ok(refusal_in(&response).map_or(Ok(response), Err))
    }

    /// The address in use.
    fn base(&self) -> &str {
        if self.chosen.load(Ordering::Relaxed) >= self.bases.len() {
            self.chosen.store(self.choose(), Ordering::Relaxed);
        }
        &self.bases[self.chosen.load(Ordering::Relaxed)]
    }

    /// The first ready node, or else the first that responds at all.
    fn choose(&self) -> usize {
        let mut responding = None;
        let in_turn = self.bases.iter().enumerate().cycle().skip(self.preferred.load(Ordering::Relaxed));
        for (index, base) in in_turn.take(self.bases.len()).filter(|_| self.bases.len() > 1) {
            match self.agent.get(format!("{base}/readyz")).config().timeout_global(Some(PROBE_LIMIT)).build().call() {
                Ok(response) if response.status().is_success() => return index,
                Ok(_) => responding = responding.or(Some(index)),
                Err(_) => {}
            }
        }
        responding.unwrap_or(0)
    }

    /// Repeats a query on another node if it gets no response. A change is sent only once, because its outcome is then unknown.
    fn exchange(&self, route: Route<'_>, method: Method<'_>) -> Result<Response<String>, Failure> {
        let response = self.exchange_once(route, method);
        if response.is_ok() || self.bases.len() == 1 || !matches!(method, Method::Get) {
            return response;
        }
        self.choose_again();
        self.exchange_once(route, method)
    }

    /// Makes the next request look for a ready node.
    pub(crate) fn choose_again(&self) {
        self.chosen.store(usize::MAX, Ordering::Relaxed);
    }

    /// As [`Admin::choose_again`], but the node in use comes last, since it may be ready and still fail.
    fn choose_another(&self) {
        self.preferred.store(self.chosen.swap(usize::MAX, Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
    }

    fn exchange_once(&self, route: Route<'_>, method: Method<'_>) -> Result<Response<String>, Failure> {
        self.read_text(self.begin(route, method)?)
    }

    fn read_text(&self, mut response: Response<ureq::Body>) -> Result<Response<String>, Failure> {
        let body = response.body_mut().with_config().limit(MAX_ANSWER_BYTES).read_to_string();
        let text = body.map_err(|error| self.unreachable(&error))?;
        Ok(response.map(|_| text))
    }

    /// Sends a request, and returns the response before its body is read.
    fn begin(&self, route: Route<'_>, method: Method<'_>) -> Result<Response<ureq::Body>, Failure> {
        let path: Vec<_> = route.path.iter().map(|segment| encoded(segment)).collect();
        let url = format!("{}/{}", self.base(), path.join("/"));
        let answered = match method {
            Method::Get => self.prepared(self.agent.get(url), route).call(),
            Method::Delete => self.prepared(self.agent.delete(url), route).call(),
            Method::Post(body) => self.prepared(self.agent.post(url), route).content_type(JSON).send(body),
            Method::Put(body) => self.prepared(self.agent.put(url), route).content_type(JSON).send(body),
            Method::Patch(body) => self.prepared(self.agent.patch(url), route).content_type(JSON).send(body),
        };
        answered.map_err(|error| self.unreachable(&error))
    }

    fn prepared<B>(&self, request: ureq::RequestBuilder<B>, route: Route<'_>) -> ureq::RequestBuilder<B> {
        let request = route.query.iter().fold(request, |request, (name, value)| request.query(*name, *value));
        match &self.token {
            Some(token) => request.header("Authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    fn parse<T: DeserializeOwned>(&self, text: &str) -> Result<T, Failure> {
        serde_json::from_str(if text.is_empty() { "null" } else { text }).map_err(|error| {
            let what = format!("invalid response from {}: {error}", self.base());
            Failure::unreachable(what, "check that --admin points to the admin API of a broker of this version")
        })
    }

    fn unreachable(&self, error: &ureq::Error) -> Failure {
        let fault = if let ureq::Error::Io(error) = error { TlsFault::of(error) } else { None };
        match fault {
            Some(TlsFault::NotTls) => {
                let what = format!("{} does not use TLS", self.base());
                return Failure::unreachable(
                    what,
                    "connect with http://, or configure a certificate on the broker (tls_cert, tls_key)",
                );
            }
            Some(fault @ TlsFault::Certificate { .. }) => {
                let what = format!("no response from {}: {fault}", self.base());
                return Failure::unreachable(
                    what,
                    "pass the issuing CA with --tls-ca FILE, and connect to a host name in the certificate",
                );
            }
            Some(TlsFault::Broken { .. }) | None => {}
        }
        let what = format!("no response from {}: {error}", self.base());
        if matches!(error, ureq::Error::Protocol(_)) {
            return Failure::unreachable(
                what,
                "this port does not speak HTTP; --admin needs the admin API, by default on port 7190",
            );
        }
        Failure::unreachable(what, "start a broker: mortarmq serve --dev      (or pass its address: --admin URL)")
    }

    fn failure(&self, refusal: Refusal) -> Failure {
        let outcome = refusal.outcome();
        if let Some(code) = refusal.code() {
            let failure = Failure::answered(code, outcome, &refusal.body.error).with_subcode(refusal.subcode());
            let lacks_token = code == ErrorCode::NotAuthenticated && self.token.is_none();
            return if lacks_token { failure.with_remedy(PASS_A_TOKEN.to_owned()) } else { failure };
        }
        let text = if refusal.body.error.is_empty() { "no reason given" } else { &refusal.body.error };
        let what = format!("{} returned HTTP {}: {text}", self.base(), refusal.status);
        let remedy = match refusal.subcode() {
            Some(Subcode::TlsRequired) => "pass the broker's CA with --tls-ca FILE",
            _ => "check that --admin points to the admin API of a broker of this version",
        };
        match outcome {
            Outcome::Refused => Failure::refused(what, remedy),
            Outcome::Unknown => Failure::unreachable(what, remedy),
        }
    }
}

fn refusal_in(response: &Response<String>) -> Option<Refusal> {
    let status = response.status();
    if status.is_success() {
        return None;
    }

    let mut refusal = Refusal::read(status.as_u16(), response.body());
    if let Some(subcode) = response.headers().get(SUBCODE_HEADER) {
        refusal.body.subcode = subcode.to_str().ok().map(str::to_owned);
    }
    Some(refusal)
}

/// An error response.
#[derive(Debug)]
struct Refusal {
    body: ErrorBody,
    status: u16,
}

impl Refusal {
    /// A body that is not from the admin API may still state the problem in its first line.
    fn read(status: u16, text: &str) -> Self {
        let body = serde_json::from_str(text).unwrap_or_else(|_| {
            let line = text.lines().next().unwrap_or_default();
            let is_text = line.len() <= MAX_LINE_BYTES && !line.starts_with('<');
            ErrorBody { error: if is_text { line.to_owned() } else { String::new() }, ..ErrorBody::default() }
        });
        Self { body, status }
    }

    fn code(&self) -> Option<ErrorCode> {
        ErrorCode::from_name(&self.body.code)
    }

    fn subcode(&self) -> Option<Subcode> {
        self.body.subcode.as_deref().and_then(Subcode::from_name)
    }

    fn outcome(&self) -> Outcome {
        match self.body.outcome.as_str() {
            "refused" => Outcome::Refused,
            "unknown" => Outcome::Unknown,
            // The response came from another server, such as a proxy. After a 5xx the outcome is unknown.
            _ if self.status >= 500 => Outcome::Unknown,
            _ => Outcome::Refused,
        }
    }
}

/// Whether a response is marked as stale.
fn is_stale(text: &str) -> bool {
    // Search before parsing: stale responses are rare, and responses can be large.
    text.contains("\"stale\":true") && serde_json::from_str(text).is_ok_and(|Staleness { stale }| stale)
}

/// Percent-encodes one path segment, except for unreserved characters and `$`.
fn encoded(segment: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'$');
    utf8_percent_encode(segment, ESCAPED).to_string()
}

const JSON: &str = "application/json";
/// Connect and response timeout. Longer than a working broker needs for any bounded request.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
/// How long one of several nodes may take to report its readiness.
const PROBE_LIMIT: Duration = Duration::from_secs(2);
/// The longest first line of a non-JSON error body that is shown to the user.
const MAX_LINE_BYTES: usize = 200;
/// Limit on a response body. A peek of large messages is the largest response.
const MAX_ANSWER_BYTES: u64 = 256 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use mortarmq_wire::Outcome;

    use super::{Refusal, encoded};

    #[test]
    fn what_is_no_json_is_told_by_its_first_line() {
        assert_eq!(Refusal::read(400, "this address requires TLS\n").body.error, "this address requires TLS");
        assert_eq!(Refusal::read(400, "<html>\n").body.error, "");
        assert_eq!(Refusal::read(400, "{\"error\":\"no\"}").body.error, "no");
    }

    #[test]
    fn path_segment_cannot_become_two() {
        assert_eq!(encoded("orders-1.x_y"), "orders-1.x_y");
        assert_eq!(encoded("$dlq.orders"), "$dlq.orders");
        assert_eq!(encoded("a/b?c=é %"), "a%2Fb%3Fc%3D%C3%A9%20%25");
    }

    #[test]
    fn p2_answer_that_says_no_outcome_is_unknown_when_the_server_failed() {
        let refusal = |outcome: &str, status| Refusal::read(status, &format!(r#"{{"outcome":"{outcome}"}}"#));
        assert_eq!(refusal("", 502).outcome(), Outcome::Unknown);
        assert_eq!(refusal("", 404).outcome(), Outcome::Refused);
        assert_eq!(refusal("refused", 503).outcome(), Outcome::Refused);
        assert_eq!(refusal("unknown", 404).outcome(), Outcome::Unknown);
    }
}
