//! Copies the bytes of a proxied connection in both directions, with a small buffer for each.

use std::future::poll_fn;
use std::io;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use mortarmq_wire::ops::ErrorAnswer;
use mortarmq_wire::{ErrorCode, Outcome};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::leases::{BUFFERED_BYTES, LeaseCheck, LeaseError, Pauses, TICK};
use crate::client::connection::frame_stream::{FrameStream, Interest, IoEvent};
use crate::client::connection::intake::NO_OP;
use crate::runtime::shared::Shared;

/// Copies bytes until the leader closes its connection, a stream fails, or a delivery is too late to be passed on.
pub(super) async fn pump(
    client: &mut FrameStream,
    mut leader: FrameStream,
    mut requests: BytesMut,
    shared: &Shared,
) -> io::Result<()> {
    let (mut responses, mut leases) = (BytesMut::new(), LeaseCheck::default());
    let mut pauses = Pauses::new(shared.clock.monotonic());
    let (mut is_client_ended, mut is_leader_ended, mut written_at) = (false, false, Instant::now());
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let sent = write(&mut leader, &requests)?;
        requests.advance(sent);
        if is_client_ended && requests.is_empty() {
            leader.announce_end();
        }
        if let Err(error) = leases.check(&mut responses, pauses.paused_ms(shared.clock.monotonic())) {
            drop(leader);
            return end_early(client, responses, &leases, error).await;
        }
        let received = write(client, &responses[..leases.checked_bytes()])?;
        responses.advance(received);
        leases.handle_written(received);
        if sent + received > 0 {
            written_at = Instant::now();
        }
        let has_output = leases.checked_bytes() > 0 || client.wants_write();
        if is_leader_ended && !has_output {
            return Ok(());
        }
        let of_client = Interest { read: requests.len() < BUFFERED_BYTES && !is_client_ended, write: has_output };
        let of_leader = Interest {
            read: responses.len() < BUFFERED_BYTES && !is_leader_ended,
            write: !requests.is_empty() || leader.wants_write(),
        };
        let io = async {
            tokio::select! {
                moved = poll_fn(|context| client.poll_io(context, of_client, &mut requests)) => {
                    is_client_ended |= is_end(moved)?;
                }
                moved = poll_fn(|context| leader.poll_io(context, of_leader, &mut responses)) => {
                    is_leader_ended |= is_end(moved)?;
                }
            }
            io::Result::Ok(())
        };
        // The tick comes last, so it shows that neither socket is ready.
        tokio::select! {
            biased;
            moved = io => moved?,
            _ = tick.tick() => {
                // A client that has stopped reading would keep this node from noticing that the leader has closed.
                if written_at.elapsed() > shared.timeouts.keepalive {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                if responses.is_empty() && leases.is_between_frames() {
                    pauses.handle_drained(shared.clock.monotonic());
                }
                for buffer in [&mut requests, &mut responses].into_iter().filter(|buffer| buffer.is_empty()) {
                    *buffer = BytesMut::new();
                }
            }
        }
    }
}

/// Sends the frames that passed the check, and then the reason why no more follow.
async fn end_early(
    client: &mut FrameStream,
    mut out: BytesMut,
    leases: &LeaseCheck,
    error: LeaseError,
) -> io::Result<()> {
    out.truncate(leases.checked_bytes());
    if leases.is_between_frames() {
        let text = error.to_string();
        // The responses behind the delivery are lost (failure rule 6).
        let answer = ErrorAnswer::new(ErrorCode::ReadOnlyDegraded, NO_OP, text.as_bytes());
        ErrorAnswer { outcome: Outcome::Unknown, ..answer }.encode(&mut out);
    }
    send_last(client, out).await?;
    Err(io::Error::other(error))
}

/// Writes the last bytes of a connection, unless the client has stopped reading.
pub(super) async fn send_last(client: &mut FrameStream, mut out: BytesMut) -> io::Result<()> {
    let sent = async {
        loop {
            out.advance(write(client, &out)?);
            if out.is_empty() && !client.wants_write() {
                return Ok(());
            }
            let wants = Interest { read: false, write: true };
            is_end(poll_fn(|context| client.poll_io(context, wants, &mut BytesMut::new())).await)?;
        }
    };
    timeout(LAST_WRITE_TIME, sent).await?
}

/// Whether the stream has reached its end.
fn is_end(moved: IoEvent) -> io::Result<bool> {
    match moved {
        IoEvent::Read(Ok(bytes)) => Ok(bytes == 0),
        IoEvent::Read(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
        IoEvent::Read(Err(error)) => Err(error),
        IoEvent::Writable(ready) => ready.map(|()| false),
    }
}

/// Writes as much as the stream accepts without blocking, and returns how many bytes that was.
fn write(stream: &mut FrameStream, bytes: &[u8]) -> io::Result<usize> {
    let mut written = 0;
    let mut result = if stream.wants_write() { stream.try_flush() } else { Ok(()) };
    while result.is_ok() && written < bytes.len() {
        result = match stream.try_write(&bytes[written..]) {
            Ok(0) => Err(io::ErrorKind::WriteZero.into()),
            other => other.map(|count| written += count),
        };
    }
    match result {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Ok(written),
    }
}

const LAST_WRITE_TIME: Duration = Duration::from_secs(1);
