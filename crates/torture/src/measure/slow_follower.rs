//! Measures the cost of a slow follower disk to producers: alternates runs without and with the delay on the same node and disk.

use std::path::Path;
use std::time::{Duration, Instant};

use mortarmq_util::grouped;

use super::bench;
use super::pairs::{Interval, Limits, Pair};
use super::witness::Witness;
use crate::cluster::Cluster;
use crate::conclude::stop_all;
use crate::failure::{Failure, Outcome, ensure};
use crate::ground::Ground;
use crate::network::NODES;
use crate::runner::{Options, Workspace, judged};
use crate::table::Verdict;

/// The size of the measurement.
#[derive(Clone, Copy, Debug)]
pub struct Extent {
    /// Number of interval pairs.
    pub pairs: u32,
    /// Length of each interval in seconds.
    pub seconds: u32,
}

/// The result of the slow-follower measurement.
#[derive(Debug)]
pub struct SlowFollower {
    /// The verdict on the messages confirmed during the measurement. It does not cover the performance limits.
    pub verdict: Verdict,
    pairs: Vec<Pair>,
    took: Duration,
}

/// Measures publishing in pairs of intervals, without and with a follower whose syncs each take 100 ms.
///
/// # Errors
/// Only if the run is interrupted; any other failure becomes the verdict.
pub fn slow_follower(extent: Extent, options: &Options) -> Result<SlowFollower, Failure> {
    let begun = Instant::now();
    let mut pairs = Vec::new();
    let place = Workspace { name: NAME, ground: Ground::ONE_SLOW, round: 1 };
    let verdict = judged(place, options, |folder| {
        let mut stand = Stand::start(options, folder, extent.seconds)?;
        for number in 1..=extent.pairs {
            let pair = stand.pair()?;
            eprintln!("pair {number} of {}: rate {:.2}, p99 {:.2}", extent.pairs, pair.rate(), pair.p99());
            pairs.push(pair);
        }
        stand.conclude()
    })?;
    Ok(SlowFollower { verdict, pairs, took: begun.elapsed() })
}

impl SlowFollower {
    /// Whether the results are within the limits.
    #[must_use]
    pub fn holds(&self) -> bool {
        LIMITS.hold(&self.pairs)
    }

    /// Formats the summary line, followed by the results if there are any.
    #[must_use]
    pub fn table(&self) -> String {
        let why = self.verdict.why().map(|why| format!(": {why}")).unwrap_or_default();
        let word = self.verdict.word();
        if self.pairs.is_empty() {
            return format!("{NAME}: {word}{why}\n");
        }
        let stretches = self.pairs.iter().flat_map(|pair| [pair.without, pair.with]);
        let published = grouped(stretches.map(|stretch| stretch.published.messages).sum());
        let (pairs, seconds) = (self.pairs.len(), self.took.as_secs());
        let line = format!("{NAME}: {word}, {pairs} pairs, {published} published, {seconds} s{why}");
        format!("{line}\n\n{}", LIMITS.table(&self.pairs))
    }
}

/// The cluster and the state of the measurement.
struct Stand {
    cluster: Cluster,
    witness: Witness,
    seconds: u32,
    /// Number of discarded pairs.
    repeats: u32,
}

impl Stand {
    fn start(options: &Options, folder: &Path, seconds: u32) -> Outcome<Self> {
        let mut cluster = Cluster::start(options, folder, Ground::ONE_SLOW)?;
        cluster.until_whole_below_another(SLOW)?;
        let witness = Witness::begin(&cluster.addresses())?;
        Ok(Self { cluster, witness, seconds, repeats: 0 })
    }

    /// Measures a pair of intervals with one leader throughout, which is not the slow node.
    fn pair(&mut self) -> Outcome<Pair> {
        loop {
            let leadership = self.cluster.until_whole_below_another(SLOW)?;
            if let Some(without) = self.stretch(Duration::ZERO, leadership)?
                && let Some(with) = self.stretch(DELAY, leadership)?
            {
                ensure(2 * with.syncs < without.syncs, || {
                    let [with, without] = [with.syncs, without.syncs];
                    format!("the disk was not slow: {with} syncs with the delay, {without} without")
                })?;
                return Ok(Pair { without, with });
            }
            self.repeats += 1;
            ensure(self.repeats <= MOST_REPEATS, || "leadership changed too often to measure".to_owned())?;
            eprintln!("leadership changed; repeating this pair");
        }
    }

    /// Publishes for one interval, starting with the followers caught up, and waits until they catch up again. Returns `None`
    /// if leadership changed.
    fn stretch(&mut self, delay: Duration, leadership: (usize, u64)) -> Outcome<Option<Interval>> {
        let before = self.cluster.disk(SLOW).syncs()?;
        self.cluster.disk(SLOW).set_sync_delay(delay)?;
        let published = bench::publish(&mut self.cluster, leadership.0, self.seconds);
        let syncs = self.cluster.disk(SLOW).syncs()? - before;
        if published.is_ok() {
            self.witness.publish()?;
        }
        self.cluster.disk(SLOW).set_sync_delay(Duration::ZERO)?;
        // A leadership change invalidates the measurement, and may have left a publish unanswered.
        if self.cluster.until_whole()? != leadership {
            return Ok(None);
        }
        Ok(Some(Interval { published: published?, syncs }))
    }

    /// Checks that confirmed messages arrive, the counters balance on this leader and the next, and no data is corrupt.
    fn conclude(mut self) -> Outcome {
        self.witness.read()?;
        let (leader, counters) = self.cluster.counters()?;
        self.witness.check(&counters)?;
        stop_all(&mut self.cluster, leader, &counters, &(0..NODES).collect::<Vec<_>>())
    }
}

const NAME: &str = "slow-follower";
/// The node whose disk can be slow.
const SLOW: usize = Ground::LAST;
/// The sync time of a disk that is overloaded or about to fail.
const DELAY: Duration = Duration::from_millis(100);
/// The majority does not wait for a slow follower. The limits allow for the cost of sending and retaining its entries.
const LIMITS: Limits = Limits { rate: 0.9, p99: 1.5 };
/// A machine on which leadership changes more often is unsuitable for measuring.
const MOST_REPEATS: u32 = 3;
