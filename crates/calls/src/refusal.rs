//! Maps state machine refusals to client errors: a code from the error registry and a message that says what to do.

use mortarmq_shard::placement::PlacementError;
use mortarmq_shard::recurring::RecurringError;
use mortarmq_shard::{ExchangeError, LinkError, Refusal, SettleCode, Topic};
use mortarmq_types::{NodeId, Partition, ShardId};
use mortarmq_wire::{ErrorCode, Outcome, Subcode};

use crate::Failure;

/// Rewrites the refusal of a node that reaches other shards. `READ_ONLY_DEGRADED` would make its clients leave it, and those shards.
#[must_use]
pub fn blame_shard(shard: ShardId, failure: Failure) -> Failure {
    if (failure.code, failure.outcome) != (ErrorCode::ReadOnlyDegraded, Outcome::Refused) {
        return failure;
    }

    let message = format!("shard {shard} has no leader; nothing was stored: retry shortly");
    Failure { code: ErrorCode::QuorumLost, message, ..failure }
}

/// The client error for a rejected command.
#[must_use]
pub fn failure(refusal: &Refusal) -> Failure {
    let cause = if let Refusal::Targets { cause, .. } = refusal { cause } else { refusal };
    let code = match cause {
        Refusal::Targets { .. } => unreachable!("a target's refusal has no targets"),
        Refusal::UnknownTopic => ErrorCode::UnknownTopic,
        Refusal::UnknownPartition { .. } => ErrorCode::UnknownPartition,
        Refusal::UnknownGroup | Refusal::UnknownMoveTask => ErrorCode::UnknownGroup,
        Refusal::UnknownJob => ErrorCode::UnknownJob,
        Refusal::MoveTaskRunning => ErrorCode::MalformedPayload,
        Refusal::UnknownMember | Refusal::HolderInUse => ErrorCode::UnknownMember,
        Refusal::ApplyVersion { .. } => ErrorCode::UpgradeRequired,
        Refusal::SchemaVersion { .. } | Refusal::SchemaQuota { .. } => ErrorCode::SchemaConflict,
        Refusal::NotOwner => ErrorCode::Forbidden,
        Refusal::UnknownUser => ErrorCode::UnknownUser,
        Refusal::UserExists => ErrorCode::UserExists,
        Refusal::Recurring(error) => schedule_code(error),
        Refusal::RepositionInProgress
        | Refusal::Move(_)
        | Refusal::ProfileVersion
        | Refusal::DeclarationsChanged
        | Refusal::KeysPaused
        | Refusal::NodeTableVersion => {
            return back_pressure(&format!("{refusal}: retry later"));
        }
        Refusal::Exchange(error) => exchange_code(error),
        Refusal::Placement(error) if is_unplaced(error) => return unplaced(),
        Refusal::Placement(_) => ErrorCode::MalformedPayload,
        Refusal::UnknownLink => ErrorCode::UnknownLink,
        Refusal::Name(_)
        | Refusal::Link(LinkError::SameTopic | LinkError::DelayTooLong { .. })
        | Refusal::DeadLetterTopic
        | Refusal::DeadLetterAttempts
        | Refusal::DeadLetterGroup
        | Refusal::DeadLetterPartitions
        | Refusal::Fixed { .. }
        | Refusal::QueueSetting(_)
        | Refusal::PriorityPartitions { .. }
        | Refusal::PriorityExclusive
        | Refusal::SingleActiveExclusive
        | Refusal::FewerPartitions { .. } => ErrorCode::InvalidTopic,
        Refusal::Link(_) => ErrorCode::LinkConflict,
        Refusal::NameCase { .. } | Refusal::TopicExists | Refusal::TopicMismatch { .. } => {
            ErrorCode::TopicExistsMismatch
        }
        Refusal::GroupMismatch { .. } | Refusal::ExclusiveGroup => ErrorCode::GroupExistsMismatch,
        Refusal::Locked { .. } => ErrorCode::QueueLocked,
        Refusal::ConsumerConflict { .. } => ErrorCode::ConsumerConflict,
        Refusal::HasConsumers | Refusal::NotEmpty | Refusal::OrderedBacklog { .. } => ErrorCode::QueueInUse,
        Refusal::KeyReused => ErrorCode::JobConflict,
        Refusal::LeaseGone { .. } => ErrorCode::StaleOwner,
        Refusal::StaleNotice => ErrorCode::StaleGeneration,
        Refusal::TooLarge { .. } => ErrorCode::TooLarge,
        Refusal::SeqGap { .. } => ErrorCode::SeqGap,
        Refusal::SeqExpired { .. } => ErrorCode::SeqExpired,
        Refusal::SeqReused { .. } | Refusal::SeqInvalid => ErrorCode::ProducerSeqInvalid,
        Refusal::ProducerQuota { .. }
        | Refusal::CatalogQuota { .. }
        | Refusal::GroupQuota { .. }
        | Refusal::DelayQuota { .. }
        | Refusal::KeyQuota { .. } => ErrorCode::QuotaExceeded,
        Refusal::QueueFull { .. } => ErrorCode::QueueFull,
        Refusal::DelayedFull { .. } => ErrorCode::Backpressure,
        Refusal::MemberLimit { .. } => ErrorCode::GroupMemberLimit,
    };

    let retry_after_ms =
        if matches!(code, ErrorCode::Backpressure | ErrorCode::QueueFull) { DELAYED_RETRY_AFTER_MS } else { 0 };
    Failure { retry_after_ms, subcode: subcode(cause), ..Failure::new(code, format!("{refusal}{}", advice(cause))) }
}

const fn subcode(refusal: &Refusal) -> Option<Subcode> {
    match refusal {
        Refusal::DelayedFull { .. } | Refusal::DelayQuota { .. } => Some(Subcode::DelayLimit),
        Refusal::QueueFull { is_oversized: true, .. } => Some(Subcode::ExceedsMaxReadyBytes),
        Refusal::Recurring(RecurringError::Full { .. }) => Some(Subcode::ScheduleLimit),
        _ => None,
    }
}

const fn is_unplaced(error: &PlacementError) -> bool {
    match error {
        PlacementError::NoPermit | PlacementError::NoShard | PlacementError::Gap | PlacementError::SpansShards => true,
        PlacementError::UnknownShard(_)
        | PlacementError::IneligibleNode(_)
        | PlacementError::NotOpen(_)
        | PlacementError::PlanRunning
        | PlacementError::AwaitsRestore(_)
        | PlacementError::UnknownMove(_)
        | PlacementError::Done(_) => false,
    }
}

const fn advice(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::UnknownTopic => "; create it: mortarmq topics create NAME",
        Refusal::UnknownMember | Refusal::UnknownGroup => "; subscribe again",
        Refusal::NotOwner => "; nothing was changed",
        Refusal::ApplyVersion { .. } => UPGRADE_ADVICE,
        Refusal::SeqGap { .. } => "; publish the missing sequence number first, or start a new producer",
        Refusal::SeqExpired { .. } => "; start a new producer",
        Refusal::DelayedFull { .. } | Refusal::DelayQuota { .. } => {
            "; nothing was stored: retry after some delayed messages are delivered"
        }
        Refusal::QueueFull { .. } => {
            "; nothing was stored: publish again once consumers have caught up, or raise the limit"
        }
        Refusal::KeyQuota { .. } => "; nothing was stored: retry in a minute, or publish without an idempotency key",
        Refusal::GroupQuota { .. } => "; reuse a group, delete unused ones, or set expire_idle_ms on them",
        Refusal::ProducerQuota { .. } => "; use fewer producers, or publish without sequence numbers",
        _ => "",
    }
}

const fn exchange_code(error: &ExchangeError) -> ErrorCode {
    match error {
        ExchangeError::Unknown { .. } => ErrorCode::UnknownExchange,
        ExchangeError::Mismatch { .. } => ErrorCode::ExchangeExistsMismatch,
        ExchangeError::InUse => ErrorCode::QueueInUse,
        ExchangeError::NotOwner | ExchangeError::Internal => ErrorCode::Forbidden,
        ExchangeError::TooLong { .. } | ExchangeError::Invalid(_) => ErrorCode::MalformedPayload,
        ExchangeError::TooLarge { .. } => ErrorCode::TooLarge,
        ExchangeError::TooCostly { .. } => ErrorCode::QuotaExceeded,
    }
}

/// The failure of a task whose topic has other priorities than its code.
#[must_use]
pub fn other_priorities(topic: &str, actual: u8, wanted: u8) -> Failure {
    let text = format!(
        "the topic {topic} exists with max_priority={actual}, not {wanted}, which is fixed at creation unless the topic has one \
         partition and no worker yet: change the option, or give the task another name"
    );
    Failure::new(ErrorCode::TopicExistsMismatch, text)
}

const fn schedule_code(error: &RecurringError) -> ErrorCode {
    match error {
        RecurringError::Unknown(_) => ErrorCode::UnknownSchedule,
        RecurringError::NotOwner => ErrorCode::Forbidden,
        RecurringError::Outdated => ErrorCode::Backpressure,
        RecurringError::TooLarge(_) => ErrorCode::TooLarge,
        RecurringError::Name => ErrorCode::MalformedPayload,
        RecurringError::Full { .. } => ErrorCode::QuotaExceeded,
    }
}

/// The failure of a request whose command was proposed and whose result is not known (failure rule 6).
#[must_use]
pub fn unknown(code: ErrorCode, message: &str) -> Failure {
    Failure { outcome: Outcome::Unknown, ..Failure::new(code, message) }
}

/// The error for a response of the wrong type, which is a bug.
#[must_use]
pub fn unexpected_response() -> Failure {
    unknown(ErrorCode::Internal, "internal error: the response does not match the call; please report it")
}

/// The error of a node that is not the leader; nothing was proposed.
#[must_use]
pub fn not_leader(leader: Option<NodeId>) -> Failure {
    let text = leader.map_or_else(
        || "this node knows of no leader; nothing was stored: retry shortly".to_owned(),
        |leader| format!("this node is not the leader; nothing was stored: send the request to node {leader}"),
    );
    Failure::new(ErrorCode::ReadOnlyDegraded, text)
}

/// Back-pressure: nothing was stored, and a retry is likely to succeed soon.
#[must_use]
pub fn back_pressure(message: &str) -> Failure {
    Failure { retry_after_ms: RETRY_AFTER_MS, ..Failure::new(ErrorCode::Backpressure, message) }
}

#[must_use]
pub fn overloaded() -> Failure {
    back_pressure("too many writes are waiting for the leader; nothing was stored: retry")
}

#[must_use]
pub fn unplaced() -> Failure {
    back_pressure("the topic is moving, or its shard is not ready for it; nothing was stored: retry")
}

/// The error for a move that cannot succeed. Clients would repeat their request after `QUOTA_EXCEEDED`.
#[must_use]
pub fn cannot_move(reason: impl Into<String>) -> Failure {
    Failure::new(ErrorCode::LinkConflict, reason)
}

#[must_use]
pub fn isolated() -> Failure {
    let text = "this node has lost its connection to the leader; nothing was stored: reconnect and resume";
    Failure::new(ErrorCode::ReadOnlyDegraded, text)
}

#[must_use]
pub fn unknown_topic(name: &str) -> Failure {
    Failure::new(
        ErrorCode::UnknownTopic,
        format!("topic {name:?} does not exist; create it: mortarmq topics create {name}"),
    )
}

pub fn check_partition(topic: &Topic, partition: Partition) -> Result<(), Failure> {
    let count = topic.partitions.len();
    if partition.index() < count {
        return Ok(());
    }
    let text = format!("topic {:?} has no partition {partition}: it has {count}, numbered from 0", topic.name);
    Err(Failure::new(ErrorCode::UnknownPartition, text))
}

/// The registry's code for one item of a settle; `None` is OK.
#[must_use]
pub fn settle_code(code: SettleCode) -> Option<ErrorCode> {
    match code {
        SettleCode::Done | SettleCode::Again => None,
        SettleCode::Stale | SettleCode::Canceled => Some(ErrorCode::StaleOwner),
        SettleCode::Unknown => Some(ErrorCode::UnknownDelivery),
    }
}

const UPGRADE_ADVICE: &str = "; nothing was stored: upgrade every node. If one is lost for good, start the new release \
    with its node_id and an empty data directory, and run mortarmq members readmit ID";
/// Delayed and ready messages free capacity only once they are consumed, so an immediate retry would not help.
const DELAYED_RETRY_AFTER_MS: u32 = 1000;
/// Roughly the time to write a few batches.
const RETRY_AFTER_MS: u32 = 20;
