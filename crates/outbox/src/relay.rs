//! The relay's loop: one transaction for each topic in turn.

use std::collections::{HashMap, VecDeque};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use mortarmq_text::one_line;
use mortarmq_wire::ErrorCode;

use crate::backoff::{Backoff, Outage};
use crate::batch::{self, Broker, BrokerError, PublishError, Published};
use crate::connection::{Connection, DatabaseError};
use crate::database::Database;
use crate::statements::{BATCH_ROWS, TOPICS_MAX, Transaction};
use crate::table::Table;

/// Moves the rows of a table to a broker. Several relays may serve one table.
///
/// # Invariants
/// 1. A row is deleted only after the broker has confirmed it, in the transaction that locked and read it.
/// 2. Rows are read only under the table's advisory lock, so that two relays cannot reorder a key.
/// 3. Everything in memory only schedules the rounds. A relay that restarts loses nothing.
pub struct Relay<'a> {
    database: &'a Database,
    table: &'a Table,
    broker: &'a dyn Broker,
    poll: Duration,
    connection: Option<Connection>,
    /// The topics that have yet to get their round in this pass.
    rotation: VecDeque<String>,
    /// The last topic of a full listing, after which the pass continues; otherwise empty.
    listed_through: String,
    /// Whether a round of this pass has changed a row.
    has_progress: bool,
    paused: HashMap<String, Pause>,
    /// When this relay last checked whether the one that has the lock is frozen.
    holder_checked_at: Instant,
    database_outage: Outage,
    broker_outage: Outage,
}

/// An error in the setup, found before the first round.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// [`DatabaseError::setup_error`] gives the kind of error.
    #[error(transparent)]
    Database(DatabaseError),
    /// The broker has rejected the credentials.
    #[error(transparent)]
    Broker(BrokerError),
}

/// A topic that is left out of the rotation for a while.
struct Pause {
    until: Instant,
    backoff: Backoff,
    /// Whether the broker refused the whole topic. Then one row is enough to see if it still does.
    is_refused: bool,
    /// The reason that was last logged; empty if there is none.
    logged: String,
}

impl<'a> Relay<'a> {
    /// Creates a relay that looks for rows every `poll` while it is idle.
    #[must_use]
    pub fn new(database: &'a Database, table: &'a Table, broker: &'a dyn Broker, poll: Duration) -> Self {
        Self {
            database,
            table,
            broker,
            poll,
            connection: None,
            rotation: VecDeque::new(),
            listed_through: String::new(),
            has_progress: false,
            paused: HashMap::new(),
            holder_checked_at: Instant::now(),
            database_outage: Outage::of("the database"),
            broker_outage: Outage::of("the broker"),
        }
    }

    /// Runs until `stop` has a message or no sender, and finishes the current round first. It outlasts every outage.
    ///
    /// # Errors
    /// If the table or a credential is wrong at the start.
    pub fn run(mut self, stop: &Receiver<()>) -> Result<(), StartError> {
        while let Some(pause) = self.check_setup()? {
            if stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
        }

        tracing::info!("relaying the table {}", one_line(&self.table.to_string()));
        loop {
            let pause = match self.with_connection(Self::round) {
                Ok(pause) => pause,
                Err(error) => self.database_outage.fail(&error),
            };
            if stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return Ok(());
            }
        }
    }

    /// Returns the pause before the next check if the database or the broker is down.
    fn check_setup(&mut self) -> Result<Option<Duration>, StartError> {
        let mut pause = None;
        match self.with_connection(Self::check_table) {
            Ok(()) => {}
            Err(error) if error.setup_error().is_some() => return Err(StartError::Database(error)),
            Err(error) => pause = Some(self.database_outage.fail(&error)),
        }

        match self.broker.check() {
            Ok(()) => self.broker_outage.end(),
            Err(error) if matches!(error.refusal, Some(ErrorCode::NotAuthenticated | ErrorCode::AuthFailed)) => {
                return Err(StartError::Broker(error));
            }
            Err(error) => pause = pause.max(Some(self.broker_outage.fail(&error))),
        }
        Ok(pause)
    }

    /// Runs the statements of a round for a topic that cannot exist, which checks the columns and the privileges.
    fn check_table(&mut self, connection: &Connection) -> Result<(), DatabaseError> {
        let transaction = Transaction::begin(connection, self.table)?;
        transaction.read("", 0)?;
        transaction.postpone("", &[])?;
        transaction.delete("", &[])?;
        transaction.roll_back()
    }

    /// Drops the connection after any error. That rolls back, and finds the new primary after a failover.
    fn with_connection<T>(
        &mut self,
        work: fn(&mut Self, &Connection) -> Result<T, DatabaseError>,
    ) -> Result<T, DatabaseError> {
        let connection = self.connection.take().map_or_else(|| Connection::open(self.database), Ok)?;
        let result = work(self, &connection)?;

        self.connection = Some(connection);
        self.database_outage.end();
        Ok(result)
    }

    /// Runs one transaction, and returns the pause before the next.
    fn round(&mut self, connection: &Connection) -> Result<Duration, DatabaseError> {
        let start = Instant::now();
        let transaction = Transaction::begin(connection, self.table)?;
        let topic = if self.lock(&transaction)? { self.next_topic(&transaction)? } else { None };
        let Some(topic) = topic else {
            transaction.commit()?;
            return Ok(self.poll);
        };

        let is_refused = self.paused.get(&topic).is_some_and(|pause| pause.is_refused);
        let rows = match transaction.read(&topic, if is_refused { 1 } else { BATCH_ROWS }) {
            Err(error) if error.is_locked() => {
                transaction.roll_back()?;
                self.back_off(&topic, Some("another transaction has locked one of its rows"));
                return Ok(self.pause_after_round());
            }
            rows => rows?,
        };
        if rows.is_empty() {
            transaction.commit()?;
            // Passing over many blocked rows takes time, which the database should not spend at every poll.
            self.pause(&topic).until = Instant::now() + (start.elapsed() * 4).min(BLOCKED_PAUSE_MAX);
            return Ok(self.pause_after_round());
        }

        // If the relay was frozen during the read, the time for the broker has passed, and nothing is sent.
        let read_at = Instant::now().min(start + READ_TIME_MAX);
        // A crash between the publish and the commit leaves the rows, and their idempotency keys absorb the repeat (P3).
        let published = batch::publish(self.broker, &topic, &rows, read_at);
        record(&transaction, &topic, &published)?;
        transaction.commit()?;
        Ok(self.schedule(&topic, &published))
    }

    /// Tries to take the table's lock. If a frozen relay has it, it is free in a later round.
    fn lock(&mut self, transaction: &Transaction<'_>) -> Result<bool, DatabaseError> {
        let is_locked = transaction.try_lock()?;
        if !is_locked && self.holder_checked_at.elapsed() >= HOLDER_CHECK_INTERVAL {
            self.holder_checked_at = Instant::now();
            if transaction.end_frozen_holder()? {
                tracing::warn!("ended the database session of a frozen relay");
            }
        }
        Ok(is_locked)
    }

    /// The next topic that has rows and is not paused.
    fn next_topic(&mut self, transaction: &Transaction<'_>) -> Result<Option<String>, DatabaseError> {
        if self.rotation.is_empty() {
            if self.listed_through.is_empty() {
                self.has_progress = false;
            }
            let topics = transaction.topics(&self.listed_through)?;
            self.listed_through = topics.get(TOPICS_MAX - 1).cloned().unwrap_or_default();

            let now = Instant::now();
            self.paused.retain(|_, pause| now < pause.until + PAUSE_MEMORY);
            self.rotation.extend(topics);
            self.rotation.retain(|topic| self.paused.get(topic).is_none_or(|pause| pause.until <= now));
        }
        Ok(self.rotation.pop_front())
    }

    /// Logs the result of a committed round, and returns the pause before the next.
    fn schedule(&mut self, topic: &str, published: &Published) -> Duration {
        if let Some(first) = published.invalid.first() {
            let rows = published.invalid.len();
            let error = one_line(&first.error);
            tracing::warn!(
                topic,
                rows,
                first_id = first.id,
                "invalid rows stay in the table and block their keys: {error}"
            );
        }
        if !published.confirmed.is_empty() {
            self.broker_outage.end();
        }
        self.has_progress |= published.has_progress();

        match &published.error {
            None => {
                if self.paused.remove(topic).is_some_and(|pause| !pause.logged.is_empty()) {
                    tracing::info!(topic, "the topic continues");
                }
            }
            Some(PublishError::Busy(error) | PublishError::Unusable { error, .. }) => {
                self.broker_outage.end();
                if published.has_progress() {
                    self.pause(topic).backoff = Backoff::default();
                }
                self.back_off(topic, Some(error));
                self.pause(topic).is_refused = !published.has_progress();
            }
            Some(PublishError::Outage(error)) => {
                // Only the shard of this topic may be down, so the others go first.
                self.back_off(topic, None);
                return self.broker_outage.fail(error);
            }
        }
        self.pause_after_round()
    }

    fn back_off(&mut self, topic: &str, reason: Option<&str>) {
        let pause = self.pause(topic);
        pause.until = Instant::now() + pause.backoff.fail();

        if let Some(reason) = reason.filter(|reason| *reason != pause.logged) {
            tracing::warn!(topic, "the topic waits: {}", one_line(reason));
            reason.clone_into(&mut pause.logged);
        }
    }

    fn pause(&mut self, topic: &str) -> &mut Pause {
        self.paused.entry(topic.to_owned()).or_insert_with(|| Pause {
            until: Instant::now(),
            backoff: Backoff::default(),
            is_refused: false,
            logged: String::new(),
        })
    }

    /// The relay is idle after a whole pass without progress.
    fn pause_after_round(&self) -> Duration {
        let is_pass_over = self.rotation.is_empty() && self.listed_through.is_empty();
        if is_pass_over && !self.has_progress { self.poll } else { Duration::ZERO }
    }
}

/// Writes the broker's responses to the table.
fn record(transaction: &Transaction<'_>, topic: &str, published: &Published) -> Result<(), DatabaseError> {
    if !published.confirmed.is_empty() {
        transaction.delete(topic, &published.confirmed)?;
    }
    if !published.invalid.is_empty() {
        transaction.postpone(topic, &published.invalid)?;
    }
    if let Some(PublishError::Unusable { id, error }) = &published.error {
        transaction.set_error(topic, *id, error)?;
    }
    Ok(())
}

/// With the time for the broker, this is the 30 s after which a frozen relay loses the lock.
const READ_TIME_MAX: Duration = Duration::from_secs(20);
/// The check lists all locks of the database, which is too costly for every poll.
const HOLDER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time for which blocked keys delay the other keys of their topic.
const BLOCKED_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A topic's pause is forgotten this long after its end, because the topic's rows may have been deleted.
const PAUSE_MEMORY: Duration = Duration::from_secs(60);
