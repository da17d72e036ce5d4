//! The recorded workload of all scenarios: producers with and without sequence numbers, consumers in two groups, and scrapes.

mod children;
mod consume;
mod drain;
mod http;
mod mortal;
mod probe;
mod produce;
mod scrape;
mod site;
mod tally;
mod unnumbered;

use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use mortarmq_admin_api::{BalanceView, GroupView};
use mortarmq_history::{Balance, End, Fault, Record};
use mortarmq_util::Rng;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::cluster::admin::AdminClient;
use crate::cluster::{Cluster, admin};
use crate::failure::{Failure, Outcome, machine};
use crate::ground::Protocol;
use crate::network::Addresses;
use crate::wait::wait_for;
use children::Child;
pub(crate) use children::{CHILDREN, check_links};
pub(crate) use drain::pull_all;
use mortal::Mortals;
use probe::Probes;
pub(crate) use probe::{Failover, FirstResponses};
pub(crate) use site::Phase;
use site::{DLQ, GROUPS, Site, TOPIC};
pub use tally::Counts;
pub(crate) use tally::Tally;

/// All clients of a run. Dropping it stops them.
pub(crate) struct Load {
    // Declared before the runtime, so that these tasks are dropped first.
    producers: JoinSet<Result<(), String>>,
    consumers: JoinSet<Result<(), String>>,
    mortals: Mortals,
    probes: Option<Probes>,
    scrapes: Option<JoinHandle<Outcome>>,
    site: Site,
    runtime: Option<Runtime>,
    /// Number of bulk publishes so far.
    bulks: usize,
}

impl Load {
    /// Name prefix of the consumers that run for the whole workload and whose sessions outlast every failover.
    pub(crate) const LASTING: &'static str = site::BILLING;

    /// Creates the topic and groups, and starts the history and the scrapes. `told` fetches a group's settings from
    /// the leader.
    pub(crate) fn start(
        name: &str,
        nodes: Vec<Addresses>,
        children: &'static [Child],
        history: &Path,
        operator: &AdminClient,
        told: impl Fn(&str, &str) -> Option<GroupView>,
    ) -> Outcome<Self> {
        let site = Site::new(nodes, children, history)?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.map_err(machine("cannot start the client runtime"))?;
        within(&runtime, "the topic and groups are created", site.make_paths())?
            .map_err(|error| Failure::Broken(format!("cannot create the topic and groups: {error}")))?;
        site.record_run(name, told)?;
        let scrapes = std::thread::Builder::new().name("scrapes".to_owned()).spawn({
            let (site, operator) = (site.clone(), operator.clone());
            move || scrape::run(&site, &operator)
        });
        let scrapes = Some(scrapes.map_err(machine("cannot start the scrape thread"))?);
        let (producers, consumers, mortals, probes) = (JoinSet::new(), JoinSet::new(), Mortals::default(), None);
        Ok(Self { producers, consumers, mortals, probes, scrapes, site, runtime: Some(runtime), bulks: 0 })
    }

    /// Starts the producers and consumers of a protocol. Call it at most once per protocol.
    pub(crate) fn add_clients(&mut self, protocol: Protocol, rng: &mut Rng) -> Outcome {
        let _entered = self.runtime.as_ref().expect("the runtime exists until drop").enter();
        let site = &self.site;
        match protocol {
            Protocol::Wire => {
                for (number, style) in consume::STYLES.iter().enumerate() {
                    self.consumers.spawn(consume::run(site.clone(), *style, number, rng.fork()));
                }
                for number in 0..produce::PRODUCERS {
                    self.producers.spawn(produce::run(site.clone(), number, rng.fork()));
                }
                for number in 0..unnumbered::PRODUCERS {
                    self.producers.spawn(unnumbered::run(site.clone(), number));
                }
                self.mortals = Mortals::start(site, rng)?;
            }
            Protocol::Http => {
                for (number, style) in http::consume::STYLES.into_iter().enumerate() {
                    self.consumers.spawn(http::consume::run(site.clone(), style, number, rng.fork()));
                }
                for (number, deduplication) in http::produce::PRODUCERS.into_iter().enumerate() {
                    self.producers.spawn(http::produce::run(site.clone(), deduplication, number, rng.fork()));
                }
            }
        }
        Ok(())
    }

    /// Starts a consumer on each child, and attaches the child.
    pub(crate) fn attach_children(&mut self, cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
        let runtime = self.runtime.as_ref().expect("the runtime exists until drop");
        for (number, child) in self.site.children.iter().enumerate() {
            let consumer = consume::run(self.site.clone(), consume::Style::of_child(child.name), number, rng.fork());
            self.consumers.spawn_on(consumer, runtime.handle());
            child.attach(&self.site, cluster)?;
        }
        Ok(())
    }

    /// Checks that a node answers produce, consume and ack with 503.
    pub(crate) fn expect_http_unavailable(&self, node: usize) -> Outcome {
        let runtime = self.runtime.as_ref().expect("the runtime exists until drop");
        within(runtime, "the queue routes respond", http::expect_unavailable(&self.site, node))?
            .map_err(Failure::Broken)
    }

    /// The clients' observations so far.
    pub(crate) fn tally(&self) -> &Arc<Tally> {
        &self.site.tally
    }

    /// Writes a fault into the history.
    pub(crate) fn record_fault(&self, fault: Fault<'_>) {
        self.site.recorder.record(&Record::Fault(fault));
    }

    /// Fails if a client has failed, which happens only if the broker broke its contract.
    pub(crate) fn check_alive(&mut self) -> Outcome {
        if let Some(ended) = self.consumers.try_join_next() {
            return Err(ended_early("a consumer", ended));
        }
        match self.producers.try_join_next() {
            Some(ended) if self.site.phase() == Phase::Load => Err(ended_early("a producer", ended)),
            Some(Ok(Err(why))) => Err(Failure::Broken(why)),
            Some(_) | None => Ok(()),
        }
    }

    /// Starts one probe per node, a producer that waits for each response, and returns their responses.
    pub(crate) fn begin_probes(&mut self) -> Arc<FirstResponses> {
        let _entered = self.runtime.as_ref().expect("the runtime exists until drop").enter();
        let probes = Probes::begin(&self.site);
        let answers = Arc::clone(&probes.answers);
        self.probes = Some(probes);
        answers
    }

    /// Stops the probes once each has its last response.
    pub(crate) fn end_probes(&mut self) -> Outcome {
        let (Some(probes), Some(runtime)) = (self.probes.take(), &self.runtime) else { return Ok(()) };
        within(runtime, "every probe has a response", probes.end())?.map_err(Failure::Broken)
    }

    /// Publishes `messages` large messages and waits until they are confirmed.
    pub(crate) fn bulk(&mut self, messages: usize) -> Outcome {
        let runtime = self.runtime.as_ref().expect("the runtime exists until drop");
        self.bulks += 1;
        within(runtime, "the large messages are confirmed", produce::bulk(&self.site, self.bulks, messages))?
            .map_err(Failure::Broken)
    }

    /// Stops publishing and waits for every response. From now on consumers ack every message.
    pub(crate) fn calm(&mut self) -> Outcome {
        self.site.set_phase(Phase::Calm);
        self.site.tally.end_publishing();
        wait_for("every publish has a response", DRAIN_LIMIT, || {
            self.check_alive()?;
            Ok(self.producers.is_empty().then_some(()))
        })?;
        self.mortals.join()
    }

    /// Total depth of the groups and lag of the links. Excludes dead letters, which are read last.
    pub(crate) fn owed(counters: &BalanceView) -> u64 {
        let depths = counters.paths.iter().filter(|path| path.topic != DLQ).map(|path| path.depth);
        depths.chain(counters.links.iter().map(|link| link.lag)).sum()
    }

    /// Stops the consumers and reads each group until it is empty twice.
    pub(crate) fn drain(&mut self) -> Outcome {
        self.site.set_phase(Phase::End);
        wait_for("every consumer closes", DRAIN_LIMIT, || match self.consumers.try_join_next() {
            Some(Ok(Ok(()))) => Ok(None),
            Some(ended) => Err(ended_early("a consumer", ended)),
            None => Ok(self.consumers.is_empty().then_some(())),
        })?;
        if let Some(scrapes) = self.scrapes.take() {
            scrapes.join().map_err(|_| Failure::Broken("the scrape thread panicked".to_owned()))??;
        }
        let runtime = self.runtime.as_ref().expect("the runtime exists until drop");
        within(runtime, "every group is drained", drain::run(&self.site))?
            .map_err(|error| Failure::Broken(format!("cannot drain a group: {error}")))
    }

    /// Writes the final counters, which completes the history.
    pub(crate) fn finish(&self, counters: &BalanceView, node: usize, call_ns: u64) -> Outcome {
        scrape::record(&self.site, counters, node, call_ns, Self::now_ns());
        let balance =
            counters.paths.iter().map(|path| Balance { path: path.path().into(), counters: admin::counters(path) });
        let end = End { at: Self::now_ns(), drained: true, balance: balance.collect() };
        self.site.recorder.record(&Record::End(end));
        let finished = self.site.recorder.clone().finish();
        finished.map_err(|error| Failure::History(format!("{error}: {}", error.source)))
    }

    /// The paths of the groups, each of which must receive every confirmed message.
    pub(crate) fn paths() -> impl Iterator<Item = String> {
        GROUPS.iter().map(|group| format!("{TOPIC}/{}", group.name))
    }

    /// The current time on the history's clock, in nanoseconds.
    pub(crate) fn now_ns() -> u64 {
        Site::now_ns()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.site.set_phase(Phase::End);
        if let Some(runtime) = self.runtime.take() {
            // Abandon clients that are waiting for a cluster that will not return.
            runtime.shutdown_timeout(Duration::from_secs(1));
        }
        let _ = self.mortals.join();
        if let Some(scrapes) = self.scrapes.take() {
            let _ = scrapes.join();
        }
    }
}

fn ended_early(who: &str, ended: Result<Result<(), String>, tokio::task::JoinError>) -> Failure {
    Failure::Broken(match ended {
        Ok(Ok(())) => format!("{who} exited unexpectedly"),
        Ok(Err(why)) => why,
        Err(panic) => format!("{who} panicked: {panic}"),
    })
}

/// Runs client work with a timeout. `what` completes "waiting until" in the timeout message.
fn within<T>(runtime: &Runtime, what: &str, work: impl Future<Output = T>) -> Outcome<T> {
    runtime.block_on(async {
        let mut work = std::pin::pin!(work);
        let begun = std::time::Instant::now();
        loop {
            if let Ok(done) = tokio::time::timeout(LOOK_EVERY, &mut work).await {
                return Ok(done);
            }
            if crate::wait::is_stopped() {
                return Err(Failure::Stopped);
            }
            if begun.elapsed() > DRAIN_LIMIT {
                return Err(Failure::Broken(format!(
                    "timed out after {} s waiting until {what}",
                    DRAIN_LIMIT.as_secs()
                )));
            }
        }
    })
}

/// Longer than leases, sessions and all backoffs combined, on a busy machine.
const DRAIN_LIMIT: Duration = Duration::from_secs(90);
const LOOK_EVERY: Duration = Duration::from_millis(50);
