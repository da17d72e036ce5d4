//! The environment of a scenario (disks, links, settings, clock, clients), and whether this machine can provide it.

use mortarmq_lossyfs::LossyFs;

pub use crate::network::Links;
use crate::network::NODES;
use crate::{sandbox, tools};

/// The storage for the nodes' data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disks {
    /// Local directories. Writes survive when a process is killed.
    Folders,
    /// One FUSE file system per node, which can lose unsynced writes, fail, fill up and stall.
    Lossy,
    /// A lossy file system for the last node, and plain directories for the others.
    LastLossy,
}

/// The configuration of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settings {
    /// Small files, so that checkpoints and roll-overs occur within minutes; prompt responses even without a majority; and
    /// startup stages in the log.
    Small,
    /// As `Small`, with the SQS API. The nodes have no credentials, because the SQS client does not sign its requests.
    Sqs,
    /// The default settings, used for measurements.
    Usual,
}

/// The protocol of a workload's producers and consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The wire protocol.
    Wire,
    /// The HTTP API.
    Http,
    /// AMQP 0-9-1, with wire protocol consumers in the groups that it cannot read.
    Amqp,
}

/// The environment of a scenario.
#[derive(Clone, Copy, Debug)]
pub struct Ground {
    pub disks: Disks,
    /// The links between the nodes.
    pub links: Links,
    pub settings: Settings,
    /// Whether the nodes see a wall clock of their own.
    pub has_own_clock: bool,
    /// The protocol of the clients.
    pub protocol: Protocol,
    /// Whether the nodes start with the binary of an older release.
    pub starts_old: bool,
    /// Whether the workload has topics that the scenario attaches as children.
    pub has_children: bool,
    /// Whether the cluster gains shards, so that the positions of different topics are not comparable.
    pub is_sharded: bool,
}

impl Ground {
    /// Plain directories and loopback.
    pub(crate) const PLAIN: Self = Self {
        disks: Disks::Folders,
        links: Links::Direct,
        settings: Settings::Small,
        has_own_clock: false,
        protocol: Protocol::Wire,
        starts_old: false,
        has_children: false,
        is_sharded: false,
    };
    /// Disks that can lose unsynced writes.
    pub(crate) const LOSSY: Self = Self { disks: Disks::Lossy, ..Self::PLAIN };
    /// A namespace for each node.
    pub(crate) const SPACES: Self = Self { links: Links::Spaces, ..Self::PLAIN };
    /// A relay on each link.
    pub(crate) const RELAYS: Self = Self { links: Links::Relays, ..Self::PLAIN };
    /// Disks that can lose unsynced writes, and a relay on each link.
    pub(crate) const LOSSY_RELAYS: Self = Self { links: Links::Relays, ..Self::LOSSY };
    /// A wall clock that can be set.
    pub(crate) const CLOCK: Self = Self { has_own_clock: true, ..Self::PLAIN };
    /// Clients that use the HTTP API.
    pub(crate) const HTTP: Self = Self { protocol: Protocol::Http, ..Self::PLAIN };
    /// Clients that use AMQP.
    pub(crate) const AMQP: Self = Self { protocol: Protocol::Amqp, ..Self::PLAIN };

    /// The measurement setup in which one node's disk can be slowed down.
    pub(crate) const ONE_SLOW: Self = Self { disks: Disks::LastLossy, settings: Settings::Usual, ..Self::PLAIN };

    /// Whether AMQP clients take part, from the start or later.
    pub(crate) fn has_amqp(self) -> bool {
        self.protocol == Protocol::Amqp || self.is_sharded
    }

    /// Whether a node's disk can lose writes, fail and stall.
    pub(crate) const fn is_lossy(self, node: usize) -> bool {
        match self.disks {
            Disks::Folders => false,
            Disks::Lossy => true,
            Disks::LastLossy => node == Self::LAST,
        }
    }

    /// The node of [`Disks::LastLossy`].
    pub(crate) const LAST: usize = NODES - 1;

    /// Returns the requirement that this machine lacks, if any.
    #[must_use]
    pub fn missing(self) -> Option<String> {
        if (0..NODES).any(|node| self.is_lossy(node))
            && let Err(why) = LossyFs::is_available()
        {
            return Some(why);
        }
        if self.links == Links::Spaces {
            if !sandbox::is_inside() {
                return Some(sandbox::missing().unwrap_or_else(|| "needs namespaces; omit --no-room".to_owned()));
            }
            if let Some(program) = ["ip", "nft", "nsenter"].into_iter().find(|program| tools::find(program).is_none()) {
                return Some(format!("needs {program} (iproute2, nftables, util-linux)"));
            }
        }
        (self.has_own_clock && tools::find_faketime().is_none()).then(|| "needs libfaketime".to_owned())
    }
}
