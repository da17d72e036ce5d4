//! Per-connection protocol state: handles, in-flight requests and the connection's stage.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use mortarmq_admin_api::ConsumerView;
use mortarmq_calls::{Failure, member_text};
use mortarmq_service::access::Rights;
use mortarmq_service::connection::Registration;
use mortarmq_service::{Caller, Pipeline};
use mortarmq_types::{MemberId, TopicIncarnation};

use crate::ack_latency::AckLatency;
use crate::api::Api;
use crate::handles::Handles;
use crate::outstanding::Outstanding;

/// The state of one connection, without its socket.
pub(crate) struct Session {
    pub(crate) api: Arc<Api>,
    pub(crate) pipeline: Pipeline,
    /// The address at which this client reaches the node.
    pub(crate) client_address: SocketAddr,
    pub(crate) registration: Registration,
    pub(crate) stage: Stage,
    /// Whether the client has asked for the cluster's id in the results of PING.
    pub(crate) wants_cluster_id: bool,
    /// Whether it has asked for the job id in the results of PUB.
    pub(crate) wants_job_ids: bool,
    pub(crate) handles: Handles,
    pub(crate) subscriptions: BTreeMap<u16, Subscription>,
    pub(crate) outstanding: Outstanding,
    pub(crate) ack_latency: AckLatency,
}

/// The stage of a connection's lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// CONNECT has not arrived yet.
    BeforeConnect,
    /// CONNECT had an invalid token. No requests are accepted, and the rejection is sent after a delay.
    Rejected,
    /// All requests are accepted.
    Open,
    /// No more requests are accepted. The connection closes once the outstanding ones are answered.
    Ending,
}

/// A subscription requested on this connection.
#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    pub(crate) topic: TopicIncarnation,
    pub(crate) group: Box<str>,
    /// The member id. Known only once SUB is answered, because a resume keeps the previous id.
    pub(crate) member: Option<MemberId>,
}

impl Session {
    pub(crate) fn new(api: Arc<Api>, registration: Registration, remote_ip: IpAddr, local_ip: Option<IpAddr>) -> Self {
        // Clients cannot connect to `0.0.0.0`. On a dual-stack socket, an IPv4 connection has an IPv4-mapped IPv6 address.
        let mut client_address = api.config.client_address;
        if client_address.ip().is_unspecified()
            && let Some(local_ip) = local_ip
        {
            client_address.set_ip(local_ip.to_canonical());
        }

        Self {
            pipeline: api.queue.pipeline(Caller { rights: Rights::none(), address: remote_ip.to_canonical() }),
            api,
            client_address,
            registration,
            stage: Stage::BeforeConnect,
            wants_cluster_id: false,
            wants_job_ids: false,
            handles: Handles::default(),
            subscriptions: BTreeMap::new(),
            outstanding: Outstanding::new(Instant::now()),
            ack_latency: AckLatency::default(),
        }
    }

    /// Records the member of a subscription whose SUB has succeeded.
    pub(crate) fn handle_subscribed(&mut self, subscription: u16, member: MemberId) {
        let Some(known) = self.subscriptions.get_mut(&subscription) else { return };
        known.member = Some(member);

        let consumer = ConsumerView {
            topic: self.pipeline.topic_name(known.topic).unwrap_or_default().to_owned(),
            group: known.group.to_string(),
            member: member_text(member),
            ..ConsumerView::default()
        };
        // A resume continues a member under another subscription.
        self.unlist(subscription);
        self.registration.update(|view| view.consumers.push(consumer));
    }

    /// Removes a consumer that has ended from the connection's description.
    pub(crate) fn unlist(&self, subscription: u16) {
        if let Some(member) = self.subscriptions.get(&subscription).and_then(|known| known.member).map(member_text) {
            self.registration.update(|view| view.consumers.retain(|consumer| consumer.member != member));
        }
    }

    /// Queues a rejection in request order. If the error closes the connection, no further requests are accepted.
    pub(crate) fn refuse(&mut self, op: u8, failure: Failure) {
        if failure.code.closes() {
            self.stage = Stage::Ending;
        }

        self.pipeline.refuse(failure);
        self.outstanding.push(op, 0);
    }
}
