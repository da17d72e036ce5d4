//! The connections of each listener.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The meters of one listener. Those of `default()` appear in no scrape.
#[derive(Debug, Default)]
pub struct ListenerMeters {
    pub(crate) open: Gauge,
    pub(crate) limit: Gauge,
    refused: Counter,
    refused_by_node: Counter,
}

/// The meters of all listeners, by name.
#[derive(Debug, Default)]
pub(super) struct Listeners {
    open: Family<Labels, Gauge>,
    limit: Family<Labels, Gauge>,
    refused: Family<Labels, Counter>,
}

type Labels = [(&'static str, &'static str); 1];

impl ListenerMeters {
    pub(crate) fn count_refused(&self) {
        self.refused.inc();
        self.refused_by_node.inc();
    }
}

impl Listeners {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let all = Self::default();
        registry.register("mortarmq_listener_connections", "Open connections", all.open.clone());
        registry.register("mortarmq_listener_connections_limit", "Connection limit in effect", all.limit.clone());
        registry.register(
            "mortarmq_listener_connections_refused",
            "Connections rejected at the limit",
            all.refused.clone(),
        );
        all
    }

    pub(super) fn meters(&self, name: &'static str, refused_by_node: Counter) -> ListenerMeters {
        let labels = [("listener", name)];
        ListenerMeters {
            open: self.open.get_or_create(&labels).clone(),
            limit: self.limit.get_or_create(&labels).clone(),
            refused: self.refused.get_or_create(&labels).clone(),
            refused_by_node,
        }
    }
}
