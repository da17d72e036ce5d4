//! The exhaustive public enums of release 0.4.0, matched without a wildcard as a released program may match them.
//!
//! If this file does not compile, your change breaks such programs. **Do not edit a list to fit.** These enums cannot gain, lose or
//! rename a variant or a field, and cannot become `#[non_exhaustive]`. Instead, reuse a variant and put the detail in its message or
//! in a new field of a `#[non_exhaustive]` struct, or add a new type. Make a new public enum `#[non_exhaustive]`, or list it here
//! when it is released.

/// Matches each enum against exactly the listed variants and fields.
macro_rules! frozen {
    ($($path:path => $($variant:ident $({ $($field:ident),+ })? $(($($position:tt),+))?),+;)+) => {
        $({
            use $path as Frozen;
            let _ = |value: &Frozen| match value {
                $(Frozen::$variant $({ $($field: _),+ })? $(($($position),+))? => {})+
            };
        })+
    };
}

#[test]
fn client_enums_are_frozen() {
    frozen! {
        mortarmq_client::ClientError => Server(_), Invalid(_), Unreachable { servers, reason, other_protocol }, Tls { reason, remedy },
            GaveUp { waited, reason, outcome }, Closed { outcome }, TopicGone { topic, outcome },
            IdentityEnded { producer_id }, BadAnswer { op, reason };
        mortarmq_client::SettleError => LeaseLost, UnknownDelivery, Failed(_);
        mortarmq_client::Verdict => Ack, Nack { delay_ms, error_text }, DeadLetter { error_text }, Release;
    }
}

#[test]
fn wire_enums_are_frozen() {
    frozen! {
        mortarmq_wire::Outcome => Refused, Unknown;
        mortarmq_wire::Standing => Client, Peer, Retired;
        mortarmq_wire::ErrorCode => BadLength, UnknownOp, MalformedPayload, UnsupportedVersion, NotAuthenticated,
            AuthFailed, AuthTimeout, UnknownTopic, UnknownPartition, Internal, InvalidTopic, Forbidden, TooLarge,
            SchemaRefused, UpgradeRequired, SeqGap, SeqExpired, ProducerEpochStale, ProducerSeqInvalid, SchemaConflict,
            UnknownUser, UserExists, OffsetGone, UnknownLink, LinkConflict, UnknownNode, UnknownBackup, UnknownSchedule,
            UnknownJob, JobConflict, StaleGeneration, NotOwner, StaleOwner, UnknownDelivery, GroupMemberLimit,
            GroupAssignmentLimit, UnknownMember, MaxWaitingPulls, QueueLocked, ConsumerConflict, QueueInUse,
            DlqPathOverflow, DlqUnavailable, UnknownExchange, NoRoute, TopicExistsMismatch, GroupExistsMismatch,
            MetadataReadOnly, MetadataQuarantined, UnknownGroup, MutationFenced, ExchangeExistsMismatch, Backpressure,
            QuotaExceeded, RateLimited, StorageHighWatermark, MessageExceedsCredit, NoCredit, SlowConsumer, QueueFull,
            QuorumLost, ReadOnlyDegraded, InSyncReplicasNotEnough, FollowerLag, StaleLeaderEpoch, LeaseExpired,
            CatchupRequired, LogGap, DivergentCommitted, QuorumRecovered, UncleanElectionRejected;
        mortarmq_wire::FrameError => BadLength { length };
        mortarmq_wire::DecodeError => Truncated { field, needed, found }, UnknownFlags { field, found, known },
            UnknownValue { field, found, allowed }, BatchCount { field, found }, Empty { field }, NotText { field },
            TooLarge { field, limit, found }, UnsupportedVersion { found }, InvalidName { kind, problem },
            UnknownPartition { found }, ProducerSeqInvalid { producer_id, producer_seq, count, problem },
            UnknownOp { number }, UnsupportedOp { op };
        mortarmq_wire::EncodeError => TooLarge { field, limit, found }, BatchCount { field, found }, Empty { field };
        mortarmq_wire::Split => Incomplete { needed }, Frame { op, payload, consumed };
        mortarmq_wire::names::NameKind => Topic, Group;
        mortarmq_wire::Op => Connect, Declare, Publish, Subscribe, Ack, Nack, Ping, Err, Ok, Message, Pull, Heartbeat,
            Notice, ControlAck, Credit, PublishBatch, Settle, Metadata, Transaction;
        mortarmq_wire::ops::ControlResult => Ok, Stale, Error;
        mortarmq_wire::ops::CreditMode => Set, Add;
        mortarmq_wire::ops::HeartbeatState => Active, Leave;
        mortarmq_wire::ops::TopicState => Active, Deleting;
        mortarmq_wire::Request => Connect(_), Ping(_), Declare(_), Metadata(_), Publish(_), PublishBatch(_),
            Subscribe(_), Credit(_), Pull(_), Settle(_), Heartbeat(_), Ack(_), Nack(_), ClientError;
        mortarmq_wire::ServerFrame => Ok(_), Error(_), Message(_);
        mortarmq_wire::ops::NackReason => Retry, DeadLetter, Release;
        mortarmq_wire::ops::NoticeKind => Assign, Revoke;
        mortarmq_wire::ops::SettleKind => Ack, Nack, DeadLetter, Progress, Release;
        mortarmq_wire::ops::StartPolicy => Earliest, Latest, FromSequence;
    }
}

#[test]
fn types_enums_are_frozen() {
    frozen! {
        mortarmq_types::Cause => First, LeaseExpired, Nacked, ConsumerLost, Released, Redriven, Replayed;
        mortarmq_types::DropReason => Retention, Ttl, Purge, Seek, GroupDeleted, TopicDeleted, Redriven;
        mortarmq_types::Mutant => AckBeforeFsync, FsyncErrorRetried, NackCountsNoAttempt, LateAckHonoured,
            CauseAlwaysExpired, ReadAheadKept, UncachedPriorityPassed, EvictionTakesLeased, DirectoryNotSynced,
            DropNotCounted, TornTailKept, RejoinVotes, RejoinTooEarly, WipedNodeVotes, LookedEarlyForgotten,
            PullWakeupLost, UnsoundOffered, HeartbeatUnconfirmed, RottenCutAsTorn, CutNotRecorded, CheckpointIndexApart,
            SegmentNotTruncated, DedupBeforeCommit, DedupNotInImage, AckBeforeCommit, LeaseForgotten, LeaseShortened,
            DeliveryIdReused, DeadNotSettled, DeadNotStored, KeyOrderLost, DepthKeptOnDrop, DeliveredTwice,
            RefusedAppended, TimeoutRefused, DelayByWallClock, RetentionTakesLeased, ConfigInApply, FileDeletedEarly,
            ResumeSendsNothing, StaleRead, LeaveKeepsQueue, AckBeforeMajority, OwnUnsyncedCounted, VoteNotPersisted,
            MembersLostOnFailover, LockLostOnFailover, LeaseShortenedOnFailover, EndedLeaseSent, ShortFileForgotten,
            CutBeforeRefusal, ReadWithoutIndex, InstallBeforeFiles, DedupLostInSnapshot, StuckUntold, LaterEpochUntold,
            FailedSyncTrusted, RottenCheckpointUntold, CheckpointShortOfLog, CallAckBeforeCommit,
            RetriedReceiveLeasesTwice, LinkPositionBehind, LinkIgnoresKeys, LinkSwapsCopies, ProducerWindowShort,
            ProducerForgottenEarly, ProducerEvictedEarly, KeyWindowShort, KeyEvictedEarly, StrictKeyEvicted,
            SettleForgottenEarly, JobRequestsForgotten, OccurrenceRepeated, GapUnreported, SeqReuseConfirmed,
            SeqGapExpired, PartitionIgnored, KeyNotIndexed, DelayHalved, MismatchAccepted, DeleteKeepsTopic,
            LatestStartsEarly, SecondMemberRefused, OrderChangeRefused, SecretIgnored, UnknownSettleConfirmed,
            NackAfterAckConfirmed, MemberEndUnfinished, PinKept, TrimTakesUnsettled, RetryNotInLedger,
            PendingTracedAsAcked, PeekSkipsFirst, StatsMiscounted, PullMiscounted, PullWaitsTooLong, PullBytesIgnored,
            CreditNotAdded, HeldResent, ResendChanged, PositionShared, WrongRecordStored, RedriveMiscounted,
            LateDeleteIgnored, OldHandleHides, MoveKeepsSource, ForwardedTwice, NackRecordedAsExpiry, ExtendIgnored,
            NackDelayIgnored, BackoffSkipped, InFlightLimitExceeded, CreditExceeded, TtlIgnored, RetryDropped,
            ConsumerForgotten, CanceledDelivered, LeaveCountsAttempt, RejectRetried, ReleaseRecordedAsNack,
            EndWakesNobody, RetryBlocksPartition, BackoffUnexplained, PauseIgnored, RateForgotten, LeaseLimitExceeded,
            StaleResumeWins, ResumeByPartition, LeaseCountsFromArrival, SentWriteRefused, UnknownPublishNacked,
            CloseBeforeAck, LearnerCounts, TwoChangesAtOnce, LeaderRemovesItself, PinnedFileDeleted, BackupSpansMove,
            AckWithoutPublish, RoutePartial, RepeatRoutedAgain, LateExport, ExportSplitsFamily, ImageOmitsKeys,
            AdoptKeepsClock, AdoptKeepsCounters, ImageBeforeExport, MovedMeansGone, SourceTimesOut, TargetTimesOut,
            OldImport, RouteBeforeAdopt, CutStreamServed, RerouteEarly, LateResultReroutes, ImportNotListed,
            DirectoryReused, InstructionTwice, FoundedTwice, RepliesByArrival, AssignedBeforeRevoked,
            FirstEntryHidesTimestamps, EndedBackupLooksDamaged;
    }
}

#[cfg(feature = "history")]
#[test]
fn history_enums_are_frozen() {
    frozen! {
        mortarmq_history::Dialect => Ours, Narad;
        mortarmq_history::Unreadable => Json { reason }, NoOp, UnknownOp { op }, Missing { op, field },
            UnknownWord { field, word }, Version { v, known }, ReturnsBeforeCall { call, ret }, TooLong { limit }, Torn,
            Damaged { reason };
        mortarmq_history::Record => Run(_), Publish(_), Deliver(_), Pull(_), Ack(_), Nack(_), Extend(_), Operate(_),
            Scrape(_), Fault(_), End(_);
        mortarmq_history::Packing => Plain, Zstd, Gzip;
        mortarmq_history::Outcome => Ok, Refused, Unknown;
        mortarmq_history::Cause => First, LeaseExpired, Nacked, Released, ConsumerLost, Redriven, Replayed;
        mortarmq_history::NackTo => Retry, Dead, Release;
        mortarmq_history::OperateKind => Redrive, Replay, Purge, Leave, Revoke, Attach { delay_ms }, Detach;
        mortarmq_history::Order => Key, None;
    }
}
