//! Proxies admin API requests to the leader while a cluster is being upgraded, because an older leader does not understand calls.

use std::io;
use std::sync::atomic::Ordering;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Method;
use axum::http::header::{CONNECTION, HeaderValue};
use axum::response::Response;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use mortarmq_node::{ErrorCode, Failure, Outcome};
use mortarmq_transport::Stream;
use mortarmq_types::NodeId;
use tokio::sync::OwnedSemaphorePermit;

use super::Relay;
use super::old_leader::translate_response;
use crate::cluster::peers::Lane;

impl Relay {
    /// The leader, if a request for this path must be proxied to it.
    pub(crate) fn admin_target(&self, method: &Method, path: &str) -> Option<NodeId> {
        self.leader().filter(|_| !self.status.is_upgraded.load(Ordering::Relaxed) && !is_served_here(method, path))
    }

    /// Proxies one request over a new connection.
    pub(crate) async fn proxy(&self, leader: NodeId, request: Request) -> Response {
        carry(self, leader, request).await
    }
}

/// Whether the route belongs to this node itself, or to the work queue, which waits for the upgrade to complete.
fn is_served_here(method: &Method, path: &str) -> bool {
    let action = path.strip_prefix("/v1/topics/").and_then(|rest| rest.split_once('/')).map(|(_, action)| action);
    matches!(action, Some("produce" | "produce/batch" | "consume" | "ack" | "transaction" | "schema"))
        || (method, path) == (&Method::POST, "/v1/topics")
        || path.starts_with("/v1/users")
        || path == "/v1/whoami"
        || mortarmq_console::serves(path)
        || matches!(
            path,
            "/healthz" | "/readyz" | "/metrics" | "/v1/broker" | "/v1/cluster/leader" | "/v1/openapi.json"
        )
}

async fn carry(relay: &Relay, leader: NodeId, request: Request) -> Response {
    let (stream, slot) = match relay.dial(leader, Lane::Admin).await {
        Ok(connected) => connected,
        Err(failure) => return mortarmq_http::refused(failure),
    };
    match ask(stream, slot, request).await {
        Ok(response) => response,
        // The leader may have applied the request (failure rule 6).
        Err(error) => {
            tracing::debug!(%leader, %error, "proxied admin request failed");
            let text = format!(
                "lost the connection to the leader, node {leader}, before it responded; check whether the request \
                 took effect before you retry"
            );
            let mut failure = Failure::new(ErrorCode::ReadOnlyDegraded, text);
            failure.outcome = Outcome::Unknown;
            mortarmq_http::refused(failure)
        }
    }
}

async fn ask(stream: Stream, slot: OwnedSemaphorePermit, request: Request) -> io::Result<Response> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // The task ends with the response body.
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "proxied admin connection failed");
        }
        drop(slot);
    });
    let (mut parts, body) = request.into_parts();
    let method = parts.method.clone();
    let uri = parts.uri.clone();
    // A proxied connection serves one request.
    parts.headers.insert(CONNECTION, HeaderValue::from_static("close"));
    let response = sender.send_request(Request::from_parts(parts, body)).await.map_err(io::Error::other)?;
    let (mut parts, body) = response.into_parts();
    parts.headers.remove(CONNECTION);
    translate_response(&method, uri.path(), Response::from_parts(parts, Body::new(body))).await
}
