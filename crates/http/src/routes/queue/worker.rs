//! Identifies the sender of a receive, for operators.

use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;
use mortarmq_admin_api::WorkerName;
use mortarmq_calls::Worker;
use mortarmq_service::Caller;

/// Describes the sender of a receive. An `X-Narad-Client` of the form `PRODUCT INSTANCE` names one worker, on any connection.
#[must_use]
pub fn identify_worker(protocol: &str, caller: &Caller, headers: &HeaderMap, port: u16) -> Worker {
    let declared = headers.get("x-narad-client").filter(|value| !value.is_empty());
    let is_unique = declared.is_some_and(|value| value.as_bytes().contains(&b' '));
    let header = declared.or_else(|| headers.get(USER_AGENT));
    let client = header.map(|value| String::from_utf8_lossy(value.as_bytes())).unwrap_or_default();
    // AWS clients follow their product with details that change between requests.
    let client = if is_unique { &*client } else { client.split(' ').next().unwrap_or_default() };

    let name = WorkerName {
        protocol: protocol.to_owned(),
        address: caller.address.to_string(),
        user: caller.rights.name().unwrap_or_default().to_owned(),
        client: client[..client.floor_char_boundary(CLIENT_BYTES_MAX)].to_owned(),
    };
    Worker { name, port: if is_unique { 0 } else { port } }
}

/// Enough for a product, a host name and a process id.
const CLIENT_BYTES_MAX: usize = 128;
