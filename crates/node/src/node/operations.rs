//! Dispatch of admin operations, and of their outcomes.

use mortarmq_admin_api::DeadLetterAction::{self, Purge, Redrive};
use mortarmq_admin_api::Repositioned;
use mortarmq_calls::refusal::{back_pressure, failure, unknown, unknown_topic};
use mortarmq_calls::{
    AdminOperation, CatalogChange, Declared, Failure, JobAddress, QueryResponse, ScheduleChange, ShardBackup,
};
use mortarmq_shard::Outcome;
use mortarmq_shard::Rule;
use mortarmq_shard::command::{PlacementCommand, Rewind};
use mortarmq_shard::placement::PlacementError;
use mortarmq_types::{Position, Seq};

use crate::admin::catalog::catalog_change;
use crate::admin::changes::{
    defaults_change, describe_topic, placement_change, propose_change, topic_change, topic_deletion,
};
use crate::admin::declarations;
use crate::admin::groups::{group_change, pause_change, timed_pause};
use crate::admin::jobs::{cancels, job_change, signal};
use crate::admin::operations::{group_deletion, propose_for_groups, purge, seek};
use crate::admin::queries::Requester;
use crate::api::config::Now;
use crate::api::views::queue::queue_status;
use crate::api::views::{defaults, plans};
use crate::base::Freshness;
use crate::cluster::shards;
use crate::cluster::shards::room::{Seen, prefer_with_space};
use crate::moves::{table, target};
use crate::node::Node;
use crate::read::read_index::PendingQuery;
use crate::write::waiter::{Change, Job};

impl Node {
    /// Handles an admin operation. It is answered like a query and shares the sequence of query numbers.
    ///
    /// # Errors
    /// The response is a refusal, and nothing changes, if this node is not the leader or the target does not exist. It is
    /// `unknown` if the change was proposed and this node does not know the result (failure rule 6).
    pub fn handle_admin(&mut self, now: Now, id: u64, operation: AdminOperation) {
        self.turn(now);
        if !self.needs_read_index(&operation) {
            return self.run_operation(now, id, operation);
        }

        match self.engine.refusal_to_serve() {
            None => self.engine.reads.await_read_index(PendingQuery::Operation { query_id: id, operation }),
            Some(failure) => self.engine.base.reply(id, Err(failure)),
        }
    }

    /// Runs an operation whose read index is confirmed, unless its topic has left the shard meanwhile.
    pub(super) fn operation_confirmed(&mut self, now: Now, id: u64, operation: AdminOperation) {
        if self.calls.served.is_query_misplaced(&self.engine.base, id) {
            return self.engine.base.reply(id, Ok(QueryResponse::Misrouted));
        }
        self.run_operation(now, id, operation);
    }

    /// Whether an operation is resolved against the replicated state. The others depend only on this leadership, and check it.
    fn needs_read_index(&self, operation: &AdminOperation) -> bool {
        match operation {
            AdminOperation::Transfer { .. }
            | AdminOperation::TransferShard { .. }
            | AdminOperation::Readmit { .. }
            | AdminOperation::Backup(..) => false,
            AdminOperation::ShardBackup(shard, ShardBackup::Use(..)) => *shard != self.engine.base.config.shard,
            _ => true,
        }
    }

    fn run_operation(&mut self, now: Now, id: u64, operation: AdminOperation) {
        if let Err(failure) = self.dispatch_operation(now, id, operation) {
            self.engine.base.reply(id, Err(failure));
        }
    }

    /// Passes an operation to its subsystem, which then owes the response unless this returns an error.
    fn dispatch_operation(&mut self, now: Now, id: u64, operation: AdminOperation) -> Result<(), Failure> {
        use AdminOperation as Op;

        let engine = &mut self.engine;
        let (base, state) = (&engine.base, engine.base.state());

        match operation {
            Op::Purge { topic, group } => propose_for_groups(engine, id, purge(state, &topic, group.as_deref())?),
            Op::Seek { topic, group, to } => propose_for_groups(engine, id, seek(state, &topic, &group, to)?),
            Op::SeekTime { topic, group, time } => self.admin.begin_seek(engine, id, &topic, &group, time)?,
            Op::DeleteGroup { topic, group } => propose_for_groups(engine, id, group_deletion(state, &topic, &group)?),
            Op::ChangeGroup { topic, group, settings } => {
                propose_change(engine, id, group_change(state, &topic, &group, &settings)?)?;
            }
            Op::SetPaused { topic, group, is_paused } => {
                propose_change(engine, id, pause_change(state, &topic, &group, is_paused)?)?;
            }
            Op::PauseFor { topic, group, duration_ms } => {
                propose_change(engine, id, timed_pause(state, &topic, group, duration_ms)?)?;
            }
            Op::DeadLetters(selection) => self.redrives.begin_run(&mut engine.base, id, &selection),
            Op::RetryJob { job, dead_letter, rewind } => self.settle_dead(id, job, (dead_letter, Redrive), rewind)?,
            Op::PurgeJob { job, dead_letter } => self.settle_dead(id, job, (dead_letter, Purge), None)?,
            Op::Job(change) => propose_change(engine, id, job_change(base, change)?)?,
            Op::Signal { job, detail } => signal(engine, id, &job, detail)?,
            Op::CloseCancel(job) => propose_change(engine, id, cancels::close(state, &job)?)?,

            Op::ChangeTopic { topic, settings } => propose_change(engine, id, topic_change(state, &topic, &settings)?)?,
            Op::DeleteTopic { name } => propose_change(engine, id, topic_deletion(name))?,
            Op::ChangeDefaults { values } => propose_change(engine, id, defaults_change(&values)?)?,
            Op::Catalog(change) => self.change_catalog(id, change)?,
            Op::Heartbeat(_, heartbeat) => declarations::heartbeat(engine, &mut self.consumers, id, &heartbeat)?,
            Op::Declare(request) => declarations::declare(engine, &self.consumers, id, &request)?,

            Op::Transfer { to } | Op::TransferShard { to, .. } => self.cluster.begin_transfer(engine, now, id, to),
            Op::Readmit { node } => self.cluster.begin_readmission(engine, now, id, node),
            Op::Nodes(change) => self.cluster.change_nodes(engine, id, &change),

            Op::ShardBackup(shard, _) if shard != base.config.shard => {
                return Err(failure(&PlacementError::UnknownShard(shard).into()));
            }
            Op::ShardBackup(_, ShardBackup::Hold) => self.backups.hold(&mut engine.base, id),
            Op::BeginBackup | Op::ShardBackup(_, ShardBackup::Begin) => self.backups.begin(&mut engine.base, id),
            Op::Backup(backup, step) | Op::ShardBackup(_, ShardBackup::Use(backup, step)) => {
                self.backups.handle_operation(engine, &mut self.tasks.checkpoints, id, backup, step);
            }

            Op::AddShards(request) => self.cluster.add_shards(engine, id, &request)?,
            Op::MoveReplica { shard, from, to, shards } => {
                self.cluster.move_replica(engine, id, Seen(&shards), shard, from, to)
            }
            Op::RecoverShard { shard, node } => self.cluster.recover_shard(engine, id, shard, node),
            Op::StartPlan(request) => self.cluster.start_plan(engine, id, &request),
            Op::StopPlan => shards::plans::stop_plan(engine, id),
            Op::MoveTopic(request) => table::begin(engine, id, request),
            Op::CancelMove(canceled) => {
                shards::plans::stop_plan_of(engine, canceled);
                table::cancel(engine, id, canceled);
            }
            Op::Move(moving, step) => self.take_move_step(id, moving, step),
            Op::Placement(PlacementCommand::Follow(..)) if self.backups.is_holding(base) => {
                return Err(back_pressure("a backup is starting: retry shortly"));
            }
            Op::Placement(PlacementCommand::Place(name, mut among)) => {
                prefer_with_space(base, &mut among);
                propose_change(engine, id, placement_change(PlacementCommand::Place(name, among))?)?;
            }
            Op::AbsentTargets { keys, after } => {
                self.forwarder.note_absent(keys, after);
                engine.base.reply(id, Ok(QueryResponse::Done));
            }
            Op::Placement(command) => propose_change(engine, id, placement_change(command)?)?,
        }
        Ok(())
    }

    fn settle_dead(
        &mut self,
        id: u64,
        job: JobAddress,
        change: (Seq, DeadLetterAction),
        rewind: Option<Rewind>,
    ) -> Result<(), Failure> {
        let base = &mut self.engine.base;
        Job::resolve(base.state(), &job)?;
        rewind.as_ref().map_or(Ok(()), |_| base.check_version(Rule::RetryFromStep.version()))?;

        self.redrives.begin_single(base, id, job, change, rewind);
        Ok(())
    }

    fn change_catalog(&mut self, id: u64, change: CatalogChange) -> Result<(), Failure> {
        if let CatalogChange::Queue { secret, operation } = &change
            && let Some(response) = self.answer_without_command(*secret, operation)?
        {
            self.engine.base.reply(id, Ok(response));
            return Ok(());
        }

        if let CatalogChange::Schedule { topic, name, change: ScheduleChange::Delete(_) } = &change {
            declarations::check_deletion(self.engine.base.state(), &self.consumers, *topic, name)?;
        }

        let change = catalog_change(&self.engine.base, change)?;
        propose_change(&mut self.engine, id, change)
    }

    /// Responds to a change whose command has been applied.
    pub(super) fn change_applied(&mut self, query: u64, change: Change, outcome: Outcome, position: Position) {
        let response = match (outcome, change) {
            (outcome, Change::MoveStep(id)) => target::step_applied(self.engine.base.state(), id, &outcome),
            (outcome, Change::TopicMove(canceled)) => table::applied(self.engine.base.state(), canceled, outcome),
            (Outcome::Refused(refusal), _) => Err(failure(&refusal)),
            (outcome, Change::Job(change)) => {
                let requester = Requester { query_id: query, position, freshness: Freshness::Confirmed };
                return self.admin.job_changed(&mut self.engine, &self.consumers, requester, change, &outcome);
            }
            (Outcome::TopicDeleted { topic: None }, Change::Delete { name }) => Err(unknown_topic(&name)),
            (Outcome::TopicDeclared { topic, .. }, Change::Create) => describe_topic(&self.engine.base, topic)
                .map_err(|gone| unknown(gone.code, "the topic was created, and another request deleted it at once")),
            (outcome, Change::CreateGroup { settings }) => {
                self.admin.group_created(&self.engine, &self.consumers, &outcome, settings)
            }
            (Outcome::Exchange { existed }, _) => Ok(QueryResponse::ExchangeChanged { existed }),
            (Outcome::Repositioned { dropped, .. }, _) => {
                Ok(QueryResponse::Repositioned(Repositioned { dropped, ..Repositioned::default() }))
            }
            (_, Change::Delete { .. } | Change::Create | Change::Other) => Ok(QueryResponse::Done),
            (_, Change::Declare { notices }) => Ok(Declared { has_changed: true, notices }.into()),
            (_, Change::Defaults) => Ok(QueryResponse::Defaults(defaults::view(self.engine.base.state()))),
            (_, Change::Nodes) => Ok(QueryResponse::Nodes(self.cluster.cluster_view(&self.engine.base))),
            (_, Change::Plan) => Ok(QueryResponse::Plan(plans::remaining(self.engine.base.state().placement.plan()))),
            (_, Change::Shards { count }) => Ok(QueryResponse::Shards(shards::newest(&self.engine.base, count))),
            (outcome, Change::Schedule { topic, name }) => {
                self.publisher.schedule_set(&self.engine.base, &topic, &name, &outcome)
            }
            (_, Change::Touch { topic }) => queue_status(self.engine.base.state(), topic),
            (_, Change::Topic { topic }) => describe_topic(&self.engine.base, topic),
            (Outcome::GroupDeclared { group, .. }, Change::Pause) | (_, Change::Group { group }) => {
                self.admin.describe_group(&self.engine, &self.consumers, group)
            }
            (_, Change::NewQueue { topic }) => self.admin.describe_queue(&self.engine, &self.consumers, topic),
            (outcome, Change::Pause) => unreachable!("a pause ends in GroupDeclared or Refused, not {outcome:?}"),
        };
        self.engine.base.reply_at(query, position, response);
    }
}
