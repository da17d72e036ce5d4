//! The job ids of the messages that `pub` has stored. The wire protocol confirms only positions.

use mortarmq_admin_api::MessageId;
use mortarmq_client::{Client, Published};
use tokio::task::JoinSet;

use crate::contexts::probe;
use crate::session::ServerArgs;

/// The parts that all ids of a topic share.
#[derive(Clone, Copy, Debug)]
pub(super) struct JobIds {
    cluster_id: [u8; 16],
    incarnation: u64,
}

impl JobIds {
    /// Call it before opening the producer. If the topic is then created again, the ids name the deleted one, and so no other job.
    pub(super) async fn fetch(client: &Client, args: &ServerArgs, topic: &str) -> Option<Self> {
        let incarnation = client.metadata(&[topic]).await.ok()?.topics.first()?.incarnation.get();

        // All at once, so that a node that is down delays nothing.
        let mut probes = JoinSet::new();
        for address in args.server.clone() {
            let tls = args.tls.clone();
            probes.spawn(async move { probe::identify_server(&address, &tls).await.ok().flatten() });
        }
        while let Some(probe) = probes.join_next().await {
            if let Ok(Some(id)) = probe {
                return Some(Self { cluster_id: id.to_be_bytes(), incarnation });
            }
        }
        None
    }

    pub(super) fn of(self, message: &Published) -> String {
        MessageId::new(self.cluster_id, self.incarnation, message.partition.get(), message.seq.get()).to_string()
    }
}
