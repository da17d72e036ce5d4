//! The relay's loop: one transaction for each topic in turn.

use std::collections::{HashMap, VecDeque};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use mortarmq_text::one_line;
use mortarmq_wire::ErrorCode;

use crate::backoff::Outage;
use crate::broker::{Broker, BrokerError, CHECK_TIMEOUT};
use crate::database::{Access, Connection, Database, DatabaseError};
use crate::round::{Outcome, Round};
use crate::statements::{TOPICS_MAX, Transaction};
use crate::table::Table;
use crate::topic::Topic;

/// Moves the rows of a table to a broker. Several relays may serve one table.
///
/// # Invariants
/// 1. Rows are read only under the table's advisory lock, so that two relays cannot reorder a key.
/// 2. Everything in memory only shapes the rounds. A relay that restarts loses nothing.
pub struct Relay<'a> {
    database: &'a Database,
    table: &'a Table,
    broker: &'a dyn Broker,
    poll: Duration,
    connection: Option<Connection>,
    /// The number of connections so far. Each starts at another host, because the last one may be why the rounds fail.
    connections: usize,
    /// The topics that have yet to get their round in this pass.
    rotation: VecDeque<String>,
    /// The last topic of a full listing, after which the pass continues; otherwise empty.
    listed_through: String,
    /// Whether a round of this pass has made progress.
    has_progress: bool,
    topics: HashMap<String, Topic>,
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
            connections: 0,
            rotation: VecDeque::new(),
            listed_through: String::new(),
            has_progress: false,
            topics: HashMap::new(),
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
        while stop.recv_timeout(self.step()) == Err(RecvTimeoutError::Timeout) {}
        Ok(())
    }

    /// Returns the pause before the next check if the database or the broker is down.
    fn check_setup(&mut self) -> Result<Option<Duration>, StartError> {
        let mut pause = None;
        match self.check_table() {
            Ok(()) => self.database_outage.end(),
            Err(error) if error.setup_error().is_some() => return Err(StartError::Database(error)),
            Err(error) => pause = Some(self.database_outage.fail(&error)),
        }

        match self.check_broker() {
            Ok(()) => {}
            Err(error) if matches!(error.code, Some(ErrorCode::NotAuthenticated | ErrorCode::AuthFailed)) => {
                return Err(StartError::Broker(error));
            }
            Err(error) => pause = pause.max(Some(self.broker_outage.fail(&error))),
        }
        Ok(pause)
    }

    fn check_table(&mut self) -> Result<(), DatabaseError> {
        let connection = self.take_connection()?;
        let transaction = Transaction::begin(&connection, self.table)?;
        transaction.check()?;
        transaction.roll_back()?;

        self.connection = Some(connection);
        Ok(())
    }

    fn check_broker(&mut self) -> Result<(), BrokerError> {
        self.broker.check(Instant::now() + CHECK_TIMEOUT)?;
        self.broker_outage.end();
        Ok(())
    }

    /// The caller puts the connection back unless it has failed. Dropping it rolls back, and finds the new primary after a failover.
    fn take_connection(&mut self) -> Result<Connection, DatabaseError> {
        self.connection.take().map(Ok).unwrap_or_else(|| {
            self.connections += 1;
            Connection::open(self.database, Access::Write, self.connections - 1)
        })
    }

    /// Runs a round unless the broker is still down, and returns the pause before the next step.
    fn step(&mut self) -> Duration {
        if self.broker_outage.is_current()
            && let Err(error) = self.check_broker()
        {
            return self.broker_outage.fail(&error);
        }

        let outcome = match self.round() {
            Ok(outcome) => outcome,
            Err(error) => return self.database_outage.fail(&error),
        };
        self.database_outage.end();
        match outcome {
            None => return self.poll,
            Some(Outcome::Outage(error)) => return self.broker_outage.fail(&error),
            Some(Outcome::Progress) => self.has_progress = true,
            Some(Outcome::Waiting) => {}
        }

        // The relay is idle after a whole pass without progress.
        let is_pass_over = self.rotation.is_empty() && self.listed_through.is_empty();
        if is_pass_over && !self.has_progress { self.poll } else { Duration::ZERO }
    }

    /// Runs one transaction. Returns `None` if it has no topic to work on.
    fn round(&mut self) -> Result<Option<Outcome>, DatabaseError> {
        let connection = self.take_connection()?;
        let transaction = Transaction::begin(&connection, self.table)?;
        let name = if self.lock(&transaction)? { self.next_topic(&transaction)? } else { None };

        let outcome = match name.and_then(|name| self.topics.get_mut(&name)) {
            None => transaction.commit().map(|()| None)?,
            Some(topic) => match Round::new(transaction, self.broker, topic).run() {
                Ok(outcome) => Some(outcome),
                // The round has counted this against its topic. If the database is at fault, the next round finds that out.
                Err(_) => return Ok(Some(Outcome::Waiting)),
            },
        };
        self.connection = Some(connection);
        Ok(outcome)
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
                self.topics.retain(|_, topic| std::mem::take(&mut topic.is_listed));
            }
            let names = transaction.topics(&self.listed_through)?;
            self.listed_through = names.get(TOPICS_MAX - 1).cloned().unwrap_or_default();

            for name in names {
                let topic = self.topics.entry(name.clone()).or_insert_with(|| Topic::new(name.clone()));
                topic.is_listed = true;
                if topic.ready_at <= Instant::now() {
                    self.rotation.push_back(name);
                }
            }
        }
        Ok(self.rotation.pop_front())
    }
}

/// The check lists all locks of the database, which is too costly for every poll.
const HOLDER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
