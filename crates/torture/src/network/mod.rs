//! The network between the nodes, and the faults that can be injected into it.

mod relays;
mod spaces;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

pub(crate) use mortarmq_testbed::cluster::Addresses;

use crate::failure::{Failure, Outcome, machine};
use relays::Relays;
use spaces::Spaces;

/// How many nodes a cluster has.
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
        if links == Links::Spaces {
            let addresses = (0..NODES).map(Spaces::addresses).collect();
            return Ok(Self { addresses, kind: Kind::Spaces(Spaces::make()?) });
        }
        let addresses = free_addresses()?;
        let kind = match links {
            Links::Relays => Kind::Relays(Relays::make(&addresses)?),
            Links::Direct | Links::Spaces => Kind::Direct,
        };
        Ok(Self { addresses, kind })
    }

    /// Returns a node's listen addresses.
    pub(crate) fn of(&self, node: usize) -> &Addresses {
        &self.addresses[node]
    }

    /// Returns a node's peer list as JSON.
    pub(crate) fn peers(&self, node: usize) -> String {
        let peer = |other: usize| {
            let dialled = match &self.kind {
                Kind::Relays(relays) if other != node => relays.address(node, other),
                _ => self.addresses[other].peer.clone(),
            };
            serde_json::json!({"id": other, "peer": dialled, "client": self.addresses[other].client})
        };
        serde_json::Value::from((0..NODES).map(peer).collect::<Vec<_>>()).to_string()
    }

    /// Builds a command that runs in a node's network.
    pub(crate) fn command(&self, node: usize, program: &str) -> Command {
        match &self.kind {
            Kind::Spaces(_) => Spaces::command(node, program),
            Kind::Direct | Kind::Relays(_) => Command::new(program),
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

/// Finds four free ports for each node. A node keeps them across restarts, so they are outside the ephemeral range:
/// otherwise a client could take one while the node is down.
fn free_addresses() -> Outcome<Vec<Addresses>> {
    let failed = || machine("no free port");
    let begin = RandomState::new().build_hasher().finish() % PORTS;
    let drawn = (0..PORTS).filter_map(|step| u16::try_from(FIRST_PORT + (begin + step) % PORTS).ok());
    // Hold all listeners until the last is bound, so that no port is chosen twice.
    let listeners: Vec<TcpListener> =
        drawn.filter_map(|port| TcpListener::bind(("127.0.0.1", port)).ok()).take(NODES * 4).collect();
    if listeners.len() < NODES * 4 {
        return Err(failed()(ErrorKind::AddrInUse.into()));
    }
    let found: Vec<String> = listeners
        .iter()
        .map(|listener| listener.local_addr().map(|address| address.to_string()))
        .collect::<Result<_, _>>()
        .map_err(failed())?;
    let addresses = found.chunks(4).filter_map(|chunk| match chunk {
        [client, admin, peer, http] => {
            Some(Addresses { client: client.clone(), admin: admin.clone(), peer: peer.clone(), http: http.clone() })
        }
        _ => None,
    });
    Ok(addresses.collect())
}

/// Start of a range in which most systems have neither services nor ephemeral ports.
const FIRST_PORT: u64 = 20_000;
const PORTS: u64 = 10_000;
