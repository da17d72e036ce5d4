//! The first leader of a cluster writes its initial values to the catalog.

use mortarmq_shard::Command;

use crate::node::Node;
use crate::write::open_batch::WaiterKind;

impl Node {
    pub(super) fn add_defaults(&mut self) {
        if self.leader_state().proposer.is_forced() && self.shard.state().defaults.is_none() {
            self.add_command(&Command::SetDefaults(self.config.initial.clone()), WaiterKind::Nobody);
        }
    }
}
