//! Keeps a connection within the memory budgets that all connections share (failure rule 9).

use std::net::IpAddr;
use std::pin::pin;
use std::task::{Context, Waker};

use mortarmq_service::Queue;
use mortarmq_service::connection::Share;
use mortarmq_types::MonotonicTime;

use super::account::Client;
use crate::Exception;
use crate::connection::{BODY_BYTES_MAX, Connection, Incomplete};

/// A connection's use of the budgets for input and for channels.
pub(super) struct Budgets {
    pub(super) share: Share,
    channels: Share,
    /// Whether reading waits for the receive budget.
    is_paused: bool,
    /// While others wait for the reservation: the start of the current measurement, and the bytes received until then.
    measured_from: Option<(MonotonicTime, u64)>,
}

impl Budgets {
    pub(super) fn new(queue: &Queue, name: Option<&str>, address: IpAddr) -> Self {
        let (share, channels) = (queue.share(PROTOCOL, name, address), queue.channel_share(PROTOCOL, name, address));
        Self { share, channels, is_paused: false, measured_from: None }
    }

    /// Charges what the connection holds to the budgets. `payload_bytes` is the size of the frame that has partly arrived.
    /// Returns whether that has closed the connection.
    pub(super) fn update(&mut self, connection: &mut Connection<Client>, payload_bytes: usize) -> bool {
        let channel_bytes = (connection.channel_count() * CHANNEL_BYTES).saturating_sub(Share::FREE_BYTES);
        if channel_bytes != self.channels.reserved_bytes()
            && !self.channels.try_resize(channel_bytes)
            && connection.is_open()
        {
            connection.close(&Exception::resource_error(
                "no memory for more channels; close unused ones, or raise receive_budget_bytes",
            ));
            return true;
        }

        self.share.hold(connection.held_bytes());
        if self.reserve(connection.incomplete(payload_bytes)) {
            return false;
        }

        connection.close(&Exception::resource_error(
            "no memory for incomplete messages and transactions; retry with fewer at a time, or raise receive_budget_bytes",
        ));
        true
    }

    /// Whether the connection may read. If the budget forbids it, the task is woken when that changes.
    pub(super) fn poll_input(&mut self, context: &Context<'_>, connection: &Connection<Client>) -> bool {
        // The frames of the handshake are not kept, and those after a close are discarded.
        if !connection.is_open() || !connection.wants_input() {
            self.share.stop_waiting();
            self.is_paused = false;
            return connection.wants_input();
        }

        self.is_paused = self.share.poll_admitted(context).is_pending();
        !self.is_paused
    }

    /// Closes the connection if it sends too slowly while others wait for its memory.
    pub(super) fn check_sender(
        &mut self,
        connection: &mut Connection<Client>,
        received_bytes: u64,
        now: MonotonicTime,
    ) {
        if !self.share.is_contended() || self.is_paused || !connection.wants_input() {
            self.measured_from = None;
            return;
        }

        let (start, bytes_before) = *self.measured_from.get_or_insert((now, received_bytes));
        if now.since_ms(start) < GRACE_MS {
            return;
        }

        self.measured_from = None;
        if received_bytes - bytes_before < Share::MIN_BYTES_PER_S * GRACE_MS / 1000 {
            connection.close(&Exception::connection_forced(
                "a large message or transaction is arriving too slowly while others wait for receive_budget_bytes",
            ));
        }
    }

    /// Counts the unwritten output toward the send budget, and disconnects a client that does not keep up. A `connection.close` would
    /// only queue up after that output.
    pub(super) fn check_reader(&self, connection: &mut Connection<Client>, stalled_ms: u64) {
        let mut unwritten_bytes = connection.unwritten().len();
        let is_overrun = connection.is_overrun() || (self.is_paused && connection.reply_bytes() > Share::FREE_BYTES);
        let mut is_too_slow = is_overrun && stalled_ms >= OVERRUN_MS;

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

    /// Asks for the memory of incomplete input. A single message waits for all of it at its start, and so never fails.
    /// Interleaved messages and transactions can need more later.
    fn reserve(&mut self, Incomplete { received_bytes, missing_bytes, is_divided }: Incomplete) -> bool {
        let total_bytes = received_bytes + missing_bytes;
        let reserved_bytes = self.share.reserved_bytes();

        if reserved_bytes == 0 || (!is_divided && received_bytes <= Share::FRAME_START_BYTES) {
            self.share.expect(total_bytes.min(BODY_BYTES_MAX + Share::FRAME_START_BYTES), received_bytes);
            return true;
        }
        self.share.try_resize(reserved_bytes.clamp(received_bytes, total_bytes))
    }
}

/// The name of the protocol's accounts in the budgets.
const PROTOCOL: &str = "amqp";
/// The memory of a channel that has published and consumed.
const CHANNEL_BYTES: usize = 8 << 10;
/// How long a slow client may keep memory that others need.
const GRACE_MS: u64 = 10_000;
/// How long neither side may read. No heartbeat can time out in that state.
const OVERRUN_MS: u64 = 30_000;
