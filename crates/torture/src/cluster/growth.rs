//! Grows a cluster to six nodes and two shards, and shrinks it again, with the commands of an operator.

use std::ops::Range;
use std::time::Duration;

use mortarmq_admin_api::ShardsView;
use mortarmq_testbed::cluster::command;

use super::Cluster;
use super::admin::TOKEN;
use crate::failure::Outcome;
use crate::network::NODES;
use crate::tools;
use crate::wait::{pass, wait_for};

impl Cluster {
    /// Starts the [`ADDED`] nodes, and opens shard 1 on them.
    pub(crate) fn grow(&mut self) -> Outcome {
        // Shards can be listed once the nodes have agreed on an apply version that has them.
        self.until_shards("the cluster lists its shard", |_| true)?;

        for id in ADDED {
            self.network.add_node()?;
            self.add_machine()?;
            self.nodes[id].set_env("MORTARMQ_JOIN", true);
            self.spawn(id)?;

            let listen = self.network.of(id);
            self.operate(&format!("members add {id} --no-replica --peer {} --client {}", listen.peer, listen.client))?;
            self.wait_until_ready(id)?;
        }
        self.operate("shards add")
    }

    /// Removes and stops the [`ADDED`] nodes.
    pub(crate) fn shrink(&mut self) -> Outcome {
        for id in ADDED {
            self.operate(&format!("members remove {id}"))?;
            self.stop(id)?;
        }
        Ok(())
    }

    /// Runs a command of the binary against a running node.
    pub(crate) fn operate(&mut self, arguments: &str) -> Outcome {
        let admin = format!("http://{}", self.network.of(self.up()[0]).admin);
        let mut command = command(&self.binary);
        command.args(arguments.split(' ')).args(["--admin", &admin]).env("MORTARMQ_TOKEN", TOKEN);

        tools::run_while(&mut command, COMMAND_LIMIT, || self.check_alive()).map(drop)
    }

    /// Waits until every shard has a leader and their list meets a condition, and returns the list.
    pub(crate) fn until_shards(&mut self, what: &str, holds: impl Fn(&ShardsView) -> bool) -> Outcome<ShardsView> {
        wait_for(what, COMMAND_LIMIT, || {
            pass(POLL_INTERVAL)?;
            self.check_alive()?;
            let view = self.operator.shards(&self.network.of(self.up()[0]).admin);
            Ok(view.filter(|view| view.shards.iter().all(|shard| shard.leader_id.is_some()) && holds(view)))
        })
    }
}

/// The ids of the nodes that a cluster gains.
pub(crate) const ADDED: Range<usize> = NODES..2 * NODES;

/// Moves compete with the load, and the disks may be throttled.
const COMMAND_LIMIT: Duration = Duration::from_secs(600);
/// Each poll queries every leader, but the last phases of a move are short.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
