//! Goal: ordinary seeds detect bugs in the delivery rules, without a schedule that was written for them. Method: plant
//! each bug and run the first seeds until one fails for the expected reason.

use mortarmq_sim::{Keep, draw, play};
use mortarmq_types::{Mutant, mutants};

/// Each bug, the seed to try first because it is known to detect it, and a part of the failure that it must cause.
const BUGS: &[(Mutant, u64, &str)] = &[
    (Mutant::LinkIgnoresKeys, 14, "a link misplaced a key"),
    (Mutant::ProducerWindowShort, 10, "oldest publish in a producer's window"),
    (Mutant::ProducerForgottenEarly, 10, "Producer window ended within 86399999 ms"),
    (Mutant::ProducerEvictedEarly, 10, "Producer window ended within 599999 ms"),
    (Mutant::KeyWindowShort, 7, "Key window ended"),
    (Mutant::KeyEvictedEarly, 7, "the Key window ended within 59999 ms"),
    (Mutant::StrictKeyEvicted, 6, "StrictKey window ended"),
    (Mutant::SettleForgottenEarly, 10, "Settle window ended"),
    (Mutant::JobRequestsForgotten, 13, "oldest change of a job"),
    (Mutant::SeqReuseConfirmed, 7, "should get Err(ProducerSeqInvalid)"),
    (Mutant::SeqGapExpired, 7, "should get Err(SeqGap)"),
    (Mutant::PartitionIgnored, 7, "asked for partition"),
    (Mutant::KeyNotIndexed, 5, "found: order"),
    (Mutant::WrongRecordStored, 10, "found: loss, stored-twice"),
    (Mutant::PositionShared, 10, "publishes have the commit indexes"),
    (Mutant::DelayHalved, 9, "before its delay ended"),
    (Mutant::MismatchAccepted, 7, "probe DeclareOtherCount"),
    (Mutant::DeleteKeepsTopic, 7, "probe Delete"),
    (Mutant::LatestStartsEarly, 7, "starts at latest"),
    (Mutant::SecondMemberRefused, 7, "a valid join was rejected"),
    (Mutant::OrderChangeRefused, 9, "a valid change was rejected"),
    (Mutant::SecretIgnored, 7, "probe WrongSecret"),
    (Mutant::UnknownSettleConfirmed, 7, "probe UnknownSettle"),
    (Mutant::NackAfterAckConfirmed, 7, "probe SettleAfterAck"),
    (Mutant::CreditNotAdded, 7, "probe Credit"),
    (Mutant::HeldResent, 7, "to the member that holds it"),
    (Mutant::ResendChanged, 7, "changed when it was sent again"),
    (Mutant::PullMiscounted, 6, "reported too many"),
    (Mutant::PullBytesIgnored, 9, "exceeded max_bytes"),
    (Mutant::PullWaitsTooLong, 2, "outlasted its wait"),
    (Mutant::PinKept, 2, "the pinned dead letters"),
    (Mutant::RedriveMiscounted, 2, "counts of dead letters"),
    (Mutant::TrimTakesUnsettled, 9, "retention"),
    (Mutant::RetryNotInLedger, 7, "a trace omits an event"),
    (Mutant::PendingTracedAsAcked, 7, "a false status"),
    (Mutant::PeekSkipsFirst, 7, "a peek starts at"),
    (Mutant::StatsMiscounted, 7, "statistics do not add up"),
    (Mutant::NackRecordedAsExpiry, 2, "found: false-cause"),
    (Mutant::ExtendIgnored, 1, "after a confirmed extend"),
    (Mutant::NackDelayIgnored, 2, "a nacked message came back after"),
    (Mutant::BackoffSkipped, 2, "a nacked message came back after"),
    (Mutant::InFlightLimitExceeded, 2, "max_in_flight is"),
    (Mutant::CreditExceeded, 3, "more than its credit"),
    (Mutant::TtlIgnored, 19, "after its TTL"),
    (Mutant::EvictionTakesLeased, 8, "eviction would take"),
    (Mutant::CanceledDelivered, 13, "canceled-delivered"),
    (Mutant::RetryDropped, 2, "retention dropped"),
    (Mutant::ConsumerForgotten, 8, "the default retention would drop"),
    (Mutant::LeaveCountsAttempt, 7, "was reported as lost"),
    (Mutant::RejectRetried, 2, "dead-letter, "),
    (Mutant::ReleaseRecordedAsNack, 2, "found: false-cause"),
    (Mutant::EndWakesNobody, 2, "is idle while"),
    (Mutant::RetryBlocksPartition, 2, "for a false reason"),
    (Mutant::BackoffUnexplained, 2, "without a stated reason"),
    (Mutant::PauseIgnored, 17, "found: delivered-while-paused"),
    (Mutant::RateForgotten, 9, "but rate_limit is"),
    (Mutant::LateDeleteIgnored, 7, "found: redelivered-after-ack"),
    (Mutant::OldHandleHides, 7, "changed a later delivery"),
    (Mutant::MoveKeepsSource, 14, "P4: job"),
    (Mutant::LeaderRemovesItself, 4, "goes on leading after its removal"),
    (Mutant::PinnedFileDeleted, 1, "a file that a backup has pinned"),
    (Mutant::AckWithoutPublish, 4, "sequence, torn-transaction"),
    (Mutant::AssignedBeforeRevoked, 4, "P5: two members hold leases"),
];

#[test]
fn twenty_ordinary_seeds_detect_each_bug_in_the_delivery_rules() {
    for (mutant, known, expected) in BUGS {
        mutants::choose(Some(*mutant));
        let mut seeds: Vec<u64> = (1..=20).collect();
        seeds.sort_by_key(|seed| seed != known);

        let mut failures = seeds.into_iter().filter_map(|seed| play(&draw(seed), Keep::default()).failure);
        assert!(failures.any(|text| text.contains(expected)), "no seed detects {}", mutant.name());
    }
}

#[test]
fn later_seeds_detect_bugs_in_the_limits() {
    // The first twenty seeds have no rules for keys, and rarely reach a group's limit on leases.
    for (mutant, known, expected) in LIMIT_BUGS {
        mutants::choose(Some(mutant));
        let seeds = std::iter::once(known).chain(1000..1040);

        let mut failures = seeds.filter_map(|seed| play(&draw(seed), Keep::default()).failure);
        assert!(failures.any(|text| text.contains(expected)), "no seed detects {}", mutant.name());
    }
}

#[test]
fn seeds_with_task_workers_detect_the_retry_of_a_canceled_job() {
    mutants::choose(Some(Mutant::CanceledLeaseRetried));
    let mut failures = (130..150).filter_map(|seed| play(&draw(seed), Keep::default()).failure);
    assert!(failures.any(|text| text.contains("canceled-delivered")));
}

#[test]
fn seeds_with_task_workers_detect_a_save_without_a_lease() {
    mutants::choose(Some(Mutant::SaveIgnoresLease));
    let mut failures = (130..150).filter_map(|seed| play(&draw(seed), Keep::default()).failure);
    assert!(failures.any(|text| text.contains("no live lease has saved")));
}

#[test]
fn seeds_with_parents_detect_bugs_in_starts_and_waits() {
    for (mutant, expected) in [
        (Mutant::StartRepeated, "started its children twice"),
        (Mutant::WakeIgnoresSiblings, "woke before its children had ended"),
        (Mutant::WaitForgotten, "a group of parents has"),
        (Mutant::SignalMissed, "a group of parents has"),
    ] {
        mutants::choose(Some(mutant));
        let mut failures = (160..170).filter_map(|seed| play(&draw(seed), Keep::default()).failure);
        assert!(failures.any(|text| text.contains(expected)), "no seed detects {}", mutant.name());
    }
}

#[test]
fn seeds_with_tenants_detect_an_ignored_pause() {
    mutants::choose(Some(Mutant::KeyPauseIgnored));
    let mut failures = (240..250).filter_map(|seed| play(&draw(seed), Keep::default()).failure);
    assert!(failures.any(|text| text.contains("was leased during a pause")));
}

const LIMIT_BUGS: [(Mutant, u64, &str); 3] = [
    (Mutant::LeaseLimitExceeded, 33, "but max_leases is"),
    (Mutant::KeyLimitSparesRetries, 1232, "but max_leases_per_key is"),
    (Mutant::DemandOmitsRetries, 1000, "but the demand is 0"),
];
