//! The findings of the whole cluster: those that each shard has about its topics, and the shards that lack replicas.

use mortarmq_admin_api::{ClusterView, Finding, FindingKind, FindingsView, ShardView};
use mortarmq_calls::{QueryReply, queries};

use crate::access::login::Caller;
use crate::queue::Queue;

impl Queue {
    /// Lists what needs an operator. `is_partial` leaves out the shards that have no leader, as in [`Self::survey`].
    pub async fn findings(&self, caller: &Caller, is_partial: bool) -> QueryReply<FindingsView> {
        let (mut reply, shards) = tokio::join!(
            self.survey(caller, queries::Findings { visible: None }, is_partial),
            self.query(caller, queries::Shards {})
        );
        let Ok(view) = &mut reply.result else { return reply };

        match shards.result {
            Ok(shards) if shards.shards.iter().any(|shard| shard.missing_replicas > 0) => {
                let nodes = self.query(caller, queries::Nodes {}).await.result.ok();
                let short = shards.shards.iter().filter(|shard| shard.missing_replicas > 0);
                view.add(FindingsView::of(short.map(|shard| missing_replicas(shard, nodes.as_ref())).collect()));
            }
            Ok(_) => {}
            Err(_) if is_partial => reply.is_stale = true,
            Err(failure) => reply.result = Err(failure),
        }
        reply
    }
}

fn missing_replicas(shard: &ShardView, nodes: Option<&ClusterView>) -> Finding {
    let ShardView { id, wanted_replicas: wanted, missing_replicas: missing, .. } = *shard;
    let has_lost_data = |node: u16| nodes.is_some_and(|nodes| nodes.asking.iter().any(|asking| asking.id == node));

    let (cause, remedy) = match (shard.down.first(), shard.joining.first()) {
        (Some(node), _) if has_lost_data(*node) => {
            (format!("node {node} has lost its data"), format!("readmit it: mortarmq members readmit {node}"))
        }
        (Some(node), _) => {
            let command = if id == 0 { "members replace".to_owned() } else { format!("shards move {id}") };
            let remedy = format!("start node {node}, or replace its replica: mortarmq {command} {node} NODE");
            (format!("the one on node {node} does not work"), remedy)
        }
        (None, Some(node)) => {
            (format!("the one on node {node} has yet to catch up"), "wait for it: mortarmq shards list".to_owned())
        }
        (None, None) => (
            "no running node has room for another".to_owned(),
            "free disk space, remove a shard, or add a node: mortarmq members add ID --no-replica".to_owned(),
        ),
    };

    let detail = format!("shard {id} has {} of {wanted} replicas: {cause}", wanted - missing);
    Finding { shard: Some(id), ..Finding::new(FindingKind::MissingReplicas, detail, remedy) }
}
