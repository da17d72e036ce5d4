//! Network addresses. Nothing here resolves a name.

use std::net::{Ipv6Addr, SocketAddr};

/// Parses `HOST:PORT`, or `HOST` with the default port. Surrounding spaces and a trailing slash are dropped, and an IPv6 address
/// gets its brackets.
///
/// # Errors
/// A message for the user if the text has another form.
pub fn host_port(text: &str, default_port: u16) -> Result<String, String> {
    let text = text.trim().trim_end_matches('/');
    let unbracketed = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if unbracketed.parse::<Ipv6Addr>().is_ok() {
        return Ok(format!("[{unbracketed}]:{default_port}"));
    }
    let is_host = |host: &str| !host.is_empty() && !host.contains(|it: char| it == '/' || it.is_whitespace());
    match text.rsplit_once(':') {
        Some((host, port)) if is_host(host) && port.parse::<u16>().is_ok() => Ok(text.to_owned()),
        // A number alone is a port. As a host, the resolver would take it for an IP address.
        None if text.parse::<u16>().is_ok() => Err(format!("expected a host before the port, as in localhost:{text}")),
        None if is_host(text) => Ok(format!("{text}:{default_port}")),
        _ if text.contains("://") => {
            Err(format!("expected HOST:PORT without a scheme, such as localhost:{default_port}"))
        }
        Some(_) | None => Err(format!("expected HOST:PORT, such as localhost:{default_port}")),
    }
}

/// Parses an address to listen on: an IP address or `localhost`, and a port.
#[must_use]
pub fn socket(text: &str) -> Option<SocketAddr> {
    let text = text.trim().trim_end_matches('/').to_lowercase();
    text.strip_prefix("localhost:").map_or_else(|| text.parse(), |port| format!("127.0.0.1:{port}").parse()).ok()
}

#[cfg(test)]
mod tests {
    use super::{host_port, socket};

    #[test]
    fn an_address_is_a_host_with_its_own_port_or_the_default() {
        for text in ["127.0.0.1:7188", "localhost:1", "[::1]:7188", "broker-1.example.org:65535"] {
            assert_eq!(host_port(text, 9).as_deref(), Ok(text));
        }
        for (text, full) in [(" a ", "a:9"), ("a:1/", "a:1"), ("::1", "[::1]:9"), ("[::1]", "[::1]:9")] {
            assert_eq!(host_port(text, 9).as_deref(), Ok(full));
        }
        for text in ["", "a b", "a b:1", "a/b", ":7188", "7188", "host:", "host:65536", "host:-1", "http://host:7188"] {
            assert!(host_port(text, 9).is_err(), "{text}");
        }
    }

    #[test]
    fn a_listen_address_is_numeric_or_localhost() {
        assert_eq!(socket(" Localhost:7188/"), "127.0.0.1:7188".parse().ok());
        assert_eq!(socket("[::1]:0"), "[::1]:0".parse().ok());
        assert_eq!((socket("broker.example:7188"), socket("127.0.0.1")), (None, None));
    }
}
