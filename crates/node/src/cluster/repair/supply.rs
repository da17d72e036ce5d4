//! Supplies the data that a peer needs for a repair: from the files, or from the work that a blocked segment writer holds.

use bytes::Bytes;
use mortarmq_replica::{CatchUpBody, Snapshot};
use mortarmq_storage::DamagedRange;

use crate::api::catch_up::CatchUpWork;
use crate::api::output::{Output, ReadJob, ReadResult};
use crate::base::Base;
use crate::cluster::repair::Repairs;
use crate::engine::Engine;

impl Repairs {
    pub(crate) fn read_for_peer(&mut self, engine: &mut Engine, peer: u64, file: &str, at: u64) {
        if let Some(range) = DamagedRange::of_name(file, at)
            && self.reads.len() < READS_MAX
        {
            let ticket = engine.read(0, ReadJob::Range { range });
            self.reads.insert(ticket, (peer, range));
        }
    }

    /// Consumes the result of a read for a peer's repair. Returns any other result to the caller.
    pub(crate) fn handle_read(&mut self, base: &mut Base, ticket: u64, result: ReadResult) -> Option<ReadResult> {
        let Some((peer, range)) = self.reads.remove(&ticket) else { return Some(result) };
        let is_blocked = self.open.values().any(|repair| repair.copy.is_some());
        match result {
            ReadResult::Range(None) if is_blocked => {
                base.outputs.push(Output::CatchUp { work: CatchUpWork::FindUnwritten { range, peer } });
            }
            ReadResult::Range(data) => supply(base, peer, range, data),
            _ => {
                // The range is damaged here too. A third node may have it intact.
                self.request_repair(base, range, None);
                let (file, at) = range.name();
                base.send_catch_up(peer, Snapshot::default(), CatchUpBody::None { file, at, is_damaged: true });
            }
        }
        None
    }
}

/// Sends a peer the data of a range, or tells it that this node does not have it.
pub(crate) fn supply(base: &mut Base, peer: u64, range: DamagedRange, data: Option<Bytes>) {
    let (file, at) = range.name();
    let body = match data {
        Some(data) => CatchUpBody::Intact { file, at, data },
        None => CatchUpBody::None { file, at, is_damaged: false },
    };
    base.send_catch_up(peer, Snapshot::default(), body);
}

/// Maximum concurrent reads for peers.
const READS_MAX: usize = 4;
