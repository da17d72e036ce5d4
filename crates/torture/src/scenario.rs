//! The `Scenario` type and the classes of faults.

use crate::failure::Failure;
use crate::ground::Ground;
use crate::run::Run;

/// A named sequence of faults to inject into a cluster.
#[derive(Clone, Copy)]
pub struct Scenario {
    /// Its name.
    pub name: &'static str,
    /// The fault class.
    pub class: Class,
    /// A one-sentence description.
    pub what: &'static str,
    /// Expectations beyond the common ones: an OK verdict, counters that balance, and delivery of every confirmed message.
    pub holds: &'static str,
    /// The environment that it needs.
    pub ground: Ground,
    /// Whether `--short` runs it.
    pub is_short: bool,
    /// A known defect, if any. A failure is then labeled as known, but still counts as a failure.
    pub known: Option<&'static str>,
    /// Injects the faults in sequence while the workload runs. Remaining faults are healed afterward.
    pub steps: fn(&mut Run) -> Result<(), Failure>,
}

impl Scenario {
    /// Returns the defaults shared by the scenarios of a class.
    pub(crate) const fn plan(class: Class, ground: Ground) -> Self {
        Self { name: "", class, what: "", holds: "", ground, is_short: false, known: None, steps: |_| Ok(()) }
    }
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Class {
    /// Nodes are killed (SIGKILL) or stopped (SIGTERM).
    Kill,
    /// Nodes are paused (SIGSTOP).
    Pause,
    /// Nodes lose power, and with it their unsynced writes.
    Power,
    /// Disks fail, stall or fill up.
    Disk,
    /// The network is partitioned or drops packets.
    Network,
    /// Connections between nodes are delayed, stalled or reset.
    Link,
    /// Files are corrupted, or a disk is wiped.
    Rot,
    /// The wall clock jumps.
    Clock,
    /// The clients use the HTTP API, with and without faults.
    Http,
    /// The clients use AMQP, and nodes crash, are partitioned or lose power.
    Amqp,
    /// The topic has children, and nodes crash or run out of disk space.
    Fanout,
    /// Nodes of an older release are replaced one by one.
    Upgrade,
    /// The cluster grows and shrinks, and nodes crash while topics move between shards.
    Shards,
}

impl Class {
    /// The class's name on the command line.
    #[must_use]
    pub fn word(self) -> &'static str {
        self.into()
    }
}
