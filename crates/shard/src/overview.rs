//! The part of a shard's state that every node needs in order to check and route requests, and the changes between two versions.
//!
//! A node without a replica of the shard keeps a copy of it current by applying [`Changes`].

mod exchanges;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use mortarmq_types::{MoveId, ShardId};
use serde::{Deserialize, Serialize};

use self::exchanges::ExchangeChange;
use crate::catalog::{Catalog, Listing, StoredUser};
use crate::lineage::Lineage;
use crate::nodes::NodeTable;
use crate::placement::plan::Plan;
use crate::placement::{AppliedPlacement, ExchangeRow, MoveRow, Placement, ShardRow, TopicRow};
use crate::rule::Rule;
use crate::state::State;

/// One version of a shard's catalog and tables. It shares them with the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overview {
    /// The log index of the state that it was taken from; 0 if that is unknown.
    pub version: u64,
    /// Its topics, exchanges and users.
    pub catalog: Arc<Catalog>,
    /// Its node table.
    pub nodes: Arc<NodeTable>,
    /// Its placement table.
    pub placement: Arc<Placement>,
    /// The result of the placement instructions that the shard has applied.
    pub applied_placement: Arc<AppliedPlacement>,
    /// The apply version in force, if that is 4 or later. Earlier releases do not report theirs.
    pub apply_version: Option<u32>,
}

/// The difference between two versions of an [`Overview`]. In each list, `None` stands for a removal.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Changes {
    /// The earlier version; 0 for the empty overview.
    pub base: u64,
    /// The later version.
    pub version: u64,
    listings: Vec<(String, Option<Arc<Listing>>)>,
    users: Vec<(String, Option<Arc<StoredUser>>)>,
    exchanges: Vec<(String, Option<ExchangeChange>)>,
    rows: Vec<(String, Option<TopicRow>)>,
    exchange_rows: Vec<(String, Option<ExchangeRow>)>,
    moves: Option<BTreeMap<MoveId, MoveRow>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    plan: Option<Arc<Plan>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removed: Option<BTreeMap<ShardId, ShardRow>>,
    lineage: Option<Arc<Lineage>>,
    nodes: Option<Arc<NodeTable>>,
    shards: Option<BTreeMap<ShardId, ShardRow>>,
    #[serde(rename = "mandate")]
    applied_placement: Option<Arc<AppliedPlacement>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    apply_version: Option<u32>,
}

impl Overview {
    /// The overview of a state that has applied the log up to this index.
    #[must_use]
    pub fn of(state: &State, log_index: u64) -> Self {
        Self {
            version: log_index,
            catalog: Arc::clone(&state.catalog),
            nodes: Arc::clone(&state.nodes),
            placement: Arc::clone(&state.placement),
            applied_placement: Arc::clone(&state.applied_placement),
            apply_version: reported_version(state),
        }
    }

    /// Whether the state that it was taken from has not touched any of it since. This only compares pointers.
    #[must_use]
    pub fn is_current(&self, state: &State) -> bool {
        Arc::ptr_eq(&self.catalog, &state.catalog)
            && Arc::ptr_eq(&self.nodes, &state.nodes)
            && Arc::ptr_eq(&self.placement, &state.placement)
            && Arc::ptr_eq(&self.applied_placement, &state.applied_placement)
            && self.apply_version == reported_version(state)
    }

    /// The changes that lead from an earlier version to this one. Parts that the two share are skipped.
    #[must_use]
    pub fn changes_since(&self, old: &Self) -> Changes {
        Changes {
            base: old.version,
            version: self.version,
            listings: changed_entries(&old.catalog.topics, &self.catalog.topics),
            users: changed_entries(&old.catalog.users, &self.catalog.users),
            exchanges: exchanges::changes(&old.catalog.exchanges, &self.catalog.exchanges),
            rows: changed_entries(&old.placement.topics, &self.placement.topics),
            exchange_rows: changed_entries(&old.placement.exchanges, &self.placement.exchanges),
            moves: if_changed(&old.placement.moves, &self.placement.moves),
            plan: if_changed(&old.placement.plan, &self.placement.plan),
            removed: if_changed(&old.placement.removed, &self.placement.removed),
            lineage: if_changed(&old.catalog.lineage, &self.catalog.lineage),
            nodes: if_changed(&old.nodes, &self.nodes),
            shards: if_changed(&old.placement.shards, &self.placement.shards),
            applied_placement: if_changed(&old.applied_placement, &self.applied_placement),
            apply_version: self.apply_version,
        }
    }

    /// Applies changes that are newer than this version, and are based on it or on nothing. Returns whether it did.
    pub fn apply(&mut self, changes: Changes) -> bool {
        if changes.version <= self.version || ![0, self.version].contains(&changes.base) {
            return false;
        }
        if changes.base == 0 {
            *self = Self::default();
        }

        let catalog = Arc::make_mut(&mut self.catalog);
        for (name, listing) in changes.listings {
            catalog.set_listing(name, listing);
        }
        for (name, user) in changes.users {
            catalog.set_user(name, user.map(Arc::unwrap_or_clone));
        }
        exchanges::apply(&mut catalog.exchanges, changes.exchanges);
        replace(&mut catalog.lineage, changes.lineage);

        let placement = Arc::make_mut(&mut self.placement);
        for (name, row) in changes.rows {
            match row {
                Some(row) => placement.insert(row),
                None => placement.remove(&name),
            }
        }
        for (name, row) in changes.exchange_rows {
            match row {
                Some(row) => placement.exchanges.insert(name, row),
                None => placement.exchanges.remove(&name),
            };
        }
        replace(&mut placement.moves, changes.moves);
        replace(&mut placement.plan, changes.plan);
        replace(&mut placement.removed, changes.removed);
        replace(&mut placement.shards, changes.shards);

        replace(&mut self.nodes, changes.nodes);
        replace(&mut self.applied_placement, changes.applied_placement);
        self.apply_version = self.apply_version.max(changes.apply_version);
        self.version = changes.version;
        true
    }

    /// The part that a node saves for its next start: all but the listings and exchanges, which only their shard can serve.
    #[must_use]
    pub fn tables(&self) -> Self {
        let mut catalog = Catalog::default();
        catalog.lineage = Arc::clone(&self.catalog.lineage);
        catalog.users = self.catalog.users.clone();

        Self { catalog: Arc::new(catalog), ..self.clone() }
    }
}

impl Changes {
    /// The changes from a version to itself.
    #[must_use]
    pub fn none(version: u64) -> Self {
        Self { base: version, version, ..Self::default() }
    }

    /// The names of the topics whose listings or rows have changed.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let listed = self.listings.iter().map(|(name, _)| name);
        listed.chain(self.rows.iter().map(|(name, _)| name)).map(String::as_str)
    }

    /// Encodes them as MessagePack.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec_named(self).expect("the changes serialize")
    }

    /// Decodes the output of [`Self::encode`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        crate::message_pack::decode(bytes).ok()
    }
}

fn reported_version(state: &State) -> Option<u32> {
    state.has(Rule::OverviewReportsVersion).then_some(state.defaults().apply_version)
}

fn changed_entries<K: Ord + Clone, V: PartialEq + Clone>(
    old: &OrdMap<K, V>,
    new: &OrdMap<K, V>,
) -> Vec<(K, Option<V>)> {
    let entry = |item: DiffItem<'_, '_, K, V>| match item {
        DiffItem::Add(key, value) | DiffItem::Update { new: (key, value), .. } => (key.clone(), Some(value.clone())),
        DiffItem::Remove(key, _) => (key.clone(), None),
    };
    old.diff(new).map(entry).collect()
}

fn if_changed<T: PartialEq + Clone>(old: &T, new: &T) -> Option<T> {
    (old != new).then(|| new.clone())
}

fn replace<T>(value: &mut T, new: Option<T>) {
    if let Some(new) = new {
        *value = new;
    }
}
