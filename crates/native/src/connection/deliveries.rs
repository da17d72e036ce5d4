//! Backlog of pipeline events that are not yet in the outbox, and the deliveries to release.

use std::collections::{BTreeMap, VecDeque};

use mortarmq_calls::{Delivery, Failure, Reply, Unsent};
use mortarmq_pipeline::PipelineEvent;
use mortarmq_shard::Notice;
use mortarmq_types::{MonotonicTime, Position};
use mortarmq_wire::ErrorCode;

use super::outbox::Outbox;
use crate::responses::{self, AfterResponse};
use crate::session::{Session, Stage};

/// Output that waits for space in the outbox. Usually at most one partially written event.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    steps: VecDeque<Step>,
    /// Deliveries to release now, by subscription.
    unsent: BTreeMap<u16, Vec<Unsent>>,
    /// The MSG frames of each subscription since the response to its last pull, less those that were withdrawn.
    written: BTreeMap<u16, u16>,
}

#[derive(Debug)]
enum Step {
    Replies(VecDeque<Reply>),
    /// The subscription, the ownership epoch and the messages.
    Deliveries(u16, u64, VecDeque<Delivery>),
    Notice(u16, Notice),
    PullEnded(u16, Position, Result<u16, Failure>),
    Ended(u16),
    Isolated,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// The size of the records that wait here.
    pub(super) fn record_bytes(&self) -> usize {
        let bytes = |step: &Step| match step {
            Step::Deliveries(.., messages) => messages.iter().map(|message| message.record.body().len()).sum(),
            Step::Replies(_) | Step::Notice(..) | Step::PullEnded(..) | Step::Ended(_) | Step::Isolated => 0,
        };
        self.steps.iter().map(bytes).sum()
    }

    /// Queues an event.
    pub(super) fn push(&mut self, event: PipelineEvent) {
        self.steps.push_back(match event {
            PipelineEvent::Replies(replies) => Step::Replies(replies.into()),
            PipelineEvent::Deliveries { subscription, ownership_epoch, messages } => {
                Step::Deliveries(subscription, ownership_epoch, messages.into())
            }
            PipelineEvent::Notice { subscription, notice } => Step::Notice(subscription, notice),
            PipelineEvent::PullEnded { subscription, position, result } => {
                Step::PullEnded(subscription, position, result)
            }
            PipelineEvent::Ended(subscription) | PipelineEvent::Deleted(subscription) => Step::Ended(subscription),
            PipelineEvent::Isolated => Step::Isolated,
        });
    }

    /// Whether the next output is the count of a pull, which is not final while the outbox can still withdraw messages.
    pub(super) fn waits_for(&self, outbox: &Outbox) -> bool {
        matches!(self.steps.front(), Some(Step::PullEnded(_, _, Ok(1..)))) && outbox.has_messages()
    }

    /// Writes as much of the oldest event as fits in the outbox.
    pub(super) fn write_some(&mut self, session: &mut Session, outbox: &mut Outbox) -> AfterResponse {
        let Some(step) = self.steps.front_mut() else { return AfterResponse::KeepOpen };
        match step {
            Step::Replies(replies) => {
                // Take one latency sample per batch, from the oldest request, which waited longest.
                if let (Some(read_at), Some(Reply { result: Ok(_), .. })) =
                    (session.outstanding.oldest(), replies.front())
                {
                    session.api.process.count_commit(read_at.elapsed());
                }
                while let Some(reply) = replies.pop_front() {
                    if responses::write_reply(session, reply, outbox.response_buffer()) == AfterResponse::Close {
                        return AfterResponse::Close;
                    }
                    if outbox.is_full() {
                        return AfterResponse::KeepOpen;
                    }
                }
            }
            Step::Notice(subscription, notice) => {
                responses::write_notice(session, *subscription, notice, outbox.response_buffer());
            }
            Step::Deliveries(subscription, ownership_epoch, messages) => {
                let now = session.api.queue.now();
                while let Some(delivery) = messages.pop_front() {
                    if session.stage == Stage::Ending && !session.outstanding.has_pulls() {
                        // This connection can no longer settle it; the consumer receives it when it resumes. Deliveries for
                        // a pull are still sent, because the pull's response counts them.
                        continue;
                    }
                    if now >= delivery.send_before {
                        self.unsent.entry(*subscription).or_default().push(unsent(&delivery));
                    } else {
                        write_delivery(session, outbox, (*subscription, *ownership_epoch), &delivery, now);
                        let written = self.written.entry(*subscription).or_default();
                        *written = written.saturating_add(1);
                    }
                    if outbox.is_full() {
                        return AfterResponse::KeepOpen;
                    }
                }
            }
            Step::PullEnded(subscription, position, result) => {
                let result = counted(&mut self.written, *subscription, result.clone());
                responses::write_pull_end(session, *subscription, *position, &result, outbox.response_buffer());
            }
            // The protocol has no frame for it. Later requests get `UNKNOWN_MEMBER`.
            Step::Ended(subscription) => session.unlist(*subscription),
            Step::Isolated => {
                responses::write_isolated(outbox.response_buffer());
                session.stage = Stage::Ending;
                return AfterResponse::Close;
            }
        }
        self.steps.pop_front();
        AfterResponse::KeepOpen
    }

    /// Adds deliveries withdrawn from the outbox to those to release.
    pub(super) fn add_unsent(&mut self, taken: Vec<(u16, Unsent)>) {
        for (subscription, unsent) in taken {
            self.written.entry(subscription).and_modify(|written| *written = written.saturating_sub(1));
            self.unsent.entry(subscription).or_default().push(unsent);
        }
    }

    /// Drains the backlog when the connection ends: withdraws pending deliveries and writes pending responses.
    pub(super) fn end(&mut self, session: &mut Session, outbox: &mut Outbox) {
        for step in self.steps.drain(..) {
            match step {
                // The member gets its notices again when it resumes.
                Step::Notice(..) | Step::Ended(_) | Step::Isolated => {}
                Step::Deliveries(subscription, _, messages) => {
                    self.unsent.entry(subscription).or_default().extend(messages.iter().map(unsent));
                }
                Step::Replies(replies) => {
                    for reply in replies {
                        responses::write_reply(session, reply, outbox.response_buffer());
                    }
                }
                Step::PullEnded(subscription, position, result) => {
                    let result = counted(&mut self.written, subscription, result);
                    responses::write_pull_end(session, subscription, position, &result, outbox.response_buffer());
                }
            }
        }
    }

    /// Takes the deliveries to release to the node.
    pub(super) fn take_unsent(&mut self) -> BTreeMap<u16, Vec<Unsent>> {
        std::mem::take(&mut self.unsent)
    }
}

/// Limits the count of a pull to the messages that were written, and starts counting for the next pull.
fn counted(written: &mut BTreeMap<u16, u16>, subscription: u16, result: Result<u16, Failure>) -> Result<u16, Failure> {
    // This error rejects a second pull; the first is still open.
    if result.as_ref().is_err_and(|failure| failure.code == ErrorCode::MaxWaitingPulls) {
        return result;
    }
    let written = written.remove(&subscription).unwrap_or(0);
    result.map(|count| count.min(written))
}

fn write_delivery(
    session: &mut Session,
    outbox: &mut Outbox,
    (subscription, ownership_epoch): (u16, u64),
    delivery: &Delivery,
    now: MonotonicTime,
) {
    session.ack_latency.handle_sent(delivery.delivery_id, delivery.published_at);
    let handle = session.handles.handle_of(delivery.topic).expect("SUB referred to the topic by its handle");
    outbox.push_message(subscription, unsent(delivery), delivery.send_before, |out| {
        responses::write_message(handle, (subscription, ownership_epoch), delivery, now, out);
    });
}

/// Converts a delivery to the reference used to release it.
fn unsent(delivery: &Delivery) -> Unsent {
    Unsent { partition: delivery.partition, seq: delivery.seq, delivery_id: delivery.delivery_id }
}
