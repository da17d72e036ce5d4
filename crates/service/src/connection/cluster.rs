//! Lists and closes the connections of all nodes. A connection is in no log, so each node is asked, and no leader is needed.

use std::pin::Pin;

use futures_util::future::join_all;
use mortarmq_admin_api::{ConnectionPage, ConnectionView};
use mortarmq_calls::Failure;
use mortarmq_types::NodeId;
use mortarmq_wire::{ErrorCode, Outcome};
use serde_json::json;

use super::registry::{ConnectionKey, Registry, RegistryRequest};
use crate::access::audit::Audit;
use crate::access::login::Caller;
use crate::exchanges::Page;
use crate::queue::Queue;

/// The registries of the other nodes.
pub trait OtherRegistries: Send + Sync + 'static {
    /// The other nodes.
    fn nodes(&self) -> Vec<NodeId>;

    /// Sends a request to one of them. Returns `None` if it does not respond in time.
    fn ask<'a>(&'a self, node: NodeId, request: &'a RegistryRequest) -> RegistryResponse<'a>;
}

/// The response of another node's registry.
pub type RegistryResponse<'a> = Pin<Box<dyn Future<Output = Option<ConnectionPage>> + Send + 'a>>;

impl Queue {
    /// This node's connections.
    #[must_use]
    pub const fn registry(&self) -> &Registry {
        &self.registry
    }

    /// Includes the other nodes in every later request about connections.
    pub fn reach_registries(&self, others: impl OtherRegistries) {
        self.other_registries.get_or_init(|| Box::new(others));
    }

    /// The other nodes, each with whether it responds now.
    pub async fn other_nodes(&self) -> Vec<(NodeId, bool)> {
        let request = RegistryRequest::List { search: String::new(), from: ConnectionKey::default(), limit: 0 };
        let silent = self.ask_registries(None, &request).await.missing_nodes;
        let nodes = self.other_registries.get().into_iter().flat_map(|others| others.nodes());
        nodes.map(|node| (node, !silent.contains(&node.get()))).collect()
    }

    /// Lists the connections that contain a text. It needs the `admin` grant.
    ///
    /// # Errors
    /// `MALFORMED_PAYLOAD` for an invalid token, or a search that is too long.
    pub async fn list_connections(
        &self,
        caller: &Caller,
        search: String,
        page: Page,
    ) -> Result<ConnectionPage, Failure> {
        caller.require_admin()?;
        let from =
            if page.token.is_empty() { Some(ConnectionKey::default()) } else { ConnectionKey::parse(&page.token) };
        let from = from.ok_or_else(Page::invalid_token)?;
        if search.len() > SEARCH_BYTES_MAX {
            return Err(malformed(&format!("search has at most {SEARCH_BYTES_MAX} bytes")));
        }

        let limit = page.limit();
        let mut all = self.ask_registries(None, &RegistryRequest::List { search, from, limit: limit + 1 }).await;
        all.connections.sort_by_cached_key(|connection| ConnectionKey::parse(&connection.id));
        all.next_page_token = all.connections.get(limit).map(|next| next.id.clone()).unwrap_or_default();
        all.connections.truncate(limit);
        Ok(all)
    }

    /// Describes a connection, if it is open. It needs the `admin` grant.
    ///
    /// # Errors
    /// If the id is malformed, or its node does not respond.
    pub async fn describe_connection(&self, caller: &Caller, id: &str) -> Result<Option<ConnectionView>, Failure> {
        caller.require_admin()?;
        self.ask_about(id, RegistryRequest::Describe, Outcome::Refused).await
    }

    /// Closes a connection, and returns it if it was open. It needs the `admin` grant.
    ///
    /// # Errors
    /// As [`Self::describe_connection`].
    pub async fn close_connection(&self, caller: &Caller, id: &str) -> Result<Option<ConnectionView>, Failure> {
        caller.require_admin()?;
        let mut audit = Audit::new(&caller.rights, "close connection", id);

        let result = self.ask_about(id, RegistryRequest::Close, Outcome::Unknown).await;
        if let Ok(Some(ConnectionView { protocol, address, user, .. })) = &result {
            audit = audit.with(&json!({"protocol": protocol, "address": address, "user": user}));
        }
        audit.finish(&result, Option::is_some);
        result
    }

    async fn ask_about(
        &self,
        id: &str,
        request: fn(ConnectionKey) -> RegistryRequest,
        if_silent: Outcome,
    ) -> Result<Option<ConnectionView>, Failure> {
        let key = ConnectionKey::parse(id).ok_or_else(|| malformed("that is not the id of a connection"))?;

        let mut found = self.ask_registries(Some(key.node), &request(key)).await;
        if found.missing_nodes.is_empty() {
            return Ok(found.connections.pop());
        }
        let text = format!("node {} does not respond: it is down or cut off", key.node);
        Err(Failure { outcome: if_silent, ..Failure::new(ErrorCode::ReadOnlyDegraded, text) })
    }

    /// Combines the response of this node with those of all others, or of one.
    async fn ask_registries(&self, only: Option<u16>, request: &RegistryRequest) -> ConnectionPage {
        let mut all = self.registry.serve(request);
        let Some(others) = self.other_registries.get() else { return all };

        let nodes: Vec<_> =
            others.nodes().into_iter().filter(|node| only.is_none_or(|only| only == node.get())).collect();
        let pages = join_all(nodes.iter().map(|node| others.ask(*node, request))).await;
        for (node, page) in nodes.into_iter().zip(pages) {
            match page {
                Some(page) => {
                    all.connection_count += page.connection_count;
                    all.connections.extend(page.connections);
                }
                None => all.missing_nodes.push(node.get()),
            }
        }
        all
    }
}

fn malformed(text: &str) -> Failure {
    Failure::new(ErrorCode::MalformedPayload, text)
}

const SEARCH_BYTES_MAX: usize = 255;
