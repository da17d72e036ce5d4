//! The requests of the outbox relay.

use std::time::{Duration, Instant};

use mortarmq_admin_api::Identity;
use mortarmq_outbox::{Body, Broker, BrokerError};
use mortarmq_wire::ErrorCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::http::{Response, StatusCode};
use ureq::{RequestBuilder, SendBody};

use super::{Admin, JSON, Route, encoded, refusal_in};

#[derive(Deserialize)]
struct Accepted {
    accepted: usize,
}

impl Broker for Admin {
    fn check(&self, deadline: Instant) -> Result<(), BrokerError> {
        let request = self.prepared(self.agent.get(format!("{}/v1/whoami", self.base())), NO_QUERY);
        self.read_for_relay::<Identity>(until(deadline, request).call()).map(drop)
    }

    fn publish(&self, topic: &str, mut body: Body<'_>, deadline: Instant) -> Result<usize, BrokerError> {
        let url = format!("{}/v1/topics/{}/produce/batch", self.base(), encoded(topic));
        let request = self.prepared(self.agent.post(url), NO_QUERY).content_type(JSON);
        let request = request.header("Content-Length", body.remaining_bytes());

        let response = until(deadline, request).send(SendBody::from_reader(&mut body));
        self.read_for_relay(response).map(|Accepted { accepted }| accepted)
    }
}

impl Admin {
    /// Also makes the next request go to another node, if this one may be at fault.
    fn read_for_relay<T: DeserializeOwned>(
        &self,
        response: Result<Response<ureq::Body>, ureq::Error>,
    ) -> Result<T, BrokerError> {
        let response = response.map_err(|error| self.unreachable(&error)).and_then(|response| self.read_text(response));
        // A proxy's limit on the size of a request is like the broker's own.
        let is_too_large = response.as_ref().is_ok_and(|response| response.status() == StatusCode::PAYLOAD_TOO_LARGE);
        let result = response.and_then(|response| match refusal_in(&response) {
            Some(refusal) => Err(self.failure(refusal)),
            None => self.parse(response.body()),
        });

        result.map_err(|failure| {
            let code = failure.code().or(is_too_large.then_some(ErrorCode::TooLarge));
            let error = BrokerError { code, subcode: failure.subcode(), text: failure.cause().to_owned() };
            if error.may_be_of_node() {
                self.choose_another();
            }
            error
        })
    }
}

fn until<B>(deadline: Instant, request: RequestBuilder<B>) -> RequestBuilder<B> {
    let limit = deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
    request.config().timeout_global(Some(limit)).build()
}

const NO_QUERY: Route<'_> = Route { path: &[], query: &[] };
