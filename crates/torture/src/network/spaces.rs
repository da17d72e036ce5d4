//! One network namespace per node, joined by a bridge. `nft` rules drop packets on ingress.
//!
//! The namespaces are created inside the program's sandbox ([`crate::sandbox`]) and are destroyed with it.

use super::{Addresses, NODES};
use crate::failure::Outcome;
use crate::tools::sh;

/// The namespaces of a cluster. Dropping it removes them.
pub(crate) struct Spaces;

impl Spaces {
    /// Creates the bridge and, for each node, a namespace connected to it by a veth pair.
    pub(crate) fn make() -> Outcome<Self> {
        // From here on, `Drop` cleans up whatever was created.
        let spaces = Self;
        sh("ip", &["link", "add", BRIDGE, "type", "bridge"])?;
        sh("ip", &["address", "add", &format!("{NETWORK}.254/24"), "dev", BRIDGE])?;
        sh("ip", &["link", "set", BRIDGE, "up"])?;
        for node in 0..NODES {
            let (space, outer) = (space(node), format!("to-{node}"));
            sh("ip", &["netns", "add", &space])?;
            sh("ip", &["link", "add", &outer, "type", "veth", "peer", "name", "eth0", "netns", &space])?;
            sh("ip", &["link", "set", &outer, "master", BRIDGE, "up"])?;
            let address = format!("{}/24", address(node));
            sh("ip", &["-n", &space, "address", "add", &address, "dev", "eth0"])?;
            sh("ip", &["-n", &space, "link", "set", "eth0", "up"])?;
            sh("ip", &["-n", &space, "link", "set", "lo", "up"])?;
            nft(node, "add table inet torture")?;
            nft(node, "add chain inet torture in { type filter hook input priority 0; }")?;
        }
        Ok(spaces)
    }

    /// A node's listen addresses: the default ports on its own IP address.
    pub(crate) fn addresses(node: usize) -> Addresses {
        let at = |port: u16| format!("{}:{port}", address(node));
        Addresses { client: at(7188), admin: at(7190), peer: at(7189), http: at(7191), sqs: at(9324), amqp: at(5672) }
    }

    /// The flag with which `nsenter` enters a node's namespace. Its program then replaces the `nsenter` process.
    pub(crate) fn nsenter_flag(node: usize) -> String {
        format!("--net=/run/netns/{}", space(node))
    }

    pub(crate) fn cut(from: usize, to: usize) -> Outcome {
        nft(to, &format!("add rule inet torture in ip saddr {} drop", address(from)))
    }

    pub(crate) fn lose(from: usize, to: usize, percent: u32) -> Outcome {
        let saddr = address(from);
        nft(to, &format!("add rule inet torture in ip saddr {saddr} numgen random mod 100 < {percent} drop"))
    }

    pub(crate) fn heal() -> Outcome {
        (0..NODES).try_for_each(|node| nft(node, "flush chain inet torture in"))
    }
}

impl Drop for Spaces {
    fn drop(&mut self) {
        // Ignore errors: some parts may not exist yet, and leftovers are destroyed with the sandbox.
        for node in 0..NODES {
            let _ = sh("ip", &["netns", "delete", &space(node)]);
            let _ = sh("ip", &["link", "delete", &format!("to-{node}")]);
        }
        let _ = sh("ip", &["link", "delete", BRIDGE]);
    }
}

/// Applies an `nft` rule to a node's incoming packets.
fn nft(node: usize, rule: &str) -> Outcome {
    sh("nsenter", &[&Spaces::nsenter_flag(node), "--", "nft", rule])
}

fn space(node: usize) -> String {
    format!("node{node}")
}

fn address(node: usize) -> String {
    format!("{NETWORK}.{}", node + 1)
}

const BRIDGE: &str = "nodes";
/// Any subnet works, because the sandbox has no other network.
const NETWORK: &str = "10.77.0";
