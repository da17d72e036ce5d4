//! The partition of a priority, on which the broker and its clients must agree.

use crate::Partition;

/// Why a message cannot have its priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PriorityError {
    /// The topic has no priorities.
    #[error("priority {priority} needs a topic that was created with max_priority")]
    Unsupported {
        /// The message's priority.
        priority: u8,
    },
    /// The message also names the partition of another priority.
    #[error("priority {priority} conflicts with partition {partition}: set only one of them")]
    Conflict {
        /// The message's priority.
        priority: u8,
        /// The partition that it names.
        partition: Partition,
    },
}

/// The partition that a message must name; `None` leaves the choice to the broker. A priority is capped at the topic's
/// `max_priority`. If that is 0, every partition has priority 0.
///
/// # Errors
/// If the priority would have no effect.
pub fn partition_for(
    max_priority: u8,
    priority: Option<u8>,
    partition: Option<Partition>,
) -> Result<Option<Partition>, PriorityError> {
    let Some(priority) = priority else { return Ok(partition) };
    if max_priority == 0 {
        return if priority == 0 { Ok(partition) } else { Err(PriorityError::Unsupported { priority }) };
    }

    let chosen = Partition::new(priority.min(max_priority).into());
    match partition {
        Some(partition) if partition != chosen => Err(PriorityError::Conflict { priority, partition }),
        Some(_) | None => Ok(Some(chosen)),
    }
}
