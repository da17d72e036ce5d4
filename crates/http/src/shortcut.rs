//! A short way to the routes that every job passes. It spares them the router's boxes, extensions and extractors, and runs the same
//! [checks](Intake::run) and handlers.

use std::sync::Arc;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, Request};
use axum::response::{IntoResponse as _, Response};

use crate::body::RawBody;
use crate::intake::{Context, Intake};
use crate::parameters::{Headers, Parameters, Segments};
use crate::peer::Peer;
use crate::response::RouteResult;
use crate::routes::queue::{ack, consume, produce, produce_batch, work, writes};

/// Serves the requests for which [`ShortRoute::of`] finds a route.
#[derive(Clone)]
pub struct Shortcut(pub(crate) Arc<Intake>);

/// A route that needs no router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortRoute {
    /// `POST /v1/topics/{topic}/produce`
    Produce,
    /// `POST /v1/topics/{topic}/produce/batch`
    ProduceBatch,
    /// `GET /v1/topics/{topic}/consume`
    Consume,
    /// `POST /v1/topics/{topic}/ack`
    Ack,
    /// `POST /v1/work`
    Work,
    /// `POST /v1/writes`
    Writes,
}

impl ShortRoute {
    /// The route of a request. Anything unusual, such as an escape in the topic's name, is left to the router.
    #[must_use]
    pub fn of(method: &Method, path: &str) -> Option<Self> {
        match (method, split_topic(path)) {
            (&Method::POST, Some((_, "produce"))) => Some(Self::Produce),
            (&Method::POST, Some((_, "produce/batch"))) => Some(Self::ProduceBatch),
            (&Method::GET, Some((_, "consume"))) => Some(Self::Consume),
            (&Method::POST, Some((_, "ack"))) => Some(Self::Ack),
            (&Method::POST, None) if path == Self::Work.template() => Some(Self::Work),
            (&Method::POST, None) if path == Self::Writes.template() => Some(Self::Writes),
            _ => None,
        }
    }

    /// Its path in the route table, on which its limits, inputs and metrics depend.
    const fn template(self) -> &'static str {
        match self {
            Self::Produce => "/v1/topics/{topic}/produce",
            Self::ProduceBatch => "/v1/topics/{topic}/produce/batch",
            Self::Consume => "/v1/topics/{topic}/consume",
            Self::Ack => "/v1/topics/{topic}/ack",
            Self::Work => "/v1/work",
            Self::Writes => "/v1/writes",
        }
    }

    async fn answer(self, node: Context, parts: Parts, body: RawBody) -> RouteResult {
        let Parts { method, uri, headers, .. } = parts;
        let topic = Segments(split_topic(uri.path()).map(|(topic, _)| topic.to_owned()).unwrap_or_default());
        let (parameters, headers) = (Parameters::new(uri), Headers(headers));

        // A connection keeps room for the largest of these futures, so only the smallest is not boxed.
        match self {
            Self::Produce => produce::answer(node, topic, parameters, body, headers).await,
            Self::ProduceBatch => Box::pin(produce_batch::answer(node, topic, body, headers)).await,
            Self::Consume => Box::pin(consume::answer(node, method, topic, parameters, headers)).await,
            Self::Ack => Box::pin(ack::answer(node, topic, parameters, body, headers)).await,
            Self::Work => Box::pin(work::work(node, body, headers)).await,
            Self::Writes => Box::pin(writes::answer(node, body, headers)).await,
        }
    }
}

impl Shortcut {
    /// Responds as the router would.
    pub fn respond(&self, route: ShortRoute, request: Request<Body>, peer: &Peer) -> impl Future<Output = Response> {
        self.0.run(request, peer, route.template(), move |parts, node, body| async move {
            let node = node.expect("only the health probes are not authenticated");
            route.answer(node, parts, body).await.into_response()
        })
    }
}

/// The plain name of the topic in a path, and the rest after it.
fn split_topic(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix("/v1/topics/")?.split_once('/').filter(|(topic, _)| !topic.is_empty() && !topic.contains('%'))
}
