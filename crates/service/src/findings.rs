//! The findings of the whole cluster: those that each shard has about its topics, the parents whose children are stalled in any shard,
//! the moves that have failed, and the shards that lack replicas.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use mortarmq_admin_api::{ClusterView, Finding, FindingKind, FindingsView, MessageId, ShardView};
use mortarmq_calls::{JobAddress, QueryReply, Stall, TaskFindings, WaitingParent, queries};
use mortarmq_shard::Catalog;
use mortarmq_shard::queue::QUEUE_GROUP;

use crate::access::Action;
use crate::access::login::Caller;
use crate::queue::Queue;

impl Queue {
    /// Lists what needs an operator. `is_partial` leaves out the shards that have no leader, as in [`Queue::survey`].
    pub async fn findings(&self, caller: &Caller, is_partial: bool) -> QueryReply<FindingsView> {
        let (mut reply, shards) =
            tokio::join!(self.topic_findings(caller, is_partial), self.query(caller, queries::Shards {}));
        let Ok(view) = &mut reply.result else { return reply };

        view.add(FindingsView::of(self.failed_moves(caller)));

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

    fn failed_moves(&self, caller: &Caller) -> Vec<Finding> {
        let Some(placement) = self.backend.placement() else { return Vec::new() };

        let failed =
            placement.failed_ties().into_iter().map(|(rows, reason)| (rows.map(|row| &row.permit.name), reason));
        let visible = failed.filter(|(names, _)| names.iter().all(|name| caller.require_visible(name).is_ok()));
        let finding = |([topic, beside], reason): ([&String; 2], &str)| {
            let detail = format!("requests need it in one shard with {beside}, and neither can move: {reason}");
            let remedy = format!("remove that cause; then: mortarmq topics move {topic} --beside {beside}");
            Finding { topic: Some(topic.clone()), ..Finding::new(FindingKind::FailedMove, detail, remedy) }
        };
        visible.map(finding).collect()
    }

    async fn topic_findings(&self, caller: &Caller, is_partial: bool) -> QueryReply<FindingsView> {
        let QueryReply { position, mut is_stale, result } =
            self.survey(caller, queries::TaskFindings { visible: None }, is_partial).await;
        let TaskFindings { mut view, stalls } = match result {
            Ok(found) if !found.stalls.is_empty() => found,
            result => return QueryReply { position, is_stale, result: result.map(|found| found.view) },
        };

        let query = queries::WaitingParents { visible: None, stalls: stalls.clone() };
        let reply = self.survey(caller, query, is_partial).await;
        is_stale |= reply.is_stale;
        let parents = match reply.result {
            Ok(parents) => parents,
            Err(failure) => return QueryReply { position, is_stale, result: Err(failure) },
        };

        let checks = parents.iter().filter_map(|parent| Some(self.stuck_parent(parent, stalls.get(parent.stall)?)));
        let mut stuck: Vec<_> = join_all(checks).await.into_iter().flatten().collect();
        let mut seen = BTreeSet::new();
        stuck.retain(|finding| seen.insert((finding.topic.clone(), finding.child_topic.clone())));

        let mut stuck = FindingsView::of(stuck);
        hide_in_findings(caller, &self.catalog(), &mut stuck);
        view.add(stuck);
        QueryReply { position, is_stale, result: Ok(view) }
    }

    /// The finding about a parent, unless all of its stalled children have ended.
    async fn stuck_parent(&self, parent: &WaitingParent, stall: &Stall) -> Option<Finding> {
        let catalog = self.catalog();
        let position = |id: &String| catalog.lineage.read_id(MessageId::parse(id)?.0).map(|it| (it.partition, it.seq));
        let jobs: Vec<_> = parent.children.iter().map(position).collect::<Option<_>>()?;
        let (partition, seq) = *jobs.first()?;

        let group = Some(QUEUE_GROUP.to_owned());
        let of = JobAddress { topic: stall.task.clone(), group, partition, seq, incarnation: Some(stall.topic) };
        let query = queries::EndedJobs { of, jobs: jobs.clone(), waits: false };
        let ended = BTreeSet::from_iter(self.run_query(query).await.result.ok()?.found);
        let (child, _) = parent.children.iter().zip(jobs).find(|(_, job)| !ended.contains(job))?;

        let WaitingParent { id, waited_s, .. } = parent;
        let Stall { task, cause, .. } = stall;
        let detail = format!("the job {} has waited {waited_s} s for a child in {task} that {cause}", id.as_ref()?);
        let remedy = format!("fix the cause, or cancel the child; to see it: mortarmq jobs status {child}");
        Some(Finding {
            topic: Some(parent.task.clone()),
            is_task: true,
            messages: parent.parents,
            age_s: *waited_s,
            job_id: id.clone(),
            child_topic: Some(task.clone()),
            child_id: Some(child.to_string()),
            ..Finding::new(FindingKind::StuckParent, detail, remedy)
        })
    }
}

/// Removes the workers, errors and ids that the caller may not see. An id would let a producer read another's result.
pub(crate) fn hide_in_findings(caller: &Caller, catalog: &Catalog, view: &mut FindingsView) {
    let may_read = |topic: Option<&String>| topic.is_some_and(|topic| may_read_errors(caller, catalog, topic));
    for Finding { topic, worker, error, job_id, child_topic, child_id, detail, remedy, .. } in &mut view.findings {
        worker.take_if(|_| !topic.as_ref().is_some_and(|topic| caller.manages(catalog, topic)));
        error.take_if(|_| !may_read(topic.as_ref()));

        let hidden =
            [job_id.take_if(|_| !may_read(topic.as_ref())), child_id.take_if(|_| !may_read(child_topic.as_ref()))];
        for id in hidden.iter().flatten() {
            (*detail, *remedy) = (detail.replace(id, "ID"), remedy.replace(id, "ID"));
        }
    }
}

/// Whether the caller may read the errors of a topic's jobs, which often quote their messages.
pub(crate) fn may_read_errors(caller: &Caller, catalog: &Catalog, topic: &str) -> bool {
    caller.rights.may(Action::Read, topic) && caller.check_lock(catalog, topic).is_ok()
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
