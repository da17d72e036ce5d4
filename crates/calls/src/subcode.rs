//! The encoding of a failure's subcode between nodes.

use mortarmq_wire::Subcode;
use serde::{Deserialize as _, Deserializer, Serialize, Serializer};

use crate::Failure;

#[expect(clippy::ref_option, clippy::trivially_copy_pass_by_ref, reason = "serde passes a field by reference")]
pub(crate) fn serialize<S: Serializer>(subcode: &Option<Subcode>, serializer: S) -> Result<S::Ok, S::Error> {
    subcode.map(Subcode::name).serialize(serializer)
}

/// Drops a subcode that only a later release knows.
pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Subcode>, D::Error> {
    Ok(Subcode::from_name(&String::deserialize(deserializer)?))
}

/// Serializes a result for a stream. The fields of a stream's items are positional, so a peer could not skip a subcode, and no
/// protocol that uses streams reports one.
pub(crate) fn omit<T: Serialize, S: Serializer>(result: &Result<T, Failure>, serializer: S) -> Result<S::Ok, S::Error> {
    result.as_ref().map_err(|failure| Failure { subcode: None, ..failure.clone() }).serialize(serializer)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use mortarmq_types::{ConnectionId, Position};
    use mortarmq_wire::{ErrorCode, Subcode};

    use crate::{CallReply, Failure, Item as _, Reply, StreamOutput, ToFollower};

    fn encoded(item: &ToFollower) -> BytesMut {
        let mut bytes = BytesMut::new();
        item.encode(&mut bytes);
        bytes
    }

    fn plain() -> Failure {
        Failure::new(ErrorCode::Backpressure, "full")
    }

    #[test]
    fn a_call_keeps_a_known_subcode_and_drops_another() {
        let decoded = |bytes: &[u8]| match ToFollower::decode(bytes) {
            Ok(ToFollower::Reply(_, reply)) => reply.result.unwrap_err(),
            other => panic!("{other:?}"),
        };
        let failure = plain().with_subcode(Subcode::DelayLimit);
        let reply = CallReply { position: Position::default(), is_stale: false, result: Err(failure.clone()) };

        let mut bytes = encoded(&ToFollower::Reply(1, reply));
        assert_eq!(decoded(&bytes), failure);

        *bytes.last_mut().unwrap() = b'?';
        assert_eq!(decoded(&bytes), plain());
    }

    #[test]
    fn a_stream_carries_no_subcode() {
        let position = Position::default();
        let items = |failure: Failure| {
            let replies = StreamOutput::Replies(vec![Reply { position, result: Err(failure.clone()) }]);
            let pull = StreamOutput::PullEnded { subscription: 1, position, result: Err(failure) };
            [replies, pull].map(|output| encoded(&ToFollower::Stream(ConnectionId::new(1), output)))
        };

        assert_eq!(items(plain().with_subcode(Subcode::DelayLimit)), items(plain()));
    }
}
