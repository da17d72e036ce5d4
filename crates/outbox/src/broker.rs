//! What the relay needs of a broker, and what a failed request says about its cause.

use std::time::{Duration, Instant};

use mortarmq_wire::{ErrorCode, Subcode};

use crate::body::Body;

/// The HTTP API of a broker.
pub trait Broker {
    /// Checks that the broker responds and accepts the credentials.
    ///
    /// # Errors
    /// The broker's error, or the reason why it did not respond by the deadline.
    fn check(&self, deadline: Instant) -> Result<(), BrokerError>;

    /// Posts a batch, and returns the number of messages that the broker has confirmed.
    ///
    /// # Errors
    /// As [`Self::check`].
    fn publish(&self, topic: &str, body: Body<'_>, deadline: Instant) -> Result<usize, BrokerError>;
}

/// A request that the broker has not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct BrokerError {
    /// `None` if there is no response, or it is not from a broker.
    pub code: Option<ErrorCode>,
    /// The exact cause, if the broker gave one.
    pub subcode: Option<Subcode>,
    /// The error message.
    pub text: String,
}

/// The cause of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Row,
    /// The topic may have space for fewer rows.
    Capacity,
    /// The topic is moving, or the broker is overloaded.
    Busy,
    /// The topic is missing or forbidden, which an operator must fix.
    Topic,
    /// The node cannot serve, or the topic's shard is down.
    Node,
    /// A timeout, a lost connection or a proxy's response, which anything may have caused.
    Unknown,
}

impl BrokerError {
    /// Whether another node may give another response.
    #[must_use]
    pub fn may_be_of_node(&self) -> bool {
        matches!(self.fault(), Fault::Node | Fault::Unknown)
    }

    pub(crate) fn fault(&self) -> Fault {
        // Both limits leave space for other rows.
        if matches!(self.subcode, Some(Subcode::DelayLimit | Subcode::ExceedsMaxReadyBytes)) {
            return Fault::Row;
        }

        match self.code {
            None | Some(ErrorCode::Internal) => Fault::Unknown,
            Some(
                ErrorCode::MalformedPayload | ErrorCode::TooLarge | ErrorCode::SchemaRefused | ErrorCode::JobConflict,
            ) => Fault::Row,
            Some(ErrorCode::QueueFull | ErrorCode::QuotaExceeded) => Fault::Capacity,
            Some(ErrorCode::Backpressure | ErrorCode::UpgradeRequired) => Fault::Busy,
            Some(ErrorCode::NotAuthenticated | ErrorCode::AuthFailed | ErrorCode::DivergentCommitted) => Fault::Node,
            Some(other) if other.retry_helps() => Fault::Node,
            Some(_) => Fault::Topic,
        }
    }
}

/// Publishes messages, given as JSON, and accepts only the confirmation of all.
pub(crate) fn send(broker: &dyn Broker, topic: &str, messages: &[&str], deadline: Instant) -> Result<(), BrokerError> {
    // A relay that was frozen may have lost the lock, and another may have published these rows long ago.
    if Instant::now() >= deadline {
        return Err(BrokerError { code: None, subcode: None, text: "the round has run out of time".to_owned() });
    }

    let confirmed = broker.publish(topic, Body::new(messages), deadline)?;
    if confirmed != messages.len() {
        let text = format!("{confirmed} of {} messages were confirmed", messages.len());
        return Err(BrokerError { code: None, subcode: None, text });
    }
    Ok(())
}

/// Checks that requests for a topic reach the broker. The batch is empty, so a refusal is the normal response.
pub(crate) fn check_topic(broker: &dyn Broker, topic: &str) -> Result<(), BrokerError> {
    match send(broker, topic, &[], Instant::now() + CHECK_TIMEOUT) {
        Err(error) if error.fault() == Fault::Unknown => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The time for a request that carries no message.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::{Body, Broker, BrokerError, Fault, send};

    struct Confirming(fn() -> usize);

    impl Broker for Confirming {
        fn check(&self, _: Instant) -> Result<(), BrokerError> {
            Ok(())
        }

        fn publish(&self, _: &str, _: Body<'_>, _: Instant) -> Result<usize, BrokerError> {
            Ok(self.0())
        }
    }

    #[test]
    fn only_a_full_confirmation_counts() {
        let deadline = Instant::now() + Duration::from_secs(600);
        assert_eq!(send(&Confirming(|| 2), "t", &["1", "2"], deadline), Ok(()));
        assert_eq!(send(&Confirming(|| 1), "t", &["1", "2"], deadline).unwrap_err().fault(), Fault::Unknown);
    }

    #[test]
    fn p3_a_late_round_sends_nothing() {
        let late = send(&Confirming(|| panic!("the batch was sent")), "t", &["1"], Instant::now());
        assert_eq!(late.unwrap_err().fault(), Fault::Unknown);
    }
}
