//! The parts of commands that concern [parents](crate::parents), and their encoding.

use mortarmq_types::DeliveryId;

use super::ChangeJob;
use super::field::fields;
use crate::parents::{JobRun, Parent};

/// The step of a running job that the messages of a transaction are the children of.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize, serde::Serialize)]
pub struct StartStep {
    /// As in [`SavedValue`](crate::ledger::SavedValue). The numbers of one lease's starts ascend, so any other start is a repeat.
    pub number: u32,
    /// The name under which the children are saved.
    pub name: String,
    /// As in [`StartedChildren`](crate::ledger::StartedChildren).
    pub digest: String,
}

/// Ends the wait of a parent, because the leader has seen all its jobs end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wake {
    pub parent: Parent,
    /// The delivery that began the wait, so that the command ends no later wait or sleep.
    pub delivery: DeliveryId,
}

/// A cancel that the job's descendants are to follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CancelTree {
    pub change: ChangeJob,
    /// As in [`CancelTerms`](crate::parents::CancelTerms).
    pub caller: String,
}

fields!(CancelTree { change, caller });
fields!(StartStep { number, name, digest });
fields!(Wake { parent, delivery });
fields!(Parent { group, partition, seq });
fields!(JobRun { topic, partition, first_seq, count });
