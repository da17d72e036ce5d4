//! The checks before every route, in this order: header size, authentication, the cross-site guard, body size, and unknown input.
//!
//! The body is read only for a caller that has passed the first three. The service authorizes the request itself.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, HttpBody as _};
use axum::extract::{FromRequestParts, MatchedPath, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mortarmq_admin_api::MessageId;
use mortarmq_calls::Failure;
use mortarmq_service::connection::Share;
use mortarmq_service::{Caller, Credentials, Queue};
use mortarmq_shard::MessageLocation;
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use tokio::sync::OwnedSemaphorePermit;

use crate::api::Api;
use crate::body::{self, BodyLimit};
use crate::refusal::Refusal;
use crate::response::text;
use crate::routes::queue::worker::identify_connection;
use crate::unknown_input::KnownInputs;

/// The request extension with which the driver names the client's address.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

/// The request extension through which the driver learns that a request has been authenticated, before its body is read.
#[derive(Clone, Debug, Default)]
pub struct Authenticated(pub Arc<AtomicBool>);

/// An authenticated request's view of the API.
pub(crate) struct Context {
    pub(crate) api: Arc<Api>,
    pub(crate) caller: Caller,
}

impl Context {
    pub(crate) fn queue(&self) -> &Queue {
        &self.api.queue
    }

    /// The job ids of a topic's messages.
    pub(crate) fn job_ids(&self, topic: TopicIncarnation) -> impl Fn(Partition, Seq) -> String {
        let catalog = self.queue().catalog();
        move |partition, seq| {
            let stored_by = catalog.issuer_of(MessageLocation { topic, partition, seq });
            let cluster_id = stored_by.unwrap_or_else(|| self.api.process.cluster_id());
            MessageId::new(cluster_id, topic.get(), partition.get(), seq.get()).to_string()
        }
    }
}

impl FromRequestParts<Arc<Api>> for Context {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, Refusal> {
        let caller = parts.extensions.remove().ok_or_else(|| Refusal::internal("the request is not authenticated"))?;
        Ok(Self { api: Arc::clone(api), caller })
    }
}

/// Middleware that checks a request, runs its route and counts the response.
pub(crate) async fn check(
    State((api, inputs)): State<(Arc<Api>, Arc<KnownInputs>)>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, mut body) = request.into_parts();
    let matched = parts.extensions.get::<MatchedPath>().cloned();
    let (method, route) = (method_label(&parts.method), matched.as_ref().map_or("", MatchedPath::as_str));
    let limit = BodyLimit::of(route);
    let mut response = match admit(&api, &mut parts, &mut body, route).await {
        Ok(()) => match read_body(&api, &mut parts, &mut body, limit).await {
            // The body counts toward its budget until the response is ready.
            Ok(_permit) => match inputs.check(route, &parts) {
                Ok(()) => next.run(Request::from_parts(parts, Body::empty())).await,
                Err(refusal) => refusal.into_response(),
            },
            Err(refusal) => refusal.into_response(),
        },
        Err(response) => {
            body::drain(&parts.headers, &mut body, limit).await;
            *response
        }
    };
    body::finish_response(&mut response, &body);
    api.process.count_request(method, route, response.status().as_u16());
    response
}

/// Reads the body into the request's extensions, and returns its shares of the budgets.
async fn read_body(
    api: &Api,
    parts: &mut Parts,
    body: &mut Body,
    limit: BodyLimit,
) -> Result<(Share, Option<OwnedSemaphorePermit>), Refusal> {
    let name = parts.extensions.get::<Caller>().and_then(|caller| caller.rights.name());
    let mut share = api.queue.share("http", name, address_of(parts));

    let has_body = !body.is_end_stream();
    let (bytes, permit) = body::read(&parts.headers, body, limit, &mut share, &api.budgets).await?;
    parts.extensions.insert(bytes);
    // The credential may have been revoked while the body arrived.
    if has_body && let Some(caller) = parts.extensions.get_mut::<Caller>() {
        *caller = api.queue.refresh(caller).await?;
    }
    Ok((share, permit))
}

fn address_of(parts: &Parts) -> IpAddr {
    parts.extensions.get().map_or(Ipv4Addr::UNSPECIFIED.into(), |ClientAddress(address)| *address)
}

async fn admit(api: &Api, parts: &mut Parts, body: &mut Body, route: &str) -> Result<(), Box<Response>> {
    if header_bytes(parts) > HEADER_BYTES_MAX {
        let message = format!("headers are limited to {HEADER_BYTES_MAX} bytes\n");
        return Err(Box::new(text(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, PLAIN_TEXT, message)));
    }
    // Health probes have no credentials. An unknown path needs them, so that anonymous clients cannot probe for routes.
    if !matches!(route, "/healthz" | "/readyz") {
        let caller = login(&api.queue, parts).await.map_err(|failure| Refusal::from(failure).into_response())?;
        parts.extensions.insert(caller);
        if let Some(Authenticated(flag)) = parts.extensions.get() {
            flag.store(true, Ordering::Relaxed);
        }
    }
    let rejects = |has_body| api.options.cross_site_guard.rejects(&parts.method, &parts.headers, has_body);
    // A chunked body may turn out to be empty.
    if rejects(!body.is_end_stream()) && (rejects(false) || !body::is_empty(body).await) {
        return Err(Box::new(Refusal::cross_site().into_response()));
    }
    Ok(())
}

/// Authenticates the `Authorization` header: a `Bearer` token, or `Basic` with the name and secret of a user or token.
///
/// # Errors
/// As [`Queue::login`].
pub async fn login(queue: &Queue, parts: &Parts) -> Result<Caller, Failure> {
    let shown = parts.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let (scheme, text) = shown.map_or(("", ""), |(scheme, text)| (scheme, text.trim()));
    let basic =
        scheme.eq_ignore_ascii_case("basic").then(|| String::from_utf8(STANDARD.decode(text).ok()?).ok()).flatten();
    let credentials = match basic.as_deref().and_then(|pair| pair.split_once(':')) {
        Some((name, secret)) => Credentials::Password(name, secret.as_bytes()),
        None if scheme.eq_ignore_ascii_case("bearer") => Credentials::Token(text.as_bytes()),
        None => Credentials::Missing,
    };

    let caller = queue.login(credentials, address_of(parts)).await?;
    identify_connection(&caller, parts);
    Ok(caller)
}

/// The response to an unknown path. Those that a person would try get directions.
pub(crate) async fn unknown_path(uri: Uri) -> Response {
    let mut body = "404 page not found\n".to_owned();
    if matches!(
        uri.path().trim_matches('/'),
        "" | "v1" | "api" | "docs" | "openapi.json" | "console" | "ui" | "index.html"
    ) {
        body += "\nThis is the HTTP API of MortarMQ. Its OpenAPI document is at /v1/openapi.json.\n\
                 The web console is at / on the admin listener (listen_admin, by default port 7190).\n";
    }
    text(StatusCode::NOT_FOUND, PLAIN_TEXT, body)
}

/// The response to a method that the path does not support. The router adds the `Allow` header.
pub(crate) async fn wrong_method(method: Method) -> Response {
    text(StatusCode::METHOD_NOT_ALLOWED, PLAIN_TEXT, format!("405 {method} is not allowed here\n"))
}

fn header_bytes(parts: &Parts) -> usize {
    let headers: usize = parts.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    parts.uri.path_and_query().map_or(0, |address| address.as_str().len()) + headers
}

/// A client chooses the method freely, and must not be able to create metric series with it.
fn method_label(method: &Method) -> &'static str {
    let known = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD"];
    known.into_iter().find(|name| *name == method.as_str()).unwrap_or("other")
}

/// Limit on header names, header values and the URI combined. The underlying server rejects more than 100 headers.
const HEADER_BYTES_MAX: usize = 64 * 1024;
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
