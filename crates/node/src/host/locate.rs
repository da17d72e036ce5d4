//! Finds the shard of a request in the mirrored placement table.

use mortarmq_calls::refusal::failure;
use mortarmq_calls::{Failure, Needs};
use mortarmq_shard::family::Key;
use mortarmq_shard::placement::PlacementError;
use mortarmq_types::ShardId;

use super::mirrors::{Mirrors, Presence};

/// Where a request belongs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// In this shard. These of its keys exist in none.
    Found(ShardId, Vec<Key>),
    /// Its new topic needs a row first: in this shard, or else in any.
    Unplaced(Option<ShardId>),
    /// These must be brought into one shard first.
    SpansShards(Vec<Key>),
    /// The table may be too old to tell.
    TableMayBeStale,
    /// This shard or the table is about to change.
    AwaitingMirror(ShardId),
    Refused(Failure),
}

/// Locates a request. `is_synced` is whether the table was brought up to date since the request arrived.
pub(super) fn locate(mirrors: &Mirrors, needs: &Needs, is_synced: bool) -> Location {
    let table = mirrors.placement();
    let is_unknown = |shard: &ShardId| *shard != ShardId::ZERO && !table.shards().contains_key(shard);
    match needs.shard.filter(is_unknown) {
        _ if !mirrors.has_tables() => Location::AwaitingMirror(ShardId::ZERO),
        Some(shard) if is_synced => Location::Refused(failure(&PlacementError::UnknownShard(shard).into())),
        Some(_) => Location::TableMayBeStale,
        None if !table.is_in_use() => Location::Found(ShardId::ZERO, Vec::new()),
        None => locate_keys(mirrors, needs, is_synced).unwrap_or_else(Location::AwaitingMirror),
    }
}

/// The shard of a topic or exchange; `None` if it does not exist. The error is a shard whose news is needed first.
pub(super) fn locate_key(mirrors: &Mirrors, key: &Key) -> Result<Option<ShardId>, ShardId> {
    let shard = mirrors.placement().shard_for(key);

    match mirrors.presence_of(key) {
        Some(Presence::AwaitingInstruction | Presence::Moving) => Err(shard),
        Some(Presence::Gone) => Err(ShardId::ZERO),
        Some(Presence::Unknown | Presence::Permitted | Presence::Live) => Ok(Some(shard)),
        None => Ok(None),
    }
}

fn locate_keys(mirrors: &Mirrors, needs: &Needs, is_synced: bool) -> Result<Location, ShardId> {
    let new_topic = needs.new_topic.clone().map(Key::Name);
    let placed = new_topic.as_ref().map(|key| locate_key(mirrors, key)).transpose()?;
    if let (Some(key), Some(Some(shard))) = (&new_topic, placed)
        && mirrors.presence_of(key) == Some(Presence::Live)
    {
        return Ok(Location::Found(shard, Vec::new()));
    }

    let alternates: Vec<Key> = needs.keys.iter().filter_map(|key| alternate_of(mirrors, key)).collect();
    let mut found = Vec::new();
    let mut absent = Vec::new();
    for key in needs.keys.iter().chain(&needs.related).chain(&alternates) {
        match locate_key(mirrors, key)? {
            None if alternates.contains(key) && !needs.keys.contains(key) => {}
            None => absent.push(key.clone()),
            Some(shard) => found.push((key, shard)),
        }
    }

    let beside = found.first().map(|(_, shard)| *shard);
    if found.iter().any(|(_, shard)| Some(*shard) != beside) {
        let keys = found.into_iter().map(|(key, _)| key.clone()).collect();
        return Ok(if is_synced { Location::SpansShards(keys) } else { Location::TableMayBeStale });
    }

    // If nothing exists, shard 0 gets the request, and sends it back if its table knows better.
    if !absent.is_empty() && !is_synced && (beside.is_some() || new_topic.is_some()) {
        return Ok(Location::TableMayBeStale);
    }
    absent.retain(|key| needs.keys.contains(key));

    match placed {
        None => Ok(Location::Found(beside.or(needs.shard).unwrap_or_default(), absent)),
        Some(None) => Ok(Location::Unplaced(beside.or(needs.shard))),
        // Another request has placed the name. It will either use the permit or let it expire.
        Some(Some(shard)) if beside.is_some_and(|beside| beside != shard) => Err(shard),
        Some(Some(shard)) => Ok(Location::Found(shard, absent)),
    }
}

/// A new exchange starts in shard 0, even if its alternate is elsewhere. No message may enter before the two are together.
fn alternate_of(mirrors: &Mirrors, key: &Key) -> Option<Key> {
    let Key::Exchange(name) = key else { return None };
    mirrors.catalog().exchanges.get(name)?.definition.settings.alternate.clone().map(Key::Exchange)
}
