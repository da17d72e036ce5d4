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

/// Declares the mutants.
macro_rules! mutants {
    ($($(#[$doc:meta])* $name:ident = $word:literal;)+) => {
        /// A deliberate bug for mutation testing.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$doc])* $name,)+
        }

        impl Mutant {
            /// All mutants.
            pub const ALL: &'static [Self] = &[$(Self::$name,)+];

            /// The mutant's name.
            #[inline]
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $word,)+ }
            }
        }
    };
}

mutants! {
    /// A batch is reported as durable without an fsync (P1).
    AckBeforeFsync = "ack-before-fsync";
    /// A failed journal fsync is retried, and the retry is trusted (failure rule 2).
    FsyncErrorRetried = "fsync-error-retried";
    /// A nack does not count as an attempt.
    NackCountsNoAttempt = "nack-counts-no-attempt";
    /// An ack of an older delivery settles a later one (P6).
    LateAckHonoured = "late-ack-honoured";
    /// Every redelivery reports the cause `lease_expired` (P7).
    CauseAlwaysExpired = "cause-always-expired";
    /// A group's read-ahead is kept when an operator rewinds the group (P8).
    ReadAheadKept = "read-ahead-kept";
    /// A low priority passes a higher one whose index entries are not cached.
    UncachedPriorityPassed = "uncached-priority-passed";
    /// Eviction takes the oldest unsettled message, even if it is leased (P4).
    EvictionTakesLeased = "eviction-takes-leased";
    /// A new journal file is used before its directory is synced (failure rule 5).
    DirectoryNotSynced = "directory-not-synced";
    /// A message dropped because of its age is not counted as dropped (P9).
    DropNotCounted = "drop-not-counted";
    /// The journal appends after a torn batch without truncating it (failure rule 3).
    TornTailKept = "torn-tail-kept";
    /// A node that is rebuilding from its peers votes and acknowledges (failure rule 3).
    RejoinVotes = "rejoin-votes";
    /// A rebuilding node rejoins with a snapshot that may not cover everything it acknowledged (failure rule 3).
    RejoinTooEarly = "rejoin-too-early";
    /// A node with a wiped data directory rejoins under its old identity, without readmission (failure rule 4).
    WipedNodeVotes = "wiped-node-votes";
    /// A group that was checked for work before its publishes were applied is not checked again.
    LookedEarlyForgotten = "looked-early-forgotten";
    /// A group that is woken while the `Deliver` of its pull is in flight is not checked again.
    PullWakeupLost = "pull-wakeup-lost";
    /// The leader keeps offering a corrupt snapshot.
    UnsoundOffered = "unsound-offered";
    /// A heartbeat succeeds before a majority confirms that the node is still the leader.
    HeartbeatUnconfirmed = "heartbeat-unconfirmed";
    /// A corrupt batch at the end of the journal is truncated as if it were a torn write (failure rule 3).
    RottenCutAsTorn = "rotten-cut-as-torn";
    /// A torn batch is truncated without first writing a truncation marker (failure rule 3).
    CutNotRecorded = "cut-not-recorded";
    /// A checkpoint records a log index one lower than its state snapshot covers.
    CheckpointIndexApart = "checkpoint-index-apart";
    /// Recovery does not truncate segment files to their checkpointed lengths before appending.
    SegmentNotTruncated = "segment-not-truncated";
    /// A retry is deduplicated against an uncommitted publish (P1, P3).
    DedupBeforeCommit = "dedup-before-commit";
    /// The state snapshot omits the producers' deduplication windows (P3).
    DedupNotInImage = "dedup-not-in-image";
    /// An ack is confirmed when it is proposed, before it commits (P6).
    AckBeforeCommit = "ack-before-commit";
    /// Recovery from a checkpoint loses all leases (P5).
    LeaseForgotten = "lease-forgotten";
    /// Downtime is not subtracted from lease time, so leases expire during an outage (P5).
    LeaseShortened = "lease-shortened";
    /// Recovery from a checkpoint resumes delivery IDs from the last active lease, reusing later IDs (P10).
    DeliveryIdReused = "delivery-id-reused";
    /// A dead letter is stored, but its message remains unsettled (P4).
    DeadNotSettled = "dead-not-settled";
    /// A message is settled as dead, but no dead letter is stored (P4).
    DeadNotStored = "dead-not-stored";
    /// When a delivery fails, later deliveries with the same key keep their leases (P8).
    KeyOrderLost = "key-order-lost";
    /// A delayed message dropped by an operator or by retention still counts toward the depth (P9).
    DepthKeptOnDrop = "depth-kept-on-drop";
    /// A repeated ack is counted twice (P9).
    DeliveredTwice = "delivered-twice";
    /// A rejected publish is still appended to the batch (P2).
    RefusedAppended = "refused-appended";
    /// A publish that times out is reported as `refused`, although it may still commit (P2).
    TimeoutRefused = "timeout-refused";
    /// Downtime is measured with the wall clock.
    DelayByWallClock = "delay-by-wall-clock";
    /// Retention removes a leased message without counting it (P4, P9).
    RetentionTakesLeased = "retention-takes-leased";
    /// The number of messages that a `Deliver` leases depends on the applying node's cache size.
    ConfigInApply = "config-in-apply";
    /// Files freed by retention are deleted immediately instead of after the next checkpoint.
    FileDeletedEarly = "file-deleted-early";
    /// A resumed consumer is not sent the deliveries that it missed (P5, P7).
    ResumeSendsNothing = "resume-sends-nothing";
    /// A query is served from local state without a read index from the current epoch.
    StaleRead = "stale-read";
    /// Deliveries queued for a departed consumer go to the next consumer with the same subscription handle (P5).
    LeaveKeepsQueue = "leave-keeps-queue";
    /// The leader commits entries that only it has stored (P1).
    AckBeforeMajority = "ack-before-majority";
    /// The leader of a multi-node cluster counts itself toward the quorum before it has synced the entry (P1).
    OwnUnsyncedCounted = "own-unsynced-counted";
    /// A vote is not persisted (P10).
    VoteNotPersisted = "vote-not-persisted";
    /// A new leader ends all consumer sessions (P7).
    MembersLostOnFailover = "members-lost-on-failover";
    /// A new leader ends the locks of exclusive queues, which deletes them (P4).
    LockLostOnFailover = "lock-lost-on-failover";
    /// A new leader lets cluster time jump, so that leases end early (P5).
    LeaseShortenedOnFailover = "lease-shortened-on-failover";
    /// A delivery that waited for a disk read is sent although its lease has ended (P5, P8).
    EndedLeaseSent = "ended-lease-sent";
    /// A last journal file that is truncated within its header is treated as an unfinished rollover (P1).
    ShortFileForgotten = "short-file-forgotten";
    /// Recovery truncates a file to its checkpointed length before validating the file (P11).
    CutBeforeRefusal = "cut-before-refusal";
    /// The leader serves a query without confirming its leadership with a majority (P10).
    ReadWithoutIndex = "read-without-index";
    /// A fetched checkpoint is installed before the files that it lists are synced (failure rule 5).
    InstallBeforeFiles = "install-before-files";
    /// An installed snapshot loses the producers' deduplication state (P3).
    DedupLostInSnapshot = "dedup-lost-in-snapshot";
    /// A follower that is blocked on a record that no node can supply does not notify the leader (P12).
    StuckUntold = "stuck-untold";
    /// A rebuilding node does not report its newer epoch to an outdated leader, and waits forever (P12).
    LaterEpochUntold = "later-epoch-untold";
    /// Files fetched by an earlier process are installed without being rewritten, although their sync may have failed
    /// (P1).
    FailedSyncTrusted = "failed-sync-trusted";
    /// A follower keeps fetching the leader's corrupt checkpoint without reporting the corruption (P12).
    RottenCheckpointUntold = "rotten-checkpoint-untold";
    /// The checkpoint offered to a follower omits the empty entries that start each epoch, leaving a gap before the
    /// leader's log (P12).
    CheckpointShortOfLog = "checkpoint-short-of-log";
    /// An ack that arrives as a call is confirmed when it is proposed, before it commits (P6).
    CallAckBeforeCommit = "call-ack-before-commit";
    /// A receive that is retried after a change of leader uses a new holder, and so leases messages twice.
    RetriedReceiveLeasesTwice = "retried-receive-leases-twice";
    /// A link that copies several messages at once does not move past the last one, and so copies it again.
    LinkPositionBehind = "link-position-behind";
    /// A link places messages as if they had no key (P8).
    LinkIgnoresKeys = "link-ignores-keys";
    /// A link stores two messages of one key in the wrong order (P8).
    LinkSwapsCopies = "link-swaps-copies";
    /// A producer's window holds one publish too few (P3).
    ProducerWindowShort = "producer-window-short";
    /// An idle producer is forgotten 1% before `producer_idle_ms` (P3).
    ProducerForgottenEarly = "producer-forgotten-early";
    /// A full shard evicts a producer that was idle for less than ten minutes (P3).
    ProducerEvictedEarly = "producer-evicted-early";
    /// An idempotency key expires 5 s early (P3).
    KeyWindowShort = "key-window-short";
    /// A full shard evicts an idempotency key within its first minute (P3).
    KeyEvictedEarly = "key-evicted-early";
    /// A full shard evicts a strict key like any other (P3).
    StrictKeyEvicted = "strict-key-evicted";
    /// A settle is remembered for less than a minute (P6).
    SettleForgottenEarly = "settle-forgotten-early";
    /// Only half as many cancels and reschedules are remembered.
    JobRequestsForgotten = "job-requests-forgotten";
    /// A schedule's message is stored again if the leader proposes it again.
    OccurrenceRepeated = "occurrence-repeated";
    /// A schedule's message does not count the occurrences that were missed.
    GapUnreported = "gap-unreported";
    /// Other content under a used sequence number is confirmed as a retry (P3).
    SeqReuseConfirmed = "seq-reuse-confirmed";
    /// A sequence number that skips ahead is reported as expired (P3).
    SeqGapExpired = "seq-gap-expired";
    /// A publish ignores the requested partition.
    PartitionIgnored = "partition-ignored";
    /// The index lacks a message's key, so later messages overtake it (P8).
    KeyNotIndexed = "key-not-indexed";
    /// A delayed message is due after half of its delay.
    DelayHalved = "delay-halved";
    /// A declare succeeds although the topic has other settings.
    MismatchAccepted = "mismatch-accepted";
    /// A delete by name is confirmed, but the topic stays.
    DeleteKeepsTopic = "delete-keeps-topic";
    /// A group that starts at `latest` receives older messages.
    LatestStartsEarly = "latest-starts-early";
    /// A group admits only one member.
    SecondMemberRefused = "second-member-refused";
    /// A group's order cannot be changed.
    OrderChangeRefused = "order-change-refused";
    /// A session is resumed with any secret.
    SecretIgnored = "secret-ignored";
    /// The settle of a delivery that the group does not know is confirmed (P6).
    UnknownSettleConfirmed = "unknown-settle-confirmed";
    /// Any settle of an acked delivery is confirmed as a repeat (P6).
    NackAfterAckConfirmed = "nack-after-ack-confirmed";
    /// The end of a member frees only as many leases as one command has steps (P4).
    MemberEndUnfinished = "member-end-unfinished";
    /// A dead letter stays pinned after its redriven message is settled.
    PinKept = "pin-kept";
    /// Without `keep_settled`, retention also removes unsettled messages (P4).
    TrimTakesUnsettled = "trim-takes-unsettled";
    /// The ledger omits the events of every attempt but the first (P7).
    RetryNotInLedger = "retry-not-in-ledger";
    /// A trace shows a leased message as acked (P7).
    PendingTracedAsAcked = "pending-traced-as-acked";
    /// A peek omits its first message.
    PeekSkipsFirst = "peek-skips-first";
    /// A group's statistics count its leases as scheduled too (P9).
    StatsMiscounted = "stats-miscounted";
    /// A pull reports one message more than it has sent.
    PullMiscounted = "pull-miscounted";
    /// A pull waits 5 s longer than requested.
    PullWaitsTooLong = "pull-waits-too-long";
    /// A pull ignores `max_bytes`.
    PullBytesIgnored = "pull-bytes-ignored";
    /// Credit that should be added replaces the window.
    CreditNotAdded = "credit-not-added";
    /// A resumed consumer is sent the deliveries that it holds.
    HeldResent = "held-resent";
    /// A resent delivery has the position of the resume (P10).
    ResendChanged = "resend-changed";
    /// The responses of one batch all have its first commit index (P10).
    PositionShared = "position-shared";
    /// A message of a batch is stored with the record of the first.
    WrongRecordStored = "wrong-record-stored";
    /// A redrive counts each dead letter as matched twice.
    RedriveMiscounted = "redrive-miscounted";
    /// The delete of a message whose lease has ended is confirmed, but the message stays (P6).
    LateDeleteIgnored = "late-delete-ignored";
    /// The handle of an earlier delivery changes the timeout of a later one (P5).
    OldHandleHides = "old-handle-hides";
    /// A move task stores a message in its destination, and also leaves it in its source (P4).
    MoveKeepsSource = "move-keeps-source";
    /// The forwarder routes a dead letter without passing it, and so routes it again (P4).
    ForwardedTwice = "forwarded-twice";
    /// A nack ends its lease with the cause `lease_expired` (P7).
    NackRecordedAsExpiry = "nack-recorded-as-expiry";
    /// An extend is confirmed, but the deadline does not move (P5).
    ExtendIgnored = "extend-ignored";
    /// A nack with a delay makes its message available at once.
    NackDelayIgnored = "nack-delay-ignored";
    /// A failed message is retried without a backoff.
    BackoffSkipped = "backoff-skipped";
    /// A partition grants one lease more than `max_in_flight`.
    InFlightLimitExceeded = "in-flight-limit-exceeded";
    /// A push ignores the messages that its consumer already holds (failure rule 9).
    CreditExceeded = "credit-exceeded";
    /// A message that waited for a retry or for its key is delivered after its TTL.
    TtlIgnored = "ttl-ignored";
    /// The first retained message of a partition is dropped, as if by retention, when its delivery fails (P4).
    RetryDropped = "retry-dropped";
    /// A group forgets that it has had a consumer, so the default retention drops its messages (P4).
    ConsumerForgotten = "consumer-forgotten";
    /// A cancel is confirmed, but the job stays and is delivered (P6).
    CanceledDelivered = "canceled-delivered";
    /// A consumer that leaves is treated as lost, so its messages are charged an attempt (P7).
    LeaveCountsAttempt = "leave-counts-attempt";
    /// A message that its consumer dead-letters is retried instead.
    RejectRetried = "reject-retried";
    /// A release is recorded as a nack (P7).
    ReleaseRecordedAsNack = "release-recorded-as-nack";
    /// The end of a delivery does not wake its group, so the next messages wait.
    EndWakesNobody = "end-wakes-nobody";
    /// A partition offers no new message while a retry is in backoff, as if it had reached `max_passed_over` (P4).
    RetryBlocksPartition = "retry-blocks-partition";
    /// A group whose messages are all in backoff states no reason.
    BackoffUnexplained = "backoff-unexplained";
    /// A paused group goes on leasing messages.
    PauseIgnored = "pause-ignored";
    /// A group's rate window starts empty at each multiple of its interval, which allows a double burst.
    RateForgotten = "rate-forgotten";
    /// `max_leases` counts only the leases of the first partition.
    LeaseLimitExceeded = "lease-limit-exceeded";
    /// The automatic resume of a half-open connection takes back a session that its client has moved.
    StaleResumeWins = "stale-resume-wins";
    /// A resume resends leases partition by partition, so a second resume skips some of them.
    ResumeByPartition = "resume-by-partition";
    /// A delivery's time on the link between two nodes is not deducted from its lease (failure rule 7).
    LeaseCountsFromArrival = "lease-counts-from-arrival";
    /// A write whose reply was lost with its stream is reported as refused (P2).
    SentWriteRefused = "sent-write-refused";
    /// An AMQP publish with an unknown outcome gets `basic.nack` (P2).
    UnknownPublishNacked = "unknown-publish-nacked";
    /// An AMQP `close-ok` is sent before the acks that precede it are committed (P6).
    CloseBeforeAck = "close-before-ack";
    /// A learner's acknowledgment counts toward the quorum (P1).
    LearnerCounts = "learner-counts";
    /// The leader makes two changes of the voters at once, so that two majorities may not overlap (P1, P10).
    TwoChangesAtOnce = "two-changes-at-once";
    /// A leader that is leaving removes itself instead of transferring leadership first (P12).
    LeaderRemovesItself = "leader-removes-itself";
    /// A checkpoint deletes the files of a backup that is in progress.
    PinnedFileDeleted = "pinned-file-deleted";
    /// A backup may hold the target of a move from before it, and the source from after it (P1).
    BackupSpansMove = "backup-spans-move";
    /// A transaction acks its messages and reports its records as stored, but does not store them.
    AckWithoutPublish = "ack-without-publish";
    /// A route stores only some of its copies (P4).
    RoutePartial = "route-partial";
    /// A repeated route is stored again (P3).
    RepeatRoutedAgain = "repeat-routed-again";
    /// A shard exports a family for a move that is no longer open.
    LateExport = "late-export";
    /// An export takes the copied topics, although others have joined their family.
    ExportSplitsFamily = "export-splits-family";
    /// An image lacks the idempotency keys (P3).
    ImageOmitsKeys = "image-omits-keys";
    /// An adopted topic keeps the clock offsets that it had in its old shard (P5).
    AdoptKeepsClock = "adopt-keeps-clock";
    /// A shard continues with its own delivery ids after an adoption (P10).
    AdoptKeepsCounters = "adopt-keeps-counters";
    /// An image has the state from the start of the copy.
    ImageBeforeExport = "image-before-export";
    /// A leader serves a call for a topic that has left, as if it were deleted.
    MovedMeansGone = "moved-means-gone";
    /// A source that hears of no decision takes its family back.
    SourceTimesOut = "source-times-out";
    /// A target that hears of no decision drops its copy.
    TargetTimesOut = "target-times-out";
    /// A shard imports data for a move that is no longer open.
    OldImport = "old-import";
    /// Shard 0 serves requests for a family that the table has given it, but that it has yet to adopt.
    RouteBeforeAdopt = "route-before-adopt";
    /// A leader serves the requests that follow a misrouted one in its stream.
    CutStreamServed = "cut-stream-served";
    /// A pipeline follows a new route while requests on the old one are unanswered.
    RerouteEarly = "reroute-early";
    /// A repeated result of an earlier move changes the placement table again.
    LateResultReroutes = "late-result-reroutes";
    /// A checkpoint leaves out the files that a move has brought.
    ImportNotListed = "import-not-listed";
    /// A topic that returns to a shard gets its former directory.
    DirectoryReused = "directory-reused";
    /// A shard applies an instruction again when the controller repeats it.
    InstructionTwice = "instruction-twice";
    /// A founder that has lost its data starts its shard's log a second time (P1).
    FoundedTwice = "founded-twice";
    /// A pipeline passes on the replies of different shards in the order of their arrival.
    RepliesByArrival = "replies-by-arrival";
    /// A partition goes to its next owner while the previous one may still settle its leases.
    AssignedBeforeRevoked = "assigned-before-revoked";
    /// An only voter that restarts forgets the timestamps of its uncommitted entries, so leases end early (P5).
    FirstEntryHidesTimestamps = "first-entry-hides-timestamps";
    /// A read that outlasts its backup reports the deleted file as lost.
    EndedBackupLooksDamaged = "ended-backup-looks-damaged";
    /// A retry is leased although its key is at `max_leases_per_key`.
    KeyLimitSparesRetries = "key-limit-spares-retries";
    /// A snapshot loses the turns of a fair group's keys.
    TurnsForgotten = "turns-forgotten";
    /// A key is not woken when its interval ends.
    KeyNotWoken = "key-not-woken";
    /// An earlier message supersedes the latest of its key (P4).
    LatestSuperseded = "latest-superseded";
    /// A message is superseded while it is leased (P5).
    LeasedSuperseded = "leased-superseded";
    /// A superseded message whose lease ends is retried beside its successor.
    SupersededLeaseRetried = "superseded-lease-retried";
    /// A message that is not unique supersedes, and is superseded, wherever any message does (P4).
    DistinctJobSuperseded = "distinct-job-superseded";
    /// After a topic's first unique message, all count as unique (P4).
    UniquenessOfTopic = "uniqueness-of-topic";
    /// A unique message is leased while another of its key runs.
    UniqueJobsOverlap = "unique-jobs-overlap";
    /// Beside unique messages, every key gets only one lease.
    UniqueLimitsAllKeys = "unique-limits-all-keys";
    /// A group's demand leaves out the messages that were offered before, such as due retries.
    DemandOmitsRetries = "demand-omits-retries";
    /// A repeated receive whose record is corrupt ends the lease that its first response has passed on (P5).
    RepeatEndsLease = "repeat-ends-lease";
    /// A job that was canceled while it ran is retried when its lease ends (P6).
    CanceledLeaseRetried = "canceled-lease-retried";
    /// The retry of a receive among several topics does not collect the leases of its first attempt (P5).
    ChoiceForgetsLeases = "choice-forgets-leases";
    /// A save is stored although its lease has ended (P5).
    SaveIgnoresLease = "save-ignores-lease";
}

impl Mutant {
    /// Whether mutants are compiled into this build.
    pub const ARE_BUILT: bool = cfg!(feature = "mutants");

    /// Returns the mutant with this name, if any.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.name() == name)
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
