//! Dispatch of admin operations, and of their outcomes.

use mortarmq_admin_api::Moved;
use mortarmq_calls::refusal::{back_pressure, failure, unknown, unknown_topic};
use mortarmq_calls::{AdminOperation, CatalogChange, QueryResponse, ShardBackup};
use mortarmq_shard::Outcome;
use mortarmq_shard::command::PlacementCommand;
use mortarmq_shard::placement::PlacementError;
use mortarmq_types::Position;

use crate::admin::changes::describe_topic;
use crate::admin::operations::propose_commands;
use crate::admin::queries::Requester;
use crate::api::config::Now;
use crate::api::views::queue::queue_status;
use crate::api::views::{defaults, plans};
use crate::base::Freshness;
use crate::cluster::shards;
use crate::moves::{table, target};
use crate::node::Node;
use crate::read::read_index::PendingQuery;
use crate::write::waiter::Change;

impl Node {
    /// Handles an admin operation. It is answered like a query and shares the sequence of query numbers.
    ///
    /// # Errors
    /// The response is a refusal, and nothing changes, if this node is not the leader or the target does not exist. It is
    /// `unknown` if the change was proposed and this node does not know the result (failure rule 6).
    pub fn handle_admin(&mut self, now: Now, id: u64, operation: AdminOperation) {
        self.turn(now);
        if let AdminOperation::Transfer { to } | AdminOperation::TransferShard { to, .. } = operation {
            return self.cluster.begin_transfer(&mut self.engine, now, id, to);
        }
        if let AdminOperation::Readmit { node } = operation {
            return self.cluster.begin_readmission(&mut self.engine, now, id, node);
        }
        if let AdminOperation::Backup(backup, step) = operation {
            return self.backups.handle_operation(&mut self.engine, &mut self.tasks.checkpoints, id, backup, step);
        }
        if let AdminOperation::ShardBackup(shard, ShardBackup::Use(backup, step)) = &operation
            && *shard == self.engine.base.config.shard
        {
            let checkpoints = &mut self.tasks.checkpoints;
            return self.backups.handle_operation(&mut self.engine, checkpoints, id, *backup, step.clone());
        }

        // Under version 1 a follower cannot pass these on, and the leader would only reject them.
        if matches!(operation, AdminOperation::Catalog(_))
            && self.engine.base.leader().is_some()
            && let Some(failure) = self.engine.base.refusal_for_version()
        {
            return self.engine.base.reply(id, Err(failure));
        }

        match self.engine.refusal_to_serve() {
            None => self.engine.reads.await_read_index(PendingQuery::Operation { query_id: id, operation }),
            Some(failure) => self.engine.base.reply(id, Err(failure)),
        }
    }

    /// Resolves an operation against the current state and proposes it.
    pub(super) fn propose_operation(&mut self, query_id: u64, operation: &AdminOperation) {
        match operation {
            _ if self.calls.served.is_query_misplaced(&self.engine.base, query_id) => {
                self.engine.base.reply(query_id, Ok(QueryResponse::Misrouted))
            }
            AdminOperation::Move(id, call) => self.take_move_step(query_id, *id, call.clone()),
            AdminOperation::StartPlan(request) => self.cluster.start_plan(&mut self.engine, query_id, request),
            AdminOperation::StopPlan => shards::plans::stop_plan(&mut self.engine, query_id),
            AdminOperation::MoveTopic(request) => table::begin(&mut self.engine, query_id, request.clone()),
            AdminOperation::CancelMove(id) => {
                shards::plans::stop_plan_of(&mut self.engine, *id);
                table::cancel(&mut self.engine, query_id, *id);
            }
            AdminOperation::SeekTime { topic, group, time } => {
                if let Err(failure) = self.admin.begin_seek(&mut self.engine, query_id, topic, group, *time) {
                    self.engine.base.reply(query_id, Err(failure));
                }
            }
            AdminOperation::DeadLetters(asked) => self.redrives.begin_run(&mut self.engine.base, query_id, asked),
            AdminOperation::Nodes(change) => self.cluster.change_nodes(&mut self.engine, query_id, change),
            AdminOperation::Catalog(CatalogChange::Queue { secret, operation: wanted })
                if let Some(result) = self.answer_without_command(*secret, wanted).transpose() =>
            {
                self.engine.base.reply(query_id, result);
            }
            AdminOperation::AddShards(request) => {
                if let Err(failure) = shards::add_shards(&mut self.engine, query_id, request) {
                    self.engine.base.reply(query_id, Err(failure));
                }
            }
            &AdminOperation::MoveReplica { shard, from, to } => {
                shards::move_replica(&mut self.engine, query_id, shard, from, to)
            }
            &AdminOperation::RecoverShard { shard, node } => {
                self.cluster.recover_shard(&mut self.engine, query_id, shard, node)
            }
            AdminOperation::ShardBackup(shard, _) if *shard != self.engine.base.config.shard => {
                self.engine.base.reply(query_id, Err(failure(&PlacementError::UnknownShard(*shard).into())));
            }
            AdminOperation::BeginBackup | AdminOperation::ShardBackup(_, ShardBackup::Begin) => {
                self.backups.begin(&mut self.engine.base, query_id)
            }
            AdminOperation::ShardBackup(_, ShardBackup::Hold) => self.backups.hold(&mut self.engine.base, query_id),
            AdminOperation::Placement(PlacementCommand::Follow(..)) if self.backups.is_holding(&self.engine.base) => {
                self.engine.base.reply(query_id, Err(back_pressure("a backup is starting: retry shortly")));
            }
            _ => propose_commands(&mut self.engine, query_id, operation),
        }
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
            (Outcome::Moved { dropped, .. }, _) => Ok(QueryResponse::Moved(Moved { dropped, ..Moved::default() })),
            (_, Change::Delete { .. } | Change::Create | Change::Other) => Ok(QueryResponse::Done),
            (_, Change::Defaults) => Ok(QueryResponse::Defaults(defaults::view(self.engine.base.state()))),
            (_, Change::Nodes) => Ok(QueryResponse::Nodes(self.cluster.cluster_view(&self.engine.base))),
            (_, Change::Plan) => Ok(QueryResponse::Plan(plans::remaining(self.engine.base.state().placement.plan()))),
            (_, Change::Shards { count }) => Ok(QueryResponse::Shards(shards::newest(&self.engine.base, count))),
            (outcome, Change::Schedule { topic, name }) => {
                self.publisher.schedule_set(&self.engine.base, &topic, &name, &outcome)
            }
            (_, Change::Touch { topic }) => queue_status(self.engine.base.state(), topic),
            (_, Change::Topic { topic }) => describe_topic(&self.engine.base, topic),
            (Outcome::GroupDeclared { path, .. }, Change::Pause) | (_, Change::Group { path }) => {
                self.admin.describe_group(&self.engine, &self.consumers, path)
            }
            (outcome, Change::Pause) => unreachable!("SetPaused ends in GroupDeclared or Refused, not {outcome:?}"),
        };
        self.engine.base.reply_at(query, position, response);
    }
}
