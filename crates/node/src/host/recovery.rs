//! The host's part in the recovery of a shard: it refuses a recovery that is not needed, and forgets the abandoned replicas.

use mortarmq_admin_api::Objection;
use mortarmq_calls::{AdminOperation, Call, CallReply, CallResponse, QueryResponse};
use mortarmq_types::ShardId;

use super::{Host, Purpose};

impl Host {
    /// The objection to recovering a shard that has a leader, may only be electing one, or does not exist; `None` for any other call.
    pub(super) fn object_to_recovery(&self, call: &Call) -> Option<CallReply> {
        let &Call::Admin(AdminOperation::RecoverShard { shard, .. }) = call else { return None };
        let awaits_restore = self.mirrors.placement().shards().get(&shard).map(|row| row.awaits_restore);
        let wait_ms = if awaits_restore == Some(true) { ANNOUNCED_MS } else { LEADERLESS_MS };

        let (code, message) = match self.routers.leader(shard) {
            Some(leader) => ("shard_alive", format!("shard {shard} needs no recovery: node {leader} leads it")),
            None if shard == ShardId::ZERO => ("unknown_shard", "shard 0 needs a restore; see runbook RB-8".to_owned()),
            None if awaits_restore.is_none() => ("unknown_shard", format!("this node knows no shard {shard}")),
            None if self.routers.silence_ms(shard) >= wait_ms => return None,
            None => ("shard_alive", format!("shard {shard} may be electing a leader: wait {} s", wait_ms / 1000)),
        };

        let response = QueryResponse::Objections(vec![Objection { code: code.to_owned(), message }]);
        let result = Ok(CallResponse::Query(response.into()));
        Some(CallReply { position: self.mirrors.position(), is_stale: false, result })
    }

    /// Discards the leader and the mirror of each shard that was recovered, because its epochs and versions may have gone back.
    pub(super) fn follow_recoveries(&mut self) {
        let rows = self.mirrors.placement().shards().iter();
        let recovered = rows.filter(|(shard, row)| self.routers.abandon_below(**shard, row.recovered_as));

        for shard in recovered.map(|(shard, _)| *shard).collect::<Vec<_>>() {
            self.routers.abandon_all(shard, |purpose| matches!(purpose, Purpose::Watch | Purpose::Refresh(_)));
            self.mirrors.forget(shard);
        }
    }
}

/// A node that has just started hears of every leader within this time.
const ANNOUNCED_MS: u64 = 2000;
const LEADERLESS_MS: u64 = 10_000;
