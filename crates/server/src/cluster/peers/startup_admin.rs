//! Temporary admin listener used while a node waits to join its cluster. It reports that the node is live but not ready, and why.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use axum::extract::State;
use axum::http::header::{CONNECTION, HeaderValue};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use mortarmq_node::{ErrorCode, Failure};
use mortarmq_transport::Acceptor;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::admin::listener::AdminListener;
use crate::listener::{Listener, ListenerKind};
use crate::metrics::ListenerMeters;
use crate::server::StartError;

/// The latest reason why the node is waiting to join its cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct WaitReason(Arc<Mutex<String>>);

impl WaitReason {
    pub(crate) fn set(&self, why: &str) {
        why.clone_into(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn text(&self) -> String {
        let text = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if text.is_empty() { "the node is starting".to_owned() } else { text }
    }
}

/// The admin listener used until the node has joined its cluster.
pub(crate) struct StartupAdmin {
    task: JoinHandle<()>,
}

impl StartupAdmin {
    /// Listens on the admin API's address while the node starts.
    pub(crate) fn open(
        runtime: &Handle,
        address: SocketAddr,
        acceptor: Option<Acceptor>,
        why: WaitReason,
    ) -> Result<Self, StartError> {
        let failed = |source| StartError::Bind { key: "listen_admin", address, source };
        let listener = runtime.block_on(TcpListener::bind(address)).map_err(failed)?;
        if let Ok(bound) = listener.local_addr() {
            tracing::debug!(admin = %bound, "startup admin listener is up");
        }
        let router = Router::new().route("/healthz", get(liveness)).fallback(refuse).with_state(why);
        let listener =
            Listener::new(listener, ListenerKind::Admin, acceptor, CONNECTIONS_MAX, ListenerMeters::default());
        let task = runtime.spawn(async move {
            if let Err(error) = axum::serve(AdminListener::new(listener), router).await {
                tracing::error!(%error, "startup admin listener failed");
            }
        });
        Ok(Self { task })
    }

    /// Stops the listener and frees its address.
    pub(crate) fn close(self, runtime: &Handle) {
        self.task.abort();
        // Wait for the task to drop its socket.
        let _ = runtime.block_on(self.task);
    }
}

async fn liveness() -> Response {
    closing((axum::http::StatusCode::OK, axum::Json(serde_json::json!({"status": "ok"}))).into_response())
}

async fn refuse(State(why): State<WaitReason>) -> Response {
    closing(mortarmq_http::refused(Failure::new(ErrorCode::ReadOnlyDegraded, why.text())))
}

/// Adds `Connection: close`, so that no connection outlives this listener.
fn closing(mut response: Response) -> Response {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// The connection limit, which is enough for clients that poll.
const CONNECTIONS_MAX: u32 = 16;
