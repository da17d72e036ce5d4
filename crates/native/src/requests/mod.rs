//! Translates each op into a request of the pipeline.

pub(crate) mod consume;
pub(crate) mod publish;
pub(crate) mod settle;

use mortarmq_calls::Failure;
use mortarmq_types::TopicIncarnation;
use mortarmq_wire::ops::{Connect, Metadata};
use mortarmq_wire::{ErrorCode, Op};

use crate::session::{Session, Stage};

/// Handles CONNECT. A ping keeps the response in order.
pub(crate) fn connect(session: &mut Session, connect: &Connect<'_>) -> Result<(), Failure> {
    if session.stage != Stage::BeforeConnect {
        let text = "CONNECT is allowed only once per connection; open a new connection";
        return Err(Failure::new(ErrorCode::MalformedPayload, text));
    }

    let client_name = connect.client_name.escape_ascii();
    let Some(caller) = session.pipeline.login(connect.token) else {
        tracing::warn!(%client_name, "client rejected: unknown token");
        session.stage = Stage::Rejected;
        return Ok(());
    };
    tracing::debug!(%client_name, token = caller.rights.name().unwrap_or_default(), "client connected");
    session.registration.identify(caller.rights.name(), || connect.client_name);

    session.stage = Stage::Open;
    session.wants_job_ids = connect.wants_job_ids;
    session.pipeline.ping();
    session.outstanding.push(Op::Connect.number(), 0);
    Ok(())
}

/// Handles METADATA. Invalid UTF-8 becomes a name that matches no topic: dropping it could turn a request for one topic into a
/// request for all.
pub(crate) fn metadata(session: &mut Session, metadata: &Metadata<'_>) -> Result<(), Failure> {
    session.pipeline.lookup(metadata.topics.iter().map(|name| String::from_utf8_lossy(name).into_owned()))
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
