//! The driver's inputs about client connections.

use mortarmq_calls::Delivery;
use mortarmq_types::ConnectionId;

use crate::api::address::Address;
use crate::api::config::Now;
use crate::api::request::{Request, Unsent};
use crate::node::Node;

impl Node {
    /// Registers a new client connection.
    pub fn handle_connected(&mut self, connection: ConnectionId) {
        self.engine.connections.open(Address::Client(connection));
    }

    /// Handles the requests of a connection, in arrival order.
    pub fn handle_requests(&mut self, now: Now, connection: ConnectionId, requests: Vec<Request>) {
        self.turn(now);
        for request in requests {
            self.admit(now, Address::Client(connection), request);
        }
    }

    /// A connection closed. Its members keep their leases until their sessions expire, and get unsent messages on resume.
    pub fn handle_disconnected(&mut self, now: Now, connection: ConnectionId) {
        self.turn(now);
        self.consumers.disconnect(&mut self.engine, Address::Client(connection));
    }

    /// A connection sends no more requests and closes after its responses. Its pulls stop waiting, because nobody may be left to
    /// receive later messages.
    pub fn handle_no_more_requests(&mut self, now: Now, connection: ConnectionId) {
        self.turn(now);
        self.consumers.end_waits(Address::Client(connection), now);
    }

    /// Reports that a connection has become congested, or has recovered. While it is congested its members get no
    /// leases and no reads, so a slow consumer costs little memory and does not affect others (failure rule 9).
    pub fn handle_congestion(&mut self, now: Now, connection: ConnectionId, is_congested: bool) {
        self.turn(now);
        self.consumers.set_congested(&mut self.engine, Address::Client(connection), is_congested);
    }

    /// Reports that a connection is being evicted for reading too slowly. It gets no more leases, and its unsent
    /// messages are released to other members immediately, because a resumed session would be just as slow.
    pub fn handle_evicted(&mut self, now: Now, connection: ConnectionId) {
        self.turn(now);
        self.consumers.evict(&mut self.engine, Address::Client(connection));
    }

    /// Reports messages that a closing connection did not accept. The driver then reports why it closes, through
    /// [`Node::handle_evicted`] or [`Node::handle_disconnected`].
    pub fn handle_refused(&mut self, now: Now, connection: ConnectionId, subscription: u16, messages: &[Delivery]) {
        self.turn(now);
        let address = Address::Client(connection);
        let Some((path, _)) = self.engine.connections.member(address, subscription) else { return };
        let unsent = |message: &Delivery| Unsent {
            partition: message.partition,
            seq: message.seq,
            delivery_id: message.delivery_id,
        };
        let unsent: Vec<Unsent> = messages.iter().map(unsent).collect();
        if self.engine.connections.is_evicted(address) {
            return self.engine.release_unsent(path, &unsent);
        }
        self.engine.connections.keep_refused(address, path, unsent);
    }

    /// Releases leases that a connection could not send. They do not count as attempts (failure rule 7).
    pub fn handle_unsent(&mut self, now: Now, connection: ConnectionId, subscription: u16, unsent: Vec<Unsent>) {
        self.turn(now);
        self.engine.release((Address::Client(connection), subscription), &unsent);
    }
}
