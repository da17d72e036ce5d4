//! The client's methods and publishes that wait for their turn.

use std::collections::VecDeque;

use amq_protocol::protocol::{AMQPClass, basic, exchange, queue};
use amq_protocol::types::{AMQPValue, FieldTable};

use super::MethodId;
use super::consume::{Settle, Verdict};
use super::publish::{DirectRequest, Message};
use crate::Exception;

#[derive(Default)]
pub(super) struct Inbox {
    inputs: VecDeque<Input>,
    held_bytes: usize,
}

pub(super) enum Input {
    Publish(Message),
    DirectRequest(Box<DirectRequest>),
    Settle(Settle, MethodId),
    /// A method that waits until all earlier work is committed.
    Method(Box<AMQPClass>),
    Error(Exception, MethodId),
}

impl Inbox {
    pub(super) fn front(&self) -> Option<&Input> {
        self.inputs.front()
    }

    pub(super) const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(super) fn has_settle(&self) -> bool {
        self.inputs.iter().any(|input| matches!(input, Input::Settle(..)))
    }

    pub(super) fn push(&mut self, input: Input) {
        self.held_bytes += input.held_bytes();
        self.inputs.push_back(input);
    }

    pub(super) fn put_back(&mut self, input: Input) {
        self.held_bytes += input.held_bytes();
        self.inputs.push_front(input);
    }

    pub(super) fn pop(&mut self) -> Option<Input> {
        let input = self.inputs.pop_front()?;
        self.held_bytes -= input.held_bytes();
        Some(input)
    }

    /// Moves settles ahead of the inputs that do not change their meaning.
    pub(super) fn expedite_settles(&mut self) {
        let inputs = self.inputs.make_contiguous();
        let end = inputs.iter().position(Input::affects_settles).unwrap_or(inputs.len());
        inputs[..end].sort_by_key(|input| !matches!(input, Input::Settle(..)));
    }

    pub(super) fn shrink(&mut self) {
        self.inputs.shrink_to_fit();
    }
}

impl Input {
    pub(super) fn method_id(&self) -> MethodId {
        match self {
            Self::Publish(_) | Self::DirectRequest(_) => MethodId::PUBLISH,
            Self::Settle(_, id) | Self::Error(_, id) => *id,
            Self::Method(method) => MethodId::of(method),
        }
    }

    fn affects_settles(&self) -> bool {
        match self {
            Self::Publish(_) | Self::DirectRequest(_) | Self::Settle(..) => false,
            Self::Method(method) => matches!(
                **method,
                AMQPClass::Tx(_) | AMQPClass::Basic(basic::AMQPMethod::Recover(_) | basic::AMQPMethod::RecoverAsync(_))
            ),
            Self::Error(..) => true,
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        match self {
            Self::Publish(message) => message.held_bytes(),
            Self::DirectRequest(request) => size_of::<Self>() + request.held_bytes(),
            Self::Settle(..) => size_of::<Self>(),
            Self::Method(method) => METHOD_BYTES + arguments(method).map_or(0, table_bytes),
            Self::Error(..) => METHOD_BYTES,
        }
    }
}

impl From<AMQPClass> for Input {
    fn from(method: AMQPClass) -> Self {
        let rejected = |requeue| if requeue { Verdict::Requeue } else { Verdict::DeadLetter };

        let settle = match &method {
            AMQPClass::Basic(basic::AMQPMethod::Ack(ack)) => {
                Settle { tag: ack.delivery_tag, is_multiple: ack.multiple, verdict: Verdict::Ack }
            }
            AMQPClass::Basic(basic::AMQPMethod::Nack(nack)) => {
                Settle { tag: nack.delivery_tag, is_multiple: nack.multiple, verdict: rejected(nack.requeue) }
            }
            AMQPClass::Basic(basic::AMQPMethod::Reject(reject)) => {
                Settle { tag: reject.delivery_tag, is_multiple: false, verdict: rejected(reject.requeue) }
            }
            _ => return Self::Method(Box::new(method)),
        };
        Self::Settle(settle, MethodId::of(&method))
    }
}

const fn arguments(method: &AMQPClass) -> Option<&FieldTable> {
    Some(match method {
        AMQPClass::Basic(basic::AMQPMethod::Consume(consume)) => &consume.arguments,
        AMQPClass::Exchange(exchange::AMQPMethod::Declare(declare)) => &declare.arguments,
        AMQPClass::Exchange(exchange::AMQPMethod::Bind(bind)) => &bind.arguments,
        AMQPClass::Exchange(exchange::AMQPMethod::Unbind(unbind)) => &unbind.arguments,
        AMQPClass::Queue(queue::AMQPMethod::Declare(declare)) => &declare.arguments,
        AMQPClass::Queue(queue::AMQPMethod::Bind(bind)) => &bind.arguments,
        AMQPClass::Queue(queue::AMQPMethod::Unbind(unbind)) => &unbind.arguments,
        _ => return None,
    })
}

/// Estimates the memory of a decoded table, which can be many times that of its frame. The decoder has limited the nesting.
fn table_bytes(table: &FieldTable) -> usize {
    let entries = table.inner().iter().map(|(name, value)| size_of::<String>() + name.len() + value_bytes(value));
    TABLE_BYTES + entries.sum::<usize>()
}

fn value_bytes(value: &AMQPValue) -> usize {
    let allocated = match value {
        AMQPValue::FieldTable(table) => table_bytes(table),
        AMQPValue::FieldArray(array) => array.as_slice().iter().map(value_bytes).sum(),
        AMQPValue::LongString(text) => text.len(),
        AMQPValue::ByteArray(bytes) => bytes.len(),
        _ => 0,
    };
    size_of::<AMQPValue>() + allocated
}

/// Allows for a method with three names of 255 bytes.
const METHOD_BYTES: usize = 1024;
/// The size of a table's first B-tree node.
const TABLE_BYTES: usize = 640;
