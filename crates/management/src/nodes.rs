//! The nodes of the cluster. Monitoring tools take a broker without them for one that is down.

use std::net::SocketAddr;

use mortarmq_service::Queue;
use serde_json::{Value, json};

/// The node that serves the API.
#[derive(Clone, Copy, Debug)]
pub struct Node {
    /// Its id in the cluster.
    pub id: u16,
    /// The address of its AMQP listener, if it has one.
    pub amqp: Option<SocketAddr>,
}

impl Node {
    pub(crate) fn name(self) -> String {
        name_of(self.id)
    }

    pub(crate) fn listeners(self) -> Value {
        let describe = |address: SocketAddr| json!({"node": self.name(), "protocol": "amqp", "port": address.port()});
        self.amqp.into_iter().map(describe).collect()
    }

    /// Describes this node and the others.
    pub(crate) async fn describe_all(self, queue: &Queue) -> Vec<Value> {
        let others = queue.other_nodes().await.into_iter().map(|(id, is_running)| (id.get(), is_running));
        let describe = |(id, is_running)| json!({"name": name_of(id), "type": "disc", "running": is_running});
        others.chain([(self.id, true)]).map(describe).collect()
    }
}

fn name_of(id: u16) -> String {
    format!("mortarmq@node{id}")
}
