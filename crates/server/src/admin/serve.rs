//! Serves the HTTP API on a listener's connections.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::Body;
use axum::http::header::CONNECTION;
use axum::http::{HeaderValue, Method, Request};
use axum::response::Response;
use axum::serve::Listener as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use mortarmq_http::{Peer, ShortRoute, Shortcut};
use tokio::sync::{mpsc, watch};

use crate::admin::hosts::HostCheck;
use crate::admin::listener::{AdminListener, AdminStream};
use crate::runtime::threads::AbortOnPanic;

/// The handler of one listener's connections.
#[derive(Clone)]
pub(crate) struct HttpServer {
    pub(crate) routes: Routes,
    pub(crate) hosts: HostCheck,
    /// Whether a request is exempt from the request timeout.
    pub(crate) is_long_running: fn(&Request<Incoming>) -> bool,
    pub(crate) stopping: watch::Receiver<bool>,
}

/// The API of one listener.
#[derive(Clone)]
pub(crate) enum Routes {
    /// A router, and the shortcut past it if it has one.
    Router(Router, Option<Shortcut>),
    Sqs(Arc<mortarmq_sqs::Api>),
}

impl Routes {
    async fn respond(&self, mut request: Request<Body>, peer: &Arc<Peer>) -> Response {
        match self {
            Self::Router(_, Some(shortcut))
                if let Some(route) = ShortRoute::of(request.method(), request.uri().path()) =>
            {
                shortcut.respond(route, request, peer).await
            }
            Self::Router(router, _) => {
                request.extensions_mut().insert(Arc::clone(peer));
                let Ok(response) = Box::pin(TowerToHyperService::new(router.clone()).call(request)).await;
                response
            }
            Self::Sqs(api) => Box::pin(mortarmq_sqs::respond(api, request, peer)).await,
        }
    }
}

impl HttpServer {
    /// Accepts connections until the node stops. Each holds a clone of `alive`.
    pub(crate) async fn listen(mut self, mut listener: AdminListener, alive: mpsc::Sender<()>) {
        let _guard = AbortOnPanic;
        loop {
            let (stream, peer) = tokio::select! {
                accepted = listener.accept() => accepted,
                _ = self.stopping.wait_for(|is_stopping| *is_stopping) => return,
            };
            tokio::spawn(self.clone().serve(stream, peer, alive.clone()));
        }
    }

    /// Serves one connection. If the client closes it, the request in progress is dropped, which ends a consume's wait.
    /// When the node stops, that request gets its response first.
    async fn serve(self, mut stream: AdminStream, remote: SocketAddr, _alive: mpsc::Sender<()>) {
        let Self { routes, hosts, stopping, is_long_running } = &self;
        let (exemption, progress) = (&stream.exemption(), &stream.progress());
        let close_requested = stream.registration.close_requested();
        let peer = &Arc::new(Peer {
            address: remote.ip().to_canonical(),
            port: remote.port(),
            registration: Some(stream.registration.clone()),
            is_authenticated: Arc::clone(&progress.is_authenticated),
        });

        let has_unread_body = &AtomicBool::new(false);
        let respond = |request: Request<Incoming>| {
            // hyper may read the body before it first polls the future.
            progress.begin_request();
            async move {
                exemption.set(is_long_running(&request));
                let host = hosts.check(&request);
                // The body of a rejected request stays unread, so its connection cannot be reused.
                let is_rejected = host.is_err();
                let mut response = match host {
                    Err(failure) => mortarmq_http::refused(failure),
                    Ok(()) => routes.respond(request.map(Body::new), peer).await,
                };
                exemption.set(false);
                has_unread_body.store(is_rejected || response.headers().contains_key(CONNECTION), Ordering::Relaxed);
                if progress.end_request() || is_rejected || *stopping.borrow() {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        };
        // The stream has its own timeouts.
        let mut builder = http1::Builder::new();
        builder.header_read_timeout(None).max_buf_size(BUFFER_BYTES_MAX);
        let connection = async {
            let mut connection = pin!(builder.serve_connection(TokioIo::new(&mut stream), service_fn(respond)));
            let mut stopping = stopping.clone();
            tokio::select! {
                biased;
                ended = &mut connection => return ended,
                _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
            connection.as_mut().graceful_shutdown();
            connection.await
        };
        tokio::select! {
            biased;
            ended = connection => {
                if let Err(error) = ended {
                    tracing::debug!(%error, "HTTP connection failed");
                }
            }
            () = close_requested => return,
        }

        if has_unread_body.load(Ordering::Relaxed) && !*stopping.borrow() {
            Box::pin(stream.linger()).await;
        }
    }
}

/// Whether a request is exempt from the request timeout: a consume or the status of a job waits, a redrive runs at the requested rate, and a backup
/// waits for a checkpoint. The headers are already read and the body has its own timeout, so a slow sender cannot hold the
/// connection open.
pub(crate) fn is_long_running<B>(request: &Request<B>) -> bool {
    let path = request.uri().path();
    path.ends_with("/consume")
        || (request.method() == Method::GET && is_job(path))
        || (request.method() == Method::POST && (path.ends_with("/dlq") || path == "/v1/backups"))
}

fn is_job(path: &str) -> bool {
    let by_position = path.strip_prefix("/v1/topics/").and_then(|rest| rest.split_once('/'));
    path.starts_with("/v1/jobs/") || by_position.is_some_and(|(_, rest)| rest.starts_with("jobs/"))
}

/// Bounds a connection's read buffer. It leaves room for headers beyond the router's limit, so that the router reports those.
const BUFFER_BYTES_MAX: usize = 128 << 10;
