//! The targets of dead letters that this shard lacks. Only shard 0 can say that one does not exist, so a dead letter waits until the
//! controller has either brought its target here or reported it absent.

use std::collections::BTreeSet;

use mortarmq_calls::{Needs, entries_of};
use mortarmq_shard::command::Route;
use mortarmq_shard::family::Key;
use mortarmq_types::CommitIndex;

use crate::base::Base;

/// The controller's latest report.
#[derive(Debug, Default)]
pub(super) struct Absent {
    pub(super) keys: BTreeSet<Key>,
    /// The keys were in no shard at a moment after this command.
    pub(super) after: CommitIndex,
}

impl Absent {
    /// The keys to report to the controller if the dead letter of this command has to wait; none otherwise.
    pub(super) fn awaited_by(&self, base: &Base, route: &Route, stored_by: CommitIndex) -> Vec<Key> {
        let state = base.state();
        if !state.is_sharded() {
            return Vec::new();
        }

        let alternate =
            state.catalog.exchanges.get(route.exchange()).and_then(|it| it.definition.settings.alternate.clone());
        let mut keys = entries_of(route);
        keys.extend(alternate.map(Key::Exchange));
        keys.retain(|key| base.is_misplaced(&Needs::default().with(Some(key.clone())), &[]));

        if stored_by <= self.after && keys.iter().all(|key| self.keys.contains(key)) { Vec::new() } else { keys }
    }
}
