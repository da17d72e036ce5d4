//! Opcodes, and which side may send each.

/// Declares each op with its opcode, name and documentation.
macro_rules! ops {
    ($($(#[$doc:meta])* $variant:ident = $number:literal, $name:literal;)+) => {
        /// A frame's opcode: the byte after its length prefix.
        ///
        /// # Source
        /// docs/reference/wire-protocol.md. Opcodes are never reused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        #[non_exhaustive]
        pub enum Op {
            $($(#[$doc])* $variant = $number,)+
        }

        impl Op {
            /// All ops, in numeric order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// Returns the op with this opcode, if any.
            #[inline]
            #[must_use]
            pub const fn from_number(number: u8) -> Option<Self> {
                match number {
                    $($number => Some(Self::$variant),)+
                    _ => None,
                }
            }

            /// The name used in messages, metrics and documentation.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

ops! {
    /// Opens a connection with a protocol version and an access token.
    Connect = 0x01, "CONNECT";
    /// Creates, looks up or deletes a topic.
    Declare = 0x02, "DECLARE";
    /// Publishes one record.
    Publish = 0x03, "PUB";
    /// Joins a consumer group.
    Subscribe = 0x04, "SUB";
    /// Acknowledges one delivery, or renews its lease.
    Ack = 0x05, "ACK";
    /// Negatively acknowledges one delivery.
    Nack = 0x06, "NACK";
    /// Keeps the connection alive.
    Ping = 0x07, "PING";
    /// An error response.
    Err = 0x08, "ERR";
    /// A success response.
    Ok = 0x09, "OK";
    /// Delivers one message.
    Message = 0x0A, "MSG";
    /// Fetches messages once.
    Pull = 0x0B, "PULL";
    /// Renews a consumer's session, or leaves the group.
    Heartbeat = 0x0C, "HEARTBEAT";
    /// Notifies a consumer that a partition was assigned or revoked.
    Notice = 0x0D, "NOTICE";
    /// Acknowledges a NOTICE.
    ControlAck = 0x0E, "CONTROL_ACK";
    /// Sets or increases a subscription's credit window.
    Credit = 0x0F, "CREDIT";
    /// Publishes several records atomically.
    PublishBatch = 0x10, "PUB_BATCH";
    /// Settles several deliveries.
    Settle = 0x11, "SETTLE";
    /// Lists nodes and topics.
    Metadata = 0x12, "METADATA";
    /// Acks and publishes atomically.
    Transaction = 0x13, "TXN";
}

impl Op {
    /// The number on the wire.
    #[inline]
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Whether the op is allowed before CONNECT succeeds. Other requests fail with `NOT_AUTHENTICATED`.
    #[must_use]
    pub const fn allowed_before_connect(self) -> bool {
        matches!(self, Self::Connect | Self::Ping | Self::Err)
    }
}

impl std::fmt::Display for Op {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::Op;

    #[test]
    fn every_op_is_found_by_its_number_and_no_number_is_taken_twice() {
        for op in Op::ALL {
            assert_eq!(Op::from_number(op.number()), Some(*op));
        }
        let known = (0..=u8::MAX).filter(|number| Op::from_number(*number).is_some()).count();
        assert_eq!(known, Op::ALL.len());
        assert_eq!(Op::from_number(0x00), None);
        assert!((0x80..=0xFF).all(|number| Op::from_number(number).is_none()));
    }

    #[test]
    fn only_connect_ping_and_err_are_taken_before_connect() {
        let early: Vec<&str> = Op::ALL.iter().filter(|op| op.allowed_before_connect()).map(|op| op.name()).collect();
        assert_eq!(early, ["CONNECT", "PING", "ERR"]);
    }
}
