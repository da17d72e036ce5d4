//! The routes, and the objects that each selects.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use axum::{Json, Router};
use mortarmq_amqp::Vhost;
use mortarmq_calls::queries;
use mortarmq_service::{Caller, Queue};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::error::Error;
use crate::exchanges;
use crate::list::Selection;
use crate::nodes::Node;
use crate::queues::{self, Totals};
use crate::rates::Rates;

struct Api {
    queue: Arc<Queue>,
    node: Node,
    rates: Rates,
    /// Bounds the memory and the threads that lists of many thousand objects take.
    lists: Arc<Semaphore>,
}

/// An authenticated request.
struct Context {
    api: Arc<Api>,
    caller: Caller,
    selection: Selection,
}

/// Builds the API on top of the queue service.
pub fn router(queue: Arc<Queue>, node: Node) -> Router {
    let api = Api { queue, node, rates: Rates::default(), lists: Arc::new(Semaphore::new(LISTS_MAX)) };
    Router::new().fallback(answer).with_state(Arc::new(api))
}

async fn answer(State(api): State<Arc<Api>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let mut response = route(api, &parts).await.into_response();

    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    mortarmq_http::finish_response(&mut response, &body);
    response
}

async fn route(api: Arc<Api>, parts: &Parts) -> Result<Response, Error> {
    let caller = mortarmq_http::login(&api.queue, &parts.headers, mortarmq_http::Peer::of(&parts.extensions)).await?;

    let path = parts.uri.path().strip_prefix("/api/").unwrap_or_default().trim_end_matches('/');
    let segments: Vec<_> = path.split('/').map(|segment| percent_decode_str(segment).decode_utf8_lossy()).collect();
    let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        return Err(Error::unsupported(StatusCode::METHOD_NOT_ALLOWED, segments[0]));
    }

    let request = Context { api, caller, selection: Selection::parse(parts.uri.query().unwrap_or_default())? };
    match segments[..] {
        ["overview"] => request.overview().await,
        ["nodes"] => request.nodes().await,
        ["nodes", name] => Ok(request.one(request.node(name).await?)),
        // Telegraf asks for this of every node, and none of its fields has a value here.
        ["nodes", name, "memory"] => request.node(name).await.map(|_| request.one(json!({}))),
        ["vhosts"] => request.vhosts(None).await,
        ["vhosts", vhost] => request.vhosts(Some(request.vhost(vhost)?)).await,
        ["queues"] => request.queues(None).await,
        ["queues", vhost] => request.queues(Some(request.vhost(vhost)?)).await,
        ["queues", vhost, name] => request.queue(&request.vhost(vhost)?, name).await,
        ["queues", vhost, name, "bindings"] => request.queue_bindings(&request.vhost(vhost)?, name).await,
        ["exchanges"] => request.exchanges(None).await,
        ["exchanges", vhost] => request.exchanges(Some(request.vhost(vhost)?)).await,
        ["exchanges", vhost, name] => request.exchange(request.vhost(vhost)?, name).await,
        ["bindings"] => request.bindings(None).await,
        ["bindings", vhost] => request.bindings(Some(request.vhost(vhost)?)).await,
        _ => Err(Error::unsupported(StatusCode::NOT_FOUND, segments[0])),
    }
}

impl Context {
    async fn overview(&self) -> Result<Response, Error> {
        let queues = self.counted_queues(None).await?;
        let visible = self.api.queue.visible_exchanges(&self.caller).await?;
        let exchanges = exchanges::all(&visible, &self.api.queue.catalog(), &self.caller, None).len();

        let totals: Totals = queues.iter().map(|queue| Totals::of(queue, &self.api.rates)).sum();
        Ok(self.one(json!({
            "product_name": "MortarMQ",
            "product_version": env!("CARGO_PKG_VERSION"),
            "node": self.api.node.name(),
            "listeners": self.api.node.listeners(),
            "message_stats": totals.message_stats(),
            "queue_totals": totals.messages(),
            "object_totals": {"queues": queues.len(), "exchanges": exchanges, "consumers": totals.consumers},
        })))
    }

    async fn nodes(&self) -> Result<Response, Error> {
        let nodes = self.api.node.describe_all(&self.api.queue).await;
        self.list(move |_| nodes).await
    }

    async fn node(&self, name: &str) -> Result<Value, Error> {
        let nodes = self.api.node.describe_all(&self.api.queue).await;
        nodes.into_iter().find(|node| node["name"] == name).ok_or_else(Error::not_found)
    }

    /// Lists the vhosts that have an object, or describes one, which need not.
    async fn vhosts(&self, only: Option<Vhost>) -> Result<Response, Error> {
        let queues = self.counted_queues(None).await?;
        let visible = self.api.queue.visible_exchanges(&self.caller).await?;

        let in_use = exchanges::vhosts(&visible, &self.api.queue.catalog(), &self.caller);
        let mut totals: BTreeMap<_, _> = in_use.into_keys().map(|name| (name, Totals::default())).collect();
        for queue in &queues {
            *totals.entry(Vhost::of(&queue.topic).to_string()).or_default() += Totals::of(queue, &self.api.rates);
        }

        let describe = |(name, totals): (String, Totals)| {
            let mut row = totals.messages();
            row["name"] = name.into();
            row["message_stats"] = totals.message_stats();
            row
        };
        match only.map(|vhost| vhost.to_string()) {
            Some(name) => Ok(self.one(describe((name.clone(), totals.remove(&name).unwrap_or_default())))),
            None => self.list(move |_| totals.into_iter().map(describe).collect()).await,
        }
    }

    async fn queues(&self, vhost: Option<Vhost>) -> Result<Response, Error> {
        let mut queues = self.counted_queues(None).await?;
        queues.retain(|queue| exchanges::is_in(vhost.as_ref(), &queue.topic));
        let catalog = self.api.queue.current_catalog().await?;

        self.list(move |api| queues.iter().filter_map(|queue| queues::describe(queue, &catalog, &api.rates)).collect())
            .await
    }

    async fn queue(&self, vhost: &Vhost, name: &str) -> Result<Response, Error> {
        let stored = vhost.qualify(name);
        let queue = self.counted_queues(Some(stored.clone())).await?.pop().ok_or_else(Error::not_found)?;
        self.api.queue.listing(&stored).await?;

        Ok(self.one(queues::describe(&queue, &self.api.queue.catalog(), &self.api.rates).ok_or_else(Error::not_found)?))
    }

    async fn queue_bindings(&self, vhost: &Vhost, name: &str) -> Result<Response, Error> {
        let stored = vhost.qualify(name);
        self.caller.require_visible(&stored)?;
        let visible = self.api.queue.visible_exchanges(&self.caller).await?;
        self.api.queue.listing(&stored).await?;

        self.list(move |api| exchanges::bindings_to(&visible, &api.queue.catalog(), &stored)).await
    }

    async fn exchanges(&self, vhost: Option<Vhost>) -> Result<Response, Error> {
        let (visible, caller) = (self.api.queue.visible_exchanges(&self.caller).await?, self.caller.clone());
        self.list(move |api| exchanges::all(&visible, &api.queue.catalog(), &caller, vhost)).await
    }

    async fn exchange(&self, vhost: Vhost, name: &str) -> Result<Response, Error> {
        let name = if name == "amq.default" { "" } else { name };
        let visible = self.api.queue.visible_exchanges(&self.caller).await?;

        let mut all = exchanges::all(&visible, &self.api.queue.catalog(), &self.caller, Some(vhost)).into_iter();
        Ok(self.one(all.find(|exchange| exchange["name"] == name).ok_or_else(Error::not_found)?))
    }

    async fn bindings(&self, vhost: Option<Vhost>) -> Result<Response, Error> {
        let (visible, caller) = (self.api.queue.visible_exchanges(&self.caller).await?, self.caller.clone());
        self.list(move |api| exchanges::bindings(&visible, &api.queue.catalog(), &caller, vhost.as_ref())).await
    }

    fn vhost(&self, name: &str) -> Result<Vhost, Error> {
        let vhost = Vhost::new(name).map_err(|_| Error::not_found())?;
        if !vhost.is_open_to(&self.caller.rights) {
            return Err(Error::new(StatusCode::FORBIDDEN, "not_authorized", "the user has no grant in this vhost"));
        }
        Ok(vhost)
    }

    /// The counters of the caller's queues, or of one. An autoscaler must not act on outdated ones.
    async fn counted_queues(&self, topic: Option<String>) -> Result<Vec<mortarmq_admin_api::TopicStats>, Error> {
        let reply = self.api.queue.query(&self.caller, queries::Stats { topic }).await;
        if reply.is_stale {
            return Err(Error::unavailable("no majority of the nodes is reachable: retry"));
        }
        Ok(reply.result?.topics.into_iter().filter(|topic| queues::is_queue(&topic.topic)).collect())
    }

    fn one(&self, object: Value) -> Response {
        Json(self.selection.columns_of(object)).into_response()
    }

    /// Builds a list on another thread, because it may be long.
    async fn list(&self, rows: impl FnOnce(&Api) -> Vec<Value> + Send + 'static) -> Result<Response, Error> {
        let (api, selection) = (Arc::clone(&self.api), self.selection.clone());
        let permit = Arc::clone(&api.lists).acquire_owned().await;

        let build = move || {
            let _permit = permit;
            Ok(Json(selection.apply(rows(&api))?).into_response())
        };
        tokio::task::spawn_blocking(build).await.unwrap_or_else(|_| Err(Error::unavailable("the node is stopping")))
    }
}

const LISTS_MAX: usize = 2;
