//! The checks before every route, in this order: header size, authentication, the cross-site guard, body size, and unknown input.
//!
//! The body is read only for a caller that has passed the first three. The service authorizes the request itself.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use axum::extract::{FromRequestParts, MatchedPath, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mortarmq_calls::Failure;
use mortarmq_service::{Caller, Credentials, Queue};

use crate::api::Api;
use crate::body::{self, BodyLimit, RawBody};
use crate::peer::Peer;
use crate::refusal::Refusal;
use crate::response::text;
use crate::unknown_input::KnownInputs;

/// What the checks of one listener need.
pub(crate) struct Intake {
    pub(crate) api: Arc<Api>,
    pub(crate) inputs: KnownInputs,
}

/// An authenticated request's view of the API.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) api: Arc<Api>,
    pub(crate) caller: Caller,
    /// The client's port.
    pub(crate) port: u16,
}

impl Context {
    pub(crate) fn queue(&self) -> &Queue {
        &self.api.queue
    }
}

impl FromRequestParts<Arc<Api>> for Context {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _api: &Arc<Api>) -> Result<Self, Refusal> {
        parts.extensions.remove().ok_or_else(|| Refusal::internal("the request is not authenticated"))
    }
}

/// The router's middleware. It leaves the results of the checks for the route's extractors.
pub(crate) async fn check(State(intake): State<Arc<Intake>>, request: Request, next: Next) -> Response {
    let matched = request.extensions().get::<MatchedPath>().cloned();
    let (route, peer) = (matched.as_ref().map_or("", MatchedPath::as_str), Arc::clone(Peer::of(request.extensions())));

    let run_route = |mut parts: Parts, node: Option<Context>, body| {
        parts.extensions.insert(body);
        if let Some(node) = node {
            parts.extensions.insert(node);
        }
        next.run(Request::from_parts(parts, Body::empty()))
    };
    intake.run(request, &peer, route, run_route).await
}

impl Intake {
    /// Checks a request, runs its route and counts the response. `route` is its path in the route table.
    pub(crate) async fn run<F: Future<Output = Response>>(
        &self,
        request: Request,
        peer: &Peer,
        route: &str,
        run_route: impl FnOnce(Parts, Option<Context>, RawBody) -> F,
    ) -> Response {
        let (parts, mut body) = request.into_parts();
        let (method, limit) = (method_label(&parts.method), BodyLimit::of(route));

        let mut response = match self.admit(&parts, &mut body, peer, route).await {
            Ok(mut caller) => match self.read_body(&parts, &mut body, peer, route, &mut caller).await {
                // The body counts toward its budgets until the response is ready.
                Ok((raw, _shares)) => {
                    let node = caller.map(|caller| Context { api: Arc::clone(&self.api), caller, port: peer.port });
                    run_route(parts, node, raw).await
                }
                Err(refusal) => refusal.into_response(),
            },
            Err(response) => {
                Box::pin(body::drain(&parts.headers, &mut body, limit)).await;
                *response
            }
        };
        body::finish_response(&mut response, &body);
        self.api.process.count_request(method, route, response.status().as_u16());
        response
    }

    /// Makes the checks that need no body, and returns the caller unless the route is a health probe.
    async fn admit(
        &self,
        parts: &Parts,
        body: &mut Body,
        peer: &Peer,
        route: &str,
    ) -> Result<Option<Caller>, Box<Response>> {
        if header_bytes(parts) > HEADER_BYTES_MAX {
            let message = format!("headers are limited to {HEADER_BYTES_MAX} bytes\n");
            return Err(Box::new(text(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, PLAIN_TEXT, message)));
        }

        // Health probes have no credentials. An unknown path needs them, so that anonymous clients cannot probe for routes.
        let mut caller = None;
        if !matches!(route, "/healthz" | "/readyz") {
            let refused = |failure| Refusal::from(failure).into_response();
            caller = Some(login(&self.api.queue, &parts.headers, peer).await.map_err(refused)?);
            peer.note_authenticated();
        }

        let rejects = |has_body| self.api.options.cross_site_guard.rejects(&parts.method, &parts.headers, has_body);
        // A chunked body may turn out to be empty.
        if rejects(!body.is_end_stream()) && (rejects(false) || !Box::pin(body::is_empty(body)).await) {
            return Err(Box::new(Refusal::cross_site().into_response()));
        }
        Ok(caller)
    }

    /// Reads the body, and makes the remaining checks. Returns it with its shares of the budgets.
    async fn read_body(
        &self,
        parts: &Parts,
        body: &mut Body,
        peer: &Peer,
        route: &str,
        caller: &mut Option<Caller>,
    ) -> Result<(RawBody, impl Sized + use<>), Refusal> {
        let (Self { api, inputs }, limit) = (self, BodyLimit::of(route));
        let mut share = api.queue.share("http", caller.as_ref().and_then(|it| it.rights.name()), peer.address);

        let has_body = !body.is_end_stream();
        let (raw, permit) = body::read(&parts.headers, body, limit, &mut share, &api.budgets).await?;
        // The credential may have been revoked while the body arrived.
        if has_body && let Some(caller) = caller {
            *caller = api.queue.refresh(caller).await?;
        }

        inputs.check(route, parts, &raw)?;
        Ok((raw, (share, permit)))
    }
}

/// Authenticates the `Authorization` header: a `Bearer` token, or `Basic` with the name and secret of a user or token.
///
/// # Errors
/// As [`Queue::login`].
pub async fn login(queue: &Queue, headers: &HeaderMap, peer: &Peer) -> Result<Caller, Failure> {
    let shown = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let (scheme, text) = shown.map_or(("", ""), |(scheme, text)| (scheme, text.trim()));
    let basic =
        scheme.eq_ignore_ascii_case("basic").then(|| String::from_utf8(STANDARD.decode(text).ok()?).ok()).flatten();
    let credentials = match basic.as_deref().and_then(|pair| pair.split_once(':')) {
        Some((name, secret)) => Credentials::Password(name, secret.as_bytes()),
        None if scheme.eq_ignore_ascii_case("bearer") => Credentials::Token(text.as_bytes()),
        None => Credentials::Missing,
    };

    let caller = queue.login(credentials, peer.address).await?;
    peer.identify(&caller, headers);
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
