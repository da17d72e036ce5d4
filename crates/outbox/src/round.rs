//! One transaction for one topic. It publishes a batch, or narrows a failure down to its cause.

use std::time::{Duration, Instant};

use mortarmq_text::one_line;
use mortarmq_wire::ErrorCode;

use crate::broker::{self, Broker, BrokerError, CHECK_TIMEOUT, Fault};
use crate::database::DatabaseError;
use crate::row::Row;
use crate::statements::{Candidate, Transaction};
use crate::topic::Topic;

/// A topic's turn. It ends with its first confirmed batch, so that no later failure can undo the delete.
///
/// # Invariants
/// 1. A batch is deleted before it is published, so a row that cannot be deleted is never stored. The delete commits only
///    after the broker has confirmed the batch.
/// 2. P8: no row is sent while an earlier row of its key stays in the table.
/// 3. A batch that fails is not repeated. The next one is smaller, and a row that fails alone is marked or held, unless
///    the same request fails without any row.
pub(crate) struct Round<'a> {
    transaction: Transaction<'a>,
    broker: &'a dyn Broker,
    topic: &'a mut Topic,
    start: Instant,
    /// The rows that may be sent, in their order.
    rows: Vec<Candidate>,
    /// The batch that is not known to have failed or to be committed.
    attempt: Option<Attempt>,
    /// The ids and errors of the rows that this round has marked.
    marked: Vec<(i64, String)>,
    has_failed_retry: bool,
}

/// How a committed round has ended.
pub(crate) enum Outcome {
    /// The next round of the topic will try other rows.
    Progress,
    /// The topic has no row to send, or is paused.
    Waiting,
    /// The broker is unavailable.
    Outage(BrokerError),
}

/// A batch, as far as it has come.
struct Attempt {
    start: Instant,
    batch: Vec<Candidate>,
    /// The rows that were read. Large ones may be fewer than the batch has.
    read: Vec<Row>,
}

enum Failure {
    Database(DatabaseError),
    Broker(BrokerError),
}

impl<'a> Round<'a> {
    /// Takes a transaction that has the table's lock.
    pub(crate) fn new(transaction: Transaction<'a>, broker: &'a dyn Broker, topic: &'a mut Topic) -> Self {
        Self {
            transaction,
            broker,
            topic,
            start: Instant::now(),
            rows: Vec::new(),
            attempt: None,
            marked: Vec::new(),
            has_failed_retry: false,
        }
    }

    /// Runs and commits the round. After an error, the connection must be dropped.
    pub(crate) fn run(mut self) -> Result<Outcome, DatabaseError> {
        let result = self.search().and_then(|outcome| self.transaction.commit().map(|()| outcome));
        match (&result, self.attempt.take()) {
            (Ok(_), Some(attempt)) => {
                for row in &attempt.read {
                    self.topic.confirmed.remove(&row.message_id);
                }
                self.topic.handle_success(&attempt.batch, attempt.read.len() == self.rows.len());
            }
            (Ok(_), None) => {}
            // A large batch or one of its rows may be what has ended the session.
            (Err(error), Some(attempt)) => {
                self.shrink(&attempt);
                if let Some(row) = attempt.lone_row() {
                    self.topic.suspect(row, &error.to_string());
                }
            }
            (Err(error), None) => self.topic.back_off(&error.to_string()),
        }

        self.topic.handle_round(self.start.elapsed(), self.has_failed_retry);
        if let (Ok(_), Some((first_id, error))) = (&result, self.marked.first()) {
            let (topic, rows) = (&self.topic.name, self.marked.len());
            tracing::warn!(
                topic,
                rows,
                first_id,
                "invalid rows stay in the table and block their keys: {}",
                one_line(error)
            );
        }
        result
    }

    /// Tries batches until one is confirmed, or the topic must wait, or the other topics should get their turn.
    fn search(&mut self) -> Result<Outcome, DatabaseError> {
        self.rows = self.transaction.candidates(&self.topic.name, self.topic.held(), self.topic.may_retry())?;
        self.topic.handle_listing(&mut self.rows);
        if self.rows.is_empty() {
            // Passing over many blocked rows takes time, which the database should not spend at every poll.
            self.topic.ready_at = Instant::now() + (self.start.elapsed() * 4).min(BLOCKED_PAUSE_MAX);
            return Ok(Outcome::Waiting);
        }

        while let Some(&first) = self.rows.first() {
            let outcome = match self.topic.take_verdict(first) {
                Some(error) => self.mark(first, &error).map(|()| None)?,
                None => self.try_batch()?,
            };
            if let Some(outcome) = outcome {
                return Ok(outcome);
            }
            if self.start.elapsed() > SEARCH_TIME || self.marked.len() == MARKS_MAX {
                break;
            }
        }
        Ok(Outcome::Progress)
    }

    /// Tries the next batch. Returns `None` if the search goes on.
    fn try_batch(&mut self) -> Result<Option<Outcome>, DatabaseError> {
        self.transaction.save()?;
        let batch = self.topic.batch(&self.rows).to_vec();
        let mut attempt = Attempt { start: Instant::now(), batch, read: Vec::new() };
        let result = self.delete_and_publish(&mut attempt);
        self.attempt = Some(attempt);

        let failure = match result {
            Ok(()) => return Ok(Some(Outcome::Progress)),
            Err(Failure::Database(error)) => Failure::Database(self.transaction.recover(error)?),
            Err(failure @ Failure::Broker(_)) => self.transaction.restore().map(|()| failure)?,
        };

        let attempt = self.attempt.take().expect("it was set above");
        self.shrink(&attempt);
        match (failure, attempt.lone_row()) {
            (Failure::Broker(error), _) => self.handle_broker_error(&error, &attempt),
            (Failure::Database(error), Some(row)) => self.handle_row_error(&error, row).map(|()| None),
            (Failure::Database(_), None) => Ok(None),
        }
    }

    fn delete_and_publish(&mut self, attempt: &mut Attempt) -> Result<(), Failure> {
        let topic = &self.topic.name;
        let listed: Vec<i64> = attempt.batch.iter().map(|row| row.id).collect();
        attempt.read = self.transaction.read(topic, &listed).map_err(Failure::Database)?;

        let mut messages = Vec::new();
        for row in attempt.read.iter().filter(|row| !self.topic.confirmed.contains(&row.message_id)) {
            let invalid = |text: &String| BrokerError {
                code: Some(ErrorCode::MalformedPayload),
                subcode: None,
                text: text.clone(),
            };
            messages.push(row.message.as_deref().map_err(invalid).map_err(Failure::Broker)?);
        }
        let ids: Vec<i64> = attempt.read.iter().map(|row| row.id).collect();
        self.transaction.delete(topic, &ids).map_err(Failure::Database)?;

        // If the relay was frozen during the statements, the time for the broker has passed, and nothing is sent.
        let deadline = Instant::now().min(attempt.start + READ_TIME_MAX) + BROKER_TIMEOUT;
        if !messages.is_empty() {
            broker::send(self.broker, topic, &messages, deadline).map_err(Failure::Broker)?;
        }
        // A crash before the commit leaves the rows, and their idempotency keys absorb the repeat (P3).
        self.topic.confirmed.extend(attempt.read.iter().map(|row| row.message_id.clone()));
        Ok(())
    }

    /// Makes the next batch smaller than one that has failed.
    fn shrink(&mut self, attempt: &Attempt) {
        let rows = if attempt.read.is_empty() { attempt.batch.len() } else { attempt.read.len() };
        self.has_failed_retry |= attempt.batch[0].is_retry;
        self.topic.shrink(&attempt.batch[..rows], attempt.start.elapsed());
    }

    /// Handles a row that could not be read or deleted, while the session has stayed usable.
    fn handle_row_error(&mut self, error: &DatabaseError, row: Candidate) -> Result<(), DatabaseError> {
        self.transaction.check()?;
        if !error.is_locked() {
            return self.mark(row, &error.to_string());
        }

        self.block_key(row);
        self.topic.hold(row.id, self.start, "another transaction has locked it, or a row that its delete would change");
        Ok(())
    }

    fn handle_broker_error(
        &mut self,
        error: &BrokerError,
        attempt: &Attempt,
    ) -> Result<Option<Outcome>, DatabaseError> {
        if error.may_be_of_node()
            && let Err(error) = self.broker.check(Instant::now() + CHECK_TIMEOUT)
        {
            return Ok(Some(Outcome::Outage(error)));
        }
        let mut fault = error.fault();
        if fault == Fault::Unknown && broker::check_topic(self.broker, &self.topic.name).is_err() {
            fault = Fault::Topic;
        }

        let text = error.text.strip_prefix("message 0: ").unwrap_or(&error.text);
        match (fault, attempt.lone_row()) {
            (Fault::Row | Fault::Capacity | Fault::Unknown, None) => return Ok(None),
            (Fault::Row, Some(row)) => return self.mark(row, text).map(|()| None),
            (Fault::Unknown, Some(row)) => self.topic.suspect(row, text),
            (Fault::Capacity | Fault::Busy | Fault::Node, _) => self.topic.back_off(text),
            (Fault::Topic, _) => {
                self.topic.back_off(text);
                self.transaction.set_error(&self.topic.name, attempt.batch[0].id, text)?;
            }
        }
        Ok(Some(Outcome::Waiting))
    }

    /// Stores the error of a row, which holds back its key for a minute.
    fn mark(&mut self, row: Candidate, error: &str) -> Result<(), DatabaseError> {
        self.block_key(row);
        self.transaction.save()?;
        match self.transaction.postpone(&self.topic.name, row.id, error) {
            Ok(()) => self.marked.push((row.id, error.to_owned())),
            Err(failure) => {
                self.topic.hold(row.id, self.start, &format!("{error}; storing this error has failed: {failure}"));
                self.transaction.recover(failure)?;
            }
        }
        Ok(())
    }

    fn block_key(&mut self, row: Candidate) {
        assert_eq!(Some(row.id), self.rows.first().map(|first| first.id), "P8: batches start at the first row");
        self.rows.retain(|other| other.first_of_key != row.first_of_key);
    }
}

impl Attempt {
    fn lone_row(&self) -> Option<Candidate> {
        (self.batch.len() == 1).then(|| self.batch[0])
    }
}

/// The time for the request of a batch. It is well below the time after which the database ends an idle transaction.
const BROKER_TIMEOUT: Duration = Duration::from_secs(10);
/// With the time for the broker, this is the 30 s after which a frozen relay loses the lock.
const READ_TIME_MAX: Duration = Duration::from_secs(20);
/// After this time, a round with many failures commits its progress, so that the other topics get their turn.
const SEARCH_TIME: Duration = Duration::from_millis(500);
/// Each mark is a subtransaction, and more than 64 of those slow down every session of the database.
const MARKS_MAX: usize = 50;
/// The longest time for which blocked keys delay the other keys of their topic.
const BLOCKED_PAUSE_MAX: Duration = Duration::from_secs(1);
