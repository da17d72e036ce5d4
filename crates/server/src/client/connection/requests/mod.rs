//! Translates each op into a node request, one file per group of ops. Any decision that the node can make is left to the node.

pub(crate) mod consume;
pub(crate) mod publish;
pub(crate) mod settle;
pub(crate) mod topics;

use mortarmq_node::{Failure, Request};
use mortarmq_types::TopicIncarnation;
use mortarmq_wire::ops::Connect;
use mortarmq_wire::{ErrorCode, Op};

use super::session::{Session, Stage};

/// Handles CONNECT. Without configured credentials any token is accepted. A ping to the node keeps the response in
/// order.
pub(crate) fn connect(session: &mut Session, frame_bytes: usize, connect: &Connect<'_>) {
    let op = Op::Connect.number();
    if session.stage != Stage::BeforeConnect {
        let text = "CONNECT is allowed only once per connection; open a new connection";
        return session.refuse(op, frame_bytes, Failure::new(ErrorCode::MalformedPayload, text));
    }
    let client_name = connect.client_name.escape_ascii();
    let Some(rights) = session.queue.access().rights_of(connect.token) else {
        tracing::warn!(%client_name, "client rejected: unknown token");
        session.stage = Stage::Rejected;
        return;
    };
    tracing::debug!(%client_name, token = rights.name().unwrap_or_default(), "client connected");
    session.permissions = Some(rights);
    session.stage = Stage::Open;
    session.enqueue(op, frame_bytes, Request::Ping);
}

/// Resolves a topic handle.
fn topic_of(session: &Session, handle: u16) -> Result<TopicIncarnation, Failure> {
    session.handles.topic(handle).ok_or_else(|| {
        let text = format!(
            "topic_id {handle} is unknown on this connection; look it up with METADATA, or create the topic: \
             mortarmq topics create NAME"
        );
        Failure::new(ErrorCode::UnknownTopic, text)
    })
}
