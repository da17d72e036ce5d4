//! Runs the testbed's mixed workload for a scenario, and adds producers without sequence numbers, probes and scrapes.

mod children;
mod held;
mod probe;
pub(crate) mod round_trips;
mod site;
mod unnumbered;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use mortarmq_admin_api::{BalanceView, GroupView};
use mortarmq_client::Recording;
use mortarmq_testbed::workload::http::HttpWorkload;
use mortarmq_testbed::workload::mix::{AUDIT, BILLING};
use mortarmq_testbed::workload::{self, Clients, Draft, History, Phase, Tally, Traffic};
use mortarmq_util::Rng;
use tokio::runtime::{Handle, Runtime};

use crate::cluster::Cluster;
use crate::cluster::admin::AdminClient;
use crate::failure::{Failure, Outcome, machine};
use crate::ground::{Ground, Protocol};
use crate::network::Addresses;
use crate::wait::wait_for;
pub(crate) use children::{CHILDREN, check_links};
pub(crate) use held::HeldMessages;
use probe::Probes;
pub(crate) use probe::{Failover, FirstResponses};
use round_trips::RoundTrips;
use site::Site;
pub(crate) use site::TOPIC;

/// All clients of a run. Dropping it stops them.
pub(crate) struct Load {
    // Declared before the runtime, so that these tasks are dropped first.
    clients: Clients,
    probes: Option<Probes>,
    site: Site,
    runtime: ClientRuntime,
    /// Number of bulk publishes so far.
    bulks: usize,
    ground: Ground,
}

/// A runtime that, when dropped, abandons clients that are waiting for a cluster that will not return.
pub(crate) struct ClientRuntime(Option<Runtime>);

impl Load {
    /// Name prefix of the consumers that run for the whole workload and whose sessions outlast every failover.
    pub(crate) const LASTING: &'static str = BILLING;

    /// Creates the topic and groups, and starts the history and the scrapes. `fetch_group` fetches a group's settings from
    /// the leader.
    pub(crate) fn start(
        name: &str,
        nodes: Vec<Addresses>,
        ground: Ground,
        history: &Path,
        operator: &AdminClient,
        fetch_group: impl Fn(&str, &str) -> Option<GroupView>,
    ) -> Outcome<Self> {
        let children = if ground.has_children { CHILDREN } else { &[] };
        let site = Site::new(nodes, children, History::create(history).map_err(workload::Error::Record)?);
        let runtime = ClientRuntime::start()?;

        let creation = ground.has_amqp().then(|| site.amqp.create_queue(ground.protocol == Protocol::Amqp));
        let queue = creation.map(|creation| runtime.run("the queue is created", creation)).transpose()?;
        runtime.run("the topic and groups are created", site.mix.create_groups())?;
        let paths = site.mix.describe_groups(|topic, group| {
            fetch_group(topic, group).ok_or_else(|| format!("the leader does not report group {group} of {topic}"))
        });
        site.history.record_run(name, paths.map_err(Failure::Broken)?.into_iter().chain(queue).collect());

        let mut clients = Clients::new(&site.mix.workload);
        {
            let _entered = runtime.handle().enter();
            let site = site.clone();
            let operator = operator.clone();
            clients.consumers.spawn_blocking(move || scrape(&site, &operator));
        }
        Ok(Self { clients, probes: None, site, runtime, bulks: 0, ground })
    }

    /// Starts the producers and consumers of a protocol. Call it at most once per protocol.
    pub(crate) fn add_clients(&mut self, protocol: Protocol, rng: &mut Rng) -> Outcome {
        let _entered = self.runtime.handle().enter();
        match protocol {
            Protocol::Wire => {
                self.site.mix.start(&mut self.clients, rng);
                for number in 0..unnumbered::PRODUCERS {
                    self.clients.producers.spawn(unnumbered::run(self.site.clone(), number));
                }
            }
            Protocol::Http => self.site.http.start_mixed(&mut self.clients, rng),
            Protocol::Amqp => {
                self.site.amqp.start(&mut self.clients, rng);
                // Only these see sequences, which the checker needs to find a message that is stored twice (P3).
                if self.ground.protocol == Protocol::Amqp {
                    self.site.mix.start_consumers(&mut self.clients, rng);
                }
            }
        }
        Ok(self.clients.check_alive()?)
    }

    /// Starts a consumer on each child, and attaches the child.
    pub(crate) fn attach_children(&mut self, cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
        let _entered = self.runtime.handle().enter();
        for (index, child) in self.site.mix.children.iter().enumerate() {
            self.site.mix.start_child_consumer(index, &mut self.clients, rng);
            children::attach(child, &self.site, cluster)?;
        }
        Ok(())
    }

    /// Starts the clients that measure the pauses of each protocol.
    pub(crate) fn begin_round_trips(&self, pause_max: Duration) -> Outcome<RoundTrips> {
        let _entered = self.runtime.handle().enter();
        RoundTrips::begin(&self.site, pause_max)
    }

    /// Stops those clients, and prints and checks their longest pauses.
    pub(crate) fn end_round_trips(&self, round_trips: RoundTrips) -> Outcome {
        self.runtime.run("every round trip is complete", round_trips.end())
    }

    /// The clients' observations so far.
    pub(crate) fn tally(&self) -> &Tally {
        &self.site.tally
    }

    pub(crate) const fn history(&self) -> &History {
        &self.site.history
    }

    pub(crate) const fn http(&self) -> &HttpWorkload {
        &self.site.http
    }

    /// The path of the AMQP clients' queue.
    pub(crate) fn queue(&self) -> String {
        self.site.amqp.path()
    }

    /// Fails if a client has failed, which happens only if the broker broke its contract.
    pub(crate) fn check_alive(&mut self) -> Outcome {
        Ok(self.clients.check_alive()?)
    }

    /// Starts one probe per node, a producer that waits for each response, and returns their responses.
    pub(crate) fn begin_probes(&mut self) -> Arc<FirstResponses> {
        let _entered = self.runtime.handle().enter();
        Arc::clone(&self.probes.insert(Probes::begin(&self.site)).answers)
    }

    /// Stops the probes once each has its last response.
    pub(crate) fn end_probes(&mut self) -> Outcome {
        let Some(probes) = self.probes.take() else { return Ok(()) };
        self.runtime.run("every probe has a response", probes.end())
    }

    /// Publishes `messages` large messages, a few at a time, and waits for the responses.
    pub(crate) fn bulk(&mut self, messages: usize) -> Outcome {
        self.bulks += 1;
        let draft = |count| Draft::new(format!("b{}-{count}", self.bulks), BULK_BYTES);
        let batches = (0..messages).step_by(BULK_BATCH).map(|first| (first..first + BULK_BATCH).map(draft).collect());

        let traffic = Traffic { allows_rejections: true, ..Traffic::default() };
        let producer = self.site.mix.workload.clone().produce(format!("bulk-{}", self.bulks), traffic, batches);
        self.runtime.run("the large messages are confirmed", producer)
    }

    /// Stops publishing and waits for every response. From now on consumers ack every message.
    pub(crate) fn stop_producers(&mut self) -> Outcome {
        self.site.tally.end_publishing();
        self.runtime.run("every publish has a response", self.clients.stop_producers())
    }

    /// Total depth of the groups and lag of the links. Excludes dead letters, which are read last.
    pub(crate) fn unsettled(&self, counters: &BalanceView) -> u64 {
        self.site.mix.unsettled(counters) + counters.links.iter().map(|link| link.lag).sum::<u64>()
    }

    /// Stops the consumers and reads each group until it is empty twice.
    pub(crate) fn drain(&mut self) -> Outcome {
        self.runtime.run("every consumer closes", self.clients.stop_consumers())?;
        if self.ground.has_amqp() {
            self.runtime.run("the queue is drained", self.site.amqp.drain())?;
        }
        self.runtime.run("every group is drained", self.site.mix.drain())
    }

    /// Writes the final counters, which completes the history.
    pub(crate) fn finish(&self, counters: &BalanceView, node: usize, call_ns: u64) -> Outcome {
        self.site.history.record_scrape(counters, Some(node), call_ns);
        self.site.history.record_end(&counters.paths);
        Ok(self.site.history.close()?)
    }

    /// The paths of the groups, each of which must receive every confirmed message.
    pub(crate) fn paths(&self) -> Vec<String> {
        let mut paths = vec![format!("{TOPIC}/{BILLING}"), format!("{TOPIC}/{AUDIT}")];
        if self.ground.has_amqp() {
            paths.push(self.queue());
        }
        paths
    }
}

impl ClientRuntime {
    pub(crate) fn start() -> Outcome<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        Ok(Self(Some(runtime.map_err(machine("cannot start the client runtime"))?)))
    }

    fn handle(&self) -> &Handle {
        self.0.as_ref().expect("the runtime exists until drop").handle()
    }

    /// Runs client work with a timeout. `what` completes "waiting until" in an error message.
    pub(crate) fn run<T>(&self, what: &str, work: impl Future<Output = workload::Result<T>>) -> Outcome<T> {
        let _entered = self.handle().enter();
        let mut work = std::pin::pin!(work);
        let poll = || Ok(self.handle().block_on(tokio::time::timeout(LOOK_EVERY, &mut work)).ok());
        wait_for(what, DRAIN_LIMIT, poll)?
            .map_err(|error| Failure::Broken(format!("while waiting until {what}: {error}")))
    }
}

impl Drop for ClientRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_timeout(Duration::from_secs(1));
        }
    }
}

/// Records the counters of every node that responds, and checks those of the links, until the run ends.
fn scrape(site: &Site, operator: &AdminClient) -> workload::Result {
    while site.phase() < Phase::End {
        for (node, addresses) in site.nodes.iter().enumerate() {
            let call_ns = Recording::now_ns();
            if let Some(counters) = operator.counters(&addresses.admin) {
                site.history.record_scrape(&counters, Some(node), call_ns);
                check_links(&counters).map_err(|failure| failure.to_string())?;
            }
        }
        std::thread::sleep(SCRAPE_EVERY);
    }
    Ok(())
}

/// Longer than leases, sessions and all backoffs combined, on a busy machine.
const DRAIN_LIMIT: Duration = Duration::from_secs(90);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const SCRAPE_EVERY: Duration = Duration::from_millis(100);
const BULK_BATCH: usize = 5;
const BULK_BYTES: usize = 800 << 10;
