//! `CreateQueue`.

use mortarmq_calls::{ErrorCode, Outcome, Settings};
use mortarmq_service::access::Action;
use mortarmq_service::{NewTopic, QueueEdit};
use mortarmq_shard::Profile;
use serde_json::Value;

use crate::error::{Code, Error};
use crate::names::{is_fifo, is_new_name};
use crate::output::Output;
use crate::queue::changes::{Changes, MESSAGE_BYTES_MAX};
use crate::queue::tags;
use crate::request::Request;
use crate::text::quoted;

pub(super) async fn run(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let (input, service, caller) = (&request.input, request.service(), &request.caller);
    let name = input.text("QueueName")?.ok_or_else(|| Error::missing("QueueName"))?;
    let given = input.text_map("Attributes")?;
    let wants_fifo = given.iter().any(|(name, value)| *name == "FifoQueue" && value.eq_ignore_ascii_case("true"));
    if !is_new_name(name) || is_fifo(name) != wants_fifo {
        return Err(Error::invalid(format!(
            "invalid queue name {}: expected 1 to 80 characters of A-Z a-z 0-9 _ -, ending in .fifo exactly if \
             FifoQueue is true",
            quoted(name)
        )));
    }
    let changes = Changes::parse(name, &given)?;
    let mut edit = defaults(name);
    // This action alone has a lower-case name for its tags in the JSON protocol.
    tags::add(&mut edit.profile, &[tags::parse(input, "tags")?, tags::parse(input, "Tags")?].concat())?;
    caller.require(Action::Create, name)?;
    output.text("QueueUrl", &request.queue_url(name));
    let catalog = service.current_catalog().await?;
    if catalog.topic(name).is_none() {
        changes.apply(request, &catalog, &mut edit)?;
        let QueueEdit { settings, queue, profile } = edit;
        let topic = NewTopic { name: name.to_owned(), settings, queue, profile: Some(profile), ..NewTopic::default() };
        match service.create_topic(caller, topic).await {
            // Another client was faster, or the name differs from an existing one only in case.
            Err(failure) if (failure.code, failure.outcome) == (ErrorCode::TopicExistsMismatch, Outcome::Refused) => {
                if service.current_catalog().await?.topic(name).is_none() {
                    return Err(failure.into());
                }
            }
            created => return created.map(drop).map_err(Error::of_catalog),
        }
    }
    match changes.first_difference(request.api, &service.describe_queue(caller, name).await?) {
        Some(attribute) => Err(Error::new(
            Code::QueueAlreadyExists,
            format!("a queue with this name exists, with another value for the attribute {}", attribute.as_str()),
        )),
        None => Ok(()),
    }
}

/// The configuration of a queue that is created without attributes. The cluster's defaults must not change SQS behavior.
fn defaults(name: &str) -> QueueEdit {
    let numbers = [
        ("partitions", 1),
        ("retention_ms", 345_600_000),
        ("max_message_bytes", MESSAGE_BYTES_MAX),
        ("lease_ms", 30_000),
        ("max_attempts", 0),
        ("retry_backoff_base_ms", 0),
        ("max_passed_over", 120_000),
        ("max_in_flight", 0),
        ("max_acked_ahead", 0),
    ];
    let mut settings: Settings =
        numbers.into_iter().map(|(key, number)| (key.to_owned(), Value::from(number))).collect();
    settings.insert("order".to_owned(), if is_fifo(name) { "key" } else { "none" }.into());

    // A later change of the topic must not take away the order that FIFO promises.
    let mut queue = Settings::new();
    if is_fifo(name) {
        queue.insert("order".to_owned(), "key".into());
    }

    QueueEdit { settings, queue, profile: Profile { has_strict_keys: is_fifo(name), ..Profile::default() } }
}
