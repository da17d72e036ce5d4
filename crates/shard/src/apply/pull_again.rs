//! Idempotent pulls: a pull that arrives twice, because its node resent it or another node forwarded it, gets those of its
//! original leases that are still live, and never new ones.

use crate::command::{Deliver, STEPS_MAX};
use crate::effect::{DeliverEffect, Effect};
use crate::outcome::Outcome;
use crate::state::State;
use mortarmq_delivery::Leased;
use mortarmq_types::{Partition, Position};

/// Reports again the leases that the command at `granted_at` granted: a repeated pull gets the same leases, never new
/// ones.
///
/// At most [`STEPS_MAX`] of the consumer's leases are examined, the highest first in each partition. The others are not
/// reported, and run until they end.
pub(super) fn apply(state: &State, deliver: &Deliver, granted_at: Position, effects: &mut Vec<Effect>) -> Outcome {
    let group = &state.groups[&deliver.group];
    let (mut steps, mut count) = (STEPS_MAX, 0);
    let first_effect = effects.len();
    for (number, partition) in group.partitions.made() {
        let mut leases = Vec::new();
        for (seq, entry) in partition.held_by(deliver.member).rev() {
            if steps == 0 {
                break;
            }
            steps -= 1;
            let Some(lease) = entry.lease().filter(|lease| partition.granted(lease).granted_at == granted_at) else {
                continue;
            };
            leases.push(Leased::new(seq, &entry, &lease, partition.source_of(seq)));
        }
        if leases.is_empty() {
            continue;
        }
        count += u32::try_from(leases.len()).expect("at most STEPS_MAX messages");
        leases.sort_unstable_by_key(|lease| lease.delivery_id);
        effects.push(Effect::Deliver(DeliverEffect {
            topic: group.topic,
            group: deliver.group,
            member: deliver.member,
            grant: deliver.grant,
            partition: Partition::from_index(number),
            commit_index: state.commit_index,
            granted_at,
            leases,
        }));
    }

    if state.topics[&group.topic].has_priorities() {
        effects[first_effect..].reverse();
    }
    Outcome::Delivered { count, too_large: None }
}
