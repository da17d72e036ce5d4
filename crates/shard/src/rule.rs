//! The table of all behavior that depends on the apply version.
//!
//! The journal of every release must replay, and replicas on different builds must agree. So a change of behavior is a rule that
//! comes into force at an apply version, and the old behavior stays for the versions before it. Code asks for a rule by its name,
//! usually with [`State::has`]. Only the codecs of commands, calls and snapshots use the numbers.
//!
//! A rule that decides neither what `apply` does nor what a file holds only serves peers. Its row goes once [`APPLY_VERSION_MIN`] has it.
//!
//! # Invariants
//! 1. The version of a released rule never changes. The names and the order of the rules are not part of any format.

use crate::{APPLY_VERSION_MIN, Defaults, State};

/// Defines [`Rule`]. A row is `NAME, since VERSION;`, and its comment describes the behavior before that version.
macro_rules! rules {
    ($($(#[doc = $before:literal])+ $name:ident, since $version:literal;)+) => {
        /// A behavior that is in force from one apply version on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rule {
            $(
                #[doc = concat!(" In force from apply version ", $version, " on.")]
                $(#[doc = $before])+
                $name,
            )+
        }

        impl Rule {
            /// Every rule, in the order of the table.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// The first apply version that has this rule.
            #[inline]
            #[must_use]
            pub const fn version(self) -> u32 {
                match self {
                    $(Self::$name => $version,)+
                }
            }
        }
    };
}

rules! {
    // Version 2: time and storage.

    /// Before, the time that only the wall clock had measured during an outage did not count toward delays.
    DelaysCountOutages, since 2;
    /// Before, the retention of a delayed message started when it was stored.
    RetainUntilDue, since 2;
    /// Before, an urgent trim left the newest messages of a fully settled partition until it was idle.
    UrgentTrimEmptiesPartition, since 2;
    /// Before, a partition kept its newest segment even if all of its messages were trimmed.
    TrimRollsSegment, since 2;
    /// Before, a topic's `retention_bytes` did not limit the size of its files.
    FilesFollowRetentionBytes, since 2;
    /// Before, a new partition cached 65,536 index entries instead of 16,384.
    SmallIndexCache, since 2;

    // Version 3: features.

    /// Before, a topic had no preset, and topics and groups copied their settings once instead of inheriting them.
    Presets, since 3;
    /// Before, the settings for rate limits, priorities, length limits and dead-letter exchanges did not exist.
    QueueSettings, since 3;
    /// Before, a cluster had one shard, of which every node had a replica.
    Shards, since 3;
    /// Before, the name of a topic could not contain `@`, `:` or `~`.
    VhostNames, since 3;

    // Version 3: groups and deliveries.

    /// Before, the groups of one topic could fill the whole shard.
    GroupQuota, since 3;
    /// Before, a group's idle time kept counting when its `expire_idle_ms` changed.
    NewExpiryRestartsIdle, since 3;
    /// Before, a member did not record when it joined, so consumers were ordered by their ids.
    ConsumersInJoinOrder, since 3;
    /// Before, a member did not record its client's latest SUB.
    MembersRecordSubscribe, since 3;
    /// Before, a message that kept failing also kept its position in the queue.
    FailingMessagesRequeue, since 3;
    /// Before, a FIFO receive did not fill its batch from one key before it took the next.
    BatchesByKey, since 3;
    /// Before, the ack of a transaction was remembered like any other ack.
    TransactionAcksAreMarked, since 3;
    /// Before, the target of an SQS redrive policy took dead letters from sources that it did not allow.
    DeadLetterTargetChecksSource, since 3;
    /// Before, a move task left out redriven messages below the queue's settled range.
    MoveTaskIncludesRedriven, since 3;
    /// Before, a move task passed over messages that were due but not yet visible.
    MoveTaskAwaitsDue, since 3;

    // Version 3: retention.

    /// Before, the default retention and idle expiry also deleted unsettled messages and dead letters.
    DefaultsKeepUnfinishedWork, since 3;
    /// Before, retention ignored the schedule, so a delayed message that nobody would receive still held it back.
    RetentionFollowsSchedule, since 3;
    /// Before, a partition did not record whether its newest messages all have a TTL.
    PartitionsTrackExpiry, since 3;
    /// Before, a topic recorded neither the sizes of its messages nor whether any had a TTL.
    TopicsTrackMessages, since 3;

    // Version 3: the cluster.

    /// Before, a transaction or move task did not tie its topics into one family.
    SharedWritesTieTopics, since 3;

    // Version 4: jobs and settings.

    /// Before, the detail of a ledger event was cut after 1,024 bytes.
    LongLedgerDetails, since 4;
    /// Before, the settings `fair`, `max_leases_per_key`, `key_interval_ms` and `keep_latest` did not exist.
    KeySettings, since 4;
    /// Before, a topic did not record whether it had stored a message with a key.
    TopicsTrackKeys, since 4;
    /// Before, a partition did not record which of its messages came from another queue.
    PartitionsTrackReturned, since 4;
    /// Before, a topic did not record whether its creator had named its preset.
    TopicsRecordNamedPreset, since 4;
    /// Before, a named group had no key order or backoff if its topic had the preset `simple` only by default.
    NamedGroupsKeepKeyOrder, since 4;
    /// Before, a new SQS queue set its order and backoff even if there was no cluster default to override.
    SqsOmitsOverrides, since 4;
    /// Before, retries in backoff counted toward `max_passed_over`.
    RetriesAreExempt, since 4;
    /// Before, a canceled message counted toward `max_delayed_per_partition` until it was due.
    CanceledJobsFreeDelayLimit, since 4;
    /// Before, each priority counted toward the limits on partitions.
    PrioritiesHaveOwnQuota, since 4;
    /// Before, the names of two topics collided even if their vhosts differed in case.
    CaseSensitiveVhosts, since 4;
    /// Before, setting a schedule to its current definition succeeded for a caller who could not edit it.
    UnchangedScheduleChecksEditor, since 4;

    // Version 4: working groups and length limits.

    /// Before, length limits and the dead-letter exchange applied only to the group `default`.
    EveryReadGroupWorks, since 4;
    /// Before, a topic without the group `default` had no working group.
    OldestGroupStandsIn, since 4;
    /// Before, a new working group counted the messages that its predecessor had finished as its own work.
    FinishedWorkIsHistory, since 4;
    /// Before, a group counted the settled messages that a seek brought back as new work.
    ReplayIsHistory, since 4;
    /// Before, the byte limit of an AMQP queue counted whole payloads, and not only bodies.
    AmqpLimitCountsBodies, since 4;
    /// Before, a group under a byte limit recorded the sizes of any number of messages.
    RecordedSizesAreBounded, since 4;
    /// Before, a redrive checked only the limits of the group `default`, and could evict messages there.
    RedriveNeverEvicts, since 4;
    /// Before, a move task could evict messages from its destination.
    MoveTaskNeverEvicts, since 4;

    // Version 4: expiry and dead letters.

    /// Before, a message without a TTL kept the messages after it from expiring, even in a topic with `ttl_ms`.
    ExpiryPassesMessagesWithoutTtl, since 4;
    /// Before, a topic without groups or children cached no index entries, even if it forwarded expired messages.
    IndexCachedForExpiry, since 4;
    /// Before, every expired or evicted message of a working group became a dead letter, even a replayed one.
    DroppedMessagesForwardOnce, since 4;
    /// Before, a message that was redriven into a group without consumers never expired again.
    RedriveExpiresInUnreadGroup, since 4;
    /// Before, the dead letters of evicted messages had no size limit of their own.
    EvictedDeadLettersAreBounded, since 4;
    /// Before, the length limits of a topic also applied to the dead letters that were forwarded to it.
    DeadLettersPassLimits, since 4;
    /// Before, one target that refused a dead letter kept it from all the others.
    DeadLettersSkipRefusingTargets, since 4;
    /// Before, a dead letter was forwarded even if its group was too full to drop it, so a redrive could repeat it.
    FullGroupKeepsDeadLetter, since 4;
    /// Before, the position of a dead-letter group remained before the dead letters that could not be forwarded.
    ForwarderPassesStaying, since 4;
    /// Before, an expired queue was deleted even if it still had messages to pass on.
    QueueExpiryAwaitsOutgoing, since 4;
    /// Before, a temporary queue that had ended kept its bindings while it passed on its last messages.
    EndedQueueIsUnbound, since 4;

    // Version 4: routing.

    /// Before, one target that refused a message kept it from all the others.
    PartialRoutes, since 4;
    /// Before, an exchange did not count the copies that its targets refused.
    RefusedCopiesAreCounted, since 4;
    /// Before, the refusal of a route did not list the topics that had refused it.
    RefusalsNameTargets, since 4;
    /// Before, a shard without memory for a delayed copy reported that as the refusal of a single target.
    DelayQuotaRefusesRoute, since 4;
    /// Before, the limits on the copies of a command also applied to its first message.
    FirstMessageHasAnyCopies, since 4;
    /// Before, a delay header with a fraction meant no delay.
    FractionalDelay, since 4;
    /// Before, a binding or alternate exchange was accepted however much it made matching cost.
    BindingCostIsLimited, since 4;
    /// Before, all messages of a command shared one budget of matching steps.
    MatchStepsPerMessage, since 4;
    /// Before, a topic exchange matched a routing key word by word, as `exchange/patterns_v3.rs` does.
    PatternsMatchSplitKeys, since 4;
    /// Before, a binding that several keys of a message matched was followed once for each key.
    RepeatedMatchesAreSkipped, since 4;
    /// Before, each topic that a message reached cost a matching step.
    TopicTargetsCostNoSteps, since 4;
    /// Before, a headers exchange could not match a header that a record lists only by its digest.
    OmittedHeadersMatch, since 4;

    // Version 4: the cluster.

    /// Before, a move between shards sent a family's whole state as one image of limited size.
    MovesCopyTables, since 4;
    /// Before, a shard adopted a family without comparing their apply versions.
    MoveChecksTargetVersion, since 4;
    /// Before, a placement plan took one action per command, and ran one move per shard at a time.
    PlanStepsRunTogether, since 4;
    /// Before, the overview of a shard did not include its apply version.
    OverviewReportsVersion, since 4;
    /// Before, the job ids of the messages that a recovered shard had lost could name new messages.
    RecoveryRecordsRewinds, since 4;

    // Version 5: retention and working groups.

    /// Before, the history of a message was trimmed with its record, however recently it had ended.
    RetentionCountsFromEnd, since 5;
    /// Before, the default retention of the preset `jobs` counted from the enqueue, and spared only groups that had had a consumer.
    JobsAreKeptWithoutWorker, since 5;
    /// Before, every group that had had a consumer was a working group, even beside a `default` that had had one, and its
    /// due messages stayed in the schedule until it received.
    ReadQueueWorksAlone, since 5;
    /// Before, a group of a work queue that was deleted and created again received its finished jobs once more.
    DeletedGroupRepeatsNothing, since 5;

    // Version 5: keys and limits.

    /// Before, the due retries and redriven messages of one key could use up `max_passed_over`, and its isolated messages went first.
    HotKeysAreCapped, since 5;
    /// Before, an expired message counted toward the limits until it was due and first in line.
    ExpiredMessagesFreeLimits, since 5;
    /// Before, a message that was postponed at the limit on delays kept aging from its publish.
    PostponedJobsAreRetained, since 5;

    // Version 5: unique jobs.

    /// Before, no header made a message unique or distinct, so only a group's `keep_latest` decided what was superseded.
    MessagesStateUniqueness, since 5;

    // Version 5: dead letters and links.

    /// Before, each message that left a group after one that stayed counted toward the limit on marks, so forwarding stopped there.
    ConsecutiveMarksCountOnce, since 5;

    // Version 6: saved values.

    /// Before, a save held only values: it could neither drop names nor store pages.
    SavesDropAndPage, since 6;
    /// Before, the retry of a dead job always kept all its saved values.
    RetryFromStep, since 6;

    // Version 6: jobs that have begun.

    /// Before, a job that had saved a step or was redriven could be dropped like any other, and a unique one freed its key between runs.
    BegunJobsAreKept, since 6;
    /// Before, no save could reset a job's attempts.
    StepsResetAttempts, since 6;
    /// Before, a cancel either stopped a running job or left it alone.
    CancelWaitsForRun, since 6;
    /// Before, the delete of a canceled message made the later ones of its key and batch visible at once.
    CancelHidesFollowers, since 6;

    // Version 6: children and waits.

    /// Before, a job's children were plain publishes, and only the node that had accepted a wait knew of it.
    ParentsKnowChildren, since 6;
    /// Before, a job could neither get signals nor emit output, and no leader read either.
    SignalsAndOutput, since 6;
    /// Before, the ledger had no event for the cancel of a running job until its lease ended.
    RunningCancelIsRecorded, since 6;

    // Version 6: searches.

    /// Before, no leader searched jobs, purged a single one, or selected dead letters by their contents.
    Searches, since 6;

    // Version 6: safe defaults.

    /// Before, outside the preset `jobs`, the default retention dropped the messages that waited for their first consumer. So it did
    /// in a named group, once `default` had had one.
    EveryPresetAwaitsConsumer, since 6;
    /// Before, a group of a plain topic that was deleted and created again received its settled messages once more.
    EveryDeletedGroupRepeatsNothing, since 6;
    /// Before, a purge reached only the groups that existed, so a later one received everything.
    PurgeReachesLaterGroups, since 6;
    /// Before, partitions could be added under an ordered backlog, which later messages of its keys then overtook.
    GrowthKeepsOrder, since 6;
    /// Before, the preset `standard` gave up after five attempts, within half a minute.
    StandardRetriesAsJobs, since 6;
    /// Before, a repeated idempotency key got the first result whatever its message was.
    RepeatsCompareContent, since 6;
    /// Before, the end of an old job restarted the retention of all later ones.
    LateEndsStandAlone, since 6;
    /// Before, a topic's TTL counted from the publish, so it dropped every message with a longer delay.
    TopicTtlFollowsDelay, since 6;
    /// Before, a worker got one job of an ordered task per response, whatever the number of its keys.
    WorkersTakeHeads, since 6;
    /// Before, a message superseded one of another key with the same hash.
    KeysAreCompared, since 6;

    // Version 6: mixed fleets and many tenants.

    /// Before, a declaration had no terms for producers, a topic no `inline_bytes`, and no topic could gain priorities.
    TasksStateTerms, since 6;
    /// Before, a topic had at most 1,000 schedules and a shard 10,000, those of tasks included, and their names were like those of groups.
    SchedulesPerApp, since 6;
    /// Before, a postponement could not pause its key.
    KeysPause, since 6;
}

impl Rule {
    /// Whether an apply version has this rule. For a constant rule, this compiles to one comparison.
    #[inline]
    #[must_use]
    pub fn is_in_force(self, apply_version: u32) -> bool {
        apply_version >= self.version()
    }
}

impl Defaults {
    /// Whether a rule is in force under these defaults.
    #[inline]
    #[must_use]
    pub fn has(&self, rule: Rule) -> bool {
        rule.is_in_force(self.apply_version)
    }
}

impl State {
    /// Whether a rule is in force in this shard.
    #[inline]
    #[must_use]
    pub fn has(&self, rule: Rule) -> bool {
        self.defaults().has(rule)
    }

    /// Whether the shard is new or has old data, and its leader has yet to raise it to [`APPLY_VERSION_MIN`].
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.defaults().apply_version < APPLY_VERSION_MIN
    }

    /// Whether a rule is in force in this shard, but was not at an earlier apply version.
    pub(crate) fn has_gained(&self, rule: Rule, old_version: u32) -> bool {
        self.has(rule) && !rule.is_in_force(old_version)
    }
}

#[cfg(test)]
mod tests {
    use super::Rule;
    use crate::APPLY_VERSION_MAX;

    #[test]
    fn versions_ascend_and_are_supported() {
        assert!(Rule::ALL.is_sorted_by_key(|rule| rule.version()));
        for rule in Rule::ALL {
            assert!((2..=APPLY_VERSION_MAX).contains(&rule.version()), "{rule:?}");
        }
    }

    #[test]
    fn released_versions_gain_and_lose_no_rule() {
        let counts = [2, 3, 4, 5].map(|version| Rule::ALL.iter().filter(|rule| rule.version() == version).count());
        assert_eq!(counts, [6, 19, 48, 9], "old logs must replay as they did: a new rule needs an unreleased version");
    }
}
