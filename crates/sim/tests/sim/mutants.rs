//! Goal: ordinary seeds detect bugs in the delivery rules, without a schedule that was written for them. Method: plant
//! each bug and run the first seeds until one fails for the expected reason.

use mortarmq_sim::{Keep, draw, play};
use mortarmq_types::{Mutant, mutants};

/// Each bug, the seed to try first because it is known to detect it, and a part of the failure that it must cause.
const BUGS: &[(Mutant, u64, &str)] = &[
    (Mutant::NackRecordedAsExpiry, 2, "found: false-cause"),
    (Mutant::ExtendIgnored, 1, "after a confirmed extend"),
    (Mutant::NackDelayIgnored, 2, "a nacked message came back after"),
    (Mutant::BackoffSkipped, 2, "a nacked message came back after"),
    (Mutant::InFlightLimitExceeded, 2, "max_in_flight is"),
    (Mutant::CreditExceeded, 2, "more than its credit"),
    (Mutant::TtlIgnored, 7, "after its TTL"),
    (Mutant::CanceledDelivered, 13, "canceled-delivered"),
    (Mutant::RetryDropped, 2, "retention dropped"),
    (Mutant::ConsumerForgotten, 8, "the default retention would drop"),
    (Mutant::LeaveCountsAttempt, 7, "was reported as lost"),
    (Mutant::RejectRetried, 2, "dead-letter, "),
    (Mutant::ReleaseRecordedAsNack, 2, "found: false-cause"),
    (Mutant::EndWakesNobody, 2, "is idle while"),
    (Mutant::RetryBlocksPartition, 2, "for a false reason"),
    (Mutant::BackoffUnexplained, 2, "without a stated reason"),
    (Mutant::PauseIgnored, 11, "found: delivered-while-paused"),
    (Mutant::RateForgotten, 9, "but rate_limit is"),
    (Mutant::LeaseLimitExceeded, 17, "but max_leases is"),
    (Mutant::LateDeleteIgnored, 7, "found: redelivered-after-ack"),
    (Mutant::OldHandleHides, 7, "changed a later delivery"),
    (Mutant::MoveKeepsSource, 14, "P4: job"),
    (Mutant::LeaderRemovesItself, 4, "goes on leading after its removal"),
    (Mutant::PinnedFileDeleted, 1, "a file that a backup has pinned"),
    (Mutant::AckWithoutPublish, 4, "sequence, torn-transaction"),
    (Mutant::AssignedBeforeRevoked, 3, "P5: the owners of"),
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
