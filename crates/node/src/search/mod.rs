//! Finds the messages and dead letters that meet a search's criteria. This code runs in the read pool, and knows no job's current state.

pub(crate) mod errors;
mod matcher;
mod needle;
mod scan;

use std::collections::BTreeMap;

use mortarmq_admin_api::JobCriteria;
use mortarmq_shard::dead_letter::ERROR_MAX_BYTES;
use mortarmq_shard::ledger::{DeathDetail, LedgerEvent, LedgerKind};
use mortarmq_shard::names::source_name;
use mortarmq_storage::{SegmentReader, StoredRecord};
use mortarmq_types::{GroupId, Partition, Seq, TopicIncarnation, WallTime};

use self::errors::ErrorLine;
use self::matcher::Matcher;
pub use self::scan::{Scanned, SearchRead};
use crate::history::Outcome;

/// A record that meets the criteria, or may meet them.
#[derive(Clone, Debug)]
pub(crate) struct Hit {
    pub(crate) partition: Partition,
    /// The sequence of the record, which may be a dead letter.
    pub(crate) seq: Seq,
    /// The job's message, and its group.
    pub(crate) job: (Seq, GroupId),
    pub(crate) stored_at: WallTime,
    pub(crate) bytes: usize,
    /// How the job has ended, if its history was read.
    pub(crate) end: Option<End>,
    /// The job's last error, if it was read.
    error: Option<String>,
    /// The line and the group of that error, if the search counts them.
    pub(crate) error_line: Option<ErrorLine>,
    /// Why it is unknown whether the record meets the criteria.
    pub(crate) doubt: Option<&'static str>,
}

/// The kind of event that has settled a job, and the dead letter that it has made in the job's own topic.
pub(crate) type End = (LedgerKind, Option<Seq>);

pub(crate) fn end_of(event: &LedgerEvent) -> End {
    let death = if let LedgerKind::Dead(_) = event.kind { DeathDetail::decode(&event.detail) } else { None };
    (event.kind, death.filter(|death| source_name(death.topic).is_some()).map(|death| death.seq))
}

/// Those of some dead letters that meet the criteria of a redrive or purge. One that cannot be read does not.
pub(crate) fn matching_dead_letters(
    reader: &SegmentReader,
    source: TopicIncarnation,
    partition: Partition,
    dead_letters: &[StoredRecord],
    criteria: &JobCriteria,
) -> Vec<Seq> {
    let matcher = Matcher::new(criteria);
    let mut hits: Vec<_> = dead_letters.iter().filter_map(|stored| matcher.dead_letter(partition, stored)).collect();
    if matcher.needs_error() {
        add_histories(reader, source, hits.iter_mut().filter(|hit| hit.has_cut_error()));
    }

    hits.into_iter().filter(|hit| hit.doubt.is_none() && matcher.accepts_error(hit)).map(|hit| hit.seq).collect()
}

/// Reads how the jobs of some hits have ended, and their last errors. Returns the bytes that it has read.
fn add_histories<'a>(reader: &SegmentReader, topic: TopicIncarnation, hits: impl Iterator<Item = &'a mut Hit>) -> u64 {
    let mut sets = BTreeMap::<_, Vec<_>>::new();
    for hit in hits.filter(|hit| hit.doubt.is_none()) {
        sets.entry((hit.partition, hit.job.1)).or_default().push(hit);
    }

    let mut all_bytes = 0;
    for ((partition, group), mut hits) in sets {
        hits.sort_unstable_by_key(|hit| hit.job.0);
        let seqs: Vec<_> = hits.iter().map(|hit| hit.job.0).collect();

        match Outcome::read_many(reader, (topic, partition, group), &seqs) {
            Ok((outcomes, bytes)) => {
                all_bytes += bytes;
                hits.into_iter().zip(outcomes).for_each(|(hit, outcome)| hit.add_outcome(outcome));
            }
            Err(_) => hits.into_iter().for_each(|hit| hit.doubt = Some(UNREADABLE_HISTORY)),
        }
    }
    all_bytes
}

impl Hit {
    fn new(partition: Partition, stored: &StoredRecord, job: (Seq, GroupId)) -> Self {
        let StoredRecord { seq, published_at, ref record, .. } = *stored;
        Self { job, stored_at: published_at, bytes: record.len(), doubt: None, ..Self::unreadable(partition, seq) }
    }

    const fn unreadable(partition: Partition, seq: Seq) -> Self {
        Self {
            partition,
            seq,
            job: (seq, GroupId::ZERO),
            stored_at: WallTime::ZERO,
            bytes: 0,
            end: None,
            error: None,
            error_line: None,
            doubt: Some(UNREADABLE_RECORD),
        }
    }

    /// Whether a dead letter may hold only the start of its error, which ends at a whole character. The ledger has more of it.
    fn has_cut_error(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.len() + char::MAX_LEN_UTF8 > ERROR_MAX_BYTES)
    }

    fn add_outcome(&mut self, outcome: Outcome) {
        self.end = outcome.end.as_ref().map(end_of);

        // The history of an old dead letter may be gone.
        let is_running_again = outcome.was_restarted && outcome.end.is_none();
        let whole = outcome.into_last_error();
        let continues = |start: &String| whole.as_ref().is_some_and(|whole| whole.starts_with(start));
        if is_running_again || self.error.as_ref().is_none_or(continues) {
            self.error = whole;
        }
    }
}

const UNREADABLE_RECORD: &str = "a record is unreadable";
const UNREADABLE_HISTORY: &str = "a job's history is unreadable";
const STORED_ARGUMENTS: &str = "the arguments are in the app's store, which the broker cannot read";
