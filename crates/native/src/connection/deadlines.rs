//! Connection timeouts, computed as a pure function of event timestamps, and the timer that checks them.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use mortarmq_service::connection::Share;
use mortarmq_wire::frame::{CONNECT_TIMEOUT_MS, HALF_FRAME_IDLE_MS, HALF_FRAME_TOTAL_MS, KEEPALIVE_TIMEOUT_MS};
use tokio::time::{Interval, MissedTickBehavior};

/// Connection timeouts. They are not configurable, because clients rely on them; tests may shorten them.
///
/// # Source
/// docs/reference/wire-protocol.md, "Frames".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// Time allowed until CONNECT, including any TLS or WebSocket handshake.
    pub connect: Duration,
    /// Time allowed without a complete frame. Also limits how long a peer may stop reading: the node then stops reading
    /// too, so the connection would otherwise hold its memory forever.
    pub keepalive: Duration,
    /// Time allowed without a new byte of a partial frame.
    pub partial_frame_idle: Duration,
    /// From the first byte of a frame to its last.
    pub partial_frame_total: Duration,
    /// Grace period for a slow frame that holds receive budget while other connections wait for it, and for a consumer that
    /// reads nothing while the send budget is exceeded.
    pub slow_grace: Duration,
}

impl Timeouts {
    /// The timeouts that the wire protocol specifies.
    pub const PROTOCOL: Self = Self {
        connect: Duration::from_millis(CONNECT_TIMEOUT_MS),
        keepalive: Duration::from_millis(KEEPALIVE_TIMEOUT_MS),
        partial_frame_idle: Duration::from_millis(HALF_FRAME_IDLE_MS),
        partial_frame_total: Duration::from_millis(HALF_FRAME_TOTAL_MS),
        slow_grace: Duration::from_secs(10),
    };
}

/// The timestamps from which a connection's timeouts are computed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadlines {
    timeouts: Timeouts,
    opened: Instant,
    is_connected: bool,
    last_frame: Instant,
    last_byte: Instant,
    /// When the first byte of the current partial frame arrived.
    frame_begun: Option<Instant>,
    /// When the peer stopped reading its pending output.
    stalled_since: Option<Instant>,
}

/// The action to take after a timeout check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Keep the connection open.
    KeepOpen,
    /// Respond with `AUTH_TIMEOUT`, then close.
    NoConnect,
    /// Close without an ERR, for this reason.
    Close(&'static str),
}

impl Deadlines {
    pub(crate) fn new(timeouts: Timeouts, now: Instant) -> Self {
        let (frame_begun, stalled_since) = (None, None);
        Self { timeouts, opened: now, is_connected: false, last_frame: now, last_byte: now, frame_begun, stalled_since }
    }

    /// Records that CONNECT arrived.
    pub(crate) fn handle_connect(&mut self) {
        self.is_connected = true;
    }

    /// Records a read. `has_frame` is whether it completed a frame, and `has_rest` whether a partial frame remains.
    pub(crate) fn handle_read(&mut self, now: Instant, has_frame: bool, has_rest: bool) {
        self.last_byte = now;
        if has_frame {
            self.last_frame = now;
            self.frame_begun = None;
        }
        self.frame_begun = if has_rest { self.frame_begun.or(Some(now)) } else { None };
    }

    /// Records that a write made progress, or that no output is pending.
    pub(crate) fn handle_written(&mut self) {
        self.stalled_since = None;
    }

    /// Records that a write would block.
    pub(crate) fn handle_stalled(&mut self, now: Instant) {
        self.stalled_since.get_or_insert(now);
    }

    /// Restarts the read timeouts while the node has paused reading, since the silence is not the peer's fault.
    pub(crate) fn handle_not_reading(&mut self, now: Instant) {
        self.last_frame = now;
        self.last_byte = now;
        self.frame_begun = self.frame_begun.map(|_| now);
    }

    /// Whether the partial frame, with `received_bytes` so far, is arriving so slowly that it must yield its budget to others.
    pub(crate) fn is_too_slow(&self, now: Instant, received_bytes: usize) -> bool {
        self.frame_begun.is_some_and(|begun| {
            let in_flight = now.saturating_duration_since(begun);
            in_flight >= self.timeouts.slow_grace
                && (received_bytes as u64) < in_flight.as_secs() * Share::MIN_BYTES_PER_S
        })
    }

    /// Whether the peer has read nothing for so long that it must yield the memory of its output to others.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        self.stalled_since.is_some_and(|since| now.saturating_duration_since(since) >= self.timeouts.slow_grace)
    }

    /// When a connection that stays silent times out.
    pub(crate) fn keepalive_deadline(&self) -> Instant {
        self.last_frame + self.timeouts.keepalive
    }

    /// Checks whether a timeout has expired.
    ///
    /// # Source
    /// docs/reference/wire-protocol.md, "Frames".
    pub(crate) fn verdict(&self, now: Instant) -> Verdict {
        let over = |since: Instant, time: Duration| now.saturating_duration_since(since) >= time;
        let Timeouts { connect, keepalive, partial_frame_idle, partial_frame_total, slow_grace: _ } = self.timeouts;
        if !self.is_connected && over(self.opened, connect) {
            return Verdict::NoConnect;
        }
        // A partial frame has its own timeouts, so that a large frame may take longer than the keepalive.
        match self.frame_begun {
            Some(begun) if over(begun, partial_frame_total) || over(self.last_byte, partial_frame_idle) => {
                return Verdict::Close("timed out waiting for the rest of a frame");
            }
            None if over(self.last_frame, keepalive) => {
                return Verdict::Close("no complete frame within the keepalive time");
            }
            Some(_) | None => {}
        }
        if self.stalled_since.is_some_and(|since| over(since, keepalive)) {
            return Verdict::Close("the peer has stopped reading");
        }
        Verdict::KeepOpen
    }
}

/// The timer of a connection's periodic checks. It pauses while the connection is idle, because there may be thousands.
pub(super) struct CheckTimer {
    interval: Interval,
    pause: Pause,
}

#[derive(Clone, Copy)]
enum Pause {
    Off,
    /// The pause began in this turn of the connection's loop.
    New,
    /// The connection waits. Its next event ends the pause.
    Waiting,
}

impl CheckTimer {
    pub(super) fn new() -> Self {
        let mut interval = tokio::time::interval(CHECK_PERIOD);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { interval, pause: Pause::Off }
    }

    pub(super) fn poll_tick(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.interval.poll_tick(context).map(|_| ())
    }

    /// Skips the checks before `deadline`, unless the connection has an event first.
    pub(super) fn pause_until(&mut self, deadline: Instant) {
        self.interval.reset_at(deadline.into());
        self.pause = Pause::New;
    }

    /// Must be called each time before the connection waits for an event.
    pub(super) fn before_wait(&mut self, is_idle: bool) {
        match self.pause {
            Pause::Off => {}
            Pause::New if is_idle => self.pause = Pause::Waiting,
            Pause::New | Pause::Waiting => {
                self.interval.reset();
                self.pause = Pause::Off;
            }
        }
    }
}

/// The interval between the checks of a connection that is not idle.
const CHECK_PERIOD: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::{CHECK_PERIOD, CheckTimer, Deadlines, Timeouts, Verdict};
    use std::assert_matches;
    use std::time::{Duration, Instant};

    /// Deadlines of a connection that has completed CONNECT, and a function that returns later instants.
    fn connected() -> (Deadlines, impl Fn(u64) -> Instant) {
        let opened = Instant::now();
        let mut deadlines = Deadlines::new(Timeouts::PROTOCOL, opened);
        deadlines.handle_connect();
        (deadlines, move |seconds| opened + Duration::from_secs(seconds))
    }

    #[tokio::test]
    async fn checks_pause_until_the_next_event() {
        let mut timer = CheckTimer::new();
        timer.pause_until(Instant::now() + Duration::from_secs(3600));

        timer.before_wait(true);
        assert!(tokio::time::timeout(2 * CHECK_PERIOD, timer.interval.tick()).await.is_err(), "paused");

        timer.before_wait(true);
        assert!(tokio::time::timeout(Duration::from_secs(60), timer.interval.tick()).await.is_ok(), "resumed");
    }

    #[test]
    fn connect_times_out_after_5_s() {
        let opened = Instant::now();
        let mut deadlines = Deadlines::new(Timeouts::PROTOCOL, opened);
        let at = |ms| opened + Duration::from_millis(ms);
        deadlines.handle_read(at(4000), true, false);
        assert_eq!(deadlines.verdict(at(4999)), Verdict::KeepOpen);
        assert_eq!(deadlines.verdict(at(5000)), Verdict::NoConnect);
        deadlines.handle_connect();
        assert_eq!(deadlines.verdict(at(5000)), Verdict::KeepOpen);
    }

    #[test]
    fn a_silent_connection_is_closed_after_45_s() {
        let (mut deadlines, at) = connected();
        deadlines.handle_read(at(10), true, false);
        assert_eq!(deadlines.verdict(at(54)), Verdict::KeepOpen);
        assert_matches!(deadlines.verdict(at(55)), Verdict::Close(_));
    }

    #[test]
    fn partial_frame_times_out() {
        let (mut deadlines, at) = connected();
        deadlines.handle_read(at(0), true, true);
        assert_eq!(deadlines.verdict(at(9)), Verdict::KeepOpen);
        assert_matches!(deadlines.verdict(at(10)), Verdict::Close(_));
        let (mut slow, at) = connected();
        for second in (0..120).step_by(5) {
            slow.handle_read(at(second), false, true);
            assert_eq!(slow.verdict(at(second)), Verdict::KeepOpen);
        }
        slow.handle_read(at(119), false, true);
        assert_matches!(slow.verdict(at(120)), Verdict::Close(_));
        slow.handle_read(at(120), true, true);
        assert_eq!(slow.verdict(at(120)), Verdict::KeepOpen, "the frame was completed and another begun");
    }

    #[test]
    fn rule_9_slow_frame_is_detected() {
        let (mut deadlines, at) = connected();
        assert!(!deadlines.is_too_slow(at(40), 0), "there is no frame");
        deadlines.handle_read(at(0), false, true);
        assert!(!deadlines.is_too_slow(at(9), 1), "it may begin slowly");
        assert!(deadlines.is_too_slow(at(10), (10 << 18) - 1));
        assert!(!deadlines.is_too_slow(at(10), 10 << 18));
        deadlines.handle_not_reading(at(11));
        assert!(!deadlines.is_too_slow(at(20), 1), "nothing was read by our own choice");
    }

    #[test]
    fn paused_reading_restarts_timeouts() {
        let (mut deadlines, at) = connected();
        deadlines.handle_read(at(0), true, true);
        for second in 1..=60 {
            deadlines.handle_not_reading(at(second));
        }
        assert_eq!(deadlines.verdict(at(69)), Verdict::KeepOpen);
        assert_matches!(deadlines.verdict(at(70)), Verdict::Close(_), "10 s after reading went on");
    }

    #[test]
    fn rule_9_stalled_reader_times_out() {
        let (mut deadlines, at) = connected();
        deadlines.handle_stalled(at(1));
        deadlines.handle_stalled(at(40));
        deadlines.handle_not_reading(at(45));
        assert_eq!(deadlines.verdict(at(45)), Verdict::KeepOpen);
        assert_matches!(deadlines.verdict(at(46)), Verdict::Close(_));
        deadlines.handle_written();
        assert_eq!(deadlines.verdict(at(46)), Verdict::KeepOpen);
    }
}
