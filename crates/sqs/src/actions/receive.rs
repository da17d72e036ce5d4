//! `ReceiveMessage`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use mortarmq_calls::{Delivery, ErrorCode, GroupName, Outcome, Received};
use mortarmq_http::identify_worker;
use mortarmq_service::access::Action;
use mortarmq_service::{Contents, Messages, Permit, Receive, Visibility};
use mortarmq_shard::MessageLocation;
use mortarmq_shard::queue::QUEUE_GROUP;

use crate::api::Api;
use crate::error::Error;
use crate::message::attribute::{self, Attribute};
use crate::message::handle::Handle;
use crate::message::record::{self, Stored};
use crate::message::{id_parameter, sequence_number};
use crate::names::{ACCOUNT, is_fifo};
use crate::output::{ATTRIBUTES, Names, Output};
use crate::queue::attributes::Name;
use crate::queue::changes::{VISIBILITY_MAX_S, WAIT_MAX_S};
use crate::request::Request;
use crate::text::hex;

pub(super) async fn run(request: &Request<'_>, output: &mut Output) -> Result<Option<Permit>, Error> {
    let (name, input) = (request.queue_name()?, &request.input);
    let max_messages = input.number("MaxNumberOfMessages", 1..=10)?.unwrap_or(1);
    let wait_s = input.number("WaitTimeSeconds", 0..=WAIT_MAX_S)?;
    let visibility_s = input.number("VisibilityTimeout", 0..=VISIBILITY_MAX_S)?;
    let is_fifo = is_fifo(name);
    let attempt_id = if is_fifo { id_parameter(input, "ReceiveRequestAttemptId")? } else { None };
    let view = View {
        api: request.api,
        is_fifo,
        system_names: [input.texts("AttributeNames")?, input.texts("MessageSystemAttributeNames")?].concat(),
        patterns: input.texts("MessageAttributeNames")?,
    };
    request.caller.require(Action::Consume, name)?;
    let profile = &request.service().recent_listing(name).await?.profile;
    let wait_s = wait_s.or_else(|| Name::ReceiveMessageWaitTimeSeconds.stored_number(profile));
    let worker = identify_worker("sqs", &request.caller, &request.parts.headers, request.port);
    let terms = Receive {
        group: QUEUE_GROUP,
        max_messages,
        max_bytes: PAYLOAD_BYTES_MAX,
        wait_ms: u64::from(wait_s.unwrap_or(0)) * 1000,
        lease_ms: visibility_s
            .or_else(|| Name::VisibilityTimeout.stored_number(profile))
            .map(|s| s.saturating_mul(1000)),
        partition: None,
        visibility: Some(Visibility { is_fifo, attempt_id }),
        worker: &worker,
    };
    let Messages { received: Received { group, messages, .. }, permit, .. } =
        match request.service().receive(&request.caller, name, terms).await {
            Ok(messages) => messages,
            // A failover interrupted the poll. Any messages that it leased become visible again.
            Err(failure) if failure.outcome == Outcome::Unknown && failure.code != ErrorCode::Internal => {
                return Ok(None);
            }
            Err(failure) => return Err(failure.into()),
        };
    if !messages.is_empty() {
        output.reserve(messages.iter().map(|delivery| delivery.record.body().len() + 512).sum());
        output.list(Names { json: "Messages", xml: "Message" }, &messages, |output, delivery| {
            output.structure(|output| view.write(output, &group, delivery));
        });
    }
    Ok(Some(permit))
}

/// The parts of each message that the client asked for.
struct View<'a> {
    api: &'a Api,
    is_fifo: bool,
    system_names: Vec<&'a str>,
    /// Names and prefixes of message attributes.
    patterns: Vec<&'a str>,
}

impl View<'_> {
    fn write(&self, output: &mut Output, group: &GroupName, delivery: &Delivery) {
        let mut message = record::read(&Contents::of(&delivery.record));
        let Delivery { topic, partition, seq, .. } = *delivery;
        let origin = message.forwarded.as_ref().map_or(MessageLocation { topic, partition, seq }, |it| it.origin);
        let id = self.api.message_id(origin);
        output.text("MessageId", id.as_str());
        output.text("ReceiptHandle", &Handle { topic, receipt: group.receipt(delivery) }.encode());
        output.text("MD5OfBody", &hex(&Md5::digest(&*message.body)));
        output.text("Body", &message.body);
        if !self.system_names.is_empty() {
            let is_wanted = |name| self.system_names.iter().any(|given| [name, "All", "ALL"].contains(given));
            let all = self.system_attributes(delivery, &message, id.as_str().to_owned());
            let wanted = all.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?)));
            output.map(ATTRIBUTES, wanted.filter(|(name, _)| is_wanted(name)), Output::string);
        }
        message.attributes.retain(|attribute| self.patterns.iter().any(|pattern| matches(pattern, attribute.name)));
        output.optional("MD5OfMessageAttributes", attribute::md5(&message.attributes).as_deref());
        let attributes = message.attributes.iter().map(|attribute| (attribute.name, attribute));
        output.map(Names { json: "MessageAttributes", xml: "MessageAttribute" }, attributes, write_attribute);
    }

    fn system_attributes(
        &self,
        delivery: &Delivery,
        message: &Stored<'_>,
        id: String,
    ) -> [(&'static str, Option<String>); 9] {
        let Stored { envelope, forwarded, .. } = message;
        let earlier_receives = forwarded.as_ref().map_or(0, |forwarded| u64::from(forwarded.attempts));
        let source = forwarded.as_ref().and_then(|forwarded| forwarded.group.split('/').next());
        let is_copy = forwarded.is_some() || message.is_moved;
        let deduplication_id = if is_copy { Some(id) } else { envelope.deduplication_id.map(str::to_owned) };
        [
            ("SenderId", Some(envelope.sender.unwrap_or(ACCOUNT).to_owned())),
            ("SentTimestamp", Some(envelope.sent_at_ms.unwrap_or(delivery.published_at.get()).to_string())),
            ("ApproximateFirstReceiveTimestamp", Some(delivery.first_received_at().get().to_string())),
            ("ApproximateReceiveCount", Some((earlier_receives + u64::from(delivery.attempt.get())).to_string())),
            ("MessageGroupId", message.group_id.map(str::to_owned)),
            ("MessageDeduplicationId", deduplication_id.filter(|_| self.is_fifo)),
            ("SequenceNumber", self.is_fifo.then(|| sequence_number(delivery.seq))),
            ("AWSTraceHeader", envelope.trace.map(str::to_owned)),
            ("DeadLetterQueueSourceArn", source.map(|queue| self.api.arn(queue))),
        ]
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    [name, "All", "ALL", "*"].contains(&pattern) || pattern.strip_suffix(".*").is_some_and(|it| name.starts_with(it))
}

fn write_attribute(output: &mut Output, attribute: &Attribute<'_>) {
    output.structure(|output| {
        if attribute.is_binary() {
            output.text("BinaryValue", &STANDARD.encode(&attribute.value));
        } else {
            output.text("StringValue", &String::from_utf8_lossy(&attribute.value));
        }
        output.text("DataType", &attribute.data_type);
    });
}

/// Enough for ten messages of the largest size that SQS allows. Other protocols can publish larger ones.
const PAYLOAD_BYTES_MAX: u64 = 11 << 20;
