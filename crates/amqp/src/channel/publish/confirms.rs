//! Publisher confirms.

use amq_protocol::protocol::basic::{AMQPMethod, Ack, Nack};

use crate::channel::Frames;

/// Numbers the results of publishes, which arrive in order, and writes one ack for each run of them.
#[derive(Default)]
pub(super) struct Confirms {
    last_tag: u64,
    unwritten_acks: u64,
}

impl Confirms {
    pub(super) const fn ack(&mut self) {
        self.last_tag += 1;
        self.unwritten_acks += 1;
    }

    pub(super) fn nack(&mut self, frames: &mut Frames<'_>) {
        self.flush(frames);

        self.last_tag += 1;
        frames.basic(AMQPMethod::Nack(Nack { delivery_tag: self.last_tag, multiple: false, requeue: false }));
    }

    pub(super) fn flush(&mut self, frames: &mut Frames<'_>) {
        if self.unwritten_acks > 0 {
            frames.basic(AMQPMethod::Ack(Ack { delivery_tag: self.last_tag, multiple: self.unwritten_acks > 1 }));
            self.unwritten_acks = 0;
        }
    }
}
