//! Two messages whose deduplication keys and receipt handles are held for a whole scenario: one over HTTP, and one over SQS.

use mortarmq_testbed::cluster::agent;
use serde_json::{Value, json};

use super::round_trips::{TIMEOUT, call_sqs, parse, retry};
use crate::failure::{Outcome, ensure};
use crate::network::Addresses;

/// The receipt handles.
pub(crate) struct HeldMessages {
    http: String,
    sqs: Value,
}

impl HeldMessages {
    /// Their prefix keeps these topics out of the history.
    pub(crate) const TOPICS: [&'static str; 2] = [HTTP_TOPIC, SQS_QUEUE];

    /// Publishes and receives the messages.
    pub(crate) fn take(node: &Addresses) -> Outcome<Self> {
        let standard = json!({"QueueName": HTTP_TOPIC, "Attributes": {"VisibilityTimeout": "3600"}});
        let fifo = json!({"QueueName": SQS_QUEUE, "Attributes": {"VisibilityTimeout": "3600", "FifoQueue": "true"}});
        for queue in [standard, fifo] {
            retry("a held queue is created", || call_sqs(node, "CreateQueue", &queue))?;
        }
        publish(node)?;

        let consume = || agent(TIMEOUT).get(route(node, "consume")).header("x-narad-client", "torture").call();
        let receive = || call_sqs(node, "ReceiveMessage", &json!({"QueueUrl": queue_url(node, SQS_QUEUE)}));
        Ok(Self {
            http: retry("a held message is consumed", || {
                parse(consume())?["receipt_handle"].as_str().map(str::to_owned)
            })?,
            sqs: retry("a held message is received", || receive()?.pointer("/Messages/0/ReceiptHandle").cloned())?,
        })
    }

    /// Repeats the publishes and uses the handles, which must leave both topics empty (P3, P5).
    pub(crate) fn settle(self, node: &Addresses) -> Outcome {
        publish(node)?;

        let ack = route(node, &format!("ack?receipt_handle={}", self.http));
        retry("a held message is acked", || {
            parse(agent(TIMEOUT).post(&ack).content_type("application/json").send(""))
        })?;
        let receipt = json!({"QueueUrl": queue_url(node, SQS_QUEUE), "ReceiptHandle": self.sqs});
        retry("a held message is deleted", || call_sqs(node, "DeleteMessage", &receipt))?;

        for topic in Self::TOPICS {
            let query = json!({"QueueUrl": queue_url(node, topic), "AttributeNames": COUNTS});
            let found = retry("a held queue is counted", || call_sqs(node, "GetQueueAttributes", &query))?;
            ensure(COUNTS.iter().all(|name| found["Attributes"][name] == "0"), || {
                format!("{topic} is not empty: {found}")
            })?;
        }
        Ok(())
    }
}

fn publish(node: &Addresses) -> Outcome {
    let produce = || agent(TIMEOUT).post(route(node, "produce")).header("idempotency-key", "once");
    retry("a held message is produced", || parse(produce().content_type("application/json").send("1")))?;

    let url = queue_url(node, SQS_QUEUE);
    let message = json!({"QueueUrl": url, "MessageBody": "1", "MessageGroupId": "g", "MessageDeduplicationId": "once"});
    retry("a held message is sent", || call_sqs(node, "SendMessage", &message)).map(drop)
}

fn route(node: &Addresses, rest: &str) -> String {
    format!("http://{}/v1/topics/{HTTP_TOPIC}/{rest}", node.http)
}

fn queue_url(node: &Addresses, name: &str) -> String {
    format!("http://{}/000000000000/{name}", node.sqs)
}

const HTTP_TOPIC: &str = "round-trips-held";
const SQS_QUEUE: &str = "round-trips-held.fifo";
const COUNTS: [&str; 2] = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"];
