//! Mutation testing: each mutant is a deliberate bug that breaks one rule, to show that the simulator and the checker detect it.
//!
//! Mutants are compiled in only with the `mutants` feature, and at most one is selected, at run time. Without the feature,
//! [`Mutant::is_on`] is `false` at compile time and the binary contains no mutant code.

#[cfg(feature = "mutants")]
use std::cell::Cell;

/// Runs a statement only if the named mutant is selected, which keeps the bug apart from the rule that it breaks.
#[macro_export]
macro_rules! mutant {
    ($name:ident, $statement:expr) => {
        if $crate::Mutant::$name.is_on() {
            $statement;
        }
    };
}

/// A deliberate bug for mutation testing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Mutant {
    /// A batch is reported as durable without an fsync (P1).
    AckBeforeFsync,
    /// A failed journal fsync is retried, and the retry is trusted (failure rule 2).
    FsyncErrorRetried,
    /// A nack does not count as an attempt.
    NackCountsNoAttempt,
    /// An ack of an older delivery settles a later one (P6).
    LateAckHonoured,
    /// Every redelivery reports the cause `lease_expired` (P7).
    CauseAlwaysExpired,
    /// A group's read-ahead is kept when an operator rewinds the group (P8).
    ReadAheadKept,
    /// A low priority passes a higher one whose index entries are not cached.
    UncachedPriorityPassed,
    /// Eviction takes the oldest unsettled message, even if it is leased (P4).
    EvictionTakesLeased,
    /// A new journal file is used before its directory is synced (failure rule 5).
    DirectoryNotSynced,
    /// A message dropped because of its age is not counted as dropped (P9).
    DropNotCounted,
    /// The journal appends after a torn batch without truncating it (failure rule 3).
    TornTailKept,
    /// A node that is rebuilding from its peers votes and acknowledges (failure rule 3).
    RejoinVotes,
    /// A rebuilding node rejoins with a snapshot that may not cover everything it acknowledged (failure rule 3).
    RejoinTooEarly,
    /// A node with a wiped data directory rejoins under its old identity, without readmission (failure rule 4).
    WipedNodeVotes,
    /// A group that was checked for work before its publishes were applied is not checked again.
    LookedEarlyForgotten,
    /// A group that is woken while the `Deliver` of its pull is in flight is not checked again.
    PullWakeupLost,
    /// The leader keeps offering a corrupt snapshot.
    UnsoundOffered,
    /// A heartbeat succeeds before a majority confirms that the node is still the leader.
    HeartbeatUnconfirmed,
    /// A corrupt batch at the end of the journal is truncated as if it were a torn write (failure rule 3).
    RottenCutAsTorn,
    /// A torn batch is truncated without first writing a truncation marker (failure rule 3).
    CutNotRecorded,
    /// A checkpoint records a log index one lower than its state snapshot covers.
    CheckpointIndexApart,
    /// Recovery does not truncate segment files to their checkpointed lengths before appending.
    SegmentNotTruncated,
    /// A retry is deduplicated against an uncommitted publish (P1, P3).
    DedupBeforeCommit,
    /// The state snapshot omits the producers' deduplication windows (P3).
    DedupNotInImage,
    /// An ack is confirmed when it is proposed, before it commits (P6).
    AckBeforeCommit,
    /// Recovery from a checkpoint loses all leases (P5).
    LeaseForgotten,
    /// Downtime is not subtracted from lease time, so leases expire during an outage (P5).
    LeaseShortened,
    /// Recovery from a checkpoint resumes delivery IDs from the last active lease, reusing later IDs (P10).
    DeliveryIdReused,
    /// A dead letter is stored, but its message remains unsettled (P4).
    DeadNotSettled,
    /// A message is settled as dead, but no dead letter is stored (P4).
    DeadNotStored,
    /// When a delivery fails, later deliveries with the same key keep their leases (P8).
    KeyOrderLost,
    /// A delayed message dropped by an operator or by retention still counts toward the depth (P9).
    DepthKeptOnDrop,
    /// A repeated ack is counted twice (P9).
    DeliveredTwice,
    /// A rejected publish is still appended to the batch (P2).
    RefusedAppended,
    /// A publish that times out is reported as `refused`, although it may still commit (P2).
    TimeoutRefused,
    /// Downtime is measured with the wall clock.
    DelayByWallClock,
    /// Retention removes a leased message without counting it (P4, P9).
    RetentionTakesLeased,
    /// The number of messages that a `Deliver` leases depends on the applying node's cache size.
    ConfigInApply,
    /// Files freed by retention are deleted immediately instead of after the next checkpoint.
    FileDeletedEarly,
    /// A resumed consumer is not sent the deliveries that it missed (P5, P7).
    ResumeSendsNothing,
    /// A query is served from local state without a read index from the current epoch.
    StaleRead,
    /// Deliveries queued for a departed consumer go to the next consumer with the same subscription handle (P5).
    LeaveKeepsQueue,
    /// The leader commits entries that only it has stored (P1).
    AckBeforeMajority,
    /// The leader of a multi-node cluster counts itself toward the quorum before it has synced the entry (P1).
    OwnUnsyncedCounted,
    /// A vote is not persisted (P10).
    VoteNotPersisted,
    /// A new leader ends all consumer sessions (P7).
    MembersLostOnFailover,
    /// A new leader ends the locks of exclusive queues, which deletes them (P4).
    LockLostOnFailover,
    /// A new leader lets cluster time jump, so that leases end early (P5).
    LeaseShortenedOnFailover,
    /// A delivery that waited for a disk read is sent although its lease has ended (P5, P8).
    EndedLeaseSent,
    /// A last journal file that is truncated within its header is treated as an unfinished rollover (P1).
    ShortFileForgotten,
    /// Recovery truncates a file to its checkpointed length before validating the file (P11).
    CutBeforeRefusal,
    /// The leader serves a query without confirming its leadership with a majority (P10).
    ReadWithoutIndex,
    /// A fetched checkpoint is installed before the files that it lists are synced (failure rule 5).
    InstallBeforeFiles,
    /// An installed snapshot loses the producers' deduplication state (P3).
    DedupLostInSnapshot,
    /// A follower that is blocked on a record that no node can supply does not notify the leader (P12).
    StuckUntold,
    /// A rebuilding node does not report its newer epoch to an outdated leader, and waits forever (P12).
    LaterEpochUntold,
    /// Files fetched by an earlier process are installed without being rewritten, although their sync may have failed
    /// (P1).
    FailedSyncTrusted,
    /// A follower keeps fetching the leader's corrupt checkpoint without reporting the corruption (P12).
    RottenCheckpointUntold,
    /// The checkpoint offered to a follower omits the empty entries that start each epoch, leaving a gap before the
    /// leader's log (P12).
    CheckpointShortOfLog,
    /// An ack that arrives as a call is confirmed when it is proposed, before it commits (P6).
    CallAckBeforeCommit,
    /// A receive that is retried after a change of leader uses a new holder, and so leases messages twice.
    RetriedReceiveLeasesTwice,
    /// A link that copies several messages at once does not move past the last one, and so copies it again.
    LinkPositionBehind,
    /// A link places messages as if they had no key (P8).
    LinkIgnoresKeys,
    /// A link stores two messages of one key in the wrong order (P8).
    LinkSwapsCopies,
    /// A producer's window holds one publish too few (P3).
    ProducerWindowShort,
    /// An idle producer is forgotten 1% before `producer_idle_ms` (P3).
    ProducerForgottenEarly,
    /// A full shard evicts a producer that was idle for less than ten minutes (P3).
    ProducerEvictedEarly,
    /// An idempotency key expires 5 s early (P3).
    KeyWindowShort,
    /// A full shard evicts an idempotency key within its first minute (P3).
    KeyEvictedEarly,
    /// A full shard evicts a strict key like any other (P3).
    StrictKeyEvicted,
    /// A settle is remembered for less than a minute (P6).
    SettleForgottenEarly,
    /// Only half as many cancels and reschedules are remembered.
    JobRequestsForgotten,
    /// A schedule's message is stored again if the leader proposes it again.
    OccurrenceRepeated,
    /// A schedule's message does not count the occurrences that were missed.
    GapUnreported,
    /// Other content under a used sequence number is confirmed as a retry (P3).
    SeqReuseConfirmed,
    /// A sequence number that skips ahead is reported as expired (P3).
    SeqGapExpired,
    /// A publish ignores the requested partition.
    PartitionIgnored,
    /// The index lacks a message's key, so later messages overtake it (P8).
    KeyNotIndexed,
    /// A delayed message is due after half of its delay.
    DelayHalved,
    /// A declare succeeds although the topic has other settings.
    MismatchAccepted,
    /// A delete by name is confirmed, but the topic stays.
    DeleteKeepsTopic,
    /// A group that starts at `latest` receives older messages.
    LatestStartsEarly,
    /// A group admits only one member.
    SecondMemberRefused,
    /// A group's order cannot be changed.
    OrderChangeRefused,
    /// A session is resumed with any secret.
    SecretIgnored,
    /// The settle of a delivery that the group does not know is confirmed (P6).
    UnknownSettleConfirmed,
    /// Any settle of an acked delivery is confirmed as a repeat (P6).
    NackAfterAckConfirmed,
    /// The end of a member frees only as many leases as one command has steps (P4).
    MemberEndUnfinished,
    /// A dead letter stays pinned after its redriven message is settled.
    PinKept,
    /// Without `keep_settled`, retention also removes unsettled messages (P4).
    TrimTakesUnsettled,
    /// The ledger omits the events of every attempt but the first (P7).
    RetryNotInLedger,
    /// A trace shows a leased message as acked (P7).
    PendingTracedAsAcked,
    /// A peek omits its first message.
    PeekSkipsFirst,
    /// A group's statistics count its leases as scheduled too (P9).
    StatsMiscounted,
    /// A pull reports one message more than it has sent.
    PullMiscounted,
    /// A pull waits 5 s longer than requested.
    PullWaitsTooLong,
    /// A pull ignores `max_bytes`.
    PullBytesIgnored,
    /// Credit that should be added replaces the window.
    CreditNotAdded,
    /// A resumed consumer is sent the deliveries that it holds.
    HeldResent,
    /// A resent delivery has the position of the resume (P10).
    ResendChanged,
    /// The responses of one batch all have its first commit index (P10).
    PositionShared,
    /// A message of a batch is stored with the record of the first.
    WrongRecordStored,
    /// A redrive counts each dead letter as matched twice.
    RedriveMiscounted,
    /// The delete of a message whose lease has ended is confirmed, but the message stays (P6).
    LateDeleteIgnored,
    /// The handle of an earlier delivery changes the timeout of a later one (P5).
    OldHandleHides,
    /// A move task stores a message in its destination, and also leaves it in its source (P4).
    MoveKeepsSource,
    /// The forwarder routes a dead letter without passing it, and so routes it again (P4).
    ForwardedTwice,
    /// A nack ends its lease with the cause `lease_expired` (P7).
    NackRecordedAsExpiry,
    /// An extend is confirmed, but the deadline does not move (P5).
    ExtendIgnored,
    /// A nack with a delay makes its message available at once.
    NackDelayIgnored,
    /// A failed message is retried without a backoff.
    BackoffSkipped,
    /// A partition grants one lease more than `max_in_flight`.
    InFlightLimitExceeded,
    /// A push ignores the messages that its consumer already holds (failure rule 9).
    CreditExceeded,
    /// A message that waited for a retry or for its key is delivered after its TTL.
    TtlIgnored,
    /// The first retained message of a partition is dropped, as if by retention, when its delivery fails (P4).
    RetryDropped,
    /// A group forgets that it has had a consumer, so the default retention drops its messages (P4).
    ConsumerForgotten,
    /// A cancel is confirmed, but the job stays and is delivered (P6).
    CanceledDelivered,
    /// A consumer that leaves is treated as lost, so its messages are charged an attempt (P7).
    LeaveCountsAttempt,
    /// A message that its consumer dead-letters is retried instead.
    RejectRetried,
    /// A release is recorded as a nack (P7).
    ReleaseRecordedAsNack,
    /// The end of a delivery does not wake its group, so the next messages wait.
    EndWakesNobody,
    /// A partition offers no new message while a retry is in backoff, as if it had reached `max_passed_over` (P4).
    RetryBlocksPartition,
    /// A group whose messages are all in backoff states no reason.
    BackoffUnexplained,
    /// A paused group goes on leasing messages.
    PauseIgnored,
    /// A group's rate window starts empty at each multiple of its interval, which allows a double burst.
    RateForgotten,
    /// `max_leases` counts only the leases of the first partition.
    LeaseLimitExceeded,
    /// The automatic resume of a half-open connection takes back a session that its client has moved.
    StaleResumeWins,
    /// A resume resends leases partition by partition, so a second resume skips some of them.
    ResumeByPartition,
    /// A delivery's time on the link between two nodes is not deducted from its lease (failure rule 7).
    LeaseCountsFromArrival,
    /// A write whose reply was lost with its stream is reported as refused (P2).
    SentWriteRefused,
    /// An AMQP publish with an unknown outcome gets `basic.nack` (P2).
    UnknownPublishNacked,
    /// An AMQP `close-ok` is sent before the acks that precede it are committed (P6).
    CloseBeforeAck,
    /// A learner's acknowledgment counts toward the quorum (P1).
    LearnerCounts,
    /// The leader makes two changes of the voters at once, so that two majorities may not overlap (P1, P10).
    TwoChangesAtOnce,
    /// A leader that is leaving removes itself instead of transferring leadership first (P12).
    LeaderRemovesItself,
    /// A checkpoint deletes the files of a backup that is in progress.
    PinnedFileDeleted,
    /// A backup may hold the target of a move from before it, and the source from after it (P1).
    BackupSpansMove,
    /// A transaction acks its messages and reports its records as stored, but does not store them.
    AckWithoutPublish,
    /// A route stores only some of its copies (P4).
    RoutePartial,
    /// A repeated route is stored again (P3).
    RepeatRoutedAgain,
    /// A shard exports a family for a move that is no longer open.
    LateExport,
    /// An export takes the copied topics, although others have joined their family.
    ExportSplitsFamily,
    /// An image lacks the idempotency keys (P3).
    ImageOmitsKeys,
    /// An adopted topic keeps the clock offsets that it had in its old shard (P5).
    AdoptKeepsClock,
    /// A shard continues with its own delivery ids after an adoption (P10).
    AdoptKeepsCounters,
    /// An image has the state from the start of the copy.
    ImageBeforeExport,
    /// A leader serves a call for a topic that has left, as if it were deleted.
    MovedMeansGone,
    /// A source that hears of no decision takes its family back.
    SourceTimesOut,
    /// A target that hears of no decision drops its copy.
    TargetTimesOut,
    /// A shard imports data for a move that is no longer open.
    OldImport,
    /// Shard 0 serves requests for a family that the table has given it, but that it has yet to adopt.
    RouteBeforeAdopt,
    /// A leader serves the requests that follow a misrouted one in its stream.
    CutStreamServed,
    /// A pipeline follows a new route while requests on the old one are unanswered.
    RerouteEarly,
    /// A repeated result of an earlier move changes the placement table again.
    LateResultReroutes,
    /// A checkpoint leaves out the files that a move has brought.
    ImportNotListed,
    /// A topic that returns to a shard gets its former directory.
    DirectoryReused,
    /// A shard applies an instruction again when the controller repeats it.
    InstructionTwice,
    /// A founder that has lost its data starts its shard's log a second time (P1).
    FoundedTwice,
    /// A pipeline passes on the replies of different shards in the order of their arrival.
    RepliesByArrival,
    /// A partition goes to its next owner while the previous one may still settle its leases.
    AssignedBeforeRevoked,
    /// An only voter that restarts forgets the timestamps of its uncommitted entries, so leases end early (P5).
    FirstEntryHidesTimestamps,
    /// A read that outlasts its backup reports the deleted file as lost.
    EndedBackupLooksDamaged,
    /// A retry is leased although its key is at `max_leases_per_key`.
    KeyLimitSparesRetries,
    /// A snapshot loses the turns of a fair group's keys.
    TurnsForgotten,
    /// A key is not woken when its interval ends.
    KeyNotWoken,
    /// A postponement does not pause its key.
    KeyPauseIgnored,
    /// An earlier message supersedes the latest of its key (P4).
    LatestSuperseded,
    /// A message supersedes one of another key with the same hash (P4).
    OtherKeySuperseded,
    /// A message is superseded while it is leased (P5).
    LeasedSuperseded,
    /// A superseded message whose lease ends is retried beside its successor.
    SupersededLeaseRetried,
    /// A message that is not unique supersedes, and is superseded, wherever any message does (P4).
    DistinctJobSuperseded,
    /// After a topic's first unique message, all count as unique (P4).
    UniquenessOfTopic,
    /// A unique message is leased while another of its key runs.
    UniqueJobsOverlap,
    /// Beside unique messages, every key gets only one lease.
    UniqueLimitsAllKeys,
    /// A group's demand leaves out the messages that were offered before, such as due retries.
    DemandOmitsRetries,
    /// A repeated receive whose record is corrupt ends the lease that its first response has passed on (P5).
    RepeatEndsLease,
    /// A job that was canceled while it ran is retried when its lease ends (P6).
    CanceledLeaseRetried,
    /// The retry of a receive among several topics does not collect the leases of its first attempt (P5).
    ChoiceForgetsLeases,
    /// A save is stored although its lease has ended (P5).
    SaveIgnoresLease,
    /// A job that has saved a step is superseded (P4).
    BegunJobSuperseded,
    /// A job that has saved a step is evicted from a full queue (P4).
    BegunJobEvicted,
    /// The default retention drops a job that has saved a step, once its TTL has ended (P4).
    BegunJobExpires,
    /// A unique job that has saved a step frees its key between its runs.
    BegunJobFreesKey,
    /// A step that has succeeded leaves its job's attempts as they are.
    StepKeepsAttempts,
    /// A job that was canceled after its run is delivered again (P6).
    CanceledChildResumes,
    /// A repeated start stores its children again (P3).
    StartRepeated,
    /// A parent wakes when the last of its children ends, although others have not.
    WakeIgnoresSiblings,
    /// A wait is not recorded, so nothing wakes its parent.
    WaitForgotten,
    /// A signal that arrives between a worker's read and its postponement wakes nothing.
    SignalMissed,
}

impl Mutant {
    /// All mutants.
    pub const ALL: &'static [Self] = <Self as strum::VariantArray>::VARIANTS;
    /// Whether mutants are compiled into this build.
    pub const ARE_BUILT: bool = cfg!(feature = "mutants");

    /// Returns the mutant with this name, if any.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        name.parse().ok()
    }

    /// The mutant's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether this mutant is selected.
    #[inline]
    #[must_use]
    pub fn is_on(self) -> bool {
        #[cfg(feature = "mutants")]
        return CHOSEN.get() == Some(self);
        #[cfg(not(feature = "mutants"))]
        false
    }
}

/// Selects a mutant, or none, for the calling thread, so that simulations can run side by side. Returns whether mutants
/// are compiled in.
#[cfg_attr(not(feature = "mutants"), expect(unused_variables, reason = "mutants are not compiled in"))]
pub fn choose(mutant: Option<Mutant>) -> bool {
    #[cfg(feature = "mutants")]
    CHOSEN.set(mutant);
    Mutant::ARE_BUILT
}

/// Stores a node-local setting in a global for [`Mutant::ConfigInApply`]. Correct code must not read such a setting
/// while applying commands.
#[cfg_attr(not(feature = "mutants"), expect(unused_variables, reason = "mutants are not compiled in"))]
pub fn leak_config(bytes: u64) {
    #[cfg(feature = "mutants")]
    LEAKED.set(bytes);
}

/// Returns the last value passed to [`leak_config`], or 0 if mutants are not compiled in.
#[must_use]
pub fn leaked_config() -> u64 {
    #[cfg(feature = "mutants")]
    return LEAKED.get();
    #[cfg(not(feature = "mutants"))]
    0
}

#[cfg(feature = "mutants")]
thread_local! {
    static CHOSEN: Cell<Option<Mutant>> = const { Cell::new(None) };
    static LEAKED: Cell<u64> = const { Cell::new(0) };
}

#[cfg(test)]
mod tests {
    use super::{Mutant, choose};

    #[test]
    fn only_the_chosen_hook_runs() {
        let mut ran = Vec::new();

        choose(Some(Mutant::TornTailKept));
        mutant!(AckBeforeFsync, ran.push(1));
        mutant!(TornTailKept, ran.push(2));

        assert_eq!(ran, if Mutant::ARE_BUILT { vec![2] } else { vec![] });
    }
}
