//! Runs the client's inputs in order, one method at a time.

use amq_protocol::protocol::{AMQPClass, access, basic, channel, confirm, exchange, queue, tx};
use amq_protocol::types::ShortString;

use super::consume::{NewConsumer, Pull};
use super::inbox::Input;
use super::{Channel, Frames, MethodId, Output, TopologyReply, TopologyRequest, Upstream};
use crate::Exception;

/// How the current method continues once the channel's work is committed.
pub(super) enum Step {
    Reply(AMQPClass),
    /// Its join is in flight.
    Consume {
        wants_reply: bool,
    },
    Cancel {
        subscription: u16,
        reply: AMQPClass,
    },
    /// It starts again.
    Get(basic::Get),
    Pull(Box<Pull>),
    Commit,
}

/// The purpose of the open [`TopologyRequest`].
pub(super) enum Lookup {
    Method { wants_reply: bool },
    Exchange(String),
    ReplyQueue(NewConsumer),
    Consume(String, NewConsumer),
    Get(basic::Get),
}

impl<U: Upstream> Channel<U> {
    /// Runs inputs until one has to wait.
    pub(super) fn run_inputs(&mut self, frames: &mut Frames<'_>) {
        // Acks can free the capacity that the publishes wait for.
        if self.publisher.is_retrying() && self.transaction.is_none() {
            self.inbox.expedite_settles();
        }

        self.write_cancels(frames);
        while self.is_running() && self.lookup.is_none() && self.can_continue(frames) {
            if let Some(step) = self.step.take() {
                self.run_step(step, frames);
                self.write_cancels(frames);
            } else if let Some(input) = self.inbox.pop() {
                self.method = input.method_id();
                self.method_bytes = input.held_bytes();
                if let Err(exception) = self.run_input(input, frames) {
                    self.fail(exception, self.method);
                }
            }
        }
    }

    /// Whether the client's earlier publishes and settles are committed.
    pub(super) fn is_committed(&self) -> bool {
        self.publisher.is_idle() && self.members.is_idle()
    }

    pub(super) fn request(&mut self, request: TopologyRequest, lookup: Lookup) {
        self.lookup = Some(lookup);
        self.outputs.push_back(Output::Topology(request));
    }

    pub(super) fn finish_lookup(&mut self, lookup: Lookup, reply: TopologyReply) -> Result<(), Exception> {
        match (lookup, reply) {
            (Lookup::Method { wants_reply }, TopologyReply::Method(reply)) => {
                if let AMQPClass::Queue(queue::AMQPMethod::DeclareOk(declared)) = &reply {
                    self.last_queue = declared.queue.clone();
                }
                self.step = wants_reply.then_some(Step::Reply(reply));
            }
            (Lookup::Exchange(name), TopologyReply::Exchange(found)) => self.exchanges.insert(self.now, name, found),
            (Lookup::ReplyQueue(new), TopologyReply::Method(AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok)))) => {
                self.find_queue(ok.queue.into(), new);
            }
            (Lookup::Consume(name, new), TopologyReply::Queue(found)) => self.join_consumer(name, new, found)?,
            (Lookup::Get(method), TopologyReply::Queue(found)) => self.join_getter(method, found)?,
            (_, reply) => unreachable!("{reply:?} is not the reply to the channel's request"),
        }
        Ok(())
    }

    /// Replaces an empty name with that of the last declared queue.
    pub(super) fn default_queue(&self, name: &mut ShortString) -> Result<(), Exception> {
        if name.is_empty() {
            name.clone_from(&self.last_queue);
        }
        if name.is_empty() { Err(Exception::not_found("no previously declared queue; name the queue")) } else { Ok(()) }
    }

    fn can_continue(&self, frames: &Frames<'_>) -> bool {
        match (&self.step, self.inbox.front()) {
            (None, None) => false,
            // A client that sends gets without reading must not fill the memory.
            (Some(Step::Pull(_)), _) if frames.writer.is_full() && !frames.is_muted => false,
            (None, Some(Input::Method(method)))
                if let AMQPClass::Basic(basic::AMQPMethod::Get(get)) = &**method
                    && self.members.can_join_acks(get.queue.as_str()) =>
            {
                self.publisher.is_idle()
            }
            (Some(_), _) | (None, Some(Input::Method(_))) => self.is_committed(),
            (None, Some(_)) => true,
        }
    }

    fn run_step(&mut self, step: Step, frames: &mut Frames<'_>) {
        match step {
            Step::Reply(reply) => frames.method(&reply),
            // A successful join ends this step, and a refused one the channel.
            Step::Consume { .. } => self.fail(Exception::not_found("the queue was deleted"), self.method),
            Step::Cancel { subscription, reply } => self.finish_cancel(subscription, reply, frames),
            Step::Get(method) => self.get(method),
            Step::Pull(pull) => self.finish_get(*pull, frames),
            Step::Commit => self.finish_commit(frames),
        }
    }

    fn run_input(&mut self, input: Input, frames: &mut Frames<'_>) -> Result<(), Exception> {
        match input {
            Input::Publish(message) => self.publish(message),
            Input::DirectRequest(request) => self.publish_request(&request),
            Input::Settle(settle, _) => match &mut self.transaction {
                Some(transaction) => transaction.add_items(self.deliveries.stage(settle)?),
                None => self.deliveries.settle(settle, &mut self.members),
            },
            Input::Method(method) => self.run_method(*method, frames),
            Input::Error(exception, _) => Err(exception),
        }
    }

    fn run_method(&mut self, method: AMQPClass, frames: &mut Frames<'_>) -> Result<(), Exception> {
        match method {
            AMQPClass::Basic(method) => self.run_basic(method),
            AMQPClass::Queue(method) => self.run_queue(method),
            AMQPClass::Exchange(method) => self.run_exchange(method),
            AMQPClass::Tx(tx::AMQPMethod::Select(_)) => self.select_transactions(frames),
            AMQPClass::Tx(tx::AMQPMethod::Commit(_)) => self.commit(),
            AMQPClass::Tx(tx::AMQPMethod::Rollback(_)) => self.roll_back(frames),
            AMQPClass::Confirm(confirm::AMQPMethod::Select(select)) => self.select_confirms(&select, frames),
            AMQPClass::Channel(channel::AMQPMethod::Flow(channel::Flow { active: false })) => {
                Err(Exception::not_implemented("channel.flow with active=false; use basic.qos or basic.cancel"))
            }
            AMQPClass::Channel(channel::AMQPMethod::Flow(channel::Flow { active })) => {
                frames.method(&AMQPClass::Channel(channel::AMQPMethod::FlowOk(channel::FlowOk { active })));
                Ok(())
            }
            // Clients that were written for AMQP 0-8 still ask for a ticket.
            AMQPClass::Access(access::AMQPMethod::Request(_)) => {
                frames.method(&AMQPClass::Access(access::AMQPMethod::RequestOk(access::RequestOk {})));
                Ok(())
            }
            _ => Err(unexpected(self.method)),
        }
    }

    fn run_basic(&mut self, method: basic::AMQPMethod) -> Result<(), Exception> {
        use basic::AMQPMethod as Method;

        match method {
            Method::Qos(qos) => self.set_qos(qos)?,
            Method::Consume(consume) => self.consume(consume)?,
            Method::Cancel(cancel) => self.cancel(cancel),
            Method::Get(mut get) => {
                self.default_queue(&mut get.queue)?;
                self.get(get);
            }
            Method::Recover(basic::Recover { requeue: true }) => {
                self.deliveries.requeue_unacked(&mut self.members);
                self.step = Some(Step::Reply(AMQPClass::Basic(Method::RecoverOk(basic::RecoverOk {}))));
            }
            Method::RecoverAsync(basic::RecoverAsync { requeue: true }) => {
                self.deliveries.requeue_unacked(&mut self.members);
            }
            Method::Recover(_) | Method::RecoverAsync(_) => {
                return Err(Exception::not_implemented("basic.recover with requeue=false; set requeue"));
            }
            // Some clients confirm the broker's `basic.cancel`.
            Method::CancelOk(_) => {}
            _ => return Err(unexpected(self.method)),
        }
        Ok(())
    }

    fn run_queue(&mut self, mut method: queue::AMQPMethod) -> Result<(), Exception> {
        use queue::{AMQPMethod as Method, Bind, Declare, Delete, Purge, Unbind};

        if let Method::Bind(Bind { queue, routing_key, .. }) | Method::Unbind(Unbind { queue, routing_key, .. }) =
            &mut method
            && queue.is_empty()
        {
            self.default_queue(routing_key)?;
        }

        let wants_reply = match &mut method {
            Method::Declare(Declare { passive: false, nowait, .. }) => !*nowait,
            Method::Declare(Declare { queue, nowait, .. })
            | Method::Bind(Bind { queue, nowait, .. })
            | Method::Purge(Purge { queue, nowait })
            | Method::Delete(Delete { queue, nowait, .. }) => {
                self.default_queue(queue)?;
                !*nowait
            }
            Method::Unbind(Unbind { queue, .. }) => {
                self.default_queue(queue)?;
                true
            }
            _ => return Err(unexpected(self.method)),
        };

        self.request(TopologyRequest::Queue(method), Lookup::Method { wants_reply });
        Ok(())
    }

    fn run_exchange(&mut self, method: exchange::AMQPMethod) -> Result<(), Exception> {
        let wants_reply = match &method {
            exchange::AMQPMethod::Declare(declare) => !declare.nowait,
            exchange::AMQPMethod::Bind(bind) => !bind.nowait,
            exchange::AMQPMethod::Unbind(unbind) => !unbind.nowait,
            exchange::AMQPMethod::Delete(delete) => {
                self.exchanges.remove(delete.exchange.as_str());
                !delete.nowait
            }
            _ => return Err(unexpected(self.method)),
        };

        self.request(TopologyRequest::Exchange(method), Lookup::Method { wants_reply });
        Ok(())
    }

    fn select_confirms(&mut self, select: &confirm::Select, frames: &mut Frames<'_>) -> Result<(), Exception> {
        if self.transaction.is_some() {
            return Err(Exception::precondition_failed("cannot switch from tx to confirm mode; use another channel"));
        }

        self.publisher.select_confirms();
        if !select.nowait {
            frames.method(&AMQPClass::Confirm(confirm::AMQPMethod::SelectOk(confirm::SelectOk {})));
        }
        Ok(())
    }
}

fn unexpected(MethodId { class, method }: MethodId) -> Exception {
    Exception::command_invalid(format_args!("a client cannot send method {method} of class {class} on an open channel"))
}
