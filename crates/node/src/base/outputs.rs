//! The queue of a node's outputs.

use std::collections::VecDeque;

use crate::api::address::{Address, StreamOutput};
use crate::api::output::Output;

/// Outputs in the order in which the subsystems produced them.
#[derive(Debug, Default)]
pub(crate) struct Outputs(VecDeque<Outgoing>);

/// An output, with its recipient.
#[derive(Debug)]
pub(crate) enum Outgoing {
    Driver(Output),
    Addressed(Address, StreamOutput),
}

impl Outputs {
    pub(crate) fn push(&mut self, output: Output) {
        self.0.push_back(Outgoing::Driver(output));
    }

    pub(crate) fn send(&mut self, address: Address, output: StreamOutput) {
        self.0.push_back(Outgoing::Addressed(address, output));
    }

    pub(crate) fn pop(&mut self) -> Option<Outgoing> {
        self.0.pop_front()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
