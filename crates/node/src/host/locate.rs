//! Finds the shard of a request in the mirrored placement table.

use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Failure, Needs};
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::PlacementError;
use mortarmq_types::ShardId;

use super::mirrors::{Mirrors, Presence};

/// The shard of a request, or the reason why the request cannot be sent yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// The request can be sent.
    Found {
        shard: ShardId,
        /// The keys of the request that exist in no shard.
        absent: Vec<Key>,
    },
    /// The topic to create has no placement row yet. Holds the shard that it must use, if any.
    Unplaced(Option<ShardId>),
    /// The request names topics or exchanges in different shards, so some must move first.
    SpansShards(Vec<Key>),
    /// The mirror of the placement table may be too old to decide, and needs a sync.
    TableMayBeStale,
    /// A key is being created, moved or deleted, or no table has arrived yet. Holds the shard whose mirror must change first.
    AwaitingMirror(ShardId),
    Refused(Failure),
}

/// The location of one topic or exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyLocation {
    In(ShardId),
    /// The mirrors show no such topic or exchange.
    Absent,
    /// The key is being created, moved or deleted, so the mirror of this shard must change first.
    AwaitingMirror(ShardId),
}

/// Locates a request. `is_synced` is whether the table was brought up to date since the request arrived.
pub(super) fn locate(mirrors: &Mirrors, needs: &Needs, is_synced: bool) -> Location {
    if !mirrors.has_tables() {
        return Location::AwaitingMirror(ShardId::ZERO);
    }

    let table = mirrors.placement();
    if let Some(shard) = needs.shard
        && shard != ShardId::ZERO
        && !table.shards().contains_key(&shard)
    {
        if !is_synced {
            return Location::TableMayBeStale;
        }
        return Location::Refused(failure(&PlacementError::UnknownShard(shard).into()));
    }

    if !table.is_in_use() {
        return Location::Found { shard: ShardId::ZERO, absent: Vec::new() };
    }
    locate_keys(mirrors, needs, is_synced)
}

/// Locates one topic or exchange.
pub(super) fn locate_key(mirrors: &Mirrors, key: &Key) -> KeyLocation {
    let shard = mirrors.placement().shard_for(key);

    match mirrors.presence_of(key) {
        Some(Presence::AwaitingInstruction | Presence::Moving) => KeyLocation::AwaitingMirror(shard),
        Some(Presence::Gone) => KeyLocation::AwaitingMirror(ShardId::ZERO),
        Some(Presence::Unknown | Presence::Permitted | Presence::Live) => KeyLocation::In(shard),
        None => KeyLocation::Absent,
    }
}

fn locate_keys(mirrors: &Mirrors, needs: &Needs, is_synced: bool) -> Location {
    let mut placed_in = None;
    if let Some(key) = needs.new_topic.clone().map(Key::Name) {
        match locate_key(mirrors, &key) {
            KeyLocation::In(shard) if mirrors.presence_of(&key) == Some(Presence::Live) => {
                return Location::Found { shard, absent: Vec::new() };
            }
            KeyLocation::In(shard) => placed_in = Some(shard),
            KeyLocation::Absent => {}
            KeyLocation::AwaitingMirror(shard) => return Location::AwaitingMirror(shard),
        }
    }

    let alternates = needs.keys.iter().filter_map(|key| alternate_of(mirrors, key));
    let alternates: Vec<Key> = alternates.chain(users_as_alternate(mirrors, needs)).collect();
    let mut found = Vec::new();
    let mut absent = Vec::new();
    for key in needs.keys.iter().chain(&needs.related).chain(&alternates) {
        match locate_key(mirrors, key) {
            KeyLocation::In(shard) => found.push((key, shard)),
            KeyLocation::Absent if alternates.contains(key) && !needs.keys.contains(key) => {}
            KeyLocation::Absent => absent.push(key.clone()),
            KeyLocation::AwaitingMirror(shard) => return Location::AwaitingMirror(shard),
        }
    }

    let beside = found.first().map(|(_, shard)| *shard);
    if found.iter().any(|(_, shard)| Some(*shard) != beside) {
        let keys = found.into_iter().map(|(key, _)| key.clone()).collect();
        return if is_synced { Location::SpansShards(keys) } else { Location::TableMayBeStale };
    }

    // If nothing exists, shard 0 gets the request, and sends it back if its table has a key elsewhere.
    if !absent.is_empty() && !is_synced && (beside.is_some() || needs.new_topic.is_some()) {
        return Location::TableMayBeStale;
    }
    absent.retain(|key| needs.keys.contains(key));

    if needs.new_topic.is_none() {
        return Location::Found { shard: beside.or(needs.shard).unwrap_or_default(), absent };
    }
    let Some(shard) = placed_in else { return Location::Unplaced(beside) };

    // Another request has placed the name in a different shard, and will either use the permit or let it expire.
    if beside.is_some_and(|beside| beside != shard) {
        return Location::AwaitingMirror(shard);
    }
    Location::Found { shard, absent }
}

/// The alternate of an exchange. A new exchange starts in shard 0, even if its alternate is elsewhere, and no message may enter before
/// the two are in one shard.
fn alternate_of(mirrors: &Mirrors, key: &Key) -> Option<Key> {
    let Key::Exchange(name) = key else { return None };
    mirrors.catalog().exchanges.get(name)?.definition.settings.alternate.clone().map(Key::Exchange)
}

/// The exchanges whose alternate gets a binding. Their messages must reach its target as soon as the bind is confirmed.
fn users_as_alternate(mirrors: &Mirrors, needs: &Needs) -> Vec<Key> {
    let Some(bound) = needs.prepared_exchange.as_ref().filter(|_| needs.keys.len() > 1) else { return Vec::new() };
    let definitions = mirrors.catalog().exchanges.iter().map(|exchange| &exchange.definition);
    let users = definitions.filter(|definition| definition.settings.alternate.as_ref() == Some(bound));
    users.map(|definition| Key::Exchange(definition.name.clone())).collect()
}
