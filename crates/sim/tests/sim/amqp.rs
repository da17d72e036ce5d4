//! Goal: AMQP clients keep every guarantee under faults, and their checks detect bugs. Method: run some ordinary seeds that
//! have such clients, as they are and with each planted bug.

use mortarmq_sim::plan::Plan;
use mortarmq_sim::{Keep, Tally, draw, play};
use mortarmq_types::{Mutant, mutants};
use mortarmq_util::testing::is_full_search;

#[test]
fn guarantees_hold() {
    let mut tally = Tally::default();
    for plan in plans().take(if is_full_search() { 6 } else { 4 }) {
        let outcome = play(&plan, Keep::default());
        assert_eq!(outcome.failure, None, "seed {}", plan.settings.seed);
        tally.add(&outcome.tally);
    }

    assert!(tally.reached["AMQP ack confirmed"] > 1000, "{tally:?}");
    assert!(tally.reached.contains_key("AMQP connection survived a failover"));
}

#[test]
fn planted_bugs_are_detected() {
    for (mutant, expected) in [
        (Mutant::CloseBeforeAck, "a reply preceded the commit"),
        (Mutant::LockLostOnFailover, "was deleted while it was connected"),
        (Mutant::UnknownPublishNacked, "nack without a full queue"),
    ] {
        mutants::choose(Some(mutant));
        let clusters = plans().filter(|plan| plan.settings.nodes > 1).take(20);
        let mut failures = clusters.filter_map(|plan| play(&plan, Keep::default()).failure);
        assert!(failures.any(|text| text.contains(expected)), "no seed detects {}", mutant.name());
    }
}

fn plans() -> impl Iterator<Item = Plan> {
    (1000..).map(draw).filter(|plan| plan.settings.amqp_clients > 0)
}
