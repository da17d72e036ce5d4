//! The names of all planted bugs.

use mortarmq_types::Mutant;

/// The bugs that the released enum [`Mutant`] lacks. Give each a comment that says which rule it breaks.
const LATER: &[&str] = &[
    // A retry is leased although its key is at `max_leases_per_key`.
    "key-limit-spares-retries",
    // A snapshot loses the turns of a fair group's keys.
    "turns-forgotten",
    // A key is not woken when its interval ends.
    "key-not-woken",
    // An earlier message supersedes the latest of its key (P4).
    "latest-superseded",
    // A message is superseded while it is leased (P5).
    "leased-superseded",
    // A superseded message whose lease ends is retried beside its successor.
    "superseded-lease-retried",
    // A message that is not unique supersedes, and is superseded, wherever any message does (P4).
    "distinct-job-superseded",
    // After a topic's first unique message, all count as unique (P4).
    "uniqueness-of-topic",
    // A unique message is leased while another of its key runs.
    "unique-jobs-overlap",
    // Beside unique messages, every key gets only one lease.
    "unique-limits-all-keys",
    // A group's demand leaves out the messages that were offered before, such as due retries.
    "demand-omits-retries",
    // A repeated receive whose record is corrupt ends the lease that its first response has passed on (P5).
    "repeat-ends-lease",
    // A job that was canceled while it ran is retried when its lease ends (P6).
    "canceled-lease-retried",
    // The retry of a receive among several topics does not collect the leases of its first attempt (P5).
    "choice-forgets-leases",
    // A save is stored although its lease has ended (P5).
    "save-ignores-lease",
];

/// The name of every bug that `mortarmq_types::mutants::choose_named` can select.
pub fn mutant_names() -> impl Iterator<Item = &'static str> {
    Mutant::ALL.iter().map(|mutant| mutant.name()).chain(LATER.iter().copied())
}
