//! Finds the shard of a request in the mirrored placement table.

use mortarmq_calls::Failure;
use mortarmq_shard::placement::PlacementError;
use mortarmq_types::ShardId;

use super::mirrors::{Mirrors, Presence};
use crate::api::needs::{Needs, TopicKey};
use crate::api::refusal::failure;

/// Where a request belongs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// In this shard; `None` if its topic does not exist.
    Found(Option<ShardId>),
    /// Its new topic needs a row first: in this shard, or else in any.
    Unplaced(Option<ShardId>),
    /// The table may be too old to tell.
    Unsure,
    /// This shard or the table is about to change.
    Pending(ShardId),
    Refused(Failure),
}

/// Locates a request. `is_synced` is whether the table was brought up to date since the request arrived.
pub(super) fn locate(mirrors: &Mirrors, needs: &Needs, is_synced: bool) -> Location {
    let table = mirrors.placement();
    let is_unknown = |shard: &ShardId| *shard != ShardId::ZERO && !table.shards().contains_key(shard);
    match needs.shard.filter(is_unknown) {
        _ if !mirrors.has_tables() => return Location::Pending(ShardId::ZERO),
        Some(shard) if is_synced => return Location::Refused(failure(&PlacementError::UnknownShard(shard).into())),
        Some(_) => return Location::Unsure,
        None if !table.is_in_use() => return Location::Found(Some(ShardId::ZERO)),
        None => {}
    }

    let mut shard = needs.shard;
    for (index, key) in needs.topics.iter().enumerate() {
        let is_main = index == 0 && needs.new_topic.is_none();
        match (locate_topic(mirrors, key), key) {
            // Shard 0 sends such a request back if the name has a row by now.
            (Location::Found(None), TopicKey::Name(_)) if is_main && needs.shard.is_none() => {
                return Location::Found(None);
            }
            (Location::Found(None), _) if !is_synced => return Location::Unsure,
            (Location::Found(None), _) if is_main => return Location::Found(None),
            (Location::Found(None), _) => {}
            (Location::Found(found), _) if shard.is_none() || shard == found => shard = found,
            (Location::Found(_), _) if !is_synced => return Location::Unsure,
            (Location::Found(_), _) => return Location::Refused(failure(&PlacementError::Apart.into())),
            (other, _) => return other,
        }
    }

    match &needs.new_topic {
        Some(name) => locate_new_topic(mirrors, name, shard),
        None => Location::Found(shard),
    }
}

pub(super) fn locate_topic(mirrors: &Mirrors, key: &TopicKey) -> Location {
    let row = match key {
        TopicKey::Id(id) => return Location::Found(mirrors.placement().shard_of(*id)),
        TopicKey::Name(name) => mirrors.placement().topic(name),
    };

    match row.map(|row| (row.shard, mirrors.presence(row))) {
        Some((shard, Presence::Instructed)) => Location::Pending(shard),
        Some((_, Presence::Gone)) => Location::Pending(ShardId::ZERO),
        Some((shard, Presence::Unknown | Presence::Permitted | Presence::Live)) => Location::Found(Some(shard)),
        None => Location::Found(None),
    }
}

/// Locates the creation of a topic, which must start in the shard `beside`, if there is one.
fn locate_new_topic(mirrors: &Mirrors, name: &str, beside: Option<ShardId>) -> Location {
    let is_live = || mirrors.placement().topic(name).is_some_and(|row| mirrors.presence(row) == Presence::Live);

    match locate_topic(mirrors, &TopicKey::Name(name.to_owned())) {
        Location::Found(None) => Location::Unplaced(beside),
        // Another request has placed the name. It will either use the permit or let it expire.
        Location::Found(Some(shard)) if beside.is_some_and(|beside| beside != shard) && !is_live() => {
            Location::Pending(shard)
        }
        other => other,
    }
}
