//! Describes dead letters, for `GET /v1/topics/{topic}/dlq` and for task workers.

use mortarmq_admin_api::{DeadJob, DeadLetterInfo, JobState, Origin};
use mortarmq_calls::{DeadLetterView, DeadLettersView, PeekedMessage};
use mortarmq_shard::State;
use mortarmq_shard::dead_letter::{DEAD_LETTER_GROUP, Header};
use mortarmq_shard::names::source_name;
use mortarmq_shard::record::Record;
use mortarmq_types::{Partition, Seq, TopicIncarnation};
use mortarmq_wire::RecordBody;

use super::trace::{group_status, message_id};

/// Builds the view of the dead letters that were read, with their current status.
pub(crate) fn view(
    state: &State,
    topic: TopicIncarnation,
    name: String,
    messages: Vec<PeekedMessage>,
) -> DeadLettersView {
    let group = state.topics.get(&topic).and_then(|topic| state.groups.get(topic.groups.get(DEAD_LETTER_GROUP)?));
    let dead_letter = |message: PeekedMessage| {
        let headers: Vec<Header<'_>> = message.headers.iter().map(|(name, value)| (&name[..], &value[..])).collect();
        let mut info = describe(state, topic, &headers);

        // Only its history shows whether a settled dead letter was acked, redriven or purged, and a listing does not read that.
        if let Some(group) = group {
            let partition = &group.partitions[usize::from(message.partition)];
            info.standing = group_status(partition, Seq::new(message.sequence), None);
        }
        DeadLetterView { info, message }
    };
    DeadLettersView { topic: name, dead_letters: messages.into_iter().map(dead_letter).collect() }
}

/// The job that a record of a dead-letter topic is a copy of.
pub(crate) fn dead_job(state: &State, topic: TopicIncarnation, record: &Record) -> DeadJob {
    let body = RecordBody::parse_stored(record.body(), record.has_headers).ok();
    let headers: Vec<Header<'_>> = body.and_then(|(body, _)| body.headers()).into_iter().flatten().collect();

    let DeadLetterInfo { job_id, origin, attempts, reason, error, .. } = describe(state, topic, &headers);
    let group = origin.path.rsplit('/').next().unwrap_or_default().to_owned();
    DeadJob { job_id, group, attempts, reason, error }
}

/// Reads the headers of a message in the dead-letter topic `topic`.
fn describe(state: &State, topic: TopicIncarnation, headers: &[Header<'_>]) -> DeadLetterInfo {
    // The last header with a name is the broker's: a client may have republished a dead letter, which then failed again.
    let header = |name: &str| {
        let found = headers.iter().rev().find(|(found, _)| *found == name.as_bytes());
        found.map(|(_, value)| String::from_utf8_lossy(value).into_owned()).unwrap_or_default()
    };
    let partition = header("mortarmq-dlq-partition").parse().unwrap_or_default();
    let sequence = header("mortarmq-dlq-sequence").parse().unwrap_or_default();

    let source = state.topics.get(&topic).and_then(|topic| state.topic_by_name(source_name(&topic.name)?));
    let job_id = match source {
        Some((id, _)) if sequence != 0 => message_id(state, id, Partition::new(partition), Seq::new(sequence)),
        Some(_) | None => None,
    };
    DeadLetterInfo {
        origin: Origin { path: header("mortarmq-dlq-path"), partition, sequence },
        job_id,
        attempts: header("mortarmq-dlq-attempts").parse().unwrap_or_default(),
        reason: header("mortarmq-dlq-reason"),
        error: header("mortarmq-dlq-error"),
        standing: JobState::Pending,
        not_forwarded: None,
    }
}
