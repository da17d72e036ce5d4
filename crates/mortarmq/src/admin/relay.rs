//! The requests of the outbox relay.

use std::time::{Duration, Instant};

use mortarmq_admin_api::Identity;
use mortarmq_outbox::{Body, Broker, BrokerError};
use serde::Deserialize;
use ureq::SendBody;

use super::{Admin, JSON, Route, encoded, refusal_in};
use crate::errors::Failure;

#[derive(Deserialize)]
struct Accepted {
    accepted: usize,
}

impl Broker for Admin {
    fn check(&self) -> Result<(), BrokerError> {
        let identity = self.get::<Identity>(Route { path: &["v1", "whoami"], query: &[] });
        identity.map(drop).map_err(|failure| self.relay_error(&failure))
    }

    fn publish(&self, topic: &str, body: Body<'_>, deadline: Instant) -> Result<usize, BrokerError> {
        self.post_batch(topic, body, deadline).map_err(|failure| self.relay_error(&failure))
    }
}

impl Admin {
    fn post_batch(&self, topic: &str, mut body: Body<'_>, deadline: Instant) -> Result<usize, Failure> {
        let url = format!("{}/v1/topics/{}/produce/batch", self.base(), encoded(topic));
        let limit = deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        let request = self.prepared(self.agent.post(url), Route { path: &[], query: &[] }).content_type(JSON);
        let request = request.header("Content-Length", body.remaining_bytes());

        let response = request.config().timeout_global(Some(limit)).build().send(SendBody::from_reader(&mut body));
        let response = self.read_text(response.map_err(|error| self.unreachable(&error))?)?;
        if let Some(refusal) = refusal_in(&response) {
            return Err(self.failure(refusal));
        }
        self.parse(response.body()).map(|Accepted { accepted }| accepted)
    }

    /// Also makes the next request look for a ready node, if this one may be at fault.
    fn relay_error(&self, failure: &Failure) -> BrokerError {
        let error =
            BrokerError { refusal: failure.code().filter(|_| !failure.is_unknown()), text: failure.cause().to_owned() };
        if error.is_outage() {
            self.choose_again();
        }
        error
    }
}
