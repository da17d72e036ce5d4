//! Builds the result of `GET /v1/topics/{topic}/dlq`: dead letters and their details.

use mortarmq_admin_api::{DeadLetterInfo, JobState, Origin};
use mortarmq_calls::{DeadLetterView, DeadLettersView, PeekedMessage};
use mortarmq_shard::dead_letter::DEAD_LETTER_GROUP;
use mortarmq_shard::names::source_name;
use mortarmq_shard::{Group, State};
use mortarmq_types::{Partition, Seq, TopicIncarnation};

use super::trace::{group_status, message_id};

/// Builds the view of the dead letters that were read, with their current status.
pub(crate) fn view(
    state: &State,
    topic: TopicIncarnation,
    name: String,
    messages: Vec<PeekedMessage>,
) -> DeadLettersView {
    let topic = state.topics.get(&topic);
    let group = topic.and_then(|topic| state.groups.get(topic.groups.get(DEAD_LETTER_GROUP)?));
    let source = topic.and_then(|topic| state.topic_by_name(source_name(&topic.name)?));

    let mut dead_letters: Vec<_> = messages.into_iter().map(|message| dead_letter(group, message)).collect();
    for DeadLetterView { info, .. } in &mut dead_letters {
        let Origin { partition, sequence, .. } = info.origin;
        let source = source.filter(|_| sequence != 0);
        info.job_id = source.and_then(|(id, _)| message_id(state, id, Partition::new(partition), Seq::new(sequence)));
    }
    DeadLettersView { topic: name, dead_letters }
}

fn dead_letter(group: Option<&Group>, message: PeekedMessage) -> DeadLetterView {
    // The last header with a name is the broker's: a client may have republished a dead letter, which then failed again.
    let header = |name: &str| {
        let found = message.headers.iter().rev().find(|(found, _)| found == name.as_bytes());
        found.map(|(_, value)| String::from_utf8_lossy(value).into_owned()).unwrap_or_default()
    };
    let seq = Seq::new(message.sequence);
    let partition = group.map(|group| &group.partitions[usize::from(message.partition)]);
    let info = DeadLetterInfo {
        origin: Origin {
            path: header("mortarmq-dlq-path"),
            partition: header("mortarmq-dlq-partition").parse().unwrap_or_default(),
            sequence: header("mortarmq-dlq-sequence").parse().unwrap_or_default(),
        },
        job_id: None,
        attempts: header("mortarmq-dlq-attempts").parse().unwrap_or_default(),
        reason: header("mortarmq-dlq-reason"),
        error: header("mortarmq-dlq-error"),
        // Only its history shows whether a settled dead letter was acked, redriven or purged, and a listing does not read that.
        standing: partition.map_or(JobState::Pending, |partition| group_status(partition, seq, None)),
        not_forwarded: None,
    };
    DeadLetterView { info, message }
}
