//! Benchmark targets: a broker of one or three nodes and the servers it is compared with, each in separate processes.

use std::path::Path;
use std::time::{Duration, Instant};

use mortarmq_client::{Client, TopicOptions};
use mortarmq_testbed::cluster::{Cluster, Node, Process};

use super::phase::Entry;
use crate::admin::{Admin, AdminArgs, Route};
use crate::bench::Usage;
use crate::child;
use crate::errors::Failure;
use crate::session::ServerArgs;

/// The role of a target in the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    /// The broker.
    Broker,
    /// A baseline server that responds immediately.
    Echo,
    /// A baseline server that only writes, calls fdatasync and responds. When compared with a cluster it has two
    /// followers, and responds once one of them has synced too.
    Commit,
    /// The single-node broker that a cluster is compared with.
    Single,
}

/// A server under measurement. Dropping it stops its child processes.
pub(super) struct Target {
    pub(super) side: Side,
    place: Deployment,
}

enum Deployment {
    /// An external broker.
    Elsewhere(ServerArgs),
    /// Local baseline servers; clients connect to the first.
    Baseline(Vec<Process>),
    /// A local node.
    Node(Box<Node>),
    /// A local cluster; clients connect to the leader.
    Cluster(Cluster),
}

/// The leader's node id and epoch.
pub(super) type Leadership = (usize, u64);

impl Target {
    /// Targets an external broker.
    pub(super) const fn running(server: ServerArgs) -> Self {
        Self { side: Side::Broker, place: Deployment::Elsewhere(server) }
    }

    /// Starts a local target under `folder`. `nodes` is the node count of the broker being measured.
    pub(super) fn start(side: Side, folder: &Path, nodes: u16) -> Result<Self, Failure> {
        let floor =
            |kind: &str, name: &str, followers: &[Process]| child::start_baseline(kind, &folder.join(name), followers);
        let place = match side {
            Side::Broker if nodes > 1 => Deployment::Cluster(child::start_cluster(folder)?),
            Side::Broker => Deployment::Node(child::start_node(&folder.join("data"))?.into()),
            Side::Single => Deployment::Node(child::start_node(&folder.join("single"))?.into()),
            Side::Echo => Deployment::Baseline(vec![floor("echo", "echo", &[])?]),
            Side::Commit => {
                let followers = (1..nodes).map(|number| floor("follow", &format!("commit-{number}"), &[]));
                let mut servers = followers.collect::<Result<Vec<_>, _>>()?;
                servers.insert(0, floor("commit", "commit", &servers)?);
                Deployment::Baseline(servers)
            }
        };
        Ok(Self { side, place })
    }

    /// Returns the total resource use of the target's processes, if they are local.
    pub(super) fn usage(&self) -> Option<Usage> {
        self.processes().iter().map(|process| Usage::of(process.pid())).reduce(|sum, next| Some(sum? + next?))?
    }

    /// Returns the total resident memory of the target's processes, if they are local.
    pub(super) fn resident_bytes(&self) -> Option<u64> {
        let each = self.processes().into_iter().map(|process| Usage::resident_bytes(process.pid()));
        each.reduce(|sum, next| Some(sum? + next?))?
    }

    /// Resets the peak memory counters of the target's processes.
    pub(super) fn forget_peak(&self) {
        self.processes().iter().for_each(|process| Usage::forget_peak(process.pid()));
    }

    /// Returns the admin endpoints to scrape for peer traffic; empty unless the target is a local cluster.
    pub(super) fn tellers(&self) -> Vec<AdminArgs> {
        match &self.place {
            Deployment::Cluster(cluster) => cluster.nodes.iter().map(|node| AdminArgs::at(&node.admin_addr)).collect(),
            Deployment::Baseline(_) | Deployment::Node(_) | Deployment::Elsewhere(_) => Vec::new(),
        }
    }

    /// Waits for a leader and returns it; `None` unless the target is a local cluster.
    pub(super) async fn leadership(&self) -> Result<Option<Leadership>, Failure> {
        let Deployment::Cluster(cluster) = &self.place else { return Ok(None) };
        let begun = Instant::now();
        loop {
            if let Some(leadership) = cluster.leadership() {
                return Ok(Some(leadership));
            }
            if begun.elapsed() > ELECTION_LIMIT {
                let seconds = ELECTION_LIMIT.as_secs();
                return Err(Failure::unreachable(
                    format!("no leader was elected within {seconds} s"),
                    "check the load on this machine",
                ));
            }
            tokio::time::sleep(LOOK_PERIOD).await;
        }
    }

    /// Connects to the target, or to its leader if it is a cluster.
    pub(super) async fn connect(&self) -> Result<Client, Failure> {
        self.server().await?.connect().await
    }

    /// Opens `count` connections.
    pub(super) async fn connect_all(&self, count: u16) -> Result<Vec<Client>, Failure> {
        let server = self.server().await?;
        let mut clients = Vec::with_capacity(usize::from(count));
        for _ in 0..count {
            clients.push(server.connect().await?);
        }
        Ok(clients)
    }

    /// Returns the HTTP API address of a local node, as `HOST:PORT`.
    pub(super) async fn http_address(&self, entry: Entry) -> Result<String, Failure> {
        let nodes = self.processes();
        let leader = self.leadership().await?.map_or(0, |(leader, _)| leader);
        let node = match entry {
            Entry::Broker | Entry::Leader => leader,
            Entry::Follower => (leader + 1) % nodes.len(),
        };
        Ok(nodes[node].banner_value("http").trim_start_matches("http://").to_owned())
    }

    /// Returns the SQS API address of a local broker, or of its leader, as `HOST:PORT`.
    pub(super) async fn sqs_address(&self) -> Result<String, Failure> {
        let leader = self.leadership().await?.map_or(0, |(leader, _)| leader);
        Ok(self.processes()[leader].banner_value("sqs").trim_start_matches("http://").to_owned())
    }

    /// Makes a blocking request to the admin API of a local broker, or of its leader.
    pub(super) async fn ask_admin<T: Send + 'static>(
        &self,
        request: impl FnOnce(&Admin) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let leader = self.leadership().await?.map_or(0, |(leader, _)| leader);
        let admin = Admin::new(&AdminArgs::at(self.processes()[leader].banner_value("admin")))?;
        tokio::task::spawn_blocking(move || request(&admin)).await.expect("an admin request panicked")
    }

    /// Creates a topic and returns the connection used.
    pub(super) async fn make_topic(&self, topic: &str) -> Result<Client, Failure> {
        let client = self.connect().await?;
        client.declare_topic(topic, TopicOptions::partitions(PARTITIONS)).await?;
        Ok(client)
    }

    async fn server(&self) -> Result<ServerArgs, Failure> {
        if let Deployment::Elsewhere(server) = &self.place {
            return Ok(server.clone());
        }

        let leader = self.leadership().await?.map_or(0, |(leader, _)| leader);
        Ok(ServerArgs::at(self.processes()[leader].banner_value("client")))
    }

    fn processes(&self) -> Vec<&Process> {
        match &self.place {
            Deployment::Elsewhere(_) => Vec::new(),
            Deployment::Baseline(servers) => servers.iter().collect(),
            Deployment::Node(node) => vec![node.process()],
            Deployment::Cluster(cluster) => cluster.nodes.iter().map(Node::process).collect(),
        }
    }
}

/// Returns the total peer traffic that these nodes have sent since they started. Blocks while it scrapes them.
///
/// # Units
/// Bytes.
pub(super) fn sent_bytes(tellers: &[AdminArgs]) -> Option<u64> {
    let of_one = |teller: &AdminArgs| {
        let (status, text) = Admin::new(teller).ok()?.text(METRICS).ok()?;
        (status == 200).then(|| sent_by(&text))
    };
    tellers.iter().map(of_one).reduce(|sum, next| Some(sum? + next?))?
}

/// Sums the peer traffic samples in a scrape.
fn sent_by(scrape: &str) -> u64 {
    let rows = scrape.lines().filter(|line| line.starts_with(SENT));
    rows.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum()
}

/// The default partition count of a topic.
const PARTITIONS: u16 = 4;
const METRICS: Route<'static> = Route { path: &["metrics"], query: &[] };
/// The metric name and the opening brace of its labels.
const SENT: &str = "mortarmq_peer_sent_bytes_total{";
/// Far longer than an election takes.
const ELECTION_LIMIT: Duration = Duration::from_secs(15);
const LOOK_PERIOD: Duration = Duration::from_millis(10);

#[cfg(test)]
mod tests {
    use super::sent_by;

    #[test]
    fn what_a_node_sent_is_the_sum_over_the_others() {
        let scrape = "# TYPE mortarmq_peer_sent_bytes_total counter\n\
mortarmq_peer_sent_bytes_total{peer=\"0\"} 4000\nmortarmq_peer_sent_bytes_total{peer=\"2\"} 321\n\
mortarmq_scrub_bytes_total 7\n";
        assert_eq!(sent_by(scrape), 4321);
        assert_eq!(sent_by("mortarmq_scrub_bytes_total 7\n"), 0);
    }
}
