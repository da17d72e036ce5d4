//! Combines the responses of all shards to a query about all topics. Each row comes from one state, so it balances (P9).

use std::collections::BTreeMap;

use mortarmq_admin_api::{BalanceView, ShardView, ShardsView, StatsView, TopicMoveView};
use mortarmq_calls::refusal::not_leader;
use mortarmq_calls::{CallReply, CallResponse, Query, QueryResponse, ScheduleList, ScheduleStatus, TopicSelection};
use mortarmq_shard::Placement;
use mortarmq_shard::placement::Instruction;
use mortarmq_types::{NodeId, ShardId};

use crate::admin::summary;
use crate::api::views::plans;
use crate::api::views::shards::{topic_move, without_leader};

/// Whether a shard has anything to add to a query. A shard that is not open yet has no topics.
pub(super) fn concerns(query: &Query, shard: ShardId, table: &Placement) -> bool {
    *query == Query::Shards || table.shards().get(&shard).is_none_or(|row| row.is_open)
}

/// The query for each shard. Any shard may hold all rows up to the end of a page.
pub(super) fn part_of(query: &Query) -> Query {
    match query {
        Query::Summary(selection) => Query::Summary(TopicSelection {
            offset: 0,
            limit: selection.offset.saturating_add(selection.limit),
            ..selection.clone()
        }),
        other => other.clone(),
    }
}

/// Merges the replies of the shards. The result has the position of the lowest shard, and is stale if any reply is stale or missing.
pub(super) fn merge(query: &Query, parts: BTreeMap<ShardId, CallReply>, table: &Placement) -> CallReply {
    let is_stale = match query {
        // The list itself names the shards that have no leader.
        Query::Shards => !has_current_reply(&parts, ShardId::ZERO),
        Query::Metadata { .. } | Query::Exchanges { .. } => {
            !parts.keys().all(|shard| has_current_reply(&parts, *shard))
        }
        _ => {
            let required = table.shards().keys().filter(|shard| concerns(query, **shard, table));
            !parts.keys().chain(required).all(|shard| has_current_reply(&parts, *shard))
        }
    };

    let is_missing =
        |shard: &&ShardId| concerns(query, **shard, table) && parts.get(shard).is_none_or(|it| it.result.is_err());
    let missing_shards = table.shards().keys().filter(is_missing).map(|shard| shard.get()).collect();

    let mut merged: Option<CallReply> = None;
    for part in parts.into_values() {
        match (merged.as_mut().map(|merged| &mut merged.result), part.result) {
            (Some(Ok(CallResponse::Query(all))), Ok(CallResponse::Query(more))) => add(all, *more),
            (Some(Ok(_)), _) => {}
            (Some(Err(_)) | None, result) => merged = Some(CallReply { result, ..part }),
        }
    }

    let Some(mut merged) = merged else {
        return CallReply { position: Default::default(), is_stale, result: Err(not_leader(None)) };
    };
    if let Ok(CallResponse::Query(response)) = &mut merged.result {
        arrange(query, response, table, is_stale);
        if let QueryResponse::Topics(view) = &mut **response {
            view.missing_shards = missing_shards;
        }
    }
    CallReply { is_stale, ..merged }
}

fn has_current_reply(parts: &BTreeMap<ShardId, CallReply>, shard: ShardId) -> bool {
    parts.get(&shard).is_some_and(|part| part.result.is_ok() && !part.is_stale)
}

fn add_stats(all: &mut StatsView, more: StatsView) {
    all.quorum_state = all.quorum_state.max(more.quorum_state);
    all.stale |= more.stale;
    all.groups_expired += more.groups_expired;

    all.topics.extend(more.topics);
    all.links.extend(more.links);
    all.exchanges.extend(more.exchanges);
    all.shards.extend(more.shards);
}

fn add(all: &mut QueryResponse, more: QueryResponse) {
    match (all, more) {
        (QueryResponse::Stats(all), QueryResponse::Stats(more)) => add_stats(all, more),
        (QueryResponse::Balance(all), QueryResponse::Balance(more)) => add_balance(all, more),
        (QueryResponse::Summary(all), QueryResponse::Summary(more)) => summary::add(all, more),
        (QueryResponse::TaskFindings(all), QueryResponse::TaskFindings(more)) => {
            all.view.add(more.view);
            all.stalls.extend(more.stalls);
        }
        (QueryResponse::WaitingParents(all), QueryResponse::WaitingParents(more)) => all.extend(more),
        (QueryResponse::OpenCancels(all), QueryResponse::OpenCancels(more)) => all.extend(more),
        (QueryResponse::Tasks(all), QueryResponse::Tasks(more)) => all.add(more),
        (QueryResponse::Workers(all), QueryResponse::Workers(more)) => all.extend(more),
        (QueryResponse::Schedules(all), QueryResponse::Schedules(more)) => {
            all.schedules.extend(more.schedules);
            all.next = all.next.take().into_iter().chain(more.next).min();
        }
        (QueryResponse::Topics(all), QueryResponse::Topics(more)) => all.topics.extend(more.topics),
        (QueryResponse::Metadata(all), QueryResponse::Metadata(more)) => all.topics.extend(more.topics),
        (QueryResponse::Shards(all), QueryResponse::Shards(more)) => {
            all.shards.extend(more.shards);
            all.moves.extend(more.moves);
            all.down.extend(more.down);
        }
        (QueryResponse::Loads(all), QueryResponse::Loads(more)) => all.extend(more),
        (QueryResponse::Exchanges(all), QueryResponse::Exchanges(more)) => all.extend(more),
        _ => {}
    }
}

fn add_balance(all: &mut BalanceView, more: BalanceView) {
    all.paths.extend(more.paths);
    all.links.extend(more.links);
    all.exchanges.extend(more.exchanges);
    all.without_group.extend(more.without_group);
    all.shards.extend(more.shards);
}

/// Restores the order that one shard would give the rows, and cuts the page.
fn arrange(query: &Query, response: &mut QueryResponse, table: &Placement, is_stale: bool) {
    match (query, response) {
        (_, QueryResponse::Stats(view)) => {
            view.stale |= is_stale;
            view.topics.sort_by(|one, other| one.id.cmp(&other.id));
        }
        (Query::Summary(selection), QueryResponse::Summary(view)) => summary::cut_page(view, selection),
        (Query::Schedules(selection), QueryResponse::Schedules(list)) => cut_schedules(list, selection.limit),
        (_, QueryResponse::Topics(view)) => view.topics.sort_by(|one, other| one.id.cmp(&other.id)),
        (_, QueryResponse::Metadata(view)) => view.topics.sort_by_key(|topic| topic.topic),
        (_, QueryResponse::Exchanges(views)) => views.sort_by(|one, other| one.name.cmp(&other.name)),
        (_, QueryResponse::Shards(view)) => {
            complete_shards(view, table);
            complete_moves(view, table);
        }
        _ => {}
    }
}

/// Ends the page where the first shard's page ends, or at the limit.
fn cut_schedules(list: &mut ScheduleList, limit: usize) {
    list.schedules.sort_by_key(page_key);

    list.next = list.next.take().into_iter().chain(list.schedules.get(limit).map(page_key)).min();
    list.schedules.retain(|status| list.next.as_ref().is_none_or(|next| page_key(status) < *next));
}

/// The topic and the name of a schedule, by which pages are ordered.
fn page_key(status: &ScheduleStatus) -> (String, String) {
    (status.stored.topic.clone(), status.stored.name.clone())
}

/// Adds what only the table knows: whether each shard is open, its moving replicas, and the shards that did not answer.
fn complete_shards(view: &mut ShardsView, table: &Placement) {
    for (id, row) in table.shards() {
        let listed = without_leader(table, *id, row);
        match view.shards.iter_mut().find(|shard| shard.id == id.get()) {
            Some(shard) => {
                shard.open = listed.open;
                shard.joining = row.staying().map(NodeId::get).filter(|node| !shard.replicas.contains(node)).collect();
                shard.leaving = listed.leaving;

                let has_new_replica = row.instructions.iter().any(|it| matches!(it, Instruction::Replica(..)));
                shard.quorum_state = shard.quorum_state.max(has_new_replica.into());
            }
            None => {
                let down = listed.replicas.iter().copied().filter(|node| view.down.contains(node)).collect();
                view.shards.push(ShardView { down, ..listed });
            }
        }
    }

    // Every shard is to have at least as many replicas as shard 0.
    let wanted = view.shards.iter().find(|shard| shard.id == 0).map_or(0, |shard| shard.wanted_replicas);
    for shard in view.shards.iter_mut().filter(|shard| shard.leader_id.is_some()) {
        shard.want_replicas(wanted.into());
    }

    view.plan = plans::progress(table.plan());
    view.shards.retain(|shard| !table.is_removed(shard.id.into()));
    view.shards.sort_by_key(|shard| shard.id);
}

/// Lists the moves of the table, with the progress that their sources have reported.
fn complete_moves(view: &mut ShardsView, table: &Placement) {
    let mut reported: BTreeMap<u64, _> = view.moves.drain(..).map(|found| (found.id, found)).collect();

    for (id, row) in table.moves() {
        let listed = topic_move(table, *id, row);
        view.moves.push(match reported.remove(&listed.id) {
            Some(found) if row.decision.is_none() => TopicMoveView { from: listed.from, to: listed.to, ..found },
            Some(_) | None => listed,
        });
    }
}
