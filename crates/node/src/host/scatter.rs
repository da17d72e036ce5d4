//! Scatter-gather queries, which go to several shards and merge their responses.
//!
//! The shards respond at different moments, so a topic that moves in between would be missing or repeated. A list therefore counts only
//! if no family was paused from before its first response until after its last.

use std::collections::BTreeMap;

use mortarmq_calls::{CallReply, Needs, Query};
use mortarmq_shard::family::Key;
use mortarmq_types::ShardId;

use super::locate::{KeyLocation, locate_key};
use super::mirrors::Mirrors;
use super::routers::Routers;
use super::{Purpose, merge};

/// A query about several shards.
#[derive(Debug)]
pub(super) struct ScatterQuery {
    query: Query,
    pub(super) coverage: Coverage,
    pub(super) parts: BTreeMap<ShardId, CallReply>,
    /// The mirror sync that the query waits for, either before it is sent or after all shards have responded.
    sync: Option<u64>,
    /// The number of decided moves when the query was sent; `None` if a move cannot distort the result.
    decided_moves: Option<u64>,
}

/// The shards that must respond to a [`ScatterQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Coverage {
    /// The query waits for a shard without a leader, and fails if any shard fails.
    All,
    /// The query leaves out the shards without a leader, and those that fail.
    Reachable,
}

/// A [`ScatterQuery`] cannot continue until the mirror or the leader of this shard changes.
pub(super) struct AwaitedShard(pub(super) ShardId);

/// The next step of a [`ScatterQuery`].
pub(super) enum ScatterStep {
    Send(BTreeMap<ShardId, Query>),
    Done(CallReply),
}

impl ScatterQuery {
    pub(super) fn new(query: Query, coverage: Coverage) -> Self {
        // The list of shards is how an operator finds those without a leader.
        let coverage = if query == Query::Shards { Coverage::Reachable } else { coverage };
        Self { query, coverage, parts: BTreeMap::new(), sync: None, decided_moves: None }
    }

    /// Returns the next step. None of the query's calls may be in flight.
    pub(super) fn advance(
        &mut self,
        mirrors: &mut Mirrors,
        routers: &Routers<Purpose>,
    ) -> Result<ScatterStep, AwaitedShard> {
        if !self.parts.is_empty() {
            if self.is_consistent(mirrors)? {
                let parts = std::mem::take(&mut self.parts);
                return Ok(ScatterStep::Done(merge::merge(&self.query, parts, mirrors.placement())));
            }
            self.parts.clear();
        }

        let keys = Needs::of_lookup(&self.query).keys;
        let mut queries =
            if keys.is_empty() { self.parts_for_all_shards(mirrors, routers)? } else { self.split(mirrors, keys)? };

        if self.coverage == Coverage::Reachable {
            queries.retain(|shard, _| routers.leader(*shard).is_some());
        } else if let Some(awaited) = queries.keys().copied().find(|shard| routers.leader(*shard).is_none()) {
            return Err(AwaitedShard(awaited));
        }
        if queries.is_empty() {
            return Err(AwaitedShard(ShardId::ZERO));
        }

        self.sync = None;
        Ok(ScatterStep::Send(queries))
    }

    fn parts_for_all_shards(
        &mut self,
        mirrors: &mut Mirrors,
        routers: &Routers<Purpose>,
    ) -> Result<BTreeMap<ShardId, Query>, AwaitedShard> {
        // A shard that the table does not show yet could have topics.
        let sync = *self.sync.get_or_insert_with(|| mirrors.begin_sync());
        let needs_table = self.coverage == Coverage::All || routers.leader(ShardId::ZERO).is_some();
        if !mirrors.require(ShardId::ZERO, sync) && needs_table {
            return Err(AwaitedShard(ShardId::ZERO));
        }

        let shards = mirrors.shards().filter(|shard| merge::concerns(&self.query, *shard, mirrors.placement()));
        let queries: BTreeMap<_, _> = shards.map(|shard| (shard, merge::part_of(&self.query))).collect();

        let is_whole = queries.keys().all(|shard| routers.leader(*shard).is_some());
        self.decided_moves =
            (is_whole && queries.len() > 1 && self.query != Query::Shards).then(|| decided_moves(mirrors));
        if self.decided_moves.is_some() && !mirrors.are_families_live() {
            Err(AwaitedShard(ShardId::ZERO))
        } else {
            Ok(queries)
        }
    }

    /// Divides a lookup among the shards of its names.
    fn split(&self, mirrors: &Mirrors, keys: Vec<Key>) -> Result<BTreeMap<ShardId, Query>, AwaitedShard> {
        let mut shares: BTreeMap<ShardId, Vec<String>> = BTreeMap::new();
        for key in keys {
            let shard = match locate_key(mirrors, &key) {
                KeyLocation::In(shard) => shard,
                KeyLocation::Absent => ShardId::ZERO,
                KeyLocation::AwaitingMirror(shard) => return Err(AwaitedShard(shard)),
            };
            if let Key::Name(name) | Key::Exchange(name) = key {
                shares.entry(shard).or_default().push(name);
            }
        }

        Ok(shares.into_iter().map(|(shard, names)| (shard, self.lookup_of(names))).collect())
    }

    /// The same lookup, limited to some of its names.
    fn lookup_of(&self, names: Vec<String>) -> Query {
        if matches!(self.query, Query::Exchanges { .. }) {
            Query::Exchanges { names }
        } else {
            Query::Metadata { names }
        }
    }

    /// Whether no move has come between the responses. A stale or partial result passes, because it makes no such guarantee.
    fn is_consistent(&mut self, mirrors: &mut Mirrors) -> Result<bool, AwaitedShard> {
        if self.decided_moves.is_none() || self.parts.values().any(|part| part.is_stale || part.result.is_err()) {
            return Ok(true);
        }

        let sync = *self.sync.get_or_insert_with(|| mirrors.begin_sync());
        let awaited: Vec<_> = self.parts.keys().filter(|shard| !mirrors.require(**shard, sync)).collect();
        match awaited.first() {
            Some(shard) => Err(AwaitedShard(**shard)),
            None => Ok(mirrors.are_families_live() && self.decided_moves == Some(decided_moves(mirrors))),
        }
    }
}

fn decided_moves(mirrors: &Mirrors) -> u64 {
    let table = mirrors.placement();
    let begun = table.moves().last_key_value().map_or(0, |(id, _)| id.get());
    begun.wrapping_sub(table.undecided().count() as u64)
}
