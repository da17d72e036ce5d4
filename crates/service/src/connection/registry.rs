//! The open connections of one node, which its operators can list and close.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use mortarmq_admin_api::{ConnectionPage, ConnectionView};
use mortarmq_shard::names::unqualified;
use mortarmq_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::queue::lock;

/// The connections of a node. Clones share them.
#[derive(Clone, Default)]
pub struct Registry {
    open: Arc<Mutex<BTreeMap<ConnectionKey, Arc<Entry>>>>,
    last_number: Arc<AtomicU64>,
}

/// Lists a connection until its last clone is dropped.
#[derive(Clone)]
pub struct Registration(Arc<Listed>);

/// A request to one node's registry.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum RegistryRequest {
    /// Counts the connections that contain a text, and lists those from `from` on.
    List { search: String, from: ConnectionKey, limit: usize },
    /// Returns one connection with its details.
    Describe(ConnectionKey),
    /// Also closes it.
    Close(ConnectionKey),
}

/// Identifies a connection in the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct ConnectionKey {
    pub(crate) node: u16,
    /// At least the microseconds since 1970 at its start, so that an id from before a restart names no other connection.
    number: u64,
}

struct Listed {
    registry: Registry,
    key: ConnectionKey,
    entry: Arc<Entry>,
}

#[derive(Default)]
struct Entry {
    view: Mutex<ConnectionView>,
    is_identified: AtomicBool,
    close: Notify,
}

impl Registry {
    /// Lists a connection that has just been accepted.
    #[must_use]
    pub fn register(&self, node: NodeId, protocol: &str, address: SocketAddr) -> Registration {
        let now_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
        self.last_number.fetch_max(now_us, Ordering::Relaxed);
        let key = ConnectionKey { node: node.get(), number: self.last_number.fetch_add(1, Ordering::Relaxed) };

        let view = ConnectionView {
            id: key.to_string(),
            node: key.node,
            protocol: protocol.to_owned(),
            address: SocketAddr::new(address.ip().to_canonical(), address.port()).to_string(),
            connected_at_ms: now_us / 1000,
            ..ConnectionView::default()
        };
        let entry = Arc::new(Entry { view: Mutex::new(view), ..Entry::default() });
        lock(&self.open).insert(key, Arc::clone(&entry));
        Registration(Arc::new(Listed { registry: self.clone(), key, entry }))
    }

    /// Answers a request of this node or another. The asking node has checked its caller's grant.
    #[must_use]
    pub fn serve(&self, request: &RegistryRequest) -> ConnectionPage {
        let found = match request {
            RegistryRequest::List { search, from, limit } => return self.list(&search.to_lowercase(), *from, *limit),
            RegistryRequest::Describe(key) => lock(&self.open).get(key).cloned(),
            RegistryRequest::Close(key) => lock(&self.open).remove(key).inspect(|entry| entry.close.notify_one()),
        };

        let connections = found.iter().map(|entry| lock(&entry.view).clone()).collect();
        ConnectionPage { connections, ..ConnectionPage::default() }
    }

    fn list(&self, search: &str, from: ConnectionKey, limit: usize) -> ConnectionPage {
        // The search must not keep connections from opening and closing.
        let all = lock(&self.open).clone();

        let mut page = ConnectionPage::default();
        for (key, entry) in all {
            let mut view = lock(&entry.view);
            if search.is_empty() || contains(&view, search) {
                page.connection_count += 1;
                page.connections.extend((key >= from && page.connections.len() < limit).then(|| row_of(&mut view)));
            }
        }
        page
    }
}

impl Registration {
    /// Sets the user and the client's name, unless they are known.
    pub fn identify<Name: AsRef<[u8]>>(&self, user: Option<&str>, client: impl FnOnce() -> Name) {
        let entry = &self.0.entry;
        if !entry.is_identified.swap(true, Ordering::Relaxed) {
            let client = client();
            let client = &client.as_ref()[..client.as_ref().len().min(CLIENT_BYTES_MAX)];
            self.update(|view| {
                view.user = user.unwrap_or_default().to_owned();
                view.client = String::from_utf8_lossy(client).into_owned();
            });
        }
    }

    /// Changes the connection's details.
    pub fn update(&self, change: impl FnOnce(&mut ConnectionView)) {
        let mut view = lock(&self.0.entry.view);
        change(&mut view);
        (view.channel_count, view.consumer_count) = (view.channels.len() as u64, view.consumers.len() as u64);
    }

    /// Completes when an operator closes the connection.
    pub fn close_requested(&self) -> impl Future<Output = ()> + Send + use<> {
        let entry = Arc::clone(&self.0.entry);
        async move { entry.close.notified().await }
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        lock(&self.registry.open).remove(&self.key);
    }
}

impl ConnectionKey {
    pub(crate) fn parse(id: &str) -> Option<Self> {
        let (node, number) = id.split_once('-')?;
        Some(Self { node: node.parse().ok()?, number: u64::from_str_radix(number, 16).ok()? })
    }
}

impl std::fmt::Display for ConnectionKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}-{:x}", self.node, self.number)
    }
}

/// Whether a connection has a text in lower case. A topic's name counts as it is stored, and as an AMQP client wrote it.
fn contains(view: &ConnectionView, search: &str) -> bool {
    let has = |text: &str| text.to_lowercase().contains(search);
    let has_name =
        |topic: &str| has(topic) || unqualified(topic).is_some_and(|name| has(&String::from_utf8_lossy(&name)));

    [&view.id, &view.protocol, &view.address, &view.user, &view.client].into_iter().chain(&view.vhost).any(|it| has(it))
        || view.consumers.iter().any(|consumer| has_name(&consumer.topic) || consumer.member.contains(search))
}

/// Copies a view without its channels and consumers, which may be thousands.
fn row_of(view: &mut ConnectionView) -> ConnectionView {
    let details = (std::mem::take(&mut view.channels), std::mem::take(&mut view.consumers));
    let row = view.clone();
    (view.channels, view.consumers) = details;
    row
}

const CLIENT_BYTES_MAX: usize = 128;
