//! `SetNodes`: replaces the node table, unless it has changed since the leader read it.

use crate::nodes::NodeTable;
use crate::outcome::{Outcome, Refusal};
use crate::state::State;
use std::sync::Arc;

pub(super) fn apply(state: &mut State, table: NodeTable) -> Outcome {
    if table.version != state.nodes.version {
        return Outcome::Refused(Refusal::NodeTableVersion);
    }
    state.nodes = Arc::new(NodeTable { version: state.commit_index.get(), ..table });
    Outcome::Changed
}
