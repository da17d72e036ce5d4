//! The plan of a run: simulation settings, timed client actions and faults. For a given version of the code, the plan fully
//! determines the run.

mod action;
mod change;

pub use action::{Action, LinkEnd};
pub use change::Change;

/// Declares the settings, so that a schedule can name them.
macro_rules! settings {
    ($($(#[$doc:meta])* $name:ident = $default:literal;)+) => {
        /// The settings of a run.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Settings {
            $($(#[$doc])* pub $name: u64,)+
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($name: $default,)+ }
            }
        }

        impl Settings {
            /// Names and values, in order.
            #[must_use]
            pub fn rows(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)+]
            }

            /// Sets a setting by name. Returns whether the name exists.
            pub fn set(&mut self, name: &str, value: u64) -> bool {
                match name {
                    $(stringify!($name) => self.$name = value,)+
                    _ => return false,
                }
                true
            }
        }
    };
}

settings! {
    /// Seeds all randomness that the plan does not fix: latencies, the data that survives a power loss, and consumer behavior.
    seed = 1;
    /// Nodes that found the cluster: one, three or five.
    nodes = 1;
    /// Typical latency between nodes, in microseconds.
    peer_us = 200;
    /// Peer messages lost, per thousand.
    peer_lost_permille = 0;
    /// Peer messages duplicated, per thousand.
    peer_doubled_permille = 0;
    /// Peer messages that take up to a hundred times as long, per thousand.
    peer_late_permille = 0;
    /// Whether peer messages may be reordered.
    peer_overtakes = 0;
    /// Bytes of log that a leader keeps in memory for followers. A follower that lags further fetches a snapshot.
    peer_lag_bytes = 67_108_864;
    /// Bytes of journal that a cluster node keeps from before a checkpoint.
    journal_keep_bytes = 1_099_511_627_776;
    /// Bytes of requests that may wait for the journal or the leader.
    max_pending_bytes = 67_108_864;
    /// Duration of the workload before all faults are healed, in milliseconds.
    work_ms = 20_000;
    /// Topics.
    topics = 1;
    /// Partitions per topic.
    partitions = 3;
    /// Whether the partitions of declared topics are priorities.
    priorities = 0;
    /// The ready messages above which a topic's queue evicts; 0 for no limit.
    max_ready = 0;
    /// Groups per topic.
    groups = 2;
    /// Consumers per group.
    consumers = 2;
    /// Producers.
    producers = 3;
    /// Size of a journal file.
    journal_file_bytes = 262_144;
    /// Size of a segment.
    segment_bytes = 65_536;
    /// Size of each piece of a move between shards.
    move_piece_bytes = 4096;
    /// Bytes written to a segment between syncs.
    push_bytes = 65_536;
    /// Journal bytes between checkpoints.
    checkpoint_after_bytes = 262_144;
    /// Size of the in-memory cache of recent records.
    recent_bytes = 1_048_576;
    /// Bytes of effects that may be queued for the segment writer.
    unwritten_bytes = 67_108_864;
    /// Reserved disk space.
    reserve_bytes = 0;
    /// Typical duration of a journal write, in microseconds.
    sync_us = 300;
    /// Typical duration of a segment flush, in microseconds.
    flush_us = 2_000;
    /// Typical duration of a read, in microseconds.
    read_us = 200;
    /// Typical latency between a client and a node, in microseconds.
    link_us = 150;
    /// How slow the node's clock runs, in parts per million.
    slow_clock_ppm = 0;
    /// Deliveries nacked, per thousand.
    nack_permille = 80;
    /// Deliveries left to expire, per thousand.
    forget_permille = 20;
    /// Deliveries released, per thousand.
    release_permille = 20;
    /// Deliveries dead-lettered, per thousand.
    dead_permille = 10;
    /// Deliveries acked after their lease expires, per thousand.
    late_permille = 20;
    /// Deliveries acked twice, per thousand.
    twice_permille = 30;
    /// Deliveries whose lease is renewed first, per thousand.
    extend_permille = 40;
    /// Typical processing time of a consumer, in microseconds.
    work_us = 3_000;
    /// Bytes that may be queued for a slow reader before it is throttled.
    congested_bytes = 20_000;
    /// Time until a request fails with an unknown outcome, in milliseconds.
    timeout_ms = 5_000;
    /// Size of the recent record cache in every second run of a node; 0 to use the same size as in the others.
    recent_bytes_later = 0;
    /// Size from which a single node writes a batch before it applies the previous one.
    overlap_bytes = 32_768;
    /// Retention limit per partition; 0 keeps everything.
    retention_bytes = 0;
    /// Whether the balance is scraped as soon as a node starts.
    scrape_at_start = 0;
    /// Whether corruption that did not prevent a start is undone at the end. If not, an operator purges unreadable messages.
    mends = 1;
    /// How long one record stays corrupt on every cluster node after the workload; 0 to disable.
    ruined_record_ms = 0;
    /// Minimum number of client operations. Extra publishes at the end make up any shortfall.
    operations = 0;
    /// Interval between scrub passes, in milliseconds; 0 to disable.
    scrub_ms = 0;
    /// The highest apply version that the nodes support. Calls need 2.
    apply_version = 2;
    /// Additional producers that use calls. They are numbered after the others.
    call_producers = 0;
    /// Additional consumers per group that use calls.
    call_consumers = 0;
    /// Whether, with such consumers, each topic also has a queue: a last group without members, which a receive
    /// creates.
    queues = 0;
    /// Whether topics with a queue are fair, and some of their messages are unique or distinct. Needs apply version 5.
    unique_jobs = 0;
    /// Whether, with such consumers, the members of each topic's first group never ask for messages.
    idle_members = 0;
    /// Whether receives also ask for very short leases, including 0 ms.
    short_leases = 0;
    /// Receives that are abandoned, per thousand.
    abandon_permille = 0;
    /// Whether the operator sends everything as calls, through any node. A [`Action::Change`] is always a call.
    admin_calls = 0;
    /// Additional topics that links copy into, numbered after the others. Child N belongs to topic N modulo `topics`.
    children = 0;
    /// Partitions per child; 0 for as many as the other topics have.
    child_partitions = 0;
    /// How many of the first children are created by their first attach, with a queue. Members declare the others.
    created_children = 0;
    /// Receives that ask for visibility timeouts, per hundred.
    visibility_percent = 0;
    /// Whether a client uses a named dead-letter topic and move tasks, on three queues of its own.
    move_tasks = 0;
    /// Whether a client routes through exchanges, to four queues of its own. Needs apply version 3.
    routing = 0;
    /// Whether jobs start children and wait for them, on two queues of their own.
    parents = 0;
    /// Whether workers declare a task, and its jobs pause it and their keys, on a topic of its own.
    tenants = 0;
    /// Additional machines, up to a total of seven. If there are any, an operator keeps adding and removing nodes.
    spare_nodes = 0;
    /// Typical time between two of that operator's requests, in milliseconds.
    resize_ms = 2_000;
    /// When that operator begins, in milliseconds.
    resize_from_ms = 50;
    /// Membership changes that are followed at once by a partition between the old voters and the others, per hundred.
    resize_cut_percent = 0;
    /// Typical time between two backups, in milliseconds; 0 for none.
    backup_ms = 0;
    /// Confirmed publishes whose job is then canceled or rescheduled, per hundred; four times as many of the delayed ones.
    job_changes_percent = 0;
    /// Receives that name several topics, and cancels that include a running job, per hundred. Needs apply version 5.
    workers_percent = 0;
    /// Acks that are replaced by a postponement, per hundred.
    postpone_percent = 0;
    /// AMQP clients, which share a queue of their own. Needs apply version 3.
    amqp_clients = 0;
    /// Acks that are sent as transactions, per hundred.
    transactions_percent = 0;
    /// Whether each topic's last group with members is exclusive.
    exclusive_groups = 0;
    /// Whether clients also send unusual and invalid requests, and the operator inspects messages. Needs apply version 2.
    probes = 0;
    /// The credit of the members of each topic's first group; 0 for a random one.
    credit = 0;
}

impl Settings {}

/// The complete input of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The simulation settings.
    pub settings: Settings,
    /// Client and operator actions, in time order.
    pub steps: Vec<Step>,
    /// The faults to inject.
    pub faults: Vec<Fault>,
}

/// A timed client or operator action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The time, in microseconds.
    pub at_us: u64,
    /// The action.
    pub what: Action,
}

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The node, from 1; 0 means the current leader.
    pub node: u64,
    /// The trigger.
    pub anchor: Anchor,
    /// The kind of fault.
    pub kind: FaultKind,
}

/// The trigger of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anchor {
    /// At a time, in microseconds.
    At(u64),
    /// At a given disk operation, the Nth time that the node enters a site.
    Nth {
        /// The site.
        site: Site,
        /// The entry into the site, counted from 1.
        number: u64,
        /// The disk operation within that entry, from 0.
        operation: u64,
    },
}

/// A disk activity of a node, at which a fault can trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Site {
    /// Writes a batch to the journal.
    Journal,
    /// Writes segments.
    Segments,
    /// Writes a checkpoint.
    Checkpoint,
    /// Releases journal files.
    Release,
    /// Recovers at startup.
    Recovery,
    /// Fetches the missing parts of a snapshot.
    Fetch,
    /// Installs a snapshot.
    Install,
    /// Overwrites a corrupt range with a peer's copy.
    Repair,
}

/// The kind of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum FaultKind {
    /// The process is killed. Written data survives.
    Kill {
        /// How long it is down.
        down_ms: u64,
    },
    /// The power fails. Some unsynced data is lost.
    Power {
        /// How long it is down.
        down_ms: u64,
        /// Whether the machine reboots, which resets its monotonic clock.
        is_new_boot: bool,
    },
    /// A disk operation fails, and the process exits.
    IoError {
        /// How long it is down.
        down_ms: u64,
        /// Whether the power also fails before the restart.
        loses_power: bool,
    },
    /// A write fails partway, and the process exits.
    ShortWrite {
        /// Bytes that are written.
        bytes: u64,
        /// How long it is down.
        down_ms: u64,
        /// Whether the power also fails before the restart.
        loses_power: bool,
    },
    /// The disk is full for a while.
    DiskFull {
        /// The remaining free space.
        room_bytes: u64,
        /// The duration.
        ms: u64,
    },
    /// The disk syncs slowly for a while.
    SlowSync {
        /// How long a sync takes, in microseconds.
        us: u64,
        /// The duration.
        ms: u64,
    },
    /// The process is paused for a while.
    Pause {
        /// The duration.
        ms: u64,
    },
    /// The wall clock jumps.
    #[strum(serialize = "clock")]
    ClockJump {
        /// The new time, in milliseconds since the Unix epoch.
        to_ms: u64,
    },
    /// The process shuts down gracefully, as on SIGTERM, and restarts.
    Stop {
        /// How long it is down.
        down_ms: u64,
    },
    /// A network partition between nodes.
    Cut {
        /// The links to cut.
        shape: Shape,
        /// The duration.
        ms: u64,
        /// The interval at which the links flap; 0 for no flapping.
        flap_ms: u64,
    },
    /// Leadership is transferred to another node.
    HandOver,
    /// Clients cannot reach the node for a while, but its peers can.
    CutClients {
        /// The duration.
        ms: u64,
    },
    /// The node is started with the next node's disk, and then with its own again.
    Swap,
    /// All nodes stop, and a majority starting at this node restarts without its data. This is beyond the guarantees.
    Ruin {
        /// How many of them get an empty disk. The others get a corrupt one.
        wiped: u64,
        /// The time until their disks are restored.
        ms: u64,
    },
    /// The disk is replaced by an empty one; an operator has the node readmitted.
    Wipe {
        /// How long it is down.
        down_ms: u64,
    },
    /// The node's directory is copied, and later replaced by that copy.
    OldCopy {
        /// The least time between the two.
        age_ms: u64,
        /// How long it is down.
        down_ms: u64,
    },
    /// Durable bytes are corrupted or lost.
    Rot {
        /// The kind of file.
        part: Part,
        /// The kind of corruption.
        way: Way,
        /// Selects the location, modulo the number of possible locations.
        place: u64,
        /// How long the process is down; 0 to keep it running, which is possible for a bit flip outside the journal.
        down_ms: u64,
    },
}

/// The kind of file to corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Part {
    /// A journal file.
    Journal,
    /// A segment.
    Segment,
    /// The index of a segment.
    Index,
    /// A ledger file.
    Ledger,
    /// A checkpoint.
    Checkpoint,
    /// The identity file.
    Identity,
}

/// The kind of corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Way {
    /// One bit is flipped.
    Flip,
    /// The file is truncated.
    Cut,
    /// The file reverts to an earlier version.
    Old,
    /// The file is deleted.
    Missing,
}

/// The peer links that a partition cuts, relative to the fault's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum Shape {
    /// The node is isolated in both directions.
    Alone,
    /// The largest minority that starts at this node is separated from the rest.
    Halves,
    /// Each node reaches only its neighbors in a ring. With three nodes, this node and the next are separated.
    Ring,
    /// Two halves are separated, and the node reaches both.
    Bridge,
    /// Messages from this node to the next are dropped.
    OneWay,
    /// The node can receive but not send.
    Mute,
    /// The node can send but not receive.
    Deaf,
}
