//! Admin API client: counters, topics, leadership, replication state, leadership transfer and readmission.

use std::time::Duration;

use mortarmq_admin_api::{
    BalanceView, BrokerStatus, GroupView, LeaderView, NodeList, Replication, ShardsView, TopicSummary,
};
use mortarmq_testbed::cluster::agent;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::load::round_trips::TOPIC_PREFIX;

/// The access token of every test cluster, for clients and operators.
pub(crate) const TOKEN: &str = "a-token-of-this-cluster-only";
/// The name of [`TOKEN`], which AMQP clients give as their user.
pub(crate) const TOKEN_NAME: &str = "torture";
/// SHA-256 of [`TOKEN`]. Nodes get only this hash.
pub(crate) const TOKEN_SHA256: &str = "39a04e0c468b0cb479a1ec5f8384d0eccc36465ef91bcf1810dc787a0d5db437";

/// Whether a follower responded recently and has nearly the whole log.
pub(crate) fn is_near(follower: &Replication) -> bool {
    follower.state == "current"
        && follower.lag_entries <= NEAR_ENTRIES
        && follower.silent_ms.is_some_and(|silent_ms| silent_ms < NEAR_MS)
}

/// A message that was read without a lease.
#[derive(Deserialize)]
pub(crate) struct Peeked {
    pub(crate) sequence: u64,
    #[serde(flatten)]
    pub(crate) message: Stored,
}

/// The parts of a workload message that a copy shares with its original.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct Stored {
    /// Empty if the message has no key.
    #[serde(default)]
    pub(crate) key: String,
    pub(crate) payload: String,
    pub(crate) producer_id: u64,
    pub(crate) producer_seq: u64,
}

/// Admin API client. Its timeout is short, because a paused or partitioned node never responds.
#[derive(Clone, Debug)]
pub(crate) struct AdminClient {
    agent: ureq::Agent,
}

impl AdminClient {
    pub(crate) fn new() -> Self {
        Self { agent: agent(ANSWER_LIMIT) }
    }

    /// Returns the leader and its epoch, if the node knows them.
    pub(crate) fn leadership(&self, admin: &str) -> Option<(usize, u64)> {
        let told: LeaderView = self.get(admin, "/v1/cluster/leader")?;
        told.leader_id.map(|leader| (usize::from(leader), told.leader_epoch))
    }

    /// Returns the followers' replication state, as reported by the leader.
    pub(crate) fn followers(&self, admin: &str) -> Option<Vec<Replication>> {
        let told: BrokerStatus = self.get(admin, "/v1/broker")?;
        Some(told.peers.into_iter().filter_map(|peer| peer.replication).collect())
    }

    /// Whether the highest `apply_version` that a node supports is in force on it.
    pub(crate) fn is_upgraded(&self, admin: &str) -> bool {
        self.get::<BrokerStatus>(admin, "/v1/broker")
            .is_some_and(|status| status.apply_version.is_some() && status.apply_version == status.apply_version_max)
    }

    /// Returns the counters of the recorded topics, a node's own or the leader's. `None` without a majority or a response.
    pub(crate) fn counters(&self, admin: &str) -> Option<BalanceView> {
        let mut balance: BalanceView = self.get(admin, "/v1/balance")?;
        balance.paths.retain(|path| !path.topic.contains(TOPIC_PREFIX));
        Some(balance)
    }

    /// Fetches a group's settings from the leader.
    pub(crate) fn group(&self, admin: &str, topic: &str, group: &str) -> Option<GroupView> {
        self.get(admin, &format!("/v1/topics/{topic}/groups/{group}"))
    }

    /// Lists the shards and their moves.
    pub(crate) fn shards(&self, admin: &str) -> Option<ShardsView> {
        self.get(admin, "/v1/cluster/shards")
    }

    /// Describes a topic.
    pub(crate) fn topic(&self, admin: &str, topic: &str) -> Option<TopicSummary> {
        self.get(admin, &format!("/v1/topics/{topic}"))
    }

    /// Reads a page of a partition, starting at the sequence `from`. The page is empty at the end.
    pub(crate) fn peek(&self, admin: &str, topic: &str, partition: u16, from: u64) -> Option<Vec<Peeked>> {
        #[derive(Deserialize)]
        struct Page {
            messages: Vec<Peeked>,
        }

        let patient = Self { agent: agent(PAGE_LIMIT) };
        let page: Page = patient.get(admin, &format!("/v1/topics/{topic}/peek?partition={partition}&from={from}"))?;
        Some(page.messages)
    }

    /// Attaches a child. Returns whether this call is known to have done that.
    pub(crate) fn attach(&self, admin: &str, parent: &str, child: &str, delay_ms: u64) -> bool {
        let body = serde_json::json!({ "child": child, "delay_ms": delay_ms });
        self.post(admin, &format!("/v1/topics/{parent}/children"), body)
    }

    /// Transfers leadership to another node. Returns whether that succeeded.
    pub(crate) fn transfer(&self, admin: &str, to: usize) -> bool {
        self.post(admin, "/v1/cluster/leader/transfer", serde_json::json!({ "to": to }))
    }

    /// Readmits a node that lost its data. Returns whether it is now admitted, by this call or an earlier one.
    pub(crate) fn readmit(&self, admin: &str, node: usize) -> bool {
        self.post(admin, &format!("/v1/cluster/members/{node}/readmit"), serde_json::json!({}))
    }

    /// Whether a node is a voter, and every other voter knows that.
    pub(crate) fn votes(&self, admin: &str, node: usize) -> bool {
        let members = self.get::<NodeList>(admin, "/v1/cluster/members");
        let members = members.map(|told| told.members).unwrap_or_default();
        members
            .iter()
            .any(|member| usize::from(member.id) == node && member.role == "voter" && member.status == "alive")
    }

    /// Returns a node's metrics in the Prometheus text format.
    pub(crate) fn metrics(&self, admin: &str) -> Option<String> {
        self.body(admin, "/metrics")?.read_to_string().ok()
    }

    /// Sends a POST request and returns whether it succeeded.
    fn post(&self, admin: &str, route: &str, body: serde_json::Value) -> bool {
        let request = self.agent.post(format!("http://{admin}{route}"));
        let request = request.header("authorization", format!("Bearer {TOKEN}"));
        request.send_json(body).is_ok_and(|answer| answer.status() == 200)
    }

    fn get<T: DeserializeOwned>(&self, admin: &str, route: &str) -> Option<T> {
        self.body(admin, route)?.read_json().ok()
    }

    /// Sends a GET request and returns the body if it succeeded.
    fn body(&self, admin: &str, route: &str) -> Option<ureq::Body> {
        let request = self.agent.get(format!("http://{admin}{route}"));
        let response = request.header("authorization", format!("Bearer {TOKEN}")).call().ok()?;
        if response.status() == 200 { Some(response.into_body()) } else { None }
    }
}

/// Allowed lag, for the entries that are in flight under load.
const NEAR_ENTRIES: u64 = 100;
/// Several heartbeats.
const NEAR_MS: u64 = 500;
/// Shorter than the pauses of most scenarios.
const ANSWER_LIMIT: Duration = Duration::from_millis(800);
/// A page can have several MiB of JSON, and is read only from a healthy cluster.
const PAGE_LIMIT: Duration = Duration::from_secs(20);
