//! Group commit to a preallocated file: the writer thread takes all pending requests, does one write and one fdatasync, then
//! responds. Followers, if any, are sent the batch first so that they write in parallel, and one of them must also persist it.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, SyncSender, sync_channel};

use super::desk::{ConnectionNumber, Desk, Frame, Outgoing, ReplySender};
use super::links::Links;

/// An event from a connection to the writer.
#[derive(Debug)]
pub(super) enum Event {
    Connected(ConnectionNumber, ReplySender),
    Requests(ConnectionNumber, Vec<Frame>),
    Disconnected(ConnectionNumber),
}

/// A file whose blocks were all written beforehand, and that is overwritten cyclically. This is the cheapest durable write, and
/// the journal writes the same way.
#[derive(Debug)]
pub(super) struct Prepared {
    file: File,
    at: u64,
}

impl Prepared {
    /// Creates the file in `folder`.
    ///
    /// # Durability
    /// The whole file is on disk.
    /// # Errors
    /// If the file cannot be written.
    pub(super) fn create(folder: &Path) -> io::Result<Self> {
        let mut file = OpenOptions::new().create(true).truncate(true).write(true).open(folder.join("floor-journal"))?;
        // Use the journal's chunk size, which determines the cost of later overwrites.
        let zeros = vec![0; 256 << 10];
        for _ in 0..FILE_BYTES / zeros.len() {
            file.write_all(&zeros)?;
        }
        file.sync_all()?;
        Ok(Self { file, at: 0 })
    }

    /// Writes a batch, padded to whole blocks, and clears it.
    ///
    /// # Durability
    /// The batch is on disk.
    /// # Errors
    /// If the file cannot be written.
    pub(super) fn append(&mut self, batch: &mut Vec<u8>) -> io::Result<()> {
        batch.resize(batch.len().next_multiple_of(BLOCK_BYTES), 0);
        if self.at + batch.len() as u64 > FILE_BYTES as u64 {
            self.at = 0;
        }
        self.file.write_all_at(batch, self.at)?;
        self.file.sync_data()?;
        self.at += batch.len() as u64;
        batch.clear();
        Ok(())
    }
}

/// Starts the writer thread. It exits when all senders are dropped or the disk fails.
pub(super) fn start(file: Prepared, links: Links, failure: Sender<io::Error>) -> io::Result<SyncSender<Event>> {
    let (sender, events) = sync_channel(EVENTS);
    std::thread::Builder::new().name("floor-journal".to_owned()).spawn(move || {
        if let Err(error) = write_all(file, links, &events) {
            // The owner of the server shuts it down. If the owner is gone, nothing is waiting for the error.
            let _ = failure.send(error);
        }
    })?;
    Ok(sender)
}

fn write_all(mut file: Prepared, mut links: Links, events: &Receiver<Event>) -> io::Result<()> {
    let mut desk = Desk::default();
    desk.hub.records = Some(Vec::new());
    while let Ok(first) = events.recv() {
        let mut outgoing = Outgoing::default();
        let mut next = Some(first);
        while let Some(event) = next {
            take(&mut desk, event, &mut outgoing);
            let is_full = desk.hub.records.as_ref().is_some_and(|records| records.len() >= BATCH_BYTES);
            next = if is_full { None } else { events.try_recv().ok() };
        }
        desk.deliver(&mut outgoing);
        if let Some(records) = desk.hub.records.as_mut().filter(|records| !records.is_empty()) {
            links.send(records)?;
            file.append(records)?;
            links.wait()?;
        }
        desk.send(outgoing);
    }
    Ok(())
}

fn take(desk: &mut Desk, event: Event, outgoing: &mut Outgoing) {
    match event {
        Event::Connected(connection, outlet) => desk.connected(connection, outlet),
        Event::Requests(connection, frames) => desk.handle(connection, &frames, outgoing),
        Event::Disconnected(connection) => desk.disconnected(connection),
    }
}

const BLOCK_BYTES: usize = 4096;
/// The capacity of one of the broker's journal entries.
pub(super) const BATCH_BYTES: usize = 4 << 20;
/// As large as a journal file of the broker. A batch is smaller: at most [`BATCH_BYTES`], one read of a connection, and the
/// records of as many deliveries as there is credit.
const FILE_BYTES: usize = 64 << 20;
/// Maximum connection reads queued for the writer.
const EVENTS: usize = 4096;

#[cfg(test)]
mod tests {
    use super::{BLOCK_BYTES, FILE_BYTES, Prepared};

    #[test]
    #[ignore = "slow"]
    fn batches_are_whole_blocks_and_the_file_never_grows() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut file = Prepared::create(folder.path()).expect("it can be written");
        let mut batch = vec![7; 5 * BLOCK_BYTES + 1];
        for _ in 0..FILE_BYTES / (6 * BLOCK_BYTES) + 1 {
            batch.resize(5 * BLOCK_BYTES + 1, 7);
            file.append(&mut batch).expect("it can be written");
            assert!(batch.is_empty());
            assert!(file.at.is_multiple_of(BLOCK_BYTES as u64));
        }
        assert_eq!(file.at, 6 * BLOCK_BYTES as u64, "it began again");
        assert_eq!(file.file.metadata().expect("is there").len(), FILE_BYTES as u64);
    }
}
