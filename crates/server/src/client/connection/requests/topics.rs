//! DECLARE and METADATA.

use mortarmq_node::{Failure, Request};
use mortarmq_service::access::audit::Audit;
use mortarmq_service::access::{Action, Rights};
use mortarmq_wire::ops::{Declare, Metadata};
use mortarmq_wire::{DecodeError, ErrorCode, Op};

use crate::client::connection::intake::failure_of;
use crate::client::connection::outstanding::LARGE_RESPONSE_BYTES;
use crate::client::connection::session::{Session, forbidden};

/// Handles DECLARE, which creates or deletes a topic.
pub(crate) fn declare(session: &mut Session, frame_bytes: usize, declare: &Declare<'_>) {
    let op = Op::Declare.number();
    let rights = session.permissions.as_ref().expect("only CONNECT is handled before authentication");
    let request = if declare.delete { deletion(rights, declare.topic) } else { creation(rights, declare) };

    match request {
        Ok(request) => {
            let audit = Audit::new(rights, if declare.delete { "delete topic" } else { "create topic" }, declare.topic);
            session.enqueue(op, frame_bytes, request);
            session.outstanding.note_audit(audit);
        }
        Err(failure) => session.refuse(op, frame_bytes, failure),
    }
}

fn creation(rights: &Rights, declare: &Declare<'_>) -> Result<Request, Failure> {
    if !rights.may(Action::Create, declare.topic) {
        return Err(forbidden(Action::Create, declare.topic));
    }

    let name = declare.topic.to_owned();
    let partitions = declare.partition_count;
    let options = options_text(declare.options)?;

    Ok(match rights.name() {
        Some(owner) => Request::DeclareOwned { name, partitions, options, owner: owner.to_owned() },
        None => Request::Declare { name, partitions, options },
    })
}

/// Apply compares the owner, because this node's catalog may lag, even behind the connection's own requests.
fn deletion(rights: &Rights, topic: &str) -> Result<Request, Failure> {
    let name = topic.to_owned();

    Ok(match rights.required_owner(topic)? {
        Some(owner) => Request::DeleteOwned { name, owner: owner.to_owned() },
        None => Request::Delete { name },
    })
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
