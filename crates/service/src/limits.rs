//! Limits on the requests that one identity may have in flight on this node.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mortarmq_calls::Failure;
use mortarmq_wire::ErrorCode;

use crate::access::login::Caller;
use crate::queue::lock;

/// The limits on requests in flight. A batch counts as its number of messages, and 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Publishes in flight.
    pub produces_per_identity: u32,
    /// Receives in flight.
    pub consumes_per_identity: u32,
    /// The memory for the unanswered input of all connections.
    pub receive_budget_bytes: u64,
}

/// Counts toward an identity's limit until it is dropped.
#[derive(Debug)]
pub struct Permit(Option<(Counts, Identity, u32)>);

/// The requests of one kind that are in flight.
pub(crate) struct InFlight {
    kind: &'static str,
    limit: u32,
    counts: Counts,
}

type Counts = Arc<Mutex<HashMap<Identity, u32>>>;

/// A credential's name, or the client's address if no credentials are required.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Identity {
    Name(String),
    Address(IpAddr),
}

impl Identity {
    pub(crate) fn new(name: Option<&str>, address: IpAddr) -> Self {
        name.map_or(Self::Address(address), |name| Self::Name(name.to_owned()))
    }

    fn of(caller: &Caller) -> Self {
        Self::new(caller.rights.name(), caller.address)
    }
}

impl InFlight {
    pub(crate) fn new(kind: &'static str, limit: u32) -> Self {
        Self { kind, limit, counts: Counts::default() }
    }

    /// Counts a request for this many messages. One that exceeds the limit by itself takes all of it.
    pub(crate) fn admit(&self, caller: &Caller, messages: usize) -> Result<Permit, Failure> {
        let Self { kind, limit, counts } = self;
        if *limit == 0 {
            return Ok(Permit(None));
        }
        let weight = u32::try_from(messages).unwrap_or(u32::MAX).clamp(1, *limit);
        let identity = Identity::of(caller);
        let mut all = lock(counts);
        let count = all.entry(identity.clone()).or_default();
        if *count + weight > *limit {
            let text = format!("too many in-flight {kind} requests for this identity (limit {limit} per node)");
            return Err(Failure::new(ErrorCode::RateLimited, text));
        }
        *count += weight;
        Ok(Permit(Some((Arc::clone(counts), identity, weight))))
    }

    /// The total of a caller's permits.
    pub(crate) fn count(&self, caller: &Caller) -> usize {
        lock(&self.counts).get(&Identity::of(caller)).map_or(0, |count| *count as usize)
    }
}

impl Permit {
    /// Keeps the permit until `response` is dropped, so that a large response counts toward its caller's limit until it is written.
    #[must_use]
    pub fn attach_to(self, response: Vec<u8>) -> Bytes {
        Bytes::from_owner(Counted { response, _permit: self })
    }

    /// Counts the request as this many messages from now on, even beyond the limit.
    pub(crate) fn grow_to(&mut self, messages: usize) {
        let Some((counts, identity, weight)) = &mut self.0 else { return };
        let added = u32::try_from(messages).unwrap_or(0).saturating_sub(*weight);
        if added > 0 {
            *lock(counts).entry(identity.clone()).or_default() += added;
            *weight += added;
        }
    }
}

/// A response that holds its request's permit.
struct Counted {
    response: Vec<u8>,
    _permit: Permit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.response
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Some((counts, identity, weight)) = &self.0 else { return };
        let mut all = lock(counts);
        match all.get_mut(identity) {
            Some(count) if *count > *weight => *count -= weight,
            _ => drop(all.remove(identity)),
        }
    }
}
