//! This node's copy of each shard's overview, and the catalog that combines them.
//!
//! One call per shard waits at its leader for the next change. A **sync** makes another call, which returns at once.
//!
//! # Invariants
//! 1. The catalog lists a topic only under a row of the placement table, once that table is in use.
//! 2. Every row is either listed by its shard or in `unlisted`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mortarmq_calls::{Call, CallReply, CallResponse, Query, QueryResponse};
use mortarmq_shard::family::{Entity, Key};
use mortarmq_shard::names::dead_letter_name;
use mortarmq_shard::placement::{AppliedPlacement, MoveRow, TopicRow, key_of};
use mortarmq_shard::{Catalog, Listing, Overview, Placement};
use mortarmq_types::{Position, ShardId, TopicIncarnation};

use super::Purpose;
use super::routers::Routers;

/// The mirrors of all shards in the placement table.
#[derive(Debug)]
pub(super) struct Mirrors {
    shards: BTreeMap<ShardId, Mirror>,
    last_sync: u64,
    /// Whether a mirror may need a call.
    is_due: bool,
    catalog: Arc<Catalog>,
    /// The overview of shard 0 that the catalog is based on.
    merged: Overview,
    /// The keys of the topics that may have changed since the catalog was last updated.
    changed: BTreeSet<String>,
    /// The keys of the rows whose topics are not created yet, are moving, or are deleted.
    unlisted: BTreeSet<String>,
    /// Whether any overview has changed since the catalog was last updated.
    is_outdated: bool,
}

#[derive(Debug, Default)]
struct Mirror {
    overview: Overview,
    /// The position of the last reply that a quorum has confirmed.
    position: Position,
    /// The latest sync that needs this shard.
    wanted: u64,
    /// The latest sync that the overview is new enough for.
    synced: u64,
    /// The oldest reply to a refresh that the overview has yet to reach.
    awaited: Option<Refreshed>,
    is_watching: bool,
    is_refreshing: bool,
    /// Whether a call has failed since the last tick.
    is_paused: bool,
}

/// The version that a leader had after a sync began.
#[derive(Clone, Copy, Debug)]
struct Refreshed {
    sync: u64,
    version: u64,
    position: Position,
}

/// The state of a topic or exchange, as far as the mirror of its shard shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The shard was never reached.
    Unknown,
    /// The shard has yet to apply the instruction with the permit or the adoption.
    AwaitingInstruction,
    /// The shard has the permit, but not the topic.
    Permitted,
    Live,
    /// The shard has exported the family, or may have completed a move that this version of the table lacks.
    Moving,
    /// The topic was deleted or its permit revoked. This is final.
    Gone,
}

impl Mirrors {
    pub(super) fn new() -> Self {
        Self {
            shards: BTreeMap::from([(ShardId::ZERO, Mirror::default())]),
            last_sync: 0,
            is_due: true,
            catalog: Arc::default(),
            merged: Overview::default(),
            changed: BTreeSet::new(),
            unlisted: BTreeSet::new(),
            is_outdated: true,
        }
    }

    /// Starts from an overview of shard 0 that the node has from elsewhere, unless the mirror has a placement table already.
    pub(super) fn seed(&mut self, tables: Overview) {
        if !self.placement().is_in_use() && tables.version >= self.tables().version {
            self.shards.entry(ShardId::ZERO).or_default().overview = tables;
            self.update_catalog(|_| false);
        }
    }

    /// Discards the mirror of a shard other than 0. The caller has abandoned the mirror's calls.
    pub(super) fn forget(&mut self, shard: ShardId) {
        let dropped = self.shards.insert(shard, Mirror::default()).unwrap_or_default();
        self.changed.extend(dropped.overview.catalog.topics().map(|(name, _)| key_of(name)));
        self.is_due = true;
    }

    pub(super) const fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    pub(super) fn tables(&self) -> &Overview {
        &self.shards[&ShardId::ZERO].overview
    }

    pub(super) fn placement(&self) -> &Placement {
        &self.tables().placement
    }

    /// Whether this node has ever learned how many shards there are.
    pub(super) fn has_tables(&self) -> bool {
        self.tables().version > 0 || self.placement().is_in_use()
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.shards.keys().copied().filter(|shard| !self.placement().is_removed(*shard))
    }

    /// The result of the instructions that a shard of the table is known to have applied.
    pub(super) fn applied_placement(&self, shard: ShardId) -> &AppliedPlacement {
        &self.shards[&shard].overview.applied_placement
    }

    /// Whether a shard may get another permit. Creations that fail leave theirs unused for a while.
    pub(super) fn takes_permits(&self, shard: ShardId) -> bool {
        self.shards
            .get(&shard)
            .is_some_and(|mirror| mirror.overview.applied_placement.unused_permits() < UNUSED_PERMITS_MAX)
    }

    /// The position of shard 0 at the last sync.
    pub(super) fn position(&self) -> Position {
        self.shards[&ShardId::ZERO].position
    }

    /// The rows whose topics are not live.
    pub(super) fn unlisted(&self) -> impl Iterator<Item = &TopicRow> {
        self.unlisted.iter().filter_map(|key| self.placement().topic(key))
    }

    pub(super) fn presence(&self, row: &TopicRow) -> Presence {
        let is_listed = self.listing(row, &row.permit.name, row.permit.id).is_some();
        let mirror = self.shards.get(&row.shard);

        match mirror.and_then(|mirror| mirror.overview.applied_placement.permit(&row.permit.name)) {
            Some(permit) if permit.id == row.permit.id => Presence::Permitted,
            Some(_) | None => self.presence_in(row.shard, row.since, &Entity::Topic(row.permit.id), is_listed),
        }
    }

    /// The state of a topic or exchange; `None` if it does not exist.
    pub(super) fn presence_of(&self, key: &Key) -> Option<Presence> {
        let Key::Exchange(name) = key else { return Some(self.presence(self.placement().topic_by_key(key)?)) };
        let row = self.placement().exchange(name);
        let (shard, since) = row.map_or((ShardId::ZERO, 0), |row| (row.shard, row.since));

        let is_listed = self.shards.get(&shard).is_some_and(|it| it.overview.catalog.exchanges.get(name).is_some());
        match self.presence_in(shard, since, &Entity::Exchange(name.as_str().into()), is_listed) {
            // An exchange that returns to shard 0 has no row.
            Presence::Gone if row.is_none() => self.is_adopting(shard).then_some(Presence::AwaitingInstruction),
            presence => Some(presence),
        }
    }

    fn presence_in(&self, shard: ShardId, since: u64, entity: &Entity, is_listed: bool) -> Presence {
        let overview = self.shards.get(&shard).map(|mirror| &mirror.overview);
        let Some(Overview { applied_placement, .. }) = overview.filter(|overview| overview.version > 0) else {
            return Presence::Unknown;
        };

        if is_listed {
            Presence::Live
        } else if applied_placement.applied < since {
            Presence::AwaitingInstruction
        } else if self.is_ahead_of_table(shard)
            || applied_placement.exported.values().any(|family| family.0.contains(entity))
        {
            Presence::Moving
        } else {
            Presence::Gone
        }
    }

    /// Whether a shard is known to have applied the latest instruction of a move.
    pub(super) fn has_applied_move(&self, shard: ShardId, row: &MoveRow) -> bool {
        self.placement().is_removed(shard)
            || self
                .shards
                .get(&shard)
                .is_none_or(|mirror| row.instructions.get(&shard) <= Some(&mirror.overview.applied_placement.applied))
    }

    /// Whether every family is live, as far as the mirrors show.
    pub(super) fn are_families_live(&self) -> bool {
        self.shards().all(|shard| {
            self.applied_placement(shard).exported.is_empty()
                && !self.is_ahead_of_table(shard)
                && !self.is_adopting(shard)
        })
    }

    fn is_adopting(&self, shard: ShardId) -> bool {
        let mut moves = self.placement().moves().values();
        moves.any(|row| row.decision.is_some() && row.holder() == shard && !self.has_applied_move(shard, row))
    }

    fn is_ahead_of_table(&self, shard: ShardId) -> bool {
        self.placement()
            .shards()
            .get(&shard)
            .is_some_and(|row| row.issued() < self.applied_placement(shard).last_move_end)
    }

    /// Starts a sync, and returns its number.
    pub(super) const fn begin_sync(&mut self) -> u64 {
        self.last_sync += 1;
        self.last_sync
    }

    /// Whether the mirror of a shard has everything that was committed before a sync began. If not, the mirror will be refreshed. A
    /// removed shard counts as synced.
    pub(super) fn require(&mut self, shard: ShardId, sync: u64) -> bool {
        let mirror = self.shards.entry(shard).or_default();
        self.is_due |= mirror.wanted < sync;
        mirror.wanted = mirror.wanted.max(sync);
        mirror.synced >= sync || self.placement().is_removed(shard)
    }

    pub(super) fn tick(&mut self) {
        self.is_due = true;
        for mirror in self.shards.values_mut() {
            mirror.is_paused = false;
        }
    }

    /// Makes the calls that the mirrors need. Returns `false` if nothing has changed since the last check.
    pub(super) fn send_due(&mut self, routers: &mut Routers<Purpose>) -> bool {
        if !std::mem::take(&mut self.is_due) {
            return false;
        }

        let removed = self.merged.placement.removed();
        for (shard, mirror) in &mut self.shards {
            if mirror.is_paused || removed.contains_key(shard) {
                continue;
            }

            let since = mirror.overview.version;
            if !mirror.is_watching {
                mirror.is_watching = true;
                routers.call(*shard, Purpose::Watch, Call::Query(Query::Overview { since, waits: true }));
            }
            if mirror.wanted > mirror.synced && !mirror.is_refreshing {
                mirror.is_refreshing = true;
                let query = Query::Overview { since, waits: false };
                routers.call(*shard, Purpose::Refresh(self.last_sync), Call::Query(query));
            }
        }
        true
    }

    /// Handles the reply to a watch, or to the refresh for a sync. Returns whether the reply had an overview.
    pub(super) fn handle_changes(&mut self, shard: ShardId, sync: Option<u64>, reply: CallReply) -> bool {
        let mirror = self.shards.entry(shard).or_default();
        if sync.is_some() {
            mirror.is_refreshing = false;
        } else {
            mirror.is_watching = false;
        }
        self.is_due = true;

        let response = if let Ok(CallResponse::Query(response)) = reply.result { Some(*response) } else { None };
        let Some(QueryResponse::Overview(changes)) = response else {
            mirror.is_paused = true;
            return false;
        };

        // A complete overview replaces the mirror, and does not name what it lacks.
        if changes.base == 0 && changes.version > mirror.overview.version {
            let Overview { catalog, placement, .. } = &mirror.overview;
            let names = catalog.topics().map(|(name, _)| name).chain(placement.topics().map(|row| &row.permit.name));
            self.changed.extend(names.map(|name| key_of(name)));
        }
        self.changed.extend(changes.names().map(key_of));

        let refreshed = sync.map(|sync| Refreshed { sync, version: changes.version, position: reply.position });
        self.is_outdated |= mirror.overview.apply(*changes);
        mirror.is_paused = reply.is_stale;
        mirror.note_refreshes(refreshed.filter(|_| !reply.is_stale));
        true
    }

    /// Brings the catalog and the set of mirrors up to date with the overviews.
    pub(super) fn update_catalog(&mut self, has_leader: impl Fn(ShardId) -> bool) {
        let tables = self.tables().clone();
        let before = std::mem::replace(&mut self.merged, tables.clone());
        let mut keys = std::mem::take(&mut self.changed);
        if !tables.placement.is_in_use() {
            self.catalog = tables.catalog;
            return;
        }

        if !before.placement.is_in_use() {
            self.catalog = Arc::new(tables.catalog.with_topics_of(&Catalog::default()));
            keys.extend(tables.placement.topics().map(|row| key_of(&row.permit.name)));
        }
        for shard in tables.placement.shards().keys() {
            self.shards.entry(*shard).or_default();
        }

        if std::mem::take(&mut self.is_outdated) {
            self.combine_exchanges();
        }

        keys.append(&mut self.unlisted);
        for key in keys {
            let row = tables.placement.topic(&key);
            if let Some(old) =
                before.placement.topic(&key).filter(|old| Some(&old.permit) != row.map(|row| &row.permit))
            {
                self.set_listing(&old.permit.name, None);
                self.set_listing(&dead_letter_name(&old.permit.name), None);
            }
            if let Some(row) = row {
                self.list(key, row, has_leader(row.shard));
            }
        }
    }

    /// Checks both invariants. The catalog must be up to date with the overviews.
    pub(super) fn check(&self) {
        let table = self.placement();
        if !table.is_in_use() {
            return;
        }

        for (name, _) in self.catalog.topics() {
            assert!(table.topic(name).is_some(), "invariant 1: the catalog lists {name} without a row");
        }
        for row in table.topics() {
            let name = &row.permit.name;
            let is_listed = self.listing(row, name, row.permit.id).is_some();
            assert!(is_listed || self.unlisted.contains(&key_of(name)), "invariant 2: {row:?} is not tracked");
        }
    }

    /// Takes the users and exchanges of shard 0, and adds the exchanges of the others. An exchange that is moving keeps its last known
    /// state.
    fn combine_exchanges(&mut self) {
        let mut catalog = self.tables().catalog.with_topics_of(&self.catalog);

        if !self.are_families_live() {
            for name in self.catalog.exchanges.iter().map(|exchange| &exchange.definition.name) {
                if let Some(Presence::AwaitingInstruction | Presence::Moving) =
                    self.presence_of(&Key::Exchange(name.clone()))
                {
                    catalog.exchanges.share(&self.catalog.exchanges, name);
                }
            }
        }
        for (name, row) in self.placement().exchanges() {
            catalog.exchanges.share(&self.shards[&row.shard].overview.catalog.exchanges, name);
        }
        self.catalog = Arc::new(catalog);
    }

    /// Copies the listings of a row into the catalog.
    fn list(&mut self, key: String, row: &TopicRow, has_leader: bool) {
        let name = &row.permit.name;
        let presence = self.presence(row);

        // A shard that cannot be reached may have the topic. Requests must then fail for that reason, not find the topic missing.
        let may_exist = match presence {
            Presence::Unknown | Presence::Moving => true,
            Presence::AwaitingInstruction if self.is_adopting(row.shard) => true,
            Presence::AwaitingInstruction | Presence::Permitted => !has_leader,
            Presence::Live | Presence::Gone => false,
        };
        for (name, id) in [(name, row.permit.id), (&dead_letter_name(name), row.permit.dead_letters)] {
            let mut listing = self.listing(row, name, id);
            if listing.is_none() && may_exist {
                let last_known = self.catalog.topic(name).cloned();
                listing =
                    last_known.or_else(|| Some(Arc::new(Listing { id, is_placeholder: true, ..Listing::default() })));
            }
            self.set_listing(name, listing);
        }

        if presence != Presence::Live {
            self.unlisted.insert(key);
        }
    }

    fn listing(&self, row: &TopicRow, name: &str, id: TopicIncarnation) -> Option<Arc<Listing>> {
        self.shards.get(&row.shard)?.overview.catalog.topic(name).filter(|listing| listing.id == id).cloned()
    }

    fn set_listing(&mut self, name: &str, listing: Option<Arc<Listing>>) {
        if self.catalog.topic(name) != listing.as_ref() {
            Arc::make_mut(&mut self.catalog).set_listing(name.to_owned(), listing);
        }
    }
}

impl Mirror {
    /// Completes the syncs whose versions the overview has reached. A watch's reply can advance the overview first, so that the changes
    /// of a refresh no longer apply and its sync has to wait for the next watch.
    fn note_refreshes(&mut self, latest: Option<Refreshed>) {
        for refreshed in self.awaited.take().into_iter().chain(latest) {
            if refreshed.version <= self.overview.version {
                self.synced = refreshed.sync;
                self.position = refreshed.position;
                self.awaited = None;
            } else {
                self.awaited.get_or_insert(refreshed);
            }
        }
    }
}

const UNUSED_PERMITS_MAX: usize = 1024;
