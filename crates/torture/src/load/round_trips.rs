//! Measures the pauses of each protocol. A client publishes a number to its own topic, receives it and acks it, over and over.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mortarmq_client::{ConsumerOptions, Message, ProducerOptions, TopicOptions};
use mortarmq_testbed::cluster::agent;
use mortarmq_testbed::workload::{Phase, Result, Tasks, is_settled};
use serde_json::{Value, json};

use super::site::Site;
use crate::cluster::PATIENCE;
use crate::failure::Outcome;
use crate::network::{Addresses, NODES};
use crate::wait::wait_for;

/// One wire protocol client that starts on each node, an HTTP client and an SQS client.
pub(crate) struct RoundTrips {
    clients: Tasks,
    is_stopping: Arc<AtomicBool>,
}

impl RoundTrips {
    /// The topics of the HTTP client and the SQS client.
    pub(crate) const TOPICS: [&'static str; 2] = ["round-trips-http", "round-trips-sqs"];

    /// Starts the clients. [`Self::TOPICS`] exist when this returns.
    pub(super) fn begin(site: &Site, pause_max: Duration) -> Outcome<Self> {
        for topic in Self::TOPICS {
            let queue = json!({"QueueName": topic, "Attributes": {"VisibilityTimeout": "5"}});
            retry("a queue for round trips is created", || call_sqs(&site.nodes[0], "CreateQueue", &queue))?;
        }

        let is_stopping = Arc::new(AtomicBool::new(false));
        let progress = |topic: &str| Progress {
            topic: topic.to_owned(),
            site: site.clone(),
            is_stopping: is_stopping.clone(),
            pause_max,
            unreceived: BTreeSet::new(),
            acked: BTreeSet::new(),
            returned: Vec::new(),
            acked_at: vec![Instant::now()],
        };

        let mut clients = Tasks::default();
        for node in 0..NODES {
            clients.spawn(run_wire(progress(&format!("{TOPIC_PREFIX}wire-{node}")), node));
        }

        let [http, sqs] = Self::TOPICS.map(progress);
        clients.spawn_blocking(move || run_balanced(http, http_round_trip));
        clients.spawn_blocking(move || run_balanced(sqs, sqs_round_trip));
        Ok(Self { clients, is_stopping })
    }

    /// Stops each client once it has received all of its confirmed messages. Fails if one has paused for too long.
    pub(super) async fn end(mut self) -> Result {
        self.is_stopping.store(true, Ordering::Relaxed);

        // Every client reports, even after another has failed.
        let mut result = Ok(());
        while let Err(error) = self.clients.join().await {
            result = Err(error);
        }
        result
    }
}

/// The state of one client.
struct Progress {
    topic: String,
    site: Site,
    is_stopping: Arc<AtomicBool>,
    /// The longest allowed time without a confirmed ack.
    pause_max: Duration,
    /// The confirmed messages that have not arrived.
    unreceived: BTreeSet<String>,
    /// The messages whose acks were confirmed over HTTP or SQS, and those of them that arrived again.
    acked: BTreeSet<String>,
    returned: Vec<String>,
    /// The start, and the time of each confirmed ack.
    acked_at: Vec<Instant>,
}

impl Progress {
    fn is_done(&self) -> bool {
        self.site.phase() == Phase::End || (self.is_stopping.load(Ordering::Relaxed) && self.unreceived.is_empty())
    }

    /// Records a delivery, and its ack if that is confirmed.
    fn settle(&mut self, number: String, ack: impl FnOnce() -> Option<Value>) -> Option<()> {
        self.unreceived.remove(&number);
        self.returned.extend(self.acked.get(&number).cloned());

        ack()?;
        self.acked.insert(number);
        self.acked_at.push(Instant::now());
        Some(())
    }

    fn report(mut self) -> Result {
        if !self.returned.is_empty() {
            return Err(format!("P6: {}: these acked messages returned: {:?}", self.topic, self.returned).into());
        }

        let acks = self.acked_at.len() - 1;
        self.acked_at.push(Instant::now());
        let pauses = self.acked_at.array_windows().map(|[this, next]| (*next - *this, *this - self.acked_at[0]));
        let (pause, begin) = pauses.max().unwrap_or_default();

        let report = format!("{}: {acks} acked, longest pause {pause:.2?} after {begin:.1?}", self.topic);
        eprintln!("{report}");
        if pause > self.pause_max {
            Err(format!("{report}, which exceeds {:?}", self.pause_max).into())
        } else {
            Ok(())
        }
    }
}

async fn run_wire(mut progress: Progress, node: usize) -> Result {
    let mut workload = progress.site.mix.workload.via_node(node);
    workload.options.recording = None;
    let client = workload.connect(&progress.topic).await?;
    client.declare_topic(&progress.topic, TopicOptions::partitions(1)).await?;
    let producer = client.producer(&progress.topic, ProducerOptions::default()).await?;
    let mut consumer = client.consumer(&progress.topic, "default", ConsumerOptions::default()).await?;

    while !progress.is_done() {
        let number = progress.acked_at.len().to_string();
        producer.publish(Message::of(number.as_bytes())).await.map_err(|rejection| rejection.error)?;

        let delivery = consumer.next().await.expect("the client is open")?;
        if delivery.value != number || !is_settled(delivery.ack().await)? {
            return Err(format!("{}: expected to ack message {number}, but got {delivery:?}", progress.topic).into());
        }

        progress.acked_at.push(Instant::now());
        tokio::time::sleep(PACE).await;
    }

    client.close().await;
    progress.report()
}

/// Sends each round trip to the next node, as a load balancer without health checks would. A failed one is not repeated.
fn run_balanced(mut progress: Progress, round_trip: fn(&mut Progress, &Addresses, String) -> Option<()>) -> Result {
    let nodes = progress.site.nodes.clone();
    let mut number = 0;
    while !progress.is_done() {
        round_trip(&mut progress, &nodes[number % NODES], number.to_string());
        number += 1;
        std::thread::sleep(PACE);
    }
    progress.report()
}

fn http_round_trip(progress: &mut Progress, node: &Addresses, number: String) -> Option<()> {
    let agent = agent(TIMEOUT);
    let url = format!("http://{}/v1/topics/{}", node.http, progress.topic);
    let post =
        |route: &str, body: &str| agent.post(format!("{url}/{route}")).content_type("application/json").send(body);

    parse(post("produce", &number))?;
    progress.unreceived.insert(number);

    let received = parse(agent.get(format!("{url}/consume?max=10")).header("x-narad-client", "torture").call())?;
    for message in received["messages"].as_array()? {
        let ack = format!("ack?receipt_handle={}", message["receipt_handle"].as_str()?);
        progress.settle(message["payload"].to_string(), || parse(post(&ack, "")))?;
    }
    Some(())
}

fn sqs_round_trip(progress: &mut Progress, node: &Addresses, number: String) -> Option<()> {
    let url = format!("http://{}/000000000000/{}", node.sqs, progress.topic);

    call_sqs(node, "SendMessage", &json!({"QueueUrl": url, "MessageBody": number}))?;
    progress.unreceived.insert(number);

    let received = call_sqs(node, "ReceiveMessage", &json!({"QueueUrl": url, "MaxNumberOfMessages": 10}))?;
    for message in received["Messages"].as_array()? {
        let receipt = json!({"QueueUrl": url, "ReceiptHandle": message["ReceiptHandle"]});
        progress.settle(message["Body"].as_str()?.to_owned(), || call_sqs(node, "DeleteMessage", &receipt))?;
    }
    Some(())
}

/// Repeats a request until it succeeds.
pub(super) fn retry<T>(what: &str, request: impl Fn() -> Option<T>) -> Outcome<T> {
    wait_for(what, PATIENCE, || Ok(request()))
}

pub(super) fn call_sqs(node: &Addresses, action: &str, input: &Value) -> Option<Value> {
    let request = agent(TIMEOUT).post(format!("http://{}/", node.sqs));
    parse(request.header("x-amz-target", format!("AmazonSQS.{action}")).send(input.to_string()))
}

/// Returns the body of a successful response, which is null if there is none.
pub(super) fn parse(response: Result<ureq::http::Response<ureq::Body>, ureq::Error>) -> Option<Value> {
    let mut response = response.ok().filter(|response| response.status().is_success())?;
    Some(response.body_mut().read_json().unwrap_or_default())
}

/// These topics are not part of the history.
pub(crate) const TOPIC_PREFIX: &str = "round-trips-";
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
const PACE: Duration = Duration::from_millis(10);
