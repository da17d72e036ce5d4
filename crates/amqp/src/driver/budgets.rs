//! Keeps a connection within the memory budgets that all connections share (failure rule 9).

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use mortarmq_service::connection::Reservation;
use mortarmq_types::MonotonicTime;
use tokio::sync::Semaphore;

use super::account::Client;
use crate::Exception;
use crate::connection::{BODY_BYTES_MAX, Connection, Incomplete};

/// A connection's use of the receive budget.
pub(super) struct Budgets {
    reservation: Reservation,
    /// While others wait for the reservation: the start of the current measurement, and the bytes received until then.
    measured_from: Option<(MonotonicTime, u64)>,
}

impl Budgets {
    pub(super) fn new(receive_budget: Arc<Semaphore>) -> Self {
        Self { reservation: Reservation::new(receive_budget), measured_from: None }
    }

    pub(super) fn has_reservation(&self) -> bool {
        self.reservation.reserved_bytes().is_some()
    }

    /// Reserves the memory for incomplete input. A single message waits for all of it at its start, and so never fails.
    /// Interleaved messages and transactions can need more later.
    pub(super) fn reserve(
        &mut self,
        Incomplete { received_bytes, missing_bytes }: Incomplete,
    ) -> Result<(), Exception> {
        let total_bytes = received_bytes + missing_bytes;
        if received_bytes <= ONE_READ_BYTES {
            self.reservation.reserve(total_bytes.min(BODY_BYTES_MAX + ONE_READ_BYTES));
            return Ok(());
        }

        let bytes = self.reservation.reserved_bytes().unwrap_or(0).clamp(received_bytes, total_bytes);
        if self.reservation.is_waiting() || self.reservation.try_resize(bytes) {
            return Ok(());
        }
        Err(Exception::resource_error(
            "no memory for incomplete messages and transactions; retry with fewer at a time, or raise receive_budget_bytes",
        ))
    }

    /// Is ready unless reading must wait for the reservation.
    pub(super) fn poll_reserved(&mut self, context: &mut Context<'_>) -> Poll<()> {
        pin!(self.reservation.granted()).poll(context)
    }

    /// Closes the connection if it sends too slowly while others wait for its memory.
    pub(super) fn check_sender(
        &mut self,
        connection: &mut Connection<Client>,
        received_bytes: u64,
        now: MonotonicTime,
    ) {
        if !self.reservation.is_contended() || !connection.wants_input() {
            self.measured_from = None;
            return;
        }

        let (start, bytes_before) = *self.measured_from.get_or_insert((now, received_bytes));
        if now.since_ms(start) < GRACE_MS {
            return;
        }

        self.measured_from = None;
        if received_bytes - bytes_before < Reservation::MIN_BYTES_PER_S * GRACE_MS / 1000 {
            connection.close(&Exception::connection_forced(
                "a large message or transaction is arriving too slowly while others wait for receive_budget_bytes",
            ));
        }
    }
}

/// Counts the unwritten output toward the send budget, and disconnects a client that does not keep up. A `connection.close` would
/// only queue up after that output.
pub(super) fn check_reader(connection: &mut Connection<Client>, stalled_ms: u64) {
    let mut unwritten_bytes = connection.unwritten().len();
    let mut is_too_slow = connection.is_overrun() && stalled_ms >= OVERRUN_MS;

    for (_, pipeline) in connection.upstreams() {
        if pipeline.hold(std::mem::take(&mut unwritten_bytes)) {
            let overflow = pipeline.overflow_signal();
            let exceeds_share = pin!(overflow.wait()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
            is_too_slow |= exceeds_share || stalled_ms >= GRACE_MS;
        }
    }

    if is_too_slow {
        tracing::warn!(from = %connection.config().client.address, "closing an AMQP connection whose client reads too slowly; lower its prefetch count");
        connection.handle_lost();
    }
}

/// More than the read buffer holds, and so more than has arrived of a message when its size becomes known.
const ONE_READ_BYTES: usize = 512 << 10;
/// How long a slow client may keep memory that others need.
const GRACE_MS: u64 = 10_000;
/// How long neither side may read. No heartbeat can time out in that state.
const OVERRUN_MS: u64 = 30_000;
