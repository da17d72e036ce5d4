//! `SendMessage` and `SendMessageBatch`.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use mortarmq_calls::{ErrorCode, Failure, Outcome};
use mortarmq_service::access::Action;
use mortarmq_service::{Message, Publish, Stored};
use mortarmq_shard::{IdempotencyKey, Listing, MessageLocation, Published};

use super::batch::{self, Entry};
use crate::error::{Code, Error};
use crate::message::outgoing::{Outgoing, TRACE_BYTES_MAX};
use crate::message::record::{self, Envelope};
use crate::message::sequence_number;
use crate::names::is_fifo;
use crate::output::Output;
use crate::queue::attributes::Name;
use crate::queue::changes::MESSAGE_BYTES_MAX;
use crate::request::Request;

pub(super) async fn one(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let name = request.queue_name()?;
    let message = Outgoing::parse(&request.input, is_fifo(name))?;
    if is_fifo(name) && message.group_id.is_none() {
        return Err(Error::missing("MessageGroupId"));
    }
    let target = Target::find(request, name).await?;
    let stored = target.publish(&publish_of(vec![target.record(&message, "")?])).await?;
    target.write_result(output, &message, stored[0]);
    Ok(())
}

pub(super) async fn batch(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let (name, entries) = (request.queue_name()?, batch::entries(&request.input)?);
    let messages: Vec<_> = entries.iter().map(|entry| Outgoing::parse(entry.input, is_fifo(name))).collect();
    check_batch(name, &entries, &messages)?;
    let target = Target::find(request, name).await?;
    let valid = entries.iter().zip(&messages).filter_map(|(entry, message)| Some((entry.id, message.as_ref().ok()?)));
    let records = valid.map(|(id, message)| target.record(message, id)).collect::<Result<_, _>>()?;
    let mut stored = target.publish_each(publish_of(records)).await?.into_iter();
    let result = |message| Ok((message?, stored.next().expect("each valid message has a result")?));
    let results: Vec<Result<_, Error>> = messages.into_iter().map(result).collect();
    batch::write_results(output, "SendMessageBatchResultEntry", &entries, &results, |output, (message, location)| {
        target.write_result(output, message, *location);
    });
    Ok(())
}

/// Makes the checks that fail a whole batch.
fn check_batch(queue: &str, entries: &[Entry<'_>], messages: &[Result<Outgoing<'_>, Error>]) -> Result<(), Error> {
    let body_bytes = |entry: &Entry<'_>| entry.input.required("MessageBody").map_or(0, str::len);
    let sizes =
        entries.iter().zip(messages).map(|(entry, it)| it.as_ref().map_or(body_bytes(entry), Outgoing::size_bytes));
    let bytes: usize = sizes.sum();
    if bytes > MESSAGE_BYTES_MAX as usize {
        let text = format!("the messages of a batch may have at most {MESSAGE_BYTES_MAX} bytes, found {bytes}");
        return Err(Error::new(Code::BatchRequestTooLong, text));
    }
    if is_fifo(queue) && entries.iter().any(|entry| entry.input.text("MessageGroupId") == Ok(None)) {
        return Err(Error::invalid("every message to a FIFO queue must have a MessageGroupId"));
    }
    Ok(())
}

fn publish_of(messages: Vec<Message>) -> Publish {
    Publish { messages, producer: None, is_batch: false }
}

/// The queue that a request sends to.
struct Target<'a> {
    request: &'a Request<'a>,
    name: &'a str,
    listing: Arc<Listing>,
}

impl<'a> Target<'a> {
    async fn find(request: &'a Request<'a>, name: &'a str) -> Result<Self, Error> {
        request.caller.require(Action::Produce, name)?;
        Ok(Self { request, name, listing: request.service().recent_listing(name).await? })
    }

    /// Builds the record of a message, with its delay and its idempotency key.
    fn record(&self, message: &Outgoing<'_>, entry_id: &str) -> Result<Message, Error> {
        let (request, profile) = (self.request, &*self.listing.profile);
        let is_content_based = message.deduplication_id.is_none()
            && is_fifo(self.name)
            && Name::ContentBasedDeduplication.stored(profile) == Some("true");
        let content_id = is_content_based.then(|| message.content_id());
        let deduplication_id = message.deduplication_id.or(content_id.as_deref());
        let (idempotency_key, alternate_key) = match deduplication_id {
            Some(id) => {
                let (key, alternate) = self.deduplication_keys(message, id);
                (Some(key), Some(alternate))
            }
            None if is_fifo(self.name) => {
                let text = "a message needs a MessageDeduplicationId, unless its queue has ContentBasedDeduplication";
                return Err(Error::invalid(text));
            }
            None => (request.header("amz-sdk-invocation-id").map(|id| message.retry_key(id, entry_id)), None),
        };
        let trace_header = || request.header("x-amzn-trace-id").filter(|text| text.len() <= TRACE_BYTES_MAX);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok();
        let envelope = Envelope {
            sender: request.caller.rights.name(),
            sent_at_ms: now.and_then(|now| now.as_millis().try_into().ok()),
            deduplication_id,
            trace: message.trace.or_else(trace_header),
        };
        let mut record = Message {
            idempotency_key,
            alternate_key,
            ..record::write(message, envelope, |bytes| request.share(bytes))
        };
        let delay_s = message.delay_s.or_else(|| Name::DelaySeconds.stored_number(profile));
        record.times.delay_ms = u64::from(delay_s.unwrap_or(0)) * 1000;
        Ok(record)
    }

    /// The key of a deduplication id in the queue's scope, and its key in the other scope, which the queue may have had.
    fn deduplication_keys(&self, message: &Outgoing<'_>, id: &str) -> (IdempotencyKey, IdempotencyKey) {
        let in_queue = IdempotencyKey::of(id.as_bytes());
        let scope = Name::DeduplicationScope.stored(&self.listing.profile);

        // An id has no spaces, so these keys are unambiguous.
        let in_group = IdempotencyKey::of(format!("{} {id}", message.group_id.unwrap_or("")).as_bytes());
        if scope == Some("messageGroup") { (in_group, in_queue) } else { (in_queue, in_group) }
    }

    /// Stores messages atomically, and returns their locations.
    async fn publish(&self, publish: &Publish) -> Result<Vec<MessageLocation>, Failure> {
        let Request { api, caller, .. } = self.request;
        let Stored { topic, messages: published, .. } = match api.queue.publish(caller, self.name, publish).await {
            Ok(stored) => stored,
            Err(failure) => return Err(Box::pin(self.reword_size_limit(publish, failure)).await),
        };

        let deduplicated = published.iter().filter(|message| message.deduplicated).count();
        let plain = publish.messages.iter().filter(|message| message.idempotency_key.is_none()).count();
        api.process.count_publish(deduplicated as u64, plain as u64);
        Ok(published
            .into_iter()
            .map(|Published { partition, seq, .. }| MessageLocation { topic, partition, seq })
            .collect())
    }

    /// Gives the failure of an oversized message the phrase of AWS, which clients search for.
    async fn reword_size_limit(&self, publish: &Publish, mut failure: Failure) -> Failure {
        if failure.code == ErrorCode::TooLarge
            && let [Message { size_bytes: Some(size), .. }] = publish.messages[..]
            && let Ok(view) = self.request.service().describe_queue(&self.request.caller, self.name).await
            && u64::from(size) > view.max_message_bytes
        {
            failure.message = format!(
                "Message must be shorter than {} bytes. Its body and attributes have {size}, which exceeds the queue's \
                 MaximumMessageSize.",
                view.max_message_bytes
            );
        }
        failure
    }

    /// Stores messages together or, if the topic rejects one of them, one by one.
    async fn publish_each(&self, publish: Publish) -> Result<Vec<Result<MessageLocation, Error>>, Error> {
        if publish.messages.is_empty() {
            return Ok(Vec::new());
        }
        match self.publish(&publish).await {
            Ok(stored) => return Ok(stored.into_iter().map(Ok).collect()),
            Err(failure) if is_about_one_message(&failure) => {}
            Err(failure) => return Err(failure.into()),
        }
        let (mut results, mut is_interrupted) = (Vec::new(), false);
        for message in publish.messages {
            // A later message must not overtake one that the client will send again (P8).
            if is_interrupted {
                results.push(Err(Error::new(Code::ServiceUnavailable, "not stored, because an earlier entry failed")));
                continue;
            }
            let result = Box::pin(self.publish(&publish_of(vec![message]))).await;
            is_interrupted = result.as_ref().is_err_and(|failure| !is_about_one_message(failure));
            results.push(result.map(|stored| stored[0]).map_err(Error::from));
        }
        Ok(results)
    }

    fn write_result(&self, output: &mut Output, message: &Outgoing<'_>, location: MessageLocation) {
        output.text("MessageId", self.request.api.message_id(location).as_str());
        output.text("MD5OfMessageBody", &message.body_md5);
        output.optional("MD5OfMessageAttributes", message.attributes_md5.as_deref());
        output.optional("MD5OfMessageSystemAttributes", message.system_attributes_md5.as_deref());
        if is_fifo(self.name) {
            output.text("SequenceNumber", &sequence_number(location.seq));
        }
    }
}

fn is_about_one_message(failure: &Failure) -> bool {
    failure.outcome == Outcome::Refused && matches!(failure.code, ErrorCode::TooLarge | ErrorCode::SchemaRefused)
}
