//! Publishes the rows of one round, and finds those that the broker rejects.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use mortarmq_wire::ErrorCode;

use crate::body::Body;
use crate::row::Row;

/// The HTTP API of a broker.
pub trait Broker {
    /// Checks that the broker responds and accepts the credentials.
    ///
    /// # Errors
    /// The broker's error, or the reason why it did not respond.
    fn check(&self) -> Result<(), BrokerError>;

    /// Posts a batch, and returns the number of messages that the broker has confirmed.
    ///
    /// # Errors
    /// The broker's error, or the reason why it did not respond by the deadline.
    fn publish(&self, topic: &str, body: Body<'_>, deadline: Instant) -> Result<usize, BrokerError>;
}

/// A request that the broker has not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct BrokerError {
    /// The code of a refusal; `None` if the outcome is unknown, or the response is not from a broker.
    pub refusal: Option<ErrorCode>,
    /// The error message.
    pub text: String,
}

/// The result of publishing some rows. Those that it does not name stay as they are.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Published {
    /// The ids of the rows that the broker has stored.
    pub(crate) confirmed: Vec<i64>,
    pub(crate) invalid: Vec<InvalidRow>,
    /// The failure that kept the remaining rows from being published.
    pub(crate) error: Option<PublishError>,
}

/// A row that cannot be published as it is.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidRow {
    pub(crate) id: i64,
    pub(crate) error: String,
}

/// A failure that is not the fault of a row.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PublishError {
    /// The broker is down, or the outcome is unknown.
    Outage(String),
    /// The topic is full or moving.
    Busy(String),
    /// The topic is missing or forbidden, which an operator must fix. `id` is the first row that was refused.
    Unusable { id: i64, error: String },
}

/// Publishes rows in their order. A refused batch stores nothing, so its halves can be sent in turn.
///
/// # Source
/// P8: no row is sent after an invalid row of its key.
pub(crate) fn publish(broker: &dyn Broker, topic: &str, rows: &[Row], start: Instant) -> Published {
    let mut published = Published::default();
    let mut blocked_keys = HashSet::new();
    let mut parts = vec![rows];

    while let Some(part) = parts.pop() {
        if published.has_progress() && start.elapsed() > SEARCH_TIME {
            break;
        }
        let sendable: Vec<&Row> = part.iter().filter(|row| !blocked_keys.contains(&row.key)).collect();
        let Some(&first) = sendable.first() else { continue };
        let Err(error) = send(broker, topic, &sendable, start + BROKER_TIMEOUT) else {
            published.confirmed.extend(sendable.iter().map(|row| row.id));
            continue;
        };

        let fault = error.refusal.map_or(Fault::Broker, Fault::of);
        if matches!(fault, Fault::Row | Fault::Capacity) && sendable.len() > 1 {
            let (earlier, later) = part.split_at(part.len() / 2);
            parts.extend([later, earlier]);
            continue;
        }

        let error = error.text.strip_prefix("message 0: ").unwrap_or(&error.text).to_owned();
        published.error = Some(match fault {
            Fault::Row => {
                published.invalid.push(InvalidRow { id: first.id, error });
                // Rows without a key have no order.
                if first.key.is_some() {
                    blocked_keys.insert(&first.key);
                }
                continue;
            }
            Fault::Capacity | Fault::Busy => PublishError::Busy(error),
            Fault::Topic => PublishError::Unusable { id: first.id, error },
            Fault::Broker => PublishError::Outage(error),
        });
        break;
    }
    published
}

impl BrokerError {
    /// Whether the node or the cluster is at fault, and not the topic or a message.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        matches!(self.refusal.map(Fault::of), None | Some(Fault::Broker))
    }
}

impl Published {
    /// Whether the next round of the topic will read other rows.
    pub(crate) fn has_progress(&self) -> bool {
        !self.confirmed.is_empty() || !self.invalid.is_empty()
    }
}

/// The cause of a refusal.
#[derive(Clone, Copy)]
enum Fault {
    Row,
    /// The topic may have space for fewer rows.
    Capacity,
    Busy,
    Topic,
    Broker,
}

impl Fault {
    fn of(code: ErrorCode) -> Self {
        match code {
            ErrorCode::MalformedPayload | ErrorCode::TooLarge | ErrorCode::SchemaRefused => Self::Row,
            ErrorCode::QueueFull | ErrorCode::QuotaExceeded => Self::Capacity,
            ErrorCode::Backpressure | ErrorCode::UpgradeRequired => Self::Busy,
            ErrorCode::NotAuthenticated | ErrorCode::AuthFailed | ErrorCode::DivergentCommitted => Self::Broker,
            other if other.retry_helps() => Self::Broker,
            _ => Self::Topic,
        }
    }
}

fn send(broker: &dyn Broker, topic: &str, rows: &[&Row], deadline: Instant) -> Result<(), BrokerError> {
    let mut messages = Vec::new();
    for row in rows {
        match &row.message {
            Ok(message) => messages.push(message.as_str()),
            Err(error) => return Err(BrokerError { refusal: Some(ErrorCode::MalformedPayload), text: error.clone() }),
        }
    }

    // A relay that was frozen may have lost the lock, and another may have published these rows long ago.
    if Instant::now() >= deadline {
        return Err(BrokerError { refusal: None, text: format!("the round took more than {BROKER_TIMEOUT:?}") });
    }

    let confirmed = broker.publish(topic, Body::new(&messages), deadline)?;
    if confirmed != rows.len() {
        return Err(BrokerError {
            refusal: None,
            text: format!("{confirmed} of {} messages were confirmed", rows.len()),
        });
    }
    Ok(())
}

/// The time for all requests of a round. It is well below the time after which the database ends an idle transaction.
const BROKER_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time, a round with many invalid rows commits its progress, so that the other topics get their turn.
const SEARCH_TIME: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::time::{Duration, Instant};

    use mortarmq_wire::ErrorCode;

    use super::{Body, Broker, BrokerError, PublishError, Published, publish};
    use crate::row::Row;

    /// A broker whose messages are numbers. The function sees those that are stored, and those of the request.
    struct Fake<F>(RefCell<Vec<i64>>, F);

    impl<F: Fn(&[i64], &[i64]) -> Result<usize, Option<ErrorCode>>> Broker for Fake<F> {
        fn check(&self) -> Result<(), BrokerError> {
            Ok(())
        }

        fn publish(&self, _: &str, body: Body<'_>, _: Instant) -> Result<usize, BrokerError> {
            let body: serde_json::Value = serde_json::from_reader(body).unwrap();
            let batch: Vec<i64> = serde_json::from_value(body["messages"].clone()).unwrap();
            let count =
                self.1(&self.0.borrow(), &batch).map_err(|refusal| BrokerError { refusal, text: "no".into() })?;
            self.0.borrow_mut().extend(batch);
            Ok(count)
        }
    }

    /// Publishes one row for each character, which is its key. `-` has no key.
    fn run(keys: &str, age_s: u64, respond: impl Fn(&[i64], &[i64]) -> Result<usize, Option<ErrorCode>>) -> Published {
        let row =
            |(id, key): (i64, char)| Row { id, key: (key != '-').then(|| key.into()), message: Ok(id.to_string()) };
        let rows: Vec<Row> = (0..).zip(keys.chars()).map(row).collect();
        publish(&Fake(RefCell::default(), respond), "t", &rows, Instant::now() - Duration::from_secs(age_s))
    }

    #[test]
    fn p8_an_invalid_row_blocks_only_its_key() {
        let keys = "ab-ab-ab";
        for invalid_set in 0..1 << keys.len() {
            let is_invalid = |id: &i64| invalid_set >> id & 1 == 1;
            let published = run(keys, 0, |_, batch| match batch.iter().any(is_invalid) {
                true => Err(Some(ErrorCode::SchemaRefused)),
                false => Ok(batch.len()),
            });

            // The keys repeat every three rows.
            let reached = (0..8).filter(|id| id % 3 == 2 || !(id % 3..*id).step_by(3).any(|it| is_invalid(&it)));
            let (invalid, valid): (Vec<i64>, Vec<i64>) = reached.partition(is_invalid);
            assert_eq!(published.confirmed, valid, "{invalid_set:b}");
            assert_eq!(published.invalid.iter().map(|row| row.id).collect::<Vec<_>>(), invalid, "{invalid_set:b}");
        }
    }

    #[test]
    fn a_topic_with_little_space_gets_the_first_rows() {
        let published = run("aaaaaaaa", 0, |stored, batch| match stored.len() + batch.len() {
            0..=3 => Ok(batch.len()),
            _ => Err(Some(ErrorCode::QueueFull)),
        });
        let error = Some(PublishError::Busy("no".into()));
        assert_eq!(published, Published { confirmed: vec![0, 1, 2], invalid: vec![], error });
    }

    #[test]
    fn only_a_full_confirmation_counts() {
        for response in [Ok(1), Err(None), Err(Some(ErrorCode::QuorumLost)), Err(Some(ErrorCode::AuthFailed))] {
            let published = run("ab", 0, |_, _| response);
            assert!(!published.has_progress(), "{response:?}");
            assert!(matches!(published.error, Some(PublishError::Outage(_))), "{response:?}");
        }
    }

    #[test]
    fn p3_a_late_round_sends_nothing() {
        let published = run("ab", 11, |_, _| panic!("the batch was sent"));
        assert!(matches!(published.error, Some(PublishError::Outage(_))));
    }

    #[test]
    fn a_slow_search_stops_at_its_first_result() {
        let published = run("abcd", 1, |_, _| Err(Some(ErrorCode::TooLarge)));
        assert_eq!((published.invalid.len(), published.error), (1, None));
    }
}
