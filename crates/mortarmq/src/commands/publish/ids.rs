//! The job ids of the messages that `pub` has stored. The wire protocol confirms only positions.

use std::time::{Duration, Instant};

use mortarmq_admin_api::MessageId;
use mortarmq_client::{Client, IdPrefix, Published, Topic};
use tokio::task::JoinSet;

use crate::contexts::probe;
use crate::session::ServerArgs;

/// The parts that all ids of a topic share.
#[derive(Debug)]
pub(super) struct JobIds {
    cluster_id: u128,
    topic: Topic,
    prefixes: Vec<IdPrefix>,
    looked_up_at: Instant,
}

impl JobIds {
    /// Call it before opening the producer. If the topic is then created again, the ids name the deleted one, and so no other job.
    pub(super) async fn fetch(client: &Client, args: &ServerArgs, topic: &str) -> Option<Self> {
        let (topic, prefixes) = client.id_prefixes(topic).await.ok()?;

        // All at once, so that a node that is down delays nothing.
        let mut probes = JoinSet::new();
        for address in args.server.clone() {
            let tls = args.tls.clone();
            probes.spawn(async move { probe::identify_server(&address, &tls).await.ok() });
        }
        while let Some(probe) = probes.join_next().await {
            if let Ok(Some(cluster_id)) = probe {
                return Some(Self { cluster_id, topic, prefixes, looked_up_at: Instant::now() });
            }
        }
        None
    }

    /// The id of a message that has just been confirmed.
    pub(super) async fn of(&mut self, client: &Client, message: &Published) -> String {
        let Published { partition, seq, .. } = *message;
        if self.looked_up_at.elapsed() > REFRESH_INTERVAL || partition.get() >= self.topic.partitions {
            self.refresh(client).await;
        }

        let changed = self.prefixes.iter().rfind(|it| it.partition == partition && it.first_seq <= seq);
        let issuer = changed.map_or(self.cluster_id, |it| u128::from(it.prefix) << 96);
        MessageId::new(issuer.to_be_bytes(), self.topic.incarnation.get(), partition.get(), seq.get()).to_string()
    }

    /// Keeps the known prefixes if the lookup fails, because an outage must not hold back the rows of stored messages.
    async fn refresh(&mut self, client: &Client) {
        let lookup = tokio::time::timeout(REFRESH_INTERVAL, client.id_prefixes(&self.topic.name)).await;
        if let Ok(Ok((topic, prefixes))) = lookup
            && topic.incarnation == self.topic.incarnation
        {
            self.topic = topic;
            self.prefixes = prefixes;
        }
        self.looked_up_at = Instant::now();
    }
}

/// `pub --lines` can outlast the restore of a shard, which takes longer than this.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
