//! Protection against DNS rebinding.
//!
//! A web page can make its own host name resolve to 127.0.0.1, and the browser then treats a local node as part of that page's
//! origin. Such requests still name the page's host, so a node without credentials serves only the hosts that it knows.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::header::HOST;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Request, Uri};
use mortarmq_node::{ErrorCode, Failure};
use mortarmq_service::access::Access;

/// Validates the `Host` of requests while the node requires no credentials.
#[derive(Clone)]
pub(crate) struct HostCheck {
    access: Access,
    /// The hosts that are accepted in addition to loopback.
    allowed: Arc<[String]>,
    scope: HostScope,
}

/// The hosts that need not be listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostScope {
    Loopback,
    /// Also every address, and every name without a dot, such as a container's. No web page can have rebound those.
    Network,
    Any,
}

impl HostCheck {
    pub(crate) fn new(access: &Access, allowed: &[String], scope: HostScope) -> Self {
        Self { access: access.clone(), allowed: allowed.into(), scope }
    }

    /// Rejects a request for a foreign host. Health probes are exempt, as they are from authentication, and so is a request
    /// without a host, which no browser sends.
    pub(crate) fn check<B>(&self, request: &Request<B>) -> Result<(), Failure> {
        if matches!(request.uri().path(), "/healthz" | "/readyz") {
            return Ok(());
        }
        let Some(host) = self.foreign_host(request.headers(), request.uri()) else { return Ok(()) };
        let text = format!(
            "a node without credentials does not serve the host \"{}\"; use localhost, add the host to \
             http_allowed_hosts, or configure credentials",
            host.escape_ascii()
        );
        Err(Failure::new(ErrorCode::Forbidden, text))
    }

    /// The first host that a request names and this node does not serve.
    pub(crate) fn foreign_host<'a>(&self, headers: &'a HeaderMap, target: &'a Uri) -> Option<&'a [u8]> {
        if self.scope == HostScope::Any || !self.access.is_open() {
            return None;
        }
        let in_headers = headers.get_all(HOST).into_iter().map(|value| value.as_bytes());
        let in_target = target.authority().map(|authority| authority.as_str().as_bytes());
        in_headers.chain(in_target).find(|host| !self.allows(host))
    }

    fn allows(&self, authority: &[u8]) -> bool {
        let port = authority.strip_prefix(b"127.0.0.1:").or_else(|| authority.strip_prefix(b"localhost:"));
        if port.is_some_and(|port| port.iter().all(u8::is_ascii_digit)) {
            return true;
        }

        let Ok(authority) = Authority::try_from(authority) else { return false };
        let host = authority.host().trim_end_matches('.');
        let is_in_scope = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(address) => address.to_canonical().is_loopback() || self.scope == HostScope::Network,
            Err(_) => !authority.host().contains('.') && self.scope == HostScope::Network,
        };
        let mut names = self.allowed.iter().map(|name| name.trim_end_matches('.')).chain(["localhost"]);
        is_in_scope || names.any(|name| name.eq_ignore_ascii_case(host))
    }
}

/// Parses a JSON list of host names or IP addresses, without ports. Returns `None` if it is invalid.
pub(crate) fn read(text: &str) -> Option<Vec<String>> {
    let hosts: Vec<String> = serde_json::from_str(text).ok()?;
    let is_host = |host: &String| !host.contains('*') && host.parse::<Authority>().is_ok_and(|it| it.host() == host);
    hosts.iter().all(is_host).then_some(hosts)
}

#[cfg(test)]
mod tests {
    use super::{Access, HostCheck, HostScope, read};

    #[test]
    fn only_loopback_and_listed_hosts_are_allowed() {
        let check = HostCheck::new(
            &Access::default(),
            &read(r#"["Queue.example", "[fd00::1]"]"#).expect("valid"),
            HostScope::Loopback,
        );
        for host in ["LOCALHOST.:1", "127.8.0.1", "[::1]:80", "[::ffff:127.0.0.1]", "queue.example:1", "[fd00::1]:1"] {
            assert!(check.allows(host.as_bytes()), "{host}");
        }
        for host in ["", "a.example", "localhost.a.example", "127.0.0.1.a.example", "a.queue.example", "0.0.0.0:1"] {
            assert!(!check.allows(host.as_bytes()), "{host}");
        }
    }

    #[test]
    fn an_entry_that_could_never_match_is_rejected() {
        for list in [r#""a""#, r#"[""]"#, r#"["a:80"]"#, r#"["http://a"]"#, r#"["*"]"#, r#"["::1"]"#] {
            assert_eq!(read(list), None, "{list}");
        }
    }
}
