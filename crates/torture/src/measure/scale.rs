//! Measures the publish rate of one shard on three nodes, and of the same cluster with two shards on six. The disks are throttled,
//! so that they are the bottleneck even on a small machine.

use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mortarmq_client::{ClientOptions, ConsumerOptions, TopicOptions};
use mortarmq_history::PathInfo;
use mortarmq_testbed::workload::{self, Clients, Draft, History, Tally, Traffic, Workload};

use crate::cluster::Cluster;
use crate::cluster::admin::TOKEN;
use crate::conclude::{check_settled, judge};
use crate::failure::{Failure, Outcome};
use crate::ground::Ground;
use crate::load::ClientRuntime;
use crate::network::NODES;
use crate::runner::{Options, Workspace, judged};
use crate::table::Verdict;
use crate::wait::pass;

/// The result of the scaling measurement.
#[derive(Debug)]
pub struct Scale {
    /// The verdict on the history. It does not cover the limits.
    pub verdict: Verdict,
    figures: Option<Figures>,
}

#[derive(Clone, Copy, Debug)]
struct Figures {
    before_per_s: u64,
    after_per_s: u64,
    /// The share of all messages that the fullest node stores.
    fullest_percent: u64,
}

/// The cluster and its producers.
struct Rig {
    // Field order matters: the clients stop before their runtime, and that before the cluster.
    clients: Clients,
    runtime: ClientRuntime,
    cluster: Cluster,
    topics: Vec<Workload>,
    tally: Arc<Tally>,
    history: History,
}

/// Measures for `time`, grows and rebalances the cluster under load, and measures again.
///
/// # Errors
/// Only if the run is interrupted; any other failure becomes the verdict.
pub fn scale(time: Duration, options: &Options) -> Result<Scale, Failure> {
    let mut figures = None;
    let verdict = judged(Workspace { name: NAME, ground: GROUND, round: 1 }, options, |folder| {
        let history = folder.join("history.jsonl.zst");
        let mut rig = Rig::start(Cluster::start(options, folder, GROUND)?, &history)?;
        let before_per_s = rig.measure(time)?;

        eprintln!("{before_per_s} messages/s on three nodes; adding three and rebalancing");
        rig.cluster.grow()?;
        throttle(&rig.cluster, WRITE_BYTES_PER_S)?;
        rig.cluster.operate("shards rebalance")?;

        let after_per_s = rig.measure(time)?;
        figures = Some(Figures { before_per_s, after_per_s, fullest_percent: rig.fullest_percent() });

        rig.drain()?;
        judge(&history, GROUND)
    })?;
    Ok(Scale { verdict, figures })
}

impl Scale {
    /// Whether the results are within the limits.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.figures.is_some_and(Figures::hold)
    }

    /// Formats the verdict, followed by the results if there are any.
    #[must_use]
    pub fn table(&self) -> String {
        let why = self.verdict.why().map(|why| format!(": {why}")).unwrap_or_default();
        let mut lines = vec![format!("{NAME}: {}{why}", self.verdict.word())];

        if let Some(figures @ Figures { before_per_s, after_per_s, fullest_percent }) = self.figures {
            lines.extend([
                "\nevery disk is throttled to 4 MiB/s, and messages have 4 KiB".to_owned(),
                format!("3 nodes, 1 shard   {before_per_s:>5} messages/s"),
                format!("6 nodes, 2 shards  {after_per_s:>5} messages/s"),
                format!("ratio              {:>5}% (at least {RATIO_PERCENT_MIN}%)", figures.ratio_percent()),
                format!("fullest node       {fullest_percent:>5}% of the messages (at most {FULLEST_PERCENT_MAX}%)"),
                if figures.hold() { "within the limits" } else { "NOT within the limits" }.to_owned(),
            ]);
        }
        lines.join("\n")
    }
}

impl Figures {
    fn ratio_percent(self) -> u64 {
        (100 * self.after_per_s).checked_div(self.before_per_s).unwrap_or(0)
    }

    fn hold(self) -> bool {
        self.ratio_percent() >= RATIO_PERCENT_MIN && self.fullest_percent <= FULLEST_PERCENT_MAX
    }
}

impl Rig {
    fn start(cluster: Cluster, history: &Path) -> Outcome<Self> {
        let history = History::create(history).map_err(workload::Error::Record)?;
        let tally = Arc::new(Tally::default());
        let servers = cluster.addresses().into_iter().map(|node| node.client).collect();
        let options = history.attach(ClientOptions { servers, token: TOKEN.into(), ..ClientOptions::default() });

        let all = Workload::new(NAME, options, tally.clone());
        let topics: Vec<_> =
            (0..TOPICS).map(|index| all.on_topic(&format!("{NAME}-{index}")).via_node(index)).collect();
        history.record_run(NAME, topics.iter().map(path_info).collect());
        throttle(&cluster, WRITE_BYTES_PER_S)?;

        let runtime = ClientRuntime::start()?;
        let mut clients = Clients::new(&all);
        runtime.run("the producers start", async {
            for topic in &topics {
                topic.create_topic(TopicOptions::partitions(1)).await?;
                topic.subscribe("first", GROUP, ConsumerOptions::default()).await?.close().await?;
            }
            for (index, topic) in topics.iter().enumerate() {
                let traffic = Traffic { max_outstanding: IN_FLIGHT / TOPICS, ..Traffic::default() };
                let drafts = (0_u64..).map(move |number| vec![Draft::new(format!("{index}-{number}"), MESSAGE_BYTES)]);
                clients.producers.spawn(topic.clone().produce(format!("producer-{index}"), traffic, drafts));
            }
            Ok(())
        })?;
        Ok(Self { clients, runtime, cluster, topics, tally, history })
    }

    /// The confirmed publishes per second, after a warm-up.
    fn measure(&mut self, time: Duration) -> Outcome<u64> {
        pass(WARM_UP)?;
        let start = Instant::now();
        let earlier = self.tally.counts().publishes;

        pass(time)?;
        let per_s = 1000 * (self.tally.counts().publishes - earlier) / start.elapsed().as_millis() as u64;

        self.cluster.check_alive()?;
        self.clients.check_alive()?;
        Ok(per_s)
    }

    /// Looks at the disks, so that a copy which a move has left behind counts too.
    fn fullest_percent(&self) -> u64 {
        let stored: Vec<u64> = self.cluster.up().iter().map(|node| self.cluster.disk(*node).topic_bytes()).collect();
        let one_copy = stored.iter().sum::<u64>() / NODES as u64;

        stored.iter().max().and_then(|fullest| (100 * fullest).checked_div(one_copy)).unwrap_or(100)
    }

    /// Consumes every message, and completes the history.
    fn drain(mut self) -> Outcome {
        self.runtime.run("every publish has a response", self.clients.stop_producers())?;
        throttle(&self.cluster, None)?;
        for topic in &self.topics {
            self.runtime.run("a topic is drained", topic.drain(GROUP, ConsumerOptions::default(), |_| {}))?;
        }

        let (_, counters) = self.cluster.counters()?;
        check_settled(&counters)?;
        self.history.record_end(&counters.paths);
        Ok(self.history.close()?)
    }
}

fn throttle(cluster: &Cluster, bytes_per_s: Option<NonZeroU64>) -> Outcome {
    cluster.up().into_iter().try_for_each(|node| cluster.disk(node).set_write_rate(bytes_per_s))
}

fn path_info(topic: &Workload) -> PathInfo<'_> {
    PathInfo { path: topic.path(GROUP).into(), topic: (*topic.topic).into(), ..PathInfo::default() }
}

const NAME: &str = "scale";
const GROUP: &str = "workers";
const GROUND: Ground = Ground { is_sharded: true, ..Ground::LOSSY };
const WRITE_BYTES_PER_S: Option<NonZeroU64> = NonZeroU64::new(4 << 20);
const MESSAGE_BYTES: usize = 4 << 10;
const TOPICS: usize = 12;
const IN_FLIGHT: usize = 24;
/// Long enough to fill the journal file that was prepared before the disk was throttled.
const WARM_UP: Duration = Duration::from_secs(5);
const RATIO_PERCENT_MIN: u64 = 170;
const FULLEST_PERCENT_MAX: u64 = 60;

#[cfg(test)]
mod tests {
    use super::Figures;

    #[test]
    fn scale_needs_both_limits() {
        let enough = Figures { before_per_s: 100, after_per_s: 170, fullest_percent: 60 };

        assert!(enough.hold());
        assert!(!Figures { after_per_s: 169, ..enough }.hold());
        assert!(!Figures { fullest_percent: 61, ..enough }.hold());
        assert!(!Figures { before_per_s: 0, ..enough }.hold());
    }
}
