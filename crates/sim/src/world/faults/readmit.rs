//! Disk replacement: a node starts with an empty disk and requests readmission, which a simulated operator approves.
//!
//! Only one node is wiped at a time, and only while all others are voters, have all data and know it: losing two disks of three
//! is beyond the guarantees. No other node's journal is corrupted until the wiped node votes again.

use std::collections::BTreeMap;
use std::path::Path;

use mortarmq_admin_api::NodeView;
use mortarmq_node::drive::{
    DataState, ForeignData, JournalBatchWriter, PeerReport, Step, claim, claim_as_peer, find_as_peer, next_incarnation,
    next_step, next_step_to_join, persist_bootstrap, persist_readmission_request,
};
use mortarmq_node::{AdminOperation, Now, Peer};
use mortarmq_shard::APPLY_VERSION_MAX;
use mortarmq_storage::{Identity, IdentityState, MemoryDisk};
use mortarmq_types::{NodeId, ShardId};
use mortarmq_util::error_chain;

use super::damage::Harm;
use super::{CLUSTER_ID, DATA_DIR};
use crate::world::event::{Event, Input};
use crate::world::promises::Promises;
use crate::world::{Machine, World};

impl World {
    /// Whether every node is a voter and the leader has confirmed that all of them know it.
    pub(crate) fn all_vote(&self) -> bool {
        let Some(leader) = self.leader().filter(|_| self.nodes.iter().all(|machine| !machine.is_wiped)) else {
            // The leader may not know about a wipe yet.
            return false;
        };
        let process = self.nodes[leader].process.as_ref();
        let mut members = process.map(|process| process.node.cluster_view().members).unwrap_or_default();
        members.retain(|member| member.role != "no_replica");

        // The new replica of a further shard starts before the leader knows of it.
        let is_current = |member: &NodeView| {
            self.shard == ShardId::ZERO
                || self.identity_of(member.id.into()).is_some_and(|identity| identity.incarnation == member.incarnation)
        };
        !self.resizer.is_changing
            && members.iter().all(is_current)
            && members.len() == self.in_use().len()
            && members.iter().all(|member| member.role == "voter")
    }

    /// Marks readmitted nodes as voters once the leader reports that all nodes vote and know it.
    pub(crate) fn note_votes(&mut self, node: usize) {
        let is_told = self.nodes.iter().any(|machine| !machine.counts) && self.leader() == Some(node);
        if is_told && self.all_vote() {
            self.nodes.iter_mut().for_each(|machine| machine.counts = machine.lost_through.is_none());
        }
    }

    /// Whether the node's disk may be wiped.
    pub(crate) fn may_wipe(&self, node: usize) -> bool {
        self.may_rot(node) && self.all_vote()
    }

    /// Replaces the machine's disk with an empty one.
    pub(crate) fn wipe(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        machine.disk = MemoryDisk::new();
        (machine.is_wiped, machine.counts) = (true, false);
        machine.damages.clear();
        machine.rotten_dirs.clear();
        (machine.former, machine.listed_nodes) = (None, None);
        machine.fetches_in = None;
        // A copy from before this would have an outdated membership.
        self.nodes.iter_mut().for_each(|machine| machine.backup = None);
        self.trace.note(self.now_us, "wiped", &[node as u64]);
    }

    /// If the node's bootstrap is still pending, makes the journal complete it with the first durable batch.
    pub(crate) fn with_promise(&self, node: usize, mut journal: JournalBatchWriter) -> JournalBatchWriter {
        if let Some(mut promise) = self.identity_of(node).filter(|identity| identity.state == IdentityState::Promise) {
            let disk = self.nodes[node].disk.clone();
            let dir = self.data_dir();
            journal.bootstrap_with_first_batch(move || promise.fulfil(&disk, &dir));
        }
        journal
    }

    /// The nodes that founded the cluster, unless this machine's configuration has `join = true`.
    fn founders(&self, node: usize) -> Vec<NodeId> {
        let founders = (0..self.nodes.len()).take(self.settings.nodes.max(1) as usize);
        founders.filter(|_| !self.nodes[node].joins).map(node_id).collect()
    }

    /// Returns the identity of a starting node's data. The founders need no bootstrap, because the simulator knows their cluster.
    pub(super) fn claim(&self, node: usize) -> Result<Identity, ForeignData> {
        let disk = &self.nodes[node].disk;
        let dir = &self.data_dir();
        let lacks_file = self.nodes[node].damages.iter().any(|damage| matches!(damage.harm, Harm::Missing { .. }));
        match &self.founders(node)[..] {
            [] => match find_as_peer(disk, dir, node_id(node), &[]) {
                // A fault deleted the only journal file. Recovery must name that file, as it must on a founder.
                Err(ForeignData::JournalMissing { .. }) if lacks_file => Ok(self.identity_of(node)),
                found => found,
            }?
            .ok_or(ForeignData::Missing { path: dir.into() }),
            [_] => claim(disk, dir, node_id(node), || Ok(CLUSTER_ID)),
            founders => claim_as_peer(disk, dir, node_id(node), founders, CLUSTER_ID),
        }
    }

    /// Whether a node that starts from a snapshot has never been a voter with its present data.
    pub(super) fn is_joining(&self, node: usize) -> bool {
        self.nodes[node].joins && !self.nodes[node].counts
    }

    pub(crate) fn identity_of(&self, node: usize) -> Option<Identity> {
        Identity::read(&self.nodes[node].disk, &self.data_dir()).ok().flatten()
    }

    /// Queries the reachable peers for a node without data and takes the next readmission step. The node starts once it
    /// is admitted.
    pub(crate) fn enter(&mut self, node: usize) {
        match self.try_to_enter(node) {
            Ok(true) => {
                self.nodes[node].is_wiped = false;
                self.tally.reach("wiped node rejoined");
                self.start(node);
            }
            Ok(false) => self.at(self.now_us + ASK_US, Event::Start { node }),
            // The node reports the error and exits, and a supervisor restarts it.
            Err(error) if self.lacks_room(node, &error) => self.at(self.now_us + ASK_US, Event::Start { node }),
            Err(error) if self.nodes[node].struck().is_some() => self.disk_failed(node, &error),
            Err(error) => self.fail(format!("failure rule 4: node {} cannot request readmission: {error}", node + 1)),
        }
    }

    fn try_to_enter(&mut self, node: usize) -> Result<bool, String> {
        let (disk, dir) = (self.nodes[node].disk.clone(), Path::new(DATA_DIR));
        // As the server does, a node that learns of a node table no longer relies on its configuration.
        let has_table =
            |machine: &Machine| machine.process.as_ref().is_some_and(|it| it.node.shard().state().nodes.is_in_use());
        self.nodes[node].joins |= self.identity_of(node).is_none() && self.nodes.iter().any(has_table);
        let ids = self.founders(node);
        let failed = |error: &dyn std::error::Error| error_chain(error);
        let mut identity = find_as_peer(&disk, dir, node_id(node), &ids).map_err(|error| failed(&error))?;
        let own = standing(identity.as_ref());
        let heard = self.told_to(node, own);
        let others: Vec<NodeId> = (0..self.nodes.len()).filter(|other| *other != node).map(node_id).collect();
        let step = match self.settings.spare_nodes {
            0 => next_step(node_id(node), own, &others, &heard),
            _ => next_step_to_join(own, &others, &heard),
        };
        match (step, &mut identity) {
            (Step::RequestAdmission { cluster, above }, identity) => {
                let life =
                    next_incarnation(above, self.loss.next_u64() as u32).ok_or("incarnation numbers are exhausted")?;
                match identity {
                    Some(identity) => identity.ask_as(&disk, dir, life).map_err(|error| failed(&error))?,
                    None => {
                        let asks = persist_readmission_request(&disk, dir, node_id(node), &ids, (cluster, life));
                        asks.map_err(|error| failed(&error))?;
                    }
                }
                self.trace.note(self.now_us, "asks", &[node as u64, u64::from(life)]);
            }
            (Step::Admitted, Some(identity)) => {
                identity.admit(&disk, dir).map_err(|error| failed(&error))?;
                // The earlier incarnation's votes and acknowledgments do not bind the new one.
                self.nodes[node].promises = Promises::default();
            }
            (Step::PersistBootstrap(cluster), _) => {
                persist_bootstrap(&disk, dir, node_id(node), &ids, cluster.unwrap_or(CLUSTER_ID))
                    .map_err(|error| failed(&error))?;
            }
            (Step::Begin(_), _) => return Ok(true),
            (Step::AwaitAdmission(_), _) if !self.is_scripted => self.have_readmitted(node),
            (Step::AwaitAdmission(_) | Step::Wait(_), _) => {}
            (step, _) => return Err(format!("{step:?}")),
        }
        Ok(false)
    }

    /// Queries the peers on behalf of `node` and returns their reports. The peers record the query.
    fn told_to(&mut self, node: usize, (standing, life): (DataState, u32)) -> BTreeMap<NodeId, PeerReport> {
        let mut heard = BTreeMap::new();
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let is_cut = self.peers.is_cut(node, other) || self.peers.is_cut(other, node);
            let machine = &self.nodes[other];
            if machine.is_wiped && !is_cut {
                let identity = self.identity_of(other);
                heard.insert(
                    node_id(other),
                    PeerReport { state: self::standing(identity.as_ref()).0, requester_incarnation: 0 },
                );
            }
            let stands_still = machine.paused_until_us > self.now_us;
            let Some(process) = machine.process.as_ref().filter(|_| !is_cut && !stands_still) else { continue };
            let requester_incarnation = process.node.incarnation_of(node_id(node));
            heard.insert(
                node_id(other),
                PeerReport { state: DataState::Established(CLUSTER_ID), requester_incarnation },
            );
            if matches!(standing, DataState::AwaitingAdmission(_)) {
                let peer = Peer { node_id: node_id(node), data_incarnation: life };
                self.give(other, Input::Asking { peer });
            }
        }
        heard
    }

    /// Tells a node that a peer without data asks to be admitted.
    pub(crate) fn take_admission_request(&mut self, node: usize, now: Now, peer: Peer) {
        let version = self.nodes[usize::from(peer.node_id.get())].overrides.apply_version;
        if let Some(process) = &mut self.nodes[node].process {
            process.node.handle_admission_request(now, peer, version.unwrap_or(APPLY_VERSION_MAX));
        }
    }

    /// Asks the leader to readmit the node. Like a real operator, the simulator retries until it succeeds.
    fn have_readmitted(&mut self, node: usize) {
        let Some(leader) = self.leader() else { return };
        self.give(leader, Input::Act { query: READMISSION, act: AdminOperation::Readmit { node: node_id(node) } });
    }
}

fn standing(identity: Option<&Identity>) -> (DataState, u32) {
    let Some(identity) = identity else { return (DataState::Empty, 0) };
    let standing = match identity.state {
        IdentityState::Asks => DataState::AwaitingAdmission(CLUSTER_ID),
        IdentityState::Promise => DataState::PendingBootstrap(CLUSTER_ID),
        IdentityState::Made | IdentityState::NoReplica => DataState::Established(CLUSTER_ID),
    };
    (standing, identity.incarnation)
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId::new(u16::try_from(node).expect("few"))
}

/// Interval between readmission attempts.
const ASK_US: u64 = 100_000;
/// The query id of readmission operations. Nothing in the simulation waits for their responses.
pub(crate) const READMISSION: u64 = u64::MAX;
