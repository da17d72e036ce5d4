//! The error code registry: one row per code, from which ERR frames, `explain` output and the documentation are generated.
//!
//! The registry is append-only: a code never changes meaning, and a retired code is never reused.

/// Whether a failed request may have taken effect (guarantee P2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Outcome {
    /// Nothing was stored or changed, and nothing will be.
    Refused = 0,
    /// The request may have taken effect. Retry a publish with the same sequence number to avoid a duplicate.
    Unknown = 1,
}

impl Outcome {
    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Returns the outcome with this number, if any.
    #[must_use]
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::Refused),
            1 => Some(Self::Unknown),
            _ => None,
        }
    }

    /// The name used in text and JSON.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Unknown => "unknown",
        }
    }
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.pad(self.word())
    }
}

/// The intended audience of an error code. See also [`ErrorCode::is_reserved`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    /// Intended for clients.
    Client,
    /// Intended for other nodes and operators; never sent to clients.
    Peer,
    /// No longer sent. Kept so that its number is never reused.
    Retired,
}

/// Whether the connection closes after an ERR. An enum keeps the registry's rows readable.
enum Connection {
    Closes,
    StaysOpen,
}

/// Whether the same request can succeed later.
enum Retry {
    RetryHelps,
    RetryIsVain,
}

/// Declares every code with its row.
macro_rules! registry {
    ($($variant:ident = $number:literal
        [$connection:ident, $outcome:ident, $retry:ident, $standing:ident] $name:ident: $meaning:literal, $remedy:literal;)+
    ) => {
        /// An error code. An ERR frame contains its number.
        ///
        /// # Source
        /// This registry is the source of docs/reference/errors.md.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        #[non_exhaustive]
        pub enum ErrorCode {
            $(#[doc = concat!("`", stringify!($name), "`: ", $meaning, ".")] $variant = $number,)+
        }

        impl ErrorCode {
            /// All codes, in numeric order.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// Returns the code with this number, if any.
            #[must_use]
            pub const fn from_number(number: u16) -> Option<Self> {
                match number {
                    $($number => Some(Self::$variant),)+
                    _ => None,
                }
            }

            /// Returns the code with this name, ignoring case.
            #[must_use]
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|code| code.name().eq_ignore_ascii_case(name))
            }

            /// The name used in messages, metrics and JSON.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => stringify!($name),)+
                }
            }

            /// A short description of the error.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self {
                    $(Self::$variant => $meaning,)+
                }
            }

            /// The recommended action.
            #[must_use]
            pub const fn remedy(self) -> &'static str {
                match self {
                    $(Self::$variant => $remedy,)+
                }
            }

            /// The default outcome. The outcome in a response takes precedence: an error sent after a command was
            /// proposed, but before its result is known, is [`Outcome::Unknown`] regardless of its code (failure rule
            /// 6).
            #[must_use]
            pub const fn outcome(self) -> Outcome {
                match self {
                    $(Self::$variant => Outcome::$outcome,)+
                }
            }

            /// Whether the server closes the connection after sending this code.
            #[must_use]
            pub const fn closes(self) -> bool {
                match self {
                    $(Self::$variant => matches!(Connection::$connection, Connection::Closes),)+
                }
            }

            /// Whether the same request can succeed if it is retried later.
            #[must_use]
            pub const fn retry_helps(self) -> bool {
                match self {
                    $(Self::$variant => matches!(Retry::$retry, Retry::RetryHelps),)+
                }
            }

            /// The intended audience of the code.
            #[must_use]
            pub const fn standing(self) -> Standing {
                match self {
                    $(Self::$variant => Standing::$standing,)+
                }
            }
        }
    };
}

registry! {
    BadLength = 0x0001
        [Closes, Refused, RetryIsVain, Client] BAD_LENGTH:
        "the frame length is 0 or above the limit",
        "check the port, and that both sides agree on TLS";
    UnknownOp = 0x0002
        [Closes, Refused, RetryIsVain, Client] UNKNOWN_OP:
        "the operation is unknown, unimplemented, or only sent by servers",
        "check the client and broker versions";
    MalformedPayload = 0x0003
        [Closes, Refused, RetryIsVain, Client] MALFORMED_PAYLOAD:
        "a field is missing or invalid, or a flag is unknown",
        "correct the request";
    UnsupportedVersion = 0x0004
        [Closes, Refused, RetryIsVain, Client] UNSUPPORTED_VERSION:
        "the broker does not support the requested wire version",
        "use a client and a broker with the same wire version";
    NotAuthenticated = 0x0005
        [Closes, Refused, RetryIsVain, Client] NOT_AUTHENTICATED:
        "a request arrived before CONNECT succeeded, or an HTTP request has no valid token",
        "send CONNECT first; over HTTP, send a valid token";
    AuthFailed = 0x0006
        [Closes, Refused, RetryIsVain, Client] AUTH_FAILED:
        "the token was rejected",
        "check the token";
    AuthTimeout = 0x0007
        [Closes, Refused, RetryHelps, Client] AUTH_TIMEOUT:
        "no CONNECT arrived within 5 s",
        "reconnect and send CONNECT immediately";
    UnknownTopic = 0x0008
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_TOPIC:
        "the topic does not exist or was deleted",
        "check the name, or create the topic";
    UnknownPartition = 0x0009
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_PARTITION:
        "the topic has no such partition",
        "check the topic's partition count";
    Internal = 0x000a
        [StaysOpen, Unknown, RetryHelps, Client] INTERNAL:
        "the broker encountered an internal error",
        "retry (a publish with the same sequence number); report the error and its diagnostic id";
    InvalidTopic = 0x000b
        [StaysOpen, Refused, RetryIsVain, Client] INVALID_TOPIC:
        "a topic or group name, or a setting, is invalid",
        "correct the name or setting";
    Forbidden = 0x000c
        [StaysOpen, Refused, RetryIsVain, Client] FORBIDDEN:
        "the token does not permit the operation",
        "use a token with the required grant";
    TooLarge = 0x000d
        [StaysOpen, Refused, RetryIsVain, Client] TOO_LARGE:
        "the message or request exceeds a size limit",
        "reduce its size";
    SchemaRefused = 0x000e
        [StaysOpen, Refused, RetryIsVain, Client] SCHEMA_REFUSED:
        "the message does not match the topic's schema, or a schema is invalid or incompatible",
        "correct the message or the schema";
    UpgradeRequired = 0x000f
        [StaysOpen, Refused, RetryHelps, Client] UPGRADE_REQUIRED:
        "the request needs a feature that some nodes of the cluster lack",
        "finish upgrading every node";
    SeqGap = 0x0010
        [StaysOpen, Refused, RetryIsVain, Client] SEQ_GAP:
        "the producer's sequence number is higher than expected",
        "publish the missing sequence number first, or start a new producer";
    SeqExpired = 0x0011
        [StaysOpen, Unknown, RetryIsVain, Client] SEQ_EXPIRED:
        "the sequence number is too old to deduplicate, or the producer is unknown",
        "start a new producer";
    ProducerEpochStale = 0x0012
        [StaysOpen, Refused, RetryHelps, Client] PRODUCER_EPOCH_STALE:
        "the request was sent to a former leader",
        "find the current leader and retry";
    ProducerSeqInvalid = 0x0013
        [StaysOpen, Refused, RetryIsVain, Client] PRODUCER_SEQ_INVALID:
        "a sequence number was reused for different content, or only one of producer_id and producer_seq is 0",
        "give each producer its own ID and number its messages from 1";
    SchemaConflict = 0x0014
        [StaysOpen, Refused, RetryIsVain, Client] SCHEMA_CONFLICT:
        "the topic's schema has changed since it was read, or a limit on schemas is reached",
        "read the current schema, and base the change on it";
    UnknownUser = 0x0015
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_USER:
        "the user does not exist",
        "check the name";
    UserExists = 0x0016
        [StaysOpen, Refused, RetryIsVain, Client] USER_EXISTS:
        "the user's name is taken, or the user is defined in the configuration",
        "choose another name, or edit the configuration";
    OffsetGone = 0x0017
        [StaysOpen, Refused, RetryIsVain, Client] OFFSET_GONE:
        "the message at this offset is no longer retained, or cannot be read",
        "continue at a later offset";
    UnknownLink = 0x0018
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_LINK:
        "the topic is not a child of this parent",
        "list the parent's children";
    LinkConflict = 0x0019
        [StaysOpen, Refused, RetryIsVain, Client] LINK_CONFLICT:
        "the request conflicts with a link between a parent and a child, such as a publish to a delay child, or \
         it needs a topic move that failed",
        "use the parent, or detach the child; after a failed move, fix the cause that the message names";
    UnknownNode = 0x001A
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_NODE:
        "the cluster has no node with this id",
        "check the id with mortarmq members list";
    UnknownBackup = 0x001B
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_BACKUP:
        "the backup has ended: it was deleted or idle for a minute, the leader changed, or the leader's disk is low",
        "start another backup; mortarmq backup does so by itself";
    UnknownSchedule = 0x001C
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_SCHEDULE:
        "the topic has no schedule with this name",
        "check the name with mortarmq schedules list";
    UnknownJob = 0x001E
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_JOB:
        "the consumer group has no job at this position",
        "use the position that the publish returned; an offset is the sequence minus 1";
    JobConflict = 0x001F
        [StaysOpen, Refused, RetryIsVain, Client] JOB_CONFLICT:
        "the job is leased or settled, so it cannot be canceled or rescheduled; or an idempotency key is that of another message",
        "see its state with mortarmq jobs status; for a publish, use another key";
    StaleGeneration = 0x0020
        [StaysOpen, Refused, RetryHelps, Client] STALE_GENERATION:
        "the group's partition assignment has changed",
        "wait for the new assignment";
    NotOwner = 0x0021
        [StaysOpen, Refused, RetryIsVain, Client] NOT_OWNER:
        "the partition is assigned to another consumer",
        "stop consuming the partition";
    StaleOwner = 0x0022
        [StaysOpen, Refused, RetryIsVain, Client] STALE_OWNER:
        "the lease has ended: the message was acked or was redelivered",
        "abandon this delivery";
    UnknownDelivery = 0x0023
        [StaysOpen, Unknown, RetryIsVain, Client] UNKNOWN_DELIVERY:
        "the delivery is unknown, or ended differently or too long ago",
        "abandon this delivery; an unsettled message is redelivered";
    GroupMemberLimit = 0x0024
        [StaysOpen, Refused, RetryIsVain, Client] GROUP_MEMBER_LIMIT:
        "the group has the maximum number of consumers",
        "use fewer consumers";
    GroupAssignmentLimit = 0x0025
        [StaysOpen, Refused, RetryIsVain, Client] GROUP_ASSIGNMENT_LIMIT:
        "the connection has used all 65,535 subscription handles",
        "open a new connection";
    UnknownMember = 0x0026
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_MEMBER:
        "the subscription or session has ended, or the resume secret is wrong",
        "subscribe again";
    MaxWaitingPulls = 0x0027
        [StaysOpen, Refused, RetryHelps, Client] MAX_WAITING_PULLS:
        "the subscription already has an open pull",
        "wait for that pull to complete";
    QueueLocked = 0x0028
        [StaysOpen, Refused, RetryIsVain, Client] QUEUE_LOCKED:
        "the queue is exclusive to another connection",
        "use the connection that created it, or another queue";
    ConsumerConflict = 0x0029
        [StaysOpen, Refused, RetryIsVain, Client] CONSUMER_CONFLICT:
        "an exclusive consumer cannot share its queue with other consumers",
        "cancel the other consumers first";
    QueueInUse = 0x002A
        [StaysOpen, Refused, RetryIsVain, Client] QUEUE_IN_USE:
        "a conditional delete found that the queue has consumers or messages, or that the exchange has bindings",
        "remove them first, or delete without the condition";
    DlqPathOverflow = 0x0030
        [StaysOpen, Refused, RetryIsVain, Client] DLQ_PATH_OVERFLOW:
        "the dead-letter topic is full",
        "purge or redrive its dead letters";
    DlqUnavailable = 0x0031
        [StaysOpen, Refused, RetryHelps, Client] DLQ_UNAVAILABLE:
        "the dead letter cannot be stored now; the source keeps the message",
        "retry later";
    UnknownExchange = 0x0040
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_EXCHANGE:
        "the exchange does not exist or was deleted",
        "check the name, or create the exchange";
    NoRoute = 0x0041
        [StaysOpen, Refused, RetryIsVain, Client] NO_ROUTE:
        "no binding leads the message to a topic",
        "check the routing key with mortarmq exchanges bindings, or add a binding";
    TopicExistsMismatch = 0x2001
        [StaysOpen, Refused, RetryIsVain, Client] TOPIC_EXISTS_MISMATCH:
        "the topic exists with different settings, or with a name that differs only in case",
        "match the existing topic, or use another name";
    GroupExistsMismatch = 0x2002
        [StaysOpen, Refused, RetryIsVain, Client] GROUP_EXISTS_MISMATCH:
        "the group exists with different settings",
        "match the existing settings, or use another name";
    MetadataReadOnly = 0x2003
        [StaysOpen, Refused, RetryHelps, Client] METADATA_READ_ONLY:
        "topics and settings are temporarily read-only",
        "retry after the failover";
    MetadataQuarantined = 0x2004
        [StaysOpen, Refused, RetryIsVain, Client] METADATA_QUARANTINED:
        "the topic catalog is corrupt and unavailable",
        "see runbook RB-2";
    UnknownGroup = 0x2005
        [StaysOpen, Refused, RetryIsVain, Client] UNKNOWN_GROUP:
        "the consumer group does not exist",
        "check the name, or subscribe to create the group";
    MutationFenced = 0x2006
        [StaysOpen, Refused, RetryHelps, Client] MUTATION_FENCED:
        "the cluster's state prevented a leadership transfer, a change of nodes or shards, or a readmission",
        "check the ids and states in mortarmq members list or shards list, then retry";
    ExchangeExistsMismatch = 0x2007
        [StaysOpen, Refused, RetryIsVain, Client] EXCHANGE_EXISTS_MISMATCH:
        "the exchange exists with another type or other options",
        "match the existing exchange, or use another name";
    Backpressure = 0x4001
        [StaysOpen, Refused, RetryHelps, Client] BACKPRESSURE:
        "a queue or buffer in the broker is full, or the request waits for a topic to move",
        "back off for retry_after_ms, then retry";
    QuotaExceeded = 0x4002
        [StaysOpen, Refused, RetryHelps, Client] QUOTA_EXCEEDED:
        "a quota or connection limit is exhausted",
        "reduce usage and retry, or raise the limit";
    RateLimited = 0x4003
        [StaysOpen, Refused, RetryHelps, Client] RATE_LIMITED:
        "the admin API received too many failed or concurrent logins",
        "wait, then retry";
    StorageHighWatermark = 0x4004
        [StaysOpen, Refused, RetryHelps, Client] STORAGE_HIGH_WATERMARK:
        "disk space is low; deliveries and acks continue",
        "free disk space, then retry; see runbook RB-4";
    MessageExceedsCredit = 0x4005
        [StaysOpen, Refused, RetryIsVain, Client] MESSAGE_EXCEEDS_CREDIT:
        "the next message is larger than the pull's max_bytes",
        "increase max_bytes";
    NoCredit = 0x4006
        [StaysOpen, Refused, RetryHelps, Client] NO_CREDIT:
        "the subscription's credit window is full",
        "settle messages or grant more credit";
    SlowConsumer = 0x4007
        [Closes, Refused, RetryHelps, Client] SLOW_CONSUMER:
        "the connection reads its messages too slowly",
        "reconnect with a smaller credit window or smaller pulls";
    QueueFull = 0x4008
        [StaysOpen, Refused, RetryHelps, Client] QUEUE_FULL:
        "the queue has reached max_ready or max_ready_bytes",
        "retry when consumers have caught up, or raise the limit";
    QuorumLost = 0x6001
        [StaysOpen, Unknown, RetryHelps, Client] QUORUM_LOST:
        "a majority did not respond in time; unless it was refused, a write may still commit",
        "retry, and run mortarmq doctor if it persists; a write with the same sequence number or key is stored at most once";
    ReadOnlyDegraded = 0x6002
        [StaysOpen, Refused, RetryHelps, Client] READ_ONLY_DEGRADED:
        "this node is not the leader, no leader is elected, or the node is stalled, stopping, removed or split from its peers",
        "if it persists, use another node; if no node serves, see runbook RB-1";
    InSyncReplicasNotEnough = 0x6003
        [StaysOpen, Refused, RetryHelps, Client] IN_SYNC_REPLICAS_NOT_ENOUGH:
        "too few nodes are available to confirm writes",
        "retry shortly, or try another node; if it persists, see runbook RB-1";
    FollowerLag = 0x6004
        [StaysOpen, Refused, RetryIsVain, Peer] FOLLOWER_LAG:
        "a follower is lagging",
        "monitor the follower";
    StaleLeaderEpoch = 0x6005
        [StaysOpen, Unknown, RetryHelps, Client] STALE_LEADER_EPOCH:
        "the leader changed while the request was in flight",
        "find the current leader and retry with the same sequence number";
    LeaseExpired = 0x6006
        [StaysOpen, Refused, RetryIsVain, Retired] LEASE_EXPIRED:
        "retired; referred to the leader's lease, not a consumer's",
        "see STALE_LEADER_EPOCH";
    CatchupRequired = 0x6007
        [StaysOpen, Refused, RetryHelps, Peer] CATCHUP_REQUIRED:
        "a replica must catch up before it counts toward the quorum",
        "monitor the replica";
    LogGap = 0x6008
        [StaysOpen, Refused, RetryHelps, Peer] LOG_GAP:
        "a replica received entries that do not follow its log",
        "no action is needed";
    DivergentCommitted = 0x6009
        [StaysOpen, Refused, RetryIsVain, Client] DIVERGENT_COMMITTED:
        "this node's copy of the data is quarantined because its log contradicts committed entries",
        "see runbook RB-2";
    QuorumRecovered = 0x600a
        [StaysOpen, Refused, RetryHelps, Peer] QUORUM_RECOVERED:
        "a majority is available again",
        "no action is needed";
    UncleanElectionRejected = 0x600b
        [StaysOpen, Refused, RetryIsVain, Peer] UNCLEAN_ELECTION_REJECTED:
        "a candidate for leader lacks committed entries",
        "inspect that node";
}

impl ErrorCode {
    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// Whether the code is reserved: its number and name are assigned, but this version of the broker never returns it.
    #[must_use]
    pub const fn is_reserved(self) -> bool {
        matches!(
            self,
            Self::ProducerEpochStale
                | Self::NotOwner
                | Self::DlqPathOverflow
                | Self::DlqUnavailable
                | Self::MetadataReadOnly
                | Self::MetadataQuarantined
                | Self::NoCredit
                | Self::FollowerLag
                | Self::StaleLeaderEpoch
                | Self::LeaseExpired
                | Self::CatchupRequired
                | Self::LogGap
                | Self::QuorumRecovered
                | Self::UncleanElectionRejected
        )
    }
}

impl std::fmt::Display for ErrorCode {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::{ErrorCode, Outcome, Standing};

    fn names(which: impl Fn(ErrorCode) -> bool) -> Vec<&'static str> {
        ErrorCode::ALL.iter().filter(|code| which(**code)).map(|code| code.name()).collect()
    }

    #[test]
    fn every_code_is_found_by_number_and_name_and_none_is_taken_twice() {
        for code in ErrorCode::ALL {
            assert_eq!(ErrorCode::from_number(code.number()), Some(*code));
            assert_eq!(ErrorCode::from_name(code.name()), Some(*code));
        }
        assert!(ErrorCode::ALL.array_windows().all(|[this, next]| this.number() < next.number()));
        assert_eq!(ErrorCode::from_number(0), None);
        assert_eq!(ErrorCode::from_number(0xFFFE), None);
        assert_eq!(ErrorCode::from_name("quorum_lost"), Some(ErrorCode::QuorumLost));
        assert_eq!(ErrorCode::from_name("QUORUM"), None);
    }

    #[test]
    fn registry_closes_what_the_specification_closes() {
        let closing = [
            "BAD_LENGTH",
            "UNKNOWN_OP",
            "MALFORMED_PAYLOAD",
            "UNSUPPORTED_VERSION",
            "NOT_AUTHENTICATED",
            "AUTH_FAILED",
            "AUTH_TIMEOUT",
            "SLOW_CONSUMER",
        ];
        assert_eq!(names(ErrorCode::closes), closing);
    }

    #[test]
    fn p2_registry_names_each_unknown_outcome() {
        let unknown = ["INTERNAL", "SEQ_EXPIRED", "UNKNOWN_DELIVERY", "QUORUM_LOST", "STALE_LEADER_EPOCH"];
        assert_eq!(names(|code| code.outcome() == Outcome::Unknown), unknown);
        for outcome in [Outcome::Refused, Outcome::Unknown] {
            assert_eq!(Outcome::from_number(outcome.number()), Some(outcome));
        }
        assert_eq!(Outcome::from_number(2), None);
    }

    #[test]
    fn retired_and_peer_codes_are_marked() {
        assert_eq!(names(|code| code.standing() == Standing::Retired), ["LEASE_EXPIRED"]);
        let peer = ["FOLLOWER_LAG", "CATCHUP_REQUIRED", "LOG_GAP", "QUORUM_RECOVERED", "UNCLEAN_ELECTION_REJECTED"];
        assert_eq!(names(|code| code.standing() == Standing::Peer), peer);
    }
}
