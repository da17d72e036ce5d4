//! The message of an occurrence: the stored one, with headers that say which occurrences it covers.

use bytes::{Bytes, BytesMut};
use mortarmq_calendar::Occurrences;
use mortarmq_shard::record::NewRecord;
use mortarmq_shard::recurring::Recurring;
use mortarmq_shard::{PublishExtras, PublishRunBuilder, RecordSizes, Refusal, State, Times};
use mortarmq_types::priority::partition_for;
use mortarmq_types::{Partition, ProducerId, ProducerSeq, mutant};
use mortarmq_wire::write_body;

/// Encodes the publish command for occurrences that have passed.
///
/// # Errors
/// The rule that the stored message breaks.
pub(super) fn encode(state: &State, stored: &Recurring, passed: Occurrences) -> Result<Bytes, String> {
    let message = &*stored.definition;
    let (id, topic) = state.topic_by_name(&stored.topic).ok_or_else(|| Refusal::UnknownTopic.to_string())?;
    let partition = partition_for(topic.settings.max_priority(), message.priority, message.partition);
    let extras = PublishExtras {
        times: Times { delay_ms: 0, ttl_ms: message.ttl_ms },
        partition: partition.map_err(|error| error.to_string())?,
        schema_version: stored.validation.schema_version,
        ..PublishExtras::default()
    };

    let mut missed = (passed.count - 1).saturating_add(stored.unreported);
    mutant!(GapUnreported, missed = 0);

    let values = [stored.name.clone(), passed.last_ms.to_string(), missed.to_string()];
    let mut headers: Vec<_> = message.headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
    for (name, value) in HEADERS.iter().zip(&values) {
        if message.headers.keys().any(|own| own.eq_ignore_ascii_case(name)) {
            return Err(format!("the broker sets the header {name}; remove it from the message"));
        }
        headers.push((name.as_bytes(), value.as_bytes()));
    }

    let mut body = BytesMut::new();
    write_body(&mut body, &message.key, Some(&headers), &message.value)
        .map_err(|error| format!("{error}, with the {} headers that a schedule adds", HEADERS.len()))?;

    let header_bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let narrow = |bytes: usize| u32::try_from(bytes).expect("a body is limited to 16 MiB");
    let sizes = RecordSizes {
        payload_bytes: narrow(message.key.len() + header_bytes + message.value.len()),
        value_bytes: narrow(message.value.len()),
    };
    let record = NewRecord {
        producer_id: ProducerId::ZERO,
        producer_seq: ProducerSeq::ZERO,
        key: &message.key,
        has_headers: true,
        body: &body,
    };

    let mut run = PublishRunBuilder::default();
    run.add_asked(id, Partition::ANY, sizes, &record, extras);
    Ok(run.take().expect("one command was added").commands)
}

/// The most bytes that the key, headers and value of a schedule's message can have.
pub(super) fn size_bound(stored: &Recurring) -> u32 {
    let message = &*stored.definition;
    let own: usize = message.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let numbers = 2 * (u64::MAX.ilog10() as usize + 1);
    let added = HEADERS.iter().map(|name| name.len()).sum::<usize>() + stored.name.len() + numbers;

    u32::try_from(message.key.len() + own + added + message.value.len()).expect("a body is limited to 16 MiB")
}

/// The schedule's name, the latest occurrence, and the number of earlier ones.
const HEADERS: [&str; 3] = ["mortarmq-schedule", "mortarmq-scheduled-at", "mortarmq-missed"];
