//! Queues, exchanges and bindings: their methods as calls of the service, and their arguments as its settings.
//!
//! The conversions do no I/O, so that `topology import` can use them too.

mod arguments;
mod bindings;
mod declaration;
mod exchanges;
mod queues;
mod settings;

use std::sync::Arc;
use std::time::Duration;

use amq_protocol::protocol::{AMQPClass, exchange, queue};
use mortarmq_calls::Failure;
use mortarmq_service::{Caller, Queue};
use mortarmq_wire::ErrorCode;

pub use self::arguments::Arguments;
use self::bindings::Destination;
pub use self::bindings::header_match;
pub use self::declaration::Declaration;
pub use self::exchanges::{STANDARD_EXCHANGES, new_exchange, standard_exchange_type};
pub use self::settings::queue_settings;
use crate::Exception;
use crate::channel::{ChannelConfig, Retry, TopologyReply, TopologyRequest};

/// One connection's access to the queues and exchanges of its vhost.
pub(crate) struct Topology {
    pub(crate) queue: Arc<Queue>,
    pub(crate) caller: Caller,
    pub(crate) config: Arc<ChannelConfig>,
}

impl Topology {
    /// Carries out a request, across failovers.
    pub(crate) async fn run(self, request: TopologyRequest) -> Result<TopologyReply, Exception> {
        match request {
            TopologyRequest::Exchange(method) => self.run_exchange_method(method).await,
            TopologyRequest::Queue(method) => self.run_queue_method(method).await,
            TopologyRequest::FindQueue(name) => self.find_queue(&name).await.map(TopologyReply::Queue),
            TopologyRequest::FindExchange(name) => self.find_exchange(&name).await.map(TopologyReply::Exchange),
            TopologyRequest::ReplyQueue => self.reply_queue().map(TopologyReply::CreateExclusive),
        }
    }

    async fn run_exchange_method(&self, method: exchange::AMQPMethod) -> Result<TopologyReply, Exception> {
        use exchange::AMQPMethod as Method;

        let reply = match method {
            Method::Declare(declare) => {
                self.declare_exchange(&declare).await?;
                Method::DeclareOk(exchange::DeclareOk {})
            }
            Method::Delete(delete) => {
                self.delete_exchange(&delete).await?;
                Method::DeleteOk(exchange::DeleteOk {})
            }
            Method::Bind(exchange::Bind { source, destination, routing_key, arguments, .. }) => {
                let destination = Destination::Exchange(destination.as_str());
                self.bind(source.as_str(), destination, routing_key.as_str(), &arguments).await?;
                Method::BindOk(exchange::BindOk {})
            }
            Method::Unbind(exchange::Unbind { source, destination, routing_key, arguments, .. }) => {
                let destination = Destination::Exchange(destination.as_str());
                self.unbind(source.as_str(), destination, routing_key.as_str(), &arguments).await?;
                Method::UnbindOk(exchange::UnbindOk {})
            }
            _ => return Err(not_a_request()),
        };
        Ok(TopologyReply::Method(AMQPClass::Exchange(reply)))
    }

    async fn run_queue_method(&self, method: queue::AMQPMethod) -> Result<TopologyReply, Exception> {
        use queue::AMQPMethod as Method;

        let reply = match method {
            Method::Declare(declare) => return self.declare_queue(&declare).await,
            Method::Purge(purge) => Method::PurgeOk(self.purge_queue(purge.queue.as_str()).await?),
            Method::Delete(delete) => Method::DeleteOk(self.delete_queue(&delete).await?),
            Method::Bind(queue::Bind { exchange, queue, routing_key, arguments, .. }) => {
                let destination = Destination::Queue(queue.as_str());
                self.bind(exchange.as_str(), destination, routing_key.as_str(), &arguments).await?;
                Method::BindOk(queue::BindOk {})
            }
            Method::Unbind(queue::Unbind { exchange, queue, routing_key, arguments }) => {
                let destination = Destination::Queue(queue.as_str());
                self.unbind(exchange.as_str(), destination, routing_key.as_str(), &arguments).await?;
                Method::UnbindOk(queue::UnbindOk {})
            }
            _ => return Err(not_a_request()),
        };
        Ok(TopologyReply::Method(AMQPClass::Queue(reply)))
    }

    /// Repeats an idempotent call until a leader answers it, or its time is up.
    async fn retry<T, F: Future<Output = Result<T, Failure>>>(&self, call: impl Fn() -> F) -> Result<T, Failure> {
        let mut retry = Retry::new(self.queue.now());
        loop {
            match call().await {
                Err(failure) if retry.schedule(self.queue.now(), &failure, self.config.publish_timeout_ms) => {}
                result => return result,
            }
            tokio::time::sleep(Duration::from_millis(retry.due.since_ms(self.queue.now()))).await;
        }
    }

    /// As [`Self::retry`], but returns `None` if the call's queue or exchange does not exist.
    async fn if_present<T, F>(&self, call: impl Fn() -> F) -> Result<Option<T>, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        match self.retry(call).await {
            Err(Failure { code: ErrorCode::UnknownTopic | ErrorCode::UnknownExchange, .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    fn not_found(&self, kind: &str, name: &str) -> Exception {
        Exception::not_found(format_args!("no {}; declare it first", self.config.vhost.describe(kind, name)))
    }
}

fn not_a_request() -> Exception {
    Exception::command_invalid("only the broker may send this method")
}
