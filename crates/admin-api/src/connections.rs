//! `/v1/connections`: the open connections of every node.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One page of the connections that match a search, ordered by node and age.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ConnectionPage {
    /// The number of matching connections, on all pages.
    pub connection_count: u64,
    /// The connections, without their channels and consumers.
    pub connections: Vec<ConnectionView>,
    /// The `page_token` of the next page; empty after the last.
    pub next_page_token: String,
    /// The nodes that did not respond, and whose connections are left out. Absent if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_nodes: Vec<u16>,
}

/// One connection. Its details can be half a second old.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ConnectionView {
    /// An id that no other connection gets.
    pub id: String,
    /// The node that it ends at.
    pub node: u16,
    /// `wire`, `websocket`, `http`, `sqs` or `amqp`.
    pub protocol: String,
    /// The IP address and port of the client, or of its proxy.
    pub address: String,
    /// The name of its credential; empty without one. With HTTP and SQS, that of its first authenticated request.
    pub user: String,
    /// The name that the client gives itself.
    pub client: String,
    /// The vhost of an AMQP connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    /// When it was accepted, in milliseconds since 1970.
    pub connected_at_ms: u64,
    /// The number of its AMQP channels.
    pub channel_count: u64,
    /// The number of its consumers.
    pub consumer_count: u64,
    /// The channels. Absent in a list, or if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub channels: Vec<ChannelView>,
    /// The consumers. Absent in a list, or if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consumers: Vec<ConsumerView>,
}

/// One channel of an AMQP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ChannelView {
    /// Its number.
    pub number: u16,
    /// The deliveries that the client has yet to settle.
    pub unacked: u64,
    /// Whether its publishes are confirmed.
    pub confirms: bool,
    /// Whether it uses transactions.
    pub transactional: bool,
}

/// One subscription of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct ConsumerView {
    /// The topic.
    pub topic: String,
    /// The group.
    pub group: String,
    /// The member id, as 16 hex digits.
    pub member: String,
    /// Its AMQP channel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<u16>,
    /// Its AMQP consumer tag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// Its AMQP prefetch limit; 0 for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefetch: Option<u16>,
    /// Its AMQP priority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
}
