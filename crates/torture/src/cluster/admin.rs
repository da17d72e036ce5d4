//! Admin API client for the cluster: counters, leadership, replication state, leadership transfer and readmission.

use std::time::Duration;

use mortarmq_admin_api::{BalanceView, BrokerStatus, GroupView, LeaderView, NodeList, PathBalance, Replication};
use mortarmq_history::Counters;
use serde::de::DeserializeOwned;

/// The token of every cluster here, for clients and operators.
pub(crate) const TOKEN: &str = "a-token-of-this-cluster-only";
/// SHA-256 of [`TOKEN`], which is all that a node is told of it.
pub(crate) const TOKEN_SHA256: &str = "39a04e0c468b0cb479a1ec5f8384d0eccc36465ef91bcf1810dc787a0d5db437";

/// Whether it was just heard and has nearly all of the log.
pub(crate) fn is_near(follower: &Replication) -> bool {
    follower.state == "current"
        && follower.lag_entries <= NEAR_ENTRIES
        && follower.silent_ms.is_some_and(|silent_ms| silent_ms < NEAR_MS)
}

/// The counters of a group, as a history records them.
pub(crate) const fn counters(path: &PathBalance) -> Counters {
    let PathBalance { produced, delivered, dropped, dlq, depth, .. } = *path;
    Counters { produced, delivered, dropped, dlq, depth }
}

/// Asks the operator listeners. Its questions are short: a node that is paused or cut off answers none.
#[derive(Clone, Debug)]
pub(crate) struct AdminClient {
    agent: ureq::Agent,
}

impl AdminClient {
    pub(crate) fn new() -> Self {
        let config = ureq::Agent::config_builder()
            .timeout_global(Some(ANSWER_LIMIT))
            .http_status_as_error(false)
            // The addresses are ours: a proxy of the environment is meant for other hosts.
            .proxy(None)
            .build();
        Self { agent: config.new_agent() }
    }

    /// Who leads and in which epoch, by a node that knows it.
    pub(crate) fn leadership(&self, admin: &str) -> Option<(usize, u64)> {
        let told: LeaderView = self.get(admin, "/v1/cluster/leader")?;
        told.leader_id.map(|leader| (usize::from(leader), told.leader_epoch))
    }

    /// How the others follow, by the node that leads.
    pub(crate) fn followers(&self, admin: &str) -> Option<Vec<Replication>> {
        let told: BrokerStatus = self.get(admin, "/v1/broker")?;
        Some(told.peers.into_iter().filter_map(|peer| peer.replication).collect())
    }

    /// The books as a node tells them, of its own or the leader's; nothing if there is no majority to ask, or no answer.
    pub(crate) fn counters(&self, admin: &str) -> Option<BalanceView> {
        self.get(admin, "/v1/balance")
    }

    /// What a group promises, from the node that leads.
    pub(crate) fn group(&self, admin: &str, topic: &str, group: &str) -> Option<GroupView> {
        self.get(admin, &format!("/v1/topics/{topic}/groups/{group}"))
    }

    /// Has another node lead; whether it does.
    pub(crate) fn transfer(&self, admin: &str, to: usize) -> bool {
        self.post(admin, "/v1/cluster/leader/transfer", serde_json::json!({ "to": to }))
    }

    /// Has a node readmitted whose data is gone; whether it was admitted, or was before.
    pub(crate) fn readmit(&self, admin: &str, node: usize) -> bool {
        self.post(admin, &format!("/v1/cluster/members/{node}/readmit"), serde_json::json!({}))
    }

    /// Whether a node votes, and every other one that does knows it.
    pub(crate) fn votes(&self, admin: &str, node: usize) -> bool {
        let members = self.get::<NodeList>(admin, "/v1/cluster/members");
        let members = members.map(|told| told.members).unwrap_or_default();
        members
            .iter()
            .any(|member| usize::from(member.id) == node && member.role == "voter" && member.status == "alive")
    }

    /// Whether it was done.
    fn post(&self, admin: &str, route: &str, body: serde_json::Value) -> bool {
        let request = self.agent.post(format!("http://{admin}{route}"));
        let request = request.header("authorization", format!("Bearer {TOKEN}"));
        request.send_json(body).is_ok_and(|answer| answer.status() == 200)
    }

    fn get<T: DeserializeOwned>(&self, admin: &str, route: &str) -> Option<T> {
        let request = self.agent.get(format!("http://{admin}{route}"));
        let mut answer = request.header("authorization", format!("Bearer {TOKEN}")).call().ok()?;
        if answer.status() != 200 { None } else { answer.body_mut().read_json().ok() }
    }
}

/// What is on its way while somebody publishes.
const NEAR_ENTRIES: u64 = 100;
/// Several heartbeats.
const NEAR_MS: u64 = 500;
/// Shorter than the pauses of most scenarios.
const ANSWER_LIMIT: Duration = Duration::from_millis(800);
