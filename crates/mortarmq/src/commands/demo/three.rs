//! Three-node demo: the leader is killed under load, the other two nodes fail over, and the killed node rejoins.

mod findings;
mod work;

use std::time::{Duration, Instant};

use mortarmq_admin_api::BalanceView;
use mortarmq_check::Options;
use mortarmq_client::{ConsumerOptions, Delivery, Recording};
use mortarmq_history::PathInfo;
use mortarmq_testbed::cluster::Cluster;
use mortarmq_testbed::workload::Clients;
use tempfile::TempDir;

use self::findings::Findings;
use self::work::{AUDITOR, RATE};
use super::failed;
use super::orders::{BILLING, DEAD_LETTERS, Orders, TOPIC, path_info};
use crate::admin::{Admin, AdminArgs};
use crate::child::{self, NODES};
use crate::commands::{balance, trace};
use crate::errors::Failure;
use crate::output::{RowArgs, grouped, note};

/// The cluster and the clients' observations.
struct Stage {
    cluster: Cluster,
    orders: Orders,
}

/// Runs the three-node demo.
pub(super) async fn demo(folder: &TempDir, rows: RowArgs) -> Result<(), Failure> {
    let begun = Instant::now();
    let cluster = child::start_cluster(folder.path())?;
    note(format_args!(
        "started three local nodes, each with its own data directory under {}:",
        folder.path().display()
    ));
    for (id, node) in cluster.nodes.iter().enumerate() {
        note(format_args!("  node {id}: pid {}, client address {}", node.process().pid(), node.client_addr));
    }

    let paths = vec![
        PathInfo { max_attempts: Some(MAX_ATTEMPTS), ..path_info(BILLING) },
        PathInfo { max_attempts: Some(MAX_ATTEMPTS), ..path_info(SHIPPING) },
        PathInfo { lease_ms: AUDITOR.lease_ms, ..path_info(AUDIT) },
        dead_letters(),
    ];
    let mut stage = Stage { cluster, orders: Orders::new(folder.path(), paths)? };
    let (leader, epoch) = stage.leader().await?;
    note(format_args!("node {leader} was elected leader (epoch {epoch}) {:.1} s after startup\n", seconds(begun)));

    let mut clients = stage.begin_load().await?;
    tokio::time::sleep(BEFORE_THE_KILL).await;
    stage.tell_progress();
    let silence = stage.kill_the_leader().await?;
    stage.bring_back().await?;

    clients.stop_producers().await?;
    stage.tell_progress();
    let drained = stage.work_off().await;
    // A failed consumer explains a backlog that does not drain.
    clients.check_alive()?;
    drained?;
    clients.stop_consumers().await?;

    stage.read_the_dead_letter(rows).await?;
    stage.conclude(silence, rows).await
}

impl Stage {
    /// Creates the topic and its groups, and starts the producer and the consumers.
    async fn begin_load(&self) -> Result<Clients, Failure> {
        // The HTTP consumer uses a follower, which forwards its requests to the current leader.
        let (leader, _) = self.leader().await?;
        let followers = [1, 2].map(|step| (leader + step) % NODES);
        let urls = followers.map(|node| self.cluster.nodes[node].http_addr.clone());
        let clients = work::start(self.orders.workload(&self.cluster.nodes), &self.orders, urls.to_vec()).await?;

        note(format_args!(
            "a producer sends {RATE} orders per second to the topic {TOPIC}; \
             each is confirmed once two nodes have it on disk\n\
             three consumer groups each receive every order:\n\
             \x20 {BILLING} (two consumers) nacks some orders once, and one order every time\n\
             \x20 {SHIPPING} (one consumer) acks every order\n\
             \x20 {AUDIT} (one HTTP consumer) long-polls node {}, a follower, and acks every order:\n\
             \x20   GET {}/v1/topics/{TOPIC}/consume?group={AUDIT}",
            followers[0], urls[0]
        ));
        Ok(clients)
    }

    fn tell_progress(&self) {
        note(format_args!(
            "  {} orders sent, {} confirmed; {BILLING} has acked {}, {SHIPPING} {}, {AUDIT} {} over HTTP",
            grouped(self.orders.tally.sent()),
            grouped(self.orders.confirmed()),
            grouped(self.orders.acked(BILLING)),
            grouped(self.orders.acked(SHIPPING)),
            grouped(self.orders.acked(AUDIT))
        ));
    }

    /// Kills the leader and returns the time until the next order is confirmed.
    async fn kill_the_leader(&mut self) -> Result<Duration, Failure> {
        let (leader, _) = self.leader().await?;
        note(format_args!(
            "\nkill -9 {}: the leader, node {leader}, crashes",
            self.cluster.nodes[leader].process().pid()
        ));
        let (killed, killed_ns) = (Instant::now(), Recording::now_ns());
        self.cluster.nodes[leader].kill();
        let silence =
            self.until(|stage| stage.orders.tally.confirmed_after(killed), "an order to be confirmed").await?;
        let (transferee, epoch) = self.leader().await?;
        note(format_args!(
            "node {transferee} was elected leader (epoch {epoch}); \
             the next order was confirmed {:.2} s after the kill\n\
             \x20 the clients retried their in-flight publishes with the same sequence numbers",
            silence.as_secs_f64()
        ));
        tokio::time::sleep(ON_TWO_NODES).await;
        self.tell_progress();
        self.restart(leader, killed_ns)?;
        Ok(silence)
    }

    fn restart(&mut self, node: usize, killed_ns: u64) -> Result<(), Failure> {
        self.cluster.nodes[node].start()?;
        self.orders.history.record_fault("kill", Some(node), killed_ns);
        let again = &self.cluster.nodes[node];
        note(format_args!("\nrestarted node {node} (pid {}): {}", again.process().pid(), again.found));
        Ok(())
    }

    /// Waits until the restarted node has caught up, while the load continues.
    async fn bring_back(&self) -> Result<(), Failure> {
        let begun = Instant::now();
        self.until(|stage| stage.followers_within(UNDER_WAY), "all followers to catch up").await?;
        note(format_args!("it caught up in {:.1} s and counts toward the quorum again", seconds(begun)));
        tokio::time::sleep(ON_THREE_NODES).await;
        Ok(())
    }

    /// Waits until the consumers have settled every order.
    async fn work_off(&self) -> Result<(), Failure> {
        note("\nthe producer stops, and the consumers drain the backlog");
        let owed = |stage: &Self| {
            let counters = stage.counters().ok()?;
            (counters.paths.iter().filter(|path| path.topic == TOPIC).all(|path| path.depth == 0)).then_some(())
        };
        self.until(owed, "the backlog to drain").await?;
        // Any unexpected message would arrive now.
        tokio::time::sleep(AFTERWARDS).await;
        self.until(|stage| stage.followers_within(0), "all followers to catch up").await
    }

    /// Prints the trace of the order that always fails, then reads and acks its dead letter as an operator would.
    async fn read_the_dead_letter(&self, rows: RowArgs) -> Result<(), Failure> {
        let position = self.orders.tally.redelivered().remove(&DEAD_ORDER.to_string());
        let (partition, sequence) = position.ok_or_else(|| failed("no order became a dead letter"))?;
        note(format_args!(
            "\norder {DEAD_ORDER} was nacked {MAX_ATTEMPTS} times and became a dead letter; its trace shows why:"
        ));
        trace::print(&trace::fetch(&self.operator().await?, TOPIC, partition, sequence)?, rows)?;

        let mut found = 0;
        let print = |delivery: &Delivery| {
            let reason = String::from_utf8_lossy(delivery.header("mortarmq-dlq-error").unwrap_or_default());
            note(format_args!("  read and acked the dead letter in {DEAD_LETTERS} (error: {reason})"));
            found += 1;
        };
        let dead_letters = self.orders.workload(&self.cluster.nodes).on_topic(DEAD_LETTERS);
        dead_letters.drain(DEAD_LETTERS_GROUP, ConsumerOptions::default(), print).await?;
        if found == 1 { Ok(()) } else { Err(failed(&format!("expected 1 dead letter, found {found}"))) }
    }

    /// Checks the clients' observations against the guarantees.
    async fn conclude(self, silence: Duration, rows: RowArgs) -> Result<(), Failure> {
        let (leader, _) = self.leader().await?;
        note(format_args!("\nthe balance, from node {leader}:"));
        let counters = self.counters()?;
        balance::print(&counters, rows)?;

        let findings = Findings { orders: &self.orders, balance: &counters, silence };
        let strict = Options { is_strict: true, ..Options::default() };
        let rules = self.orders.check(&counters, &strict, findings.violations())?;
        print_findings(&findings, rules);
        Ok(())
    }

    /// Waits for a leader and returns it with its epoch.
    async fn leader(&self) -> Result<(usize, u64), Failure> {
        self.until(|stage| stage.cluster.leadership(), "a leader").await
    }

    /// Returns a client of the leader's admin API.
    async fn operator(&self) -> Result<Admin, Failure> {
        let (leader, _) = self.leader().await?;
        Admin::new(&AdminArgs::at(&self.cluster.nodes[leader].admin_addr))
    }

    /// Fetches the counters of all groups from the leader.
    fn counters(&self) -> Result<BalanceView, Failure> {
        let (leader, _) = self.cluster.leadership().ok_or_else(|| failed("the cluster has no leader"))?;
        balance::fetch(&Admin::new(&AdminArgs::at(&self.cluster.nodes[leader].admin_addr))?, None)
    }

    /// Returns `Some` if every follower is at most `entries` log entries behind the leader.
    fn followers_within(&self, entries: u64) -> Option<()> {
        let (leader, _) = self.cluster.leadership()?;
        let admin = Admin::new(&AdminArgs::at(&self.cluster.nodes[leader].admin_addr)).ok()?;
        let known = crate::commands::broker::fetch(&admin).ok()?;
        let follows = known.peers.iter().filter_map(|peer| peer.replication.as_ref());
        let up_to_date = follows.filter(|follower| follower.state == "current" && follower.lag_entries <= entries);
        (up_to_date.count() + 1 == NODES).then_some(())
    }

    /// Polls `look` until it returns a value. `what` completes "waiting for" in the timeout message.
    async fn until<T>(&self, look: impl Fn(&Self) -> Option<T>, what: &str) -> Result<T, Failure> {
        let begun = Instant::now();
        loop {
            // `look` makes short blocking requests; let the client tasks keep running meanwhile.
            if let Some(found) = tokio::task::block_in_place(|| look(self)) {
                return Ok(found);
            }
            if begun.elapsed() > LOOK_LIMIT {
                return Err(failed(&format!("timed out after {} s waiting for {what}", LOOK_LIMIT.as_secs())));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

fn print_findings(findings: &Findings<'_>, rules: usize) {
    note("\nguarantees and observed results:");
    for (promise, seen) in findings.lines() {
        note(format_args!("  {promise:<56}  {seen}"));
    }

    note(format_args!(
        "\nchecked the clients' history against {rules} rules, with no allowance for faults \
         (mortarmq check --strict):\n\
         verdict: OK\n\n\
         next steps:\n\
         \x20 mortarmq serve                 run a node, with its data in ./data\n\
         \x20 mortarmq bench                 measure the broker and the disk on this machine\n\
         \x20 mortarmq sim --seed 7          run the same code in a deterministic fault simulation\n\
         to set up a cluster, see docs/operating/cluster.md"
    ));
}

fn seconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64()
}

/// Describes the group of the dead-letter topic. The broker chooses its settings, so they are left unspecified.
fn dead_letters() -> PathInfo<'static> {
    PathInfo {
        path: format!("{DEAD_LETTERS}/{DEAD_LETTERS_GROUP}").into(),
        topic: DEAD_LETTERS.into(),
        ..PathInfo::default()
    }
}

const DEAD_LETTERS_GROUP: &str = "default";
const SHIPPING: &str = "shipping";
const AUDIT: &str = "audit";
const MAX_ATTEMPTS: u32 = 3;
/// The order that billing always nacks.
const DEAD_ORDER: u64 = 77;
const BEFORE_THE_KILL: Duration = Duration::from_secs(2);
const ON_TWO_NODES: Duration = Duration::from_secs(1);
const ON_THREE_NODES: Duration = Duration::from_secs(1);
const AFTERWARDS: Duration = Duration::from_millis(300);
/// The replication lag, in log entries, that is normal under this load.
const UNDER_WAY: u64 = 3;
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Much longer than any of the awaited events should take.
const LOOK_LIMIT: Duration = Duration::from_secs(20);
