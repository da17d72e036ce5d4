//! A stream carries one client's requests in order to one leader, and returns replies, deliveries and notices.

use serde::{Deserialize, Serialize};

use crate::{Request, Unsent};

/// An event of a client's connection.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub enum StreamInput {
    /// Starts a stream: first, and after each break. Requests may follow at once.
    Open,
    /// Requests, in arrival order.
    Requests(Vec<Request>),
    /// Deliveries missed their send deadline, and are released (failure rule 7).
    Unsent {
        /// Their subscription.
        subscription: u16,
        /// The deliveries.
        unsent: Vec<Unsent>,
    },
    /// A closing connection did not accept deliveries. They are released if it is evicted.
    Refused {
        /// Their subscription.
        subscription: u16,
        /// The deliveries.
        unsent: Vec<Unsent>,
    },
    /// The connection closes after its replies, so its pulls stop waiting.
    NoMoreRequests,
    /// The connection closes for reading too slowly, so its unsent messages are released.
    Evicted,
    /// The connection has closed. Its members keep their leases until their sessions expire.
    Close,
}
