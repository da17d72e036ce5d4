//! Goal: rare cases that once failed still occur, and pass. Method: replay each schedule in `tests/regressions`, and check that
//! it reaches the state named on its first line.

use std::fs;
use std::path::Path;

use mortarmq_history::{Deliver, Dialect, Outcome, Record, Settle, parse_line};
use mortarmq_sim::{Keep, play, schedule};

#[test]
fn schedules_reach_their_states() {
    let files: Vec<_> =
        fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/regressions")).unwrap().collect();
    assert!(!files.is_empty());

    for file in files {
        replay(&file.unwrap().path());
    }
}

/// Starts at the saved seed, which reaches the state. The following ones stand in for it when a change shifts the timing.
fn replay(file: &Path) {
    let text = fs::read_to_string(file).unwrap();
    let state = text.lines().next().and_then(|line| line.strip_prefix("# reaches: ")).expect("it names a state");
    let mut plan = schedule::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()));

    for _ in 0..SEEDS_MAX {
        let outcome = play(&plan, Keep::default());
        assert_eq!(outcome.failure, None, "{}, seed {}", file.display(), plan.settings.seed);
        if has_reached(&outcome, state) {
            return;
        }
        plan.settings.seed += 1;
    }
    panic!("{} does not reach: {state}", file.display());
}

/// The checker's cases are patterns in the history. The simulator counts all others.
fn has_reached(outcome: &mortarmq_sim::Outcome, state: &str) -> bool {
    match state {
        "scrape between reordered acks" => has_reordered_acks(&records(&outcome.history)),
        "dead letter within an unsettled lease" => has_early_dead_letter(&records(&outcome.history)),
        _ => outcome.tally.reached.contains_key(state),
    }
}

fn records(history: &[u8]) -> Vec<Record<'_>> {
    let mut dialect = Dialect::default();
    let lines = history.trim_ascii_end().split(|byte| *byte == b'\n');
    lines.map(|line| parse_line(line, &mut dialect).unwrap()).collect()
}

/// Whether two acks of a message were confirmed against the order of their commits, with a scrape between those.
fn has_reordered_acks(records: &[Record<'_>]) -> bool {
    let mut acks = Vec::new();
    let mut scrapes = Vec::new();
    for record in records {
        match record {
            Record::Ack(ack) if ack.outcome == Outcome::Ok => acks.push(ack),
            Record::Scrape(scrape) => scrapes.push(scrape.commit),
            _ => {}
        }
    }

    let overtakes = |fast: &Settle<'_>, slow: &Settle<'_>| {
        (&fast.path, &fast.msg) == (&slow.path, &slow.msg)
            && fast.ret < slow.ret
            && scrapes.iter().any(|commit| (slow.commit..fast.commit).contains(commit))
    };
    acks.iter().any(|fast| acks.iter().any(|slow| overtakes(fast, slow)))
}

/// Whether a dead letter arrived during the last recorded lease of its message, which its consumer did not end.
fn has_early_dead_letter(records: &[Record<'_>]) -> bool {
    let mut deliveries = Vec::new();
    let mut nacked = Vec::new();
    for record in records {
        match record {
            Record::Deliver(delivery) => deliveries.push(delivery),
            Record::Nack(nack) if nack.settle.outcome != Outcome::Refused => nacked.push(nack.settle.delivery_id),
            _ => {}
        }
    }

    deliveries.iter().any(|dead| {
        let is_source = |found: &&&Deliver<'_>| dead.origin.as_ref() == Some(&found.path) && found.msg == dead.msg;
        let Some(last) = deliveries.iter().rfind(is_source) else { return false };
        let deadline = last.lease_ms.map(|lease_ms| last.call + lease_ms * 1_000_000);
        dead.ret < deadline && !nacked.contains(&last.delivery_id)
    })
}

/// Several times the number of seeds that the rarest state needs on average.
const SEEDS_MAX: u64 = 300;
