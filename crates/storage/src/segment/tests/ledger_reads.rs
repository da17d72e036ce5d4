//! The bytes that reading the history of one message costs.

use super::*;

/// A ledger in which each job has a lease and an ack, in scattered order.
struct Ledger {
    disk: MemoryDisk,
    writer: SegmentWriter,
    jobs: u64,
}

impl Ledger {
    fn new(jobs: u64, segment_bytes: u64) -> Self {
        let disk = MemoryDisk::new();
        let mut ledger = Self { writer: open(&disk), disk, jobs };
        ledger.writer.set_segment_bytes(segment_bytes);

        for round in [1, 2] {
            let mut seqs = Vec::from_iter(1..=jobs);
            seqs.sort_by_cached_key(|seq| crc32c::crc32c(&(seq * seq * round).to_le_bytes()));
            ledger.append(&seqs);
        }
        ledger
    }

    fn append(&mut self, seqs: &[u64]) {
        for seq in seqs {
            let payload = Bytes::from_static(&[0; 83]);
            let event =
                LedgerRecord { topic: TOPIC, partition: PARTITION, first_seq: Seq::new(*seq), count: 1, payload };
            self.writer.append_ledger(&[event]).expect("appended");
        }
        self.writer.flush().expect("flushed");
    }

    fn cost_of(&self, seq: u64) -> u64 {
        let before = self.disk.read_bytes();
        let events = self.writer.reader().read_ledger(TOPIC, PARTITION, Seq::new(seq)).expect("read");

        assert_eq!(events.len(), 2, "sequence {seq}");
        self.disk.read_bytes() - before
    }

    /// The highest cost among some jobs, after the read that builds the index.
    fn cost(&self) -> u64 {
        self.cost_of(self.jobs / 2);
        (1..8).map(|eighth| self.cost_of(self.jobs * eighth / 8)).max().expect("seven reads")
    }
}

#[test]
#[ignore = "slow"]
fn cost_does_not_grow_with_the_jobs() {
    for file_bytes in [64 << 20, 256 << 10] {
        let [few, many] = [2000, 200_000].map(|jobs| Ledger::new(jobs, file_bytes).cost());
        assert!(many <= 4 * few, "{many} bytes against {few}, in files of {file_bytes}");
    }
}

#[test]
fn cursor_visits_each_event_once_and_reads_little_else() {
    for file_bytes in [100 << 10, 64 << 20] {
        let mut ledger = Ledger::new(2000, file_bytes);
        let reader = ledger.writer.reader();
        let mut cursor = crate::LedgerCursor::default();

        for (appended, expected, bytes_max) in [(4000, 4002, 1 << 20), (3, 3, 34 << 10), (0, 0, 0)] {
            ledger.append(&vec![1; appended]);
            let before = ledger.disk.read_bytes();
            let mut places = Vec::new();
            reader
                .visit_ledger(TOPIC, PARTITION, Seq::FIRST, &mut cursor, |place, _| places.push(place))
                .expect("read");

            assert_eq!(places.len(), expected);
            assert!(ledger.disk.read_bytes() - before <= bytes_max, "{appended} new events");
            for place in places.into_iter().take(3) {
                assert_eq!(reader.read_ledger_entry(TOPIC, PARTITION, place).expect("read").len(), 83);
            }
        }
    }
}

#[test]
fn growing_file_is_indexed_once() {
    let mut ledger = Ledger::new(2000, 64 << 20);
    let first = ledger.cost_of(1000);
    assert!(first <= 4000 * 107, "the first read took {first} bytes, more than the file has");

    for seq in 2001..2010 {
        ledger.append(&[seq, seq]);
        let costs = [seq, 1000].map(|seq| ledger.cost_of(seq));
        assert!(costs.iter().all(|bytes| *bytes < 65 << 10), "{costs:?}");
    }
}
