//! The output side of a connection: fills the outbox and writes it to the socket without blocking.

use std::io;
use std::time::Instant;

use super::Connection;
use crate::responses::AfterResponse;

impl Connection {
    /// Moves responses and deliveries into the outbox until it is full or none are left.
    pub(super) fn fill_outbox(&mut self) {
        while !self.outbox.is_full() && !self.is_last_written {
            if self.backlog.is_empty() {
                match self.session.pipeline.try_event() {
                    Some(event) => self.backlog.push(event),
                    None => return,
                }
            }
            if self.backlog.waits_for(&self.outbox) {
                return;
            }
            let behind = self.backlog.write_some(&mut self.session, &mut self.outbox);
            self.is_last_written = behind == AfterResponse::Close;
            self.send_unsent();
        }
    }

    pub(super) fn write(&mut self) -> io::Result<()> {
        while !self.outbox.is_empty() && !self.is_blocked {
            if self.outbox.has_messages() {
                let spent = self.outbox.withdraw_overdue(self.session.api.queue.now());
                self.backlog.add_unsent(spent);
                self.send_unsent();
            }
            if self.outbox.is_empty() {
                if !self.stream.wants_write() {
                    // No output is pending anymore, so the peer is not stalled.
                    self.deadlines.handle_written();
                }
                break;
            }
            match self.stream.try_write(self.outbox.unwritten()) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(bytes) => {
                    self.outbox.handle_written(bytes);
                    self.deadlines.handle_written();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_blocked = true;
                    self.deadlines.handle_stalled(Instant::now());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Flushes bytes that TLS has buffered but not yet written to the socket.
    pub(super) fn flush_stream(&mut self) -> io::Result<()> {
        match self.stream.try_flush() {
            Ok(()) => self.deadlines.handle_written(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.deadlines.handle_stalled(Instant::now()),
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
