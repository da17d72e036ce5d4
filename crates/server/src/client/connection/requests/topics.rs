//! DECLARE and METADATA.

use mortarmq_node::{Failure, Request};
use mortarmq_service::access::Action;
use mortarmq_wire::ops::{Declare, Metadata};
use mortarmq_wire::{DecodeError, ErrorCode, Op};

use crate::client::connection::intake::failure_of;
use crate::client::connection::outstanding::LARGE_RESPONSE_BYTES;
use crate::client::connection::session::Session;

/// Handles DECLARE, which creates or deletes a topic.
pub(crate) fn declare(session: &mut Session, frame_bytes: usize, declare: &Declare<'_>) {
    let op = Op::Declare.number();
    let name = declare.topic.to_owned();
    let action = if declare.delete { Action::Admin } else { Action::Create };
    if let Err(failure) = session.check(action, &name) {
        return session.refuse(op, frame_bytes, failure);
    }
    if declare.delete {
        return session.enqueue(op, frame_bytes, Request::Delete { name });
    }
    match options_text(declare.options) {
        Ok(options) => {
            session.enqueue(op, frame_bytes, Request::Declare { name, partitions: declare.partition_count, options });
        }
        Err(failure) => session.refuse(op, frame_bytes, failure),
    }
}

/// METADATA.
pub(crate) fn metadata(session: &mut Session, frame_bytes: usize, metadata: &Metadata<'_>) {
    if metadata.topics.len() > NAMES_MAX {
        let text = format!("METADATA accepts at most {NAMES_MAX} names; send fewer, or none to get all topics");
        return session.refuse(Op::Metadata.number(), frame_bytes, Failure::new(ErrorCode::TooLarge, text));
    }
    // Invalid UTF-8 becomes a name that matches no topic. Dropping it could turn a request for one topic into a request
    // for all.
    let names = metadata.topics.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect();
    // With thousands of topics the response can be 100,000 times the size of the request, so allow only one at a time
    // per connection.
    session.enqueue(Op::Metadata.number(), frame_bytes + LARGE_RESPONSE_BYTES, Request::Metadata { names });
}

/// Checks the size and encoding of the JSON options. The node parses them.
pub(super) fn options_text(options: &[u8]) -> Result<String, Failure> {
    if options.len() > OPTIONS_MAX_BYTES {
        let (limit, found) = (OPTIONS_MAX_BYTES, options.len());
        return Err(failure_of(&DecodeError::TooLarge { field: "options size in bytes", limit, found }));
    }
    let text = std::str::from_utf8(options).map_err(|_| failure_of(&DecodeError::NotText { field: "options" }))?;
    Ok(text.to_owned())
}

/// Limits parsing work on the shard loop. All settings plus the held deliveries of a resume fit easily.
const OPTIONS_MAX_BYTES: usize = 256 << 10;
/// The shard loop looks up every name, so this limit keeps one request from stalling it.
const NAMES_MAX: usize = 1024;
