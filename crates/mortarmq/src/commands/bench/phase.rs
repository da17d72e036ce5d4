//! Benchmark phases, and the profiles that select them.

use std::net::SocketAddr;

use clap::ValueEnum;

use super::groups::GroupPhase;

/// A set of phases with a default duration and number of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Profile {
    /// Load set by the flags; takes under a minute
    Quick,
    /// Standard phases for comparing results; takes several minutes
    Reference,
    /// The publish phases of `reference` on three nodes; takes several minutes
    Cluster,
    /// HTTP phases, each compared with a wire protocol phase or another HTTP phase; takes several minutes
    Http,
    /// SQS phases, compared with HTTP produce and with the server at --other-sqs; takes a few minutes
    Sqs,
    /// Publishes to a topic with children, compared with a topic without; takes a few minutes
    Fanout,
    /// Transactions against a publish and an ack, and an exclusive group against a shared one; takes a few minutes
    Groups,
}

/// A named workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Phase {
    /// The name shown in the results and accepted by `--phase`.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) load: Load,
}

/// The type of workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Publishes without consumers.
    Publish,
    /// Consumes and acks a backlog, without producers.
    Consume,
    /// Publishes and consumes concurrently.
    AtOnce,
    /// Leaves a newly started broker idle, except for the load's waiting consumers.
    Idle,
    /// Uses the HTTP API.
    Http(HttpPhase),
    /// Uses the SQS API.
    Sqs(SqsPhase),
    /// Publishes to a topic with children.
    Fanout(FanoutPhase),
    /// Consumes a backlog in a group, and may publish each message to another topic.
    Group(GroupPhase),
}

/// A workload on a topic with children. Each of the load's consumers reads a different child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FanoutPhase {
    /// Whether one of the consumers holds its leases and settles nothing.
    pub(super) stops_consumer: bool,
    /// The earlier phase whose rate this one is compared with.
    pub(super) compared_with: &'static str,
}

/// A workload on the HTTP API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HttpPhase {
    pub(super) work: HttpWork,
    pub(super) entry: Entry,
    /// The earlier phase whose rate this one is compared with.
    pub(super) compared_with: Option<&'static str>,
}

/// A workload on the SQS API, with one message per request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SqsPhase {
    pub(super) work: HttpWork,
    /// The server to measure instead of the broker.
    pub(super) other_server: Option<SocketAddr>,
    /// The earlier phase whose rate this one is compared with.
    pub(super) compared_with: &'static str,
}

/// The requests of an HTTP or SQS phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HttpWork {
    /// Produces to a topic without consumers.
    Produce,
    /// Consumes and acks a backlog, without producers.
    Consume,
}

/// The node that receives the requests of an HTTP phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// The broker that the wire protocol phases use, or its leader.
    Broker,
    /// The leader of three nodes.
    Leader,
    /// A follower of three nodes.
    Follower,
}

impl Phase {
    /// The earlier phase whose rate this one is compared with.
    pub(super) const fn compared_with(&self) -> Option<&'static str> {
        match self.kind {
            Kind::Http(http) => http.compared_with,
            Kind::Sqs(sqs) => Some(sqs.compared_with),
            Kind::Fanout(fanout) => Some(fanout.compared_with),
            Kind::Group(group) => group.compared_with,
            Kind::Publish | Kind::Consume | Kind::AtOnce | Kind::Idle => None,
        }
    }

    /// Whether the phase runs on three nodes, whatever `--nodes` says.
    pub(super) const fn needs_cluster(&self) -> bool {
        matches!(self.kind, Kind::Http(HttpPhase { entry: Entry::Leader | Entry::Follower, .. }))
    }
}

/// The load that a phase generates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    /// Publishing connections.
    pub(super) producers: u16,
    /// Producer streams per connection. A stream has at most 1024 messages in flight, because the broker remembers that
    /// many of its sequence numbers.
    pub(super) lines: u16,
    /// Maximum messages in flight per producer stream.
    pub(super) outstanding: u16,
    /// Messages per request; 1 sends a plain PUB.
    pub(super) batch: u16,
    /// Consuming connections.
    pub(super) consumers: u16,
    /// Maximum unsettled messages per consumer.
    pub(super) credit: u16,
    /// Size of each value.
    pub(super) value_bytes: u32,
    /// Distinct keys; 0 means no keys.
    pub(super) keys: u32,
    /// HTTP consumers that long-poll other, empty topics.
    pub(super) waiting: u16,
    /// Children of the topic.
    pub(super) children: u16,
    /// Messages per second that all producers offer together; `None` for as many as possible.
    pub(super) rate: Option<u32>,
}

impl Load {
    /// Maximum batches in flight per producer stream.
    pub(super) fn batches_under_way(&self) -> u16 {
        (self.outstanding / self.batch.max(1)).max(1)
    }

    /// Maximum requests in flight per connection.
    pub(super) fn requests_under_way(&self) -> u64 {
        let of_one = if self.batch > 1 { self.batches_under_way() } else { self.outstanding };
        u64::from(of_one) * u64::from(self.lines)
    }
}

/// Returns the phases of the `quick` profile for the load given on the command line.
pub(super) fn quick(given: Load) -> Vec<Phase> {
    let publish = Load { consumers: 0, credit: 0, ..given };
    let single = Load { producers: 1, lines: 1, outstanding: 1, batch: 1, ..publish };
    let consume = Load { producers: 0, lines: 0, outstanding: 0, batch: 0, ..given };
    vec![
        Phase { name: "single", kind: Kind::Publish, load: single },
        Phase { name: "publish", kind: Kind::Publish, load: Load { batch: 1, ..publish } },
        Phase { name: "batch", kind: Kind::Publish, load: publish },
        Phase { name: "consume", kind: Kind::Consume, load: consume },
        Phase { name: "at-once", kind: Kind::AtOnce, load: Load { batch: 1, ..given } },
        Phase { name: "idle", kind: Kind::Idle, load: Load::default() },
    ]
}

/// Returns the phases of the `reference` profile. Only the value size and the key count are configurable.
pub(super) fn reference(value_bytes: u32, keys: u32) -> Vec<Phase> {
    let base = Load { lines: 1, batch: 1, value_bytes, keys, ..Load::default() };
    let publish = |name, producers, outstanding| Phase {
        name,
        kind: Kind::Publish,
        load: Load { producers, outstanding, ..base },
    };
    let at_once = |name, outstanding, value_bytes| Phase {
        name,
        kind: Kind::AtOnce,
        load: Load { producers: 64, outstanding, consumers: 8, credit: REFERENCE_CREDIT, value_bytes, ..base },
    };
    let batches = Load { producers: 1, lines: REFERENCE_LINES, outstanding: 1000, batch: 100, ..base };
    let consume = Load { lines: 0, batch: 0, consumers: 1, credit: REFERENCE_CREDIT, ..base };
    vec![
        publish("publish-1x1", 1, 1),
        publish("publish-1x512", 1, 512),
        Phase { name: "batch-100", kind: Kind::Publish, load: batches },
        publish("publish-64x1", 64, 1),
        Phase { name: "consume-1", kind: Kind::Consume, load: consume },
        at_once("at-once-64x1", 1, value_bytes),
        at_once("at-once-64x8", 8, value_bytes),
        at_once("at-once-64x8-1k", 8, 1024),
        Phase { name: "idle", kind: Kind::Idle, load: Load::default() },
    ]
}

/// Returns the phases of the `cluster` profile: the publish phases of `reference`.
pub(super) fn cluster(value_bytes: u32, keys: u32) -> Vec<Phase> {
    let mut phases = reference(value_bytes, keys);
    phases.retain(|phase| phase.kind == Kind::Publish);
    phases
}

/// Returns the phases of the `http` profile. Each runs soon after the phase that it is compared with.
pub(super) fn http(value_bytes: u32) -> Vec<Phase> {
    use Entry::{Broker, Follower, Leader};
    use HttpWork::{Consume, Produce};
    let wire = |name| reference(value_bytes, 0).into_iter().find(|phase| phase.name == name).expect("it is listed");
    let (singles, batches) = (wire("publish-64x1"), wire("batch-100"));
    let http = |name, work, entry, load, compared_with| Phase {
        name,
        kind: Kind::Http(HttpPhase { work, entry, compared_with }),
        load,
    };
    let consumers = |consumers, credit| Load { consumers, credit, value_bytes, ..Load::default() };
    // As many batches in flight as in `batch-100`, which pipelines them on one connection.
    let batch = Load { producers: 80, outstanding: 100, batch: 100, ..singles.load };
    let produce = Some("http-produce");
    vec![
        singles,
        http("http-produce", Produce, Broker, singles.load, Some(singles.name)),
        http("http-produce-waiting", Produce, Broker, Load { waiting: WAITING, ..singles.load }, produce),
        http("http-consume", Consume, Broker, consumers(64, 1), produce),
        batches,
        http("http-batch-100", Produce, Broker, batch, Some(batches.name)),
        http("http-consume-100", Consume, Broker, consumers(16, 100), Some("http-batch-100")),
        http("http-leader", Produce, Leader, singles.load, None),
        http("http-follower", Produce, Follower, singles.load, Some("http-leader")),
        Phase { name: "http-waiting", kind: Kind::Idle, load: Load { waiting: WAITING, ..Load::default() } },
    ]
}

/// Returns the phases of the `sqs` profile. They have the loads of `http-produce` and `http-consume`.
pub(super) fn sqs(value_bytes: u32, other_server: Option<SocketAddr>) -> Vec<Phase> {
    let of_http = |name| http(value_bytes).into_iter().find(|phase| phase.name == name).expect("it is listed");
    let (producers, consumers) = (of_http("http-produce").load, of_http("http-consume").load);
    let sqs = |name, work, other_server, compared_with| Phase {
        name,
        kind: Kind::Sqs(SqsPhase { work, other_server, compared_with }),
        load: if work == HttpWork::Produce { producers } else { consumers },
    };
    let produce = Kind::Http(HttpPhase { work: HttpWork::Produce, entry: Entry::Broker, compared_with: None });
    let mut phases = vec![
        Phase { name: "http-produce", kind: produce, load: producers },
        sqs("sqs-send", HttpWork::Produce, None, "http-produce"),
        sqs("sqs-receive", HttpWork::Consume, None, "sqs-send"),
    ];
    if other_server.is_some() {
        phases.push(sqs("other-send", HttpWork::Produce, other_server, "sqs-send"));
        phases.push(sqs("other-receive", HttpWork::Consume, other_server, "sqs-receive"));
    }
    phases
}

/// Returns the phases of the `fanout` profile. `publish-64x1` is bound by sync latency, and `publish-1x512` by CPU time.
pub(super) fn fanout(value_bytes: u32, keys: u32) -> Vec<Phase> {
    let listed =
        |name| reference(value_bytes, keys).into_iter().find(|phase| phase.name == name).expect("it is listed");
    let (plain, pipelined) = (listed("publish-64x1"), listed("publish-1x512"));
    let with_children = |name, base: Phase, children, consumers| {
        let credit = if consumers == 0 { base.load.credit } else { REFERENCE_CREDIT };
        let kind = Kind::Fanout(FanoutPhase { stops_consumer: false, compared_with: base.name });
        Phase { name, kind, load: Load { children, consumers, credit, ..base.load } }
    };
    let consumed = with_children("fanout-consumed", plain, 2, 2);
    let stopped = FanoutPhase { stops_consumer: true, compared_with: consumed.name };
    vec![
        plain,
        with_children("fanout-1", plain, 1, 0),
        with_children("fanout-10", plain, 10, 0),
        consumed,
        Phase { name: "fanout-stopped", kind: Kind::Fanout(stopped), ..consumed },
        pipelined,
        with_children("fanout-1-pipelined", pipelined, 1, 0),
        with_children("fanout-10-pipelined", pipelined, 10, 0),
    ]
}

/// Keeps the named phases, or all phases if `names` is empty.
///
/// # Errors
/// If a name is unknown; the message lists the valid names.
pub(super) fn select(phases: Vec<Phase>, names: &[String]) -> Result<Vec<Phase>, String> {
    if let Some(unknown) = names.iter().find(|name| phases.iter().all(|phase| phase.name != **name)) {
        let known: Vec<_> = phases.iter().map(|phase| phase.name).collect();
        return Err(format!("unknown phase {unknown:?}; this profile has: {}", known.join(", ")));
    }
    let is_named = |phase: &Phase| names.is_empty() || names.iter().any(|name| name == phase.name);
    Ok(phases.into_iter().filter(is_named).collect())
}

/// Consumer credit in the `reference` profile.
const REFERENCE_CREDIT: u16 = 256;
/// Eight streams of 10 batches each keep 80 batches in flight, which is 2 MB of 256-byte values.
const REFERENCE_LINES: u16 = 8;
/// Waiting consumers in the `http` profile. With the producers, they fit the default `max_connections`.
const WAITING: u16 = 3000;

#[cfg(test)]
mod tests {
    use super::{Kind, Load, cluster, http, quick, reference, select};

    #[test]
    fn phases_are_selected_by_name_in_their_own_order() {
        let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
        let selected = select(reference(256, 0), &names(&["idle", "batch-100"])).expect("both exist");
        assert_eq!(selected.iter().map(|phase| phase.name).collect::<Vec<_>>(), ["batch-100", "idle"]);
        assert_eq!(select(quick(Load::default()), &[]).expect("all").len(), 6);
        let unknown = select(quick(Load::default()), &names(&["bach"])).expect_err("no such phase");
        assert!(unknown.contains("\"bach\"") && unknown.contains("single, publish, batch"), "{unknown}");
    }

    #[test]
    fn an_http_phase_is_compared_with_an_earlier_phase_and_produces_with_as_many_requests_in_flight() {
        let phases = http(256);
        let in_flight = |load: Load| (u64::from(load.producers) * load.requests_under_way(), load.batch);
        for (index, phase) in phases.iter().enumerate() {
            let Some(name) = phase.compared_with() else { continue };
            let other = phases[..index].iter().find(|other| other.name == name).expect(name);
            assert_eq!(phase.needs_cluster(), other.needs_cluster(), "{}", phase.name);
            assert!(phase.load.producers == 0 || in_flight(phase.load) == in_flight(other.load), "{}", phase.name);
        }
    }

    #[test]
    fn reference_is_the_agreed_list() {
        let phases = reference(256, 0);
        let shape = |name: &str| {
            let phase = phases.iter().find(|phase| phase.name == name).expect("in the list");
            let load = phase.load;
            (load.producers, load.outstanding, load.batch, load.consumers, load.credit, load.value_bytes)
        };
        assert_eq!(shape("publish-1x1"), (1, 1, 1, 0, 0, 256));
        assert_eq!(shape("publish-1x512"), (1, 512, 1, 0, 0, 256));
        assert_eq!(shape("batch-100"), (1, 1000, 100, 0, 0, 256));
        assert_eq!(shape("publish-64x1"), (64, 1, 1, 0, 0, 256));
        assert_eq!(shape("consume-1"), (0, 0, 0, 1, 256, 256));
        assert_eq!(shape("at-once-64x1"), (64, 1, 1, 8, 256, 256));
        assert_eq!(shape("at-once-64x8"), (64, 8, 1, 8, 256, 256));
        assert_eq!(shape("at-once-64x8-1k"), (64, 8, 1, 8, 256, 1024));
        assert_eq!(phases.iter().filter(|phase| phase.kind == Kind::Idle).count(), 1);
        let batches = phases.iter().find(|phase| phase.name == "batch-100").expect("in the list");
        assert_eq!(batches.load.requests_under_way(), 80);
        let names: Vec<_> = cluster(256, 0).iter().map(|phase| phase.name).collect();
        assert_eq!(names, ["publish-1x1", "publish-1x512", "batch-100", "publish-64x1"]);
    }
}
