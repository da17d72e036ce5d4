//! Goal: ordinary seeds detect bugs in the delivery rules, without a schedule that was written for them. Method: plant
//! each bug and run the first seeds until one fails for the expected reason.

use mortarmq_sim::{Keep, draw, play};
use mortarmq_types::{Mutant, mutants};

/// Each bug, and a part of the failure that it must cause.
const BUGS: &[(Mutant, &str)] = &[
    (Mutant::NackRecordedAsExpiry, "found: false-cause"),
    (Mutant::ExtendIgnored, "after a confirmed extend"),
    (Mutant::NackDelayIgnored, "a nacked message came back after"),
    (Mutant::BackoffSkipped, "a nacked message came back after"),
    (Mutant::InFlightLimitExceeded, "max_in_flight is"),
    (Mutant::CreditExceeded, "more than its credit"),
    (Mutant::TtlIgnored, "after its TTL"),
    (Mutant::RetryDropped, "retention dropped"),
    (Mutant::LeaveCountsAttempt, "was reported as lost"),
    (Mutant::RejectRetried, "dead-letter, "),
    (Mutant::ReleaseRecordedAsNack, "found: false-cause"),
    (Mutant::EndWakesNobody, "is idle while"),
    (Mutant::LateDeleteIgnored, "found: redelivered-after-ack"),
    (Mutant::OldHandleHides, "changed a later delivery"),
    (Mutant::MoveKeepsSource, "P4: job"),
    (Mutant::LeaderRemovesItself, "goes on leading after its removal"),
    (Mutant::PinnedFileDeleted, "a file that a backup has pinned"),
    (Mutant::AckWithoutPublish, "sequence, torn-transaction"),
    (Mutant::AssignedBeforeRevoked, "P5: two members hold leases in partition"),
];

#[test]
fn twenty_ordinary_seeds_detect_each_bug_in_the_delivery_rules() {
    for (mutant, expected) in BUGS {
        mutants::choose(Some(*mutant));
        let mut failures = (1..=20).filter_map(|seed| play(&draw(seed), Keep::default()).failure);
        assert!(failures.any(|text| text.contains(expected)), "no seed detects {}", mutant.name());
    }
}
