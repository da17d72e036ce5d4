//! Every operation of an operator. `node/src/node/operations.rs` runs them.

use mortarmq_admin_api::{
    ClusterView, DeadLetterAction, DeadLetterCounts, DefaultsView, GroupView, LeaderView, Objection, PlanSteps,
    Repositioned, ShardView, ShardsView, TopicMoveView, TopicView,
};
use mortarmq_shard::SeekTarget;
use mortarmq_shard::command::{JobAction, PlacementCommand};
use mortarmq_shard::placement::NewMove;
use mortarmq_types::{MoveId, NodeId, Partition, Seq, ShardId, WallTime};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::table::{Target, table};
use crate::{
    BackupId, BackupOperation, CatalogChange, DeclareTask, Declared, HeartbeatReply, JobAddress, JobChange,
    JobResponse, MoveCall, MoveResponse, NewPlan, NewShards, NodeChange, PinnedBackup, QueryResponse, Settings,
    WorkerHeartbeat,
};

table! {
    /// A change requested by an operator. The response is sent once it is applied.
    pub enum AdminOperation;
    /// An operation whose type determines that of its response.
    pub trait Operation;
    /// The line for the audit log, unless the operation changes nothing or its caller writes one.
    pub fn audit(&self) -> Option<AuditEntry>;

    /// Drops the unsettled messages of one group, or of all groups of a topic.
    Purge { topic: String, group: Option<String> } -> Repositioned {
        target: Target::Topic(topic),
        audit: logged("purge", json!({"group": group})),
    }

    /// Moves a group to another position.
    Seek { topic: String, group: String, to: SeekTarget } -> Repositioned {
        target: Target::Topic(topic),
        audit: logged("seek", json!({"group": group, "to": to})),
    }

    /// Moves a group to the first messages published at or after a time, by the leader's wall clock.
    SeekTime { topic: String, group: String, time: WallTime } -> Repositioned {
        target: Target::Topic(topic),
        audit: logged("seek", json!({"group": group, "time_ms": time})),
    }

    /// Deletes a group and drops its unsettled messages.
    DeleteGroup { topic: String, group: String } -> Repositioned {
        target: Target::Topic(topic),
        audit: logged("delete group", json!({"group": group})),
    }

    /// Redrives or purges dead letters. The response is sent once all are processed, however long that takes.
    DeadLetters(selection: DeadLetterOperation) -> DeadLetterCounts {
        target: Target::Topic(&selection.topic),
        audit: selection.audit(),
    }

    /// Cancels or reschedules one job.
    Job(change: JobChange) -> Box<JobResponse> {
        target: Target::Topic(&change.job.topic),
        audit: change.audit(),
    }

    /// Stores an encoded [`Signal`](mortarmq_shard::ledger::Signal). Like a publish, it is not audited. Needs apply version 6.
    Signal { job: JobAddress, detail: String } -> () {
        target: Target::Topic(&job.topic),
        audit: None,
    }

    /// Notes that the cancel of a job has reached its descendants. Needs apply version 6.
    CloseCancel(job: JobAddress) -> () {
        target: Target::Topic(&job.topic),
        audit: None,
    }

    /// Redrives the dead letter of one job, without waiting for room or for another redrive.
    RetryJob {
        job: JobAddress,
        dead_letter: Seq,
        /// The saves to hide. It needs apply version 6, because an older leader would ignore it.
        rewind: Option<mortarmq_shard::command::Rewind> = "Option::is_none",
    } -> DeadLetterCounts {
        target: Target::Topic(&job.topic),
        audit: {
            let mut details = json!({"group": job.group, "partition": job.partition, "sequence": job.seq});
            if let Some(rewind) = rewind {
                details["from_step"] = json!(rewind.step);
            }
            logged("retry job", details)
        },
    }

    /// Drops the dead letter of one job, without waiting for another purge. Needs apply version 6.
    PurgeJob { job: JobAddress, dead_letter: Seq } -> DeadLetterCounts {
        target: Target::Topic(&job.topic),
        audit: logged("purge job", json!({"group": job.group, "partition": job.partition, "sequence": job.seq})),
    }

    /// Changes a topic's settings or adds partitions. The settings are those in the options of a DECLARE.
    ChangeTopic { topic: String, settings: Settings } -> TopicView {
        target: Target::TopicSettings(topic, settings),
        audit: logged("change topic", json!({"settings": settings})),
    }

    /// Changes a group's settings. They are those in the options of a SUB.
    ChangeGroup { topic: String, group: String, settings: Settings } -> GroupView {
        target: Target::Topic(topic),
        audit: logged("change group", json!({"group": group, "settings": settings})),
    }

    /// Pauses or resumes a group.
    SetPaused { topic: String, group: String, is_paused: bool } -> GroupView {
        target: Target::Topic(topic),
        audit: logged(if *is_paused { "pause group" } else { "resume group" }, json!({"group": group})),
    }

    /// Pauses a group for some time, unless it is already paused for longer.
    PauseFor { topic: String, group: String, duration_ms: u64 } -> GroupView {
        target: Target::Topic(topic),
        audit: logged("pause group", json!({"group": group, "duration_ms": duration_ms})),
    }

    /// Tells the leader of a shard that a task worker is alive, or stopping. It changes no replicated state.
    Heartbeat(shard: ShardId, heartbeat: WorkerHeartbeat) -> HeartbeatReply {
        target: Target::Shard(*shard),
        audit: None,
    }

    /// Brings a topic in line with the declarations of its live workers.
    Declare(request: Box<DeclareTask>) -> Declared {
        target: Target::Topic(&request.topic),
        audit: request.audit(),
    }

    /// Deletes a topic, with its groups and dead letters.
    DeleteTopic { name: String } -> () {
        target: Target::Topic(name),
        audit: logged("delete topic", json!({})),
    }

    /// Changes the cluster's default settings.
    ChangeDefaults { values: Settings } -> DefaultsView {
        target: Target::Cluster,
        audit: logged("change defaults", json!({"settings": values})),
    }

    /// Changes the catalog. The response depends on the change, and the service describes it for the audit log.
    Catalog(change: CatalogChange) -> QueryResponse {
        target: Target::Catalog(change),
        audit: None,
    }

    /// Transfers the leadership of shard 0. The response is sent once the transferee is the leader or the transfer has failed.
    Transfer { to: NodeId } -> LeaderView {
        target: Target::Cluster,
        audit: logged("transfer leadership", json!({"to": to})),
    }

    /// Readmits a node that lost its data, under the incarnation that it requested. The response is sent once it is admitted
    /// as a learner. It is promoted when it has caught up.
    Readmit { node: NodeId } -> ClusterView {
        target: Target::Cluster,
        audit: logged("readmit node", json!({"node": node})),
    }

    /// Changes the node table. The response is sent once the table is applied; the membership follows it later. A dry run
    /// returns only objections.
    Nodes(change: NodeChange) -> OrObjections<ClusterView> {
        target: Target::Cluster,
        audit: if change.dry_run { None } else { logged("change nodes", json!(change.edit)) },
    }

    /// Starts a backup of shard 0. The response is sent once its checkpoint is written and pinned.
    BeginBackup -> PinnedBackup {
        target: Target::Cluster,
        audit: logged("start backup", json!({})),
    }

    /// Reads from a backup of shard 0 or ends it. The response depends on the step.
    Backup(id: BackupId, step: BackupOperation) -> QueryResponse {
        target: Target::Cluster,
        audit: None,
    }

    /// Backs up a shard other than 0. The response depends on the step. The start of a backup is logged once, for shard 0.
    ShardBackup(shard: ShardId, step: crate::ShardBackup) -> QueryResponse {
        target: Target::Shard(*shard),
        audit: None,
    }

    /// Adds shards. The response is sent once the placement table has them.
    AddShards(shards: NewShards) -> OrObjections<ShardsView> {
        target: Target::Cluster,
        audit: logged("add shards", json!(shards)),
    }

    /// Moves a replica of a shard other than 0 between nodes. The response is sent once the placement table says so.
    /// `shards` is as in [`NodeChange`].
    MoveReplica { shard: ShardId, from: NodeId, to: NodeId, shards: Vec<ShardView> = "Vec::is_empty" } -> OrObjections<()> {
        target: Target::Cluster,
        audit: logged("move replica", json!({"shard": shard, "from": from, "to": to})),
    }

    /// Abandons the replicas of a leaderless shard other than 0, so that it can be restored on `node`. The response is sent once
    /// the placement table says so.
    RecoverShard { shard: ShardId, node: NodeId } -> OrObjections<()> {
        // Only a host knows whether the shard has a leader.
        target: Target::Shard(ShardId::ZERO),
        audit: logged("recover shard", json!({"shard": shard, "node": node})),
    }

    /// Transfers the leadership of any shard. The response is as for [`Transfer`].
    TransferShard { shard: ShardId, to: NodeId } -> LeaderView {
        target: Target::Shard(*shard),
        audit: logged("transfer leadership", json!({"to": to, "shard": shard})),
    }

    /// Commits a command of a node's host.
    Placement(command: PlacementCommand) -> QueryResponse {
        target: Target::Cluster,
        audit: None,
    }

    /// Starts to move a family. The response is sent once the placement table has the move.
    MoveTopic(request: NewMove) -> OrObjections<TopicMoveView> {
        target: Target::Cluster,
        audit: logged("move topic", json!(request)),
    }

    /// Aborts the move of a family, unless it is done.
    CancelMove(id: MoveId) -> OrObjections<TopicMoveView> {
        target: Target::Cluster,
        audit: logged("cancel move", json!({"move": id})),
    }

    /// Starts a rebalance or the removal of a shard.
    StartPlan(plan: NewPlan) -> OrObjections<PlanSteps> {
        target: Target::Cluster,
        audit: if plan.dry_run { None } else { logged("start plan", json!({"goal": plan.goal})) },
    }

    /// Stops the running rebalance or removal.
    StopPlan -> OrObjections<PlanSteps> {
        target: Target::Cluster,
        audit: logged("stop plan", json!({})),
    }

    /// Tells a shard that the targets of its dead letters were in no shard at a moment after one of its commands.
    AbsentTargets { keys: Vec<mortarmq_shard::family::Key>, after: mortarmq_types::CommitIndex } -> () {
        target: Target::Cluster,
        audit: None,
    }

    /// Takes a step of a move for a node's host.
    Move(id: MoveId, step: MoveCall) -> MoveResponse {
        target: Target::Cluster,
        audit: None,
    }
}

/// The response to an operation on the cluster's layout, or the reasons why it changed nothing.
pub type OrObjections<T> = Result<T, Vec<Objection>>;

/// An operation as the audit log describes it. The service adds the caller, the subject and the outcome.
#[derive(Debug)]
pub struct AuditEntry {
    /// The message of the log line, such as `pause group`.
    pub action: &'static str,
    /// The operation's parameters, which must hold no secret.
    pub details: Value,
}

/// A selection of dead letters, and the action to take on them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct DeadLetterOperation {
    /// The name of the source topic.
    pub topic: String,
    /// The action to take.
    pub action: DeadLetterAction,
    /// Their partition; `None` for all partitions.
    pub partition: Option<Partition>,
    /// Their sequences; empty for all unsettled dead letters.
    pub sequences: Vec<Seq>,
    /// Only dead letters with this reason, as it is named in their envelope.
    pub reason: Option<String>,
    /// Only dead letters that meet these. They need apply version 6, because an older leader would ignore them.
    #[serde(default, skip_serializing_if = "mortarmq_admin_api::JobCriteria::is_empty")]
    pub criteria: Box<mortarmq_admin_api::JobCriteria>,
    /// Maximum number of dead letters.
    pub limit: Option<u64>,
    /// Maximum number per second; never 0.
    pub rate: Option<u32>,
    /// The longest wait for capacity in a group, in milliseconds; `None` for no limit.
    pub wait_ms: Option<u64>,
    /// Whether to only count them.
    pub dry_run: bool,
}

impl DeadLetterOperation {
    fn audit(&self) -> Option<AuditEntry> {
        if self.dry_run {
            return None;
        }

        match self.action {
            DeadLetterAction::Redrive => logged("redrive", json!(self)),
            DeadLetterAction::Purge => logged("purge dead letters", json!(self)),
        }
    }
}

impl DeclareTask {
    fn audit(&self) -> Option<AuditEntry> {
        let mut details = json!({"app": self.app});
        if let Some(declaration) = &self.declaration {
            details["settings"] = json!(declaration.settings);
            details["timing"] = json!(declaration.schedule.as_ref().map(|schedule| &schedule.timing));
        }
        logged("declare task", details)
    }
}

impl JobChange {
    fn audit(&self) -> Option<AuditEntry> {
        let mut details = json!({"group": self.job.group, "partition": self.job.partition, "sequence": self.job.seq});
        match self.action {
            JobAction::Cancel => logged("cancel job", details),
            JobAction::CancelRunning => {
                details["running"] = json!(true);
                logged("cancel job", details)
            }
            JobAction::CancelAfterRun => {
                details["after_run"] = json!(true);
                logged("cancel job", details)
            }
            JobAction::Reschedule { delay_ms } => {
                details["delay_ms"] = json!(delay_ms);
                logged("reschedule job", details)
            }
        }
    }
}

const fn logged(action: &'static str, details: Value) -> Option<AuditEntry> {
    Some(AuditEntry { action, details })
}
