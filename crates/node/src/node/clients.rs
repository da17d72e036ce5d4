//! The driver's inputs about client connections.

use mortarmq_calls::{Delivery, Request, StreamInput};
use mortarmq_types::ConnectionId;

use crate::api::address::Address;
use crate::api::config::Now;
use crate::node::Node;

impl Node {
    /// Handles an event of a client's connection, whose stream this node routes to the leader.
    pub fn handle_stream(&mut self, now: Now, connection: ConnectionId, input: StreamInput) {
        self.turn(now);
        if matches!(input, StreamInput::Open) || self.calls.router.has_stream(connection) {
            self.with_router(now, |router, view| router.handle_stream(view, connection, input));
        } else {
            self.serve_stream(now, Address::Client(connection), input);
        }
    }

    /// Registers a connection without a stream. It never breaks, and its requests are refused unless this node leads.
    pub fn handle_connected(&mut self, connection: ConnectionId) {
        self.engine.connections.open(Address::Client(connection));
    }

    /// Handles the requests of a connection, in arrival order.
    pub fn handle_requests(&mut self, now: Now, connection: ConnectionId, requests: Vec<Request>) {
        self.handle_stream(now, connection, StreamInput::Requests(requests));
    }

    /// A connection closed. Its members keep their leases until their sessions expire, and get unsent messages on resume.
    pub fn handle_disconnected(&mut self, now: Now, connection: ConnectionId) {
        self.handle_stream(now, connection, StreamInput::Close);
    }

    /// Reports that a connection has become congested, or has recovered. While it is congested its members get no
    /// leases and no reads, so a slow consumer costs little memory and does not affect others (failure rule 9).
    pub fn handle_congestion(&mut self, now: Now, connection: ConnectionId, is_congested: bool) {
        self.turn(now);
        if self.calls.router.has_stream(connection) {
            self.with_router(now, |router, view| router.handle_congestion(view, connection, is_congested));
        } else {
            self.consumers.set_congested(&mut self.engine, Address::Client(connection), is_congested);
        }
    }

    /// Reports messages that a closing connection did not accept. The driver then reports why it closes, through
    /// [`StreamInput::Evicted`] or [`StreamInput::Close`].
    pub fn handle_refused(&mut self, now: Now, connection: ConnectionId, subscription: u16, messages: &[Delivery]) {
        self.handle_stream(now, connection, StreamInput::refused(subscription, messages));
    }

    /// Serves an input of a stream that has reached this node.
    pub(super) fn serve_stream(&mut self, now: Now, address: Address, input: StreamInput) {
        let Self { engine, consumers, .. } = self;
        match input {
            StreamInput::Open => engine.connections.open(address),
            StreamInput::Requests(requests) => {
                for request in requests {
                    self.admit(now, address, request);
                }
            }
            StreamInput::Refused { subscription, unsent } if !engine.connections.is_evicted(address) => {
                engine.connections.keep_refused(address, subscription, unsent);
            }
            StreamInput::Unsent { subscription, unsent } | StreamInput::Refused { subscription, unsent } => {
                engine.release((address, subscription), &unsent);
            }
            StreamInput::NoMoreRequests => consumers.end_waits(address, now),
            StreamInput::Evicted => consumers.evict(engine, address),
            StreamInput::Close => consumers.disconnect(engine, address),
        }
    }
}
