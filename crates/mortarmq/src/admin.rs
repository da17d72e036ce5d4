//! Small blocking client for the admin API. A command that sends one request has nothing else to do while it waits.

use std::time::Duration;

use mortarmq_admin_api::{ErrorBody, Staleness, TopicPage};
use mortarmq_transport::TlsFault;
use mortarmq_wire::{ErrorCode, Outcome};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use ureq::http::Response;

use crate::contexts::ContextArg;
use crate::errors::{Failure, PASS_A_TOKEN};
use crate::output::note;
use crate::tls::TlsArgs;

/// The address of the admin API of a local broker.
pub(crate) const DEFAULT_ADMIN: &str = "127.0.0.1:7190";

/// Connection flags of commands that use the admin API.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AdminArgs {
    /// Address of the admin API; the scheme defaults to http, or to https with --tls-ca
    #[arg(long, env = "MORTARMQ_ADMIN", default_value = DEFAULT_ADMIN, value_name = "URL", value_parser = url)]
    pub(crate) admin: String,
    /// Access token, if the broker requires one
    #[arg(long, env = "MORTARMQ_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) context: ContextArg,
}

impl AdminArgs {
    /// Whether the address is a loopback address.
    pub(crate) fn is_loopback(&self) -> bool {
        let address = self.admin.split_once("://").map_or(self.admin.as_str(), |(_, rest)| rest);
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
    }

    /// The address with its scheme.
    fn base(&self) -> Result<String, Failure> {
        if self.admin.starts_with("https://") && !self.tls.is_given() {
            let what = format!("{} requires a CA to verify the certificate", self.admin);
            return Err(Failure::arguments(what, "pass the broker's CA: --tls-ca FILE      (or --tls-ca system)"));
        }
        let scheme = match self.admin.contains("://") {
            true => "",
            false if self.tls.is_given() => "https://",
            false => "http://",
        };
        Ok(format!("{scheme}{}", self.admin))
    }
}

/// A client for one node's admin API.
#[derive(Debug)]
pub(crate) struct Admin {
    agent: ureq::Agent,
    base: String,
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

    fn waiting(args: &AdminArgs, limit: Option<Duration>) -> Result<Self, Failure> {
        let base = args.base()?;
        let agent = ureq::Agent::config_builder()
            .tls_config(args.tls.config()?.unwrap_or_default())
            .http_status_as_error(false)
            .timeout_global(limit)
            .timeout_connect(Some(ANSWER_LIMIT))
            // Ignore proxy environment variables: connect directly to the address that the user specified.
            .proxy(None)
            .build()
            .new_agent();
        Ok(Self { agent, base, token: args.token.clone() })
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
        let response = self.ask(route, method)?.map_err(|refusal| self.failure(refusal))?;
        self.parse(response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default())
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

    fn ask_of_topic<T: DeserializeOwned>(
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

    fn topic_names(&self) -> Result<Vec<String>, Failure> {
        let topics: TopicPage = self.get(Route { path: &["v1", "topics"], query: &[] })?;
        Ok(topics.topics.into_iter().map(|topic| topic.name).collect())
    }

    fn ask(&self, route: Route<'_>, method: Method<'_>) -> Result<Result<Response<String>, Refusal>, Failure> {
        let response = self.exchange(route, method)?;
        if is_stale(response.body()) {
            note("stale: this node cannot reach a majority, so its response may be out of date");
        }
        if response.status().is_success() {
            return Ok(Ok(response));
        }
        Ok(Err(Refusal::read(response.status().as_u16(), response.body())))
    }

    fn exchange(&self, route: Route<'_>, method: Method<'_>) -> Result<Response<String>, Failure> {
        let path: Vec<_> = route.path.iter().map(|segment| encoded(segment)).collect();
        let url = format!("{}/{}", self.base, path.join("/"));
        let answered = match method {
            Method::Get => self.prepared(self.agent.get(url), route).call(),
            Method::Delete => self.prepared(self.agent.delete(url), route).call(),
            Method::Post(body) => self.prepared(self.agent.post(url), route).content_type(JSON).send(body),
            Method::Put(body) => self.prepared(self.agent.put(url), route).content_type(JSON).send(body),
            Method::Patch(body) => self.prepared(self.agent.patch(url), route).content_type(JSON).send(body),
        };
        let mut response = answered.map_err(|error| self.unreachable(&error))?;
        let body = response.body_mut().with_config().limit(MAX_ANSWER_BYTES).read_to_string();
        let text = body.map_err(|error| self.unreachable(&error))?;
        Ok(response.map(|_| text))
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
            let what = format!("invalid response from {}: {error}", self.base);
            Failure::unreachable(what, "check that --admin points to the admin API of a broker of this version")
        })
    }

    fn unreachable(&self, error: &ureq::Error) -> Failure {
        let fault = if let ureq::Error::Io(error) = error { TlsFault::of(error) } else { None };
        match fault {
            Some(TlsFault::NotTls) => {
                let what = format!("{} does not use TLS", self.base);
                return Failure::unreachable(
                    what,
                    "connect with http://, or configure a certificate on the broker (tls_cert, tls_key)",
                );
            }
            Some(fault @ TlsFault::Certificate { .. }) => {
                let what = format!("no response from {}: {fault}", self.base);
                return Failure::unreachable(
                    what,
                    "pass the issuing CA with --tls-ca FILE, and connect to a host name in the certificate",
                );
            }
            Some(TlsFault::Broken { .. }) | None => {}
        }
        let what = format!("no response from {}: {error}", self.base);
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
            let failure = Failure::answered(code, outcome, &refusal.body.error);
            let lacks_token = code == ErrorCode::NotAuthenticated && self.token.is_none();
            return if lacks_token { failure.with_remedy(PASS_A_TOKEN.to_owned()) } else { failure };
        }
        let text = if refusal.body.error.is_empty() { "no reason given" } else { &refusal.body.error };
        let what = format!("{} returned HTTP {}: {text}", self.base, refusal.status);
        let remedy = match text.contains("requires TLS") {
            true => "pass the broker's CA with --tls-ca FILE",
            false => "check that --admin points to the admin API of a broker of this version",
        };
        match outcome {
            Outcome::Refused => Failure::refused(what, remedy),
            Outcome::Unknown => Failure::unreachable(what, remedy),
        }
    }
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

/// Parses an admin API address. The scheme is optional: it defaults to https if TLS is enabled.
///
/// # Errors
/// A message for the user if the text is not an HTTP or HTTPS URL.
pub(crate) fn url(text: &str) -> Result<String, String> {
    let base = text.trim_end_matches('/');
    let full = if base.contains("://") { base.to_owned() } else { format!("http://{base}") };
    let uri: ureq::http::Uri = full.parse().map_err(|error| format!("not a valid URL ({error})"))?;
    match uri.scheme_str() {
        Some("http" | "https") => Ok(base.to_owned()),
        _ => Err("the scheme must be http:// or https://".to_owned()),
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
/// The longest first line of a non-JSON error body that is shown to the user.
const MAX_LINE_BYTES: usize = 200;
/// Limit on a response body. A peek of large messages is the largest response.
const MAX_ANSWER_BYTES: u64 = 256 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use mortarmq_wire::Outcome;

    use clap::Parser;

    use super::{AdminArgs, Refusal, encoded};

    #[test]
    fn url_is_completed_or_refused() {
        let base = |text: &str, ca: &[&str]| {
            let args = [&["mortarmq", "--admin", text][..], ca].concat();
            let args = Requested::try_parse_from(args).map_err(|error| error.to_string())?;
            args.admin.base().map_err(|_| "arguments".to_owned())
        };
        for text in ["127.0.0.1:7190", "http://127.0.0.1:7190", "http://127.0.0.1:7190/"] {
            assert_eq!(base(text, &[]).as_deref(), Ok("http://127.0.0.1:7190"));
        }
        for text in ["127.0.0.1:7190", "https://127.0.0.1:7190", "https://127.0.0.1:7190/"] {
            assert_eq!(base(text, &["--tls-ca", "ca.pem"]).as_deref(), Ok("https://127.0.0.1:7190"));
        }
        // An explicit scheme takes precedence.
        assert_eq!(base("http://a:1", &["--tls-ca", "ca.pem"]).as_deref(), Ok("http://a:1"));
        for text in ["", "a b", "https://127.0.0.1:7190", "ftp://host"] {
            assert!(base(text, &[]).is_err(), "{text}");
        }
    }

    #[derive(clap::Parser)]
    struct Requested {
        #[command(flatten)]
        admin: AdminArgs,
    }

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
