//! The network between the nodes, and the faults that can be injected into it.

mod relays;
mod spaces;

use std::ffi::OsString;
use std::time::Duration;

pub(crate) use mortarmq_testbed::cluster::Addresses;
use mortarmq_testbed::cluster::Reservation;

use crate::failure::{Failure, Outcome};
use relays::Relays;
use spaces::Spaces;

/// How many nodes a cluster starts with.
pub(crate) const NODES: usize = 3;

/// The kind of links that a scenario needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    /// Plain loopback, without link faults.
    Direct,
    /// Every link between two nodes goes through a relay that can delay, stall and reset it.
    Relays,
    /// Every node has its own network namespace, in which packets can be dropped.
    Spaces,
}

/// The network of a cluster.
pub(crate) struct Network {
    addresses: Vec<Addresses>,
    kind: Kind,
    ports: Reservation,
}

enum Kind {
    Direct,
    Relays(Relays),
    Spaces(Spaces),
}

impl Network {
    /// Creates the network.
    ///
    /// # Errors
    /// If the ports, relays or namespaces cannot be set up.
    pub(crate) fn make(links: Links) -> Outcome<Self> {
        let mut ports = Reservation::default();
        let addresses: Vec<Addresses> = match links {
            Links::Direct | Links::Relays => (0..NODES).map(|_| ports.addresses()).collect::<Result<_, _>>()?,
            Links::Spaces => (0..NODES).map(Spaces::addresses).collect(),
        };

        let kind = match links {
            Links::Direct => Kind::Direct,
            Links::Relays => Kind::Relays(Relays::make(&addresses)?),
            Links::Spaces => Kind::Spaces(Spaces::make()?),
        };
        Ok(Self { addresses, kind, ports })
    }

    /// Reserves the addresses of one more node.
    pub(crate) fn add_node(&mut self) -> Outcome {
        assert!(matches!(self.kind, Kind::Direct), "relays and namespaces exist only for the first nodes");
        self.addresses.push(self.ports.addresses()?);
        Ok(())
    }

    /// Returns a node's listen addresses.
    pub(crate) fn of(&self, node: usize) -> &Addresses {
        &self.addresses[node]
    }

    /// Returns the addresses at which `node` reaches each node.
    pub(crate) fn peers(&self, node: usize) -> Vec<Addresses> {
        let mut peers = self.addresses.clone();
        if let Kind::Relays(relays) = &self.kind {
            for other in (0..NODES).filter(|other| *other != node) {
                peers[other].peer = relays.address(node, other);
            }
        }
        peers
    }

    /// Returns the command line that runs `program` in a node's network.
    pub(crate) fn command_line(&self, node: usize, program: OsString) -> Vec<OsString> {
        match &self.kind {
            Kind::Spaces(_) => vec!["nsenter".into(), Spaces::nsenter_flag(node).into(), "--".into(), program],
            Kind::Direct | Kind::Relays(_) => vec![program],
        }
    }

    /// Blocks traffic from `from` to `to`.
    pub(crate) fn cut(&self, from: usize, to: usize) -> Outcome {
        match &self.kind {
            Kind::Spaces(_) => Spaces::cut(from, to),
            Kind::Relays(relays) => {
                relays.hold(from, to);
                Ok(())
            }
            Kind::Direct => Err(unbreakable()),
        }
    }

    /// Drops `percent` percent of the packets from `from` to `to`.
    pub(crate) fn lose(&self, from: usize, to: usize, percent: u32) -> Outcome {
        match &self.kind {
            Kind::Spaces(_) => Spaces::lose(from, to, percent),
            Kind::Direct | Kind::Relays(_) => Err(unbreakable()),
        }
    }

    /// Delays traffic from `from` to `to`.
    pub(crate) fn delay(&self, from: usize, to: usize, delay: Duration) -> Outcome {
        self.relays()?.delay(from, to, delay);
        Ok(())
    }

    /// Resets every connection between two nodes, even in the middle of a frame.
    pub(crate) fn reset(&self, one: usize, other: usize) -> Outcome {
        self.relays()?.reset(one, other);
        Ok(())
    }

    /// Removes all link faults.
    pub(crate) fn heal(&self) -> Outcome {
        match &self.kind {
            Kind::Spaces(_) => Spaces::heal(),
            Kind::Relays(relays) => {
                relays.heal();
                Ok(())
            }
            Kind::Direct => Ok(()),
        }
    }

    fn relays(&self) -> Outcome<&Relays> {
        match &self.kind {
            Kind::Relays(relays) => Ok(relays),
            Kind::Direct | Kind::Spaces(_) => Err(unbreakable()),
        }
    }
}

fn unbreakable() -> Failure {
    Failure::Broken("the scenario's network setup does not support this link fault".to_owned())
}
