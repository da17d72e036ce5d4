//! The start of a backup: pins a checkpoint of each shard, such that they [fit together](mortarmq_shard::restore).

use std::collections::BTreeMap;

use futures_util::future::join_all;
use mortarmq_calls::{AdminOperation, BackupOperation, Failure, FromResponse as _, PinnedBackup, ShardBackup};
use mortarmq_types::ShardId;
use mortarmq_wire::ErrorCode;

use crate::{Caller, Queue};

/// The shards that a client can download.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupScope {
    /// Only shard 0, so the cluster must have no other.
    OneShard,
    /// All of them.
    AllShards,
}

impl Queue {
    /// Starts a backup. Returns the checkpoint of shard 0, and those of the further shards.
    ///
    /// # Errors
    /// If the caller is no admin, the scope is too small, or a shard cannot keep a checkpoint. The others then release theirs.
    pub async fn begin_backup(
        &self,
        caller: &Caller,
        scope: BackupScope,
    ) -> Result<(PinnedBackup, BTreeMap<ShardId, PinnedBackup>), Failure> {
        let mut held = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            // A hold only makes success likely, so its failure needs no handling.
            join_all(
                held.iter().map(|shard| self.admin(caller, AdminOperation::ShardBackup(*shard, ShardBackup::Hold))),
            )
            .await;

            let first = self.pin(caller, AdminOperation::BeginBackup).await?;
            let mut further = BTreeMap::new();
            let fits = self.pin_further(caller, scope, &first, &mut further).await;
            if matches!(fits, Ok(true)) {
                return Ok((first, further));
            }

            let pins = further.iter().chain([(&ShardId::ZERO, &first)]);
            let ends: Vec<_> =
                pins.map(|(shard, pin)| AdminOperation::backup(*shard, pin.id, BackupOperation::End)).collect();
            join_all(ends.into_iter().map(|end| self.admin(caller, end))).await;

            fits?;
            held = further.into_keys().collect();
        }

        let text = "topics kept being created or moved while the shards wrote their checkpoints: retry later";
        Err(Failure::new(ErrorCode::Backpressure, text))
    }

    /// Pins the shards that the checkpoint of shard 0 lists. Returns whether they all fit it.
    async fn pin_further(
        &self,
        caller: &Caller,
        scope: BackupScope,
        first: &PinnedBackup,
        further: &mut BTreeMap<ShardId, PinnedBackup>,
    ) -> Result<bool, Failure> {
        let Some(table) = &first.cut else { return Ok(true) };
        if scope == BackupScope::OneShard {
            let text = "this cluster has several shards, and this client would save only one: upgrade the mortarmq \
                        command, or pass all_shards=true and also download further_shards";
            return Err(Failure::new(ErrorCode::MalformedPayload, text));
        }

        let shards: Vec<ShardId> = table.further_shards().collect();
        let pins = shards.iter().map(|shard| self.pin(caller, AdminOperation::ShardBackup(*shard, ShardBackup::Begin)));
        let results = join_all(pins).await;

        let mut failure = None;
        for (shard, result) in shards.into_iter().zip(results) {
            match result {
                Ok(pinned) => _ = further.insert(shard, pinned),
                // The shard was removed since, so the table must be saved again.
                Err(error) if error.code == ErrorCode::MalformedPayload => {}
                Err(error) => {
                    failure =
                        Some(Failure { message: format!("cannot back up shard {shard}: {}", error.message), ..error })
                }
            }
        }

        let cut_of = |shard| further.get(&shard)?.cut.as_ref();
        let fits = table.further_shards().all(|shard| cut_of(shard).is_some_and(|cut| table.admits(shard, cut)));
        failure.map_or(Ok(fits), Err)
    }

    async fn pin(&self, caller: &Caller, operation: AdminOperation) -> Result<PinnedBackup, Failure> {
        let (_, response) = self.admin(caller, operation).await?;
        PinnedBackup::from_response(response)
    }
}

/// The first attempt holds nothing up. A later one fails only if a hold runs out or its leader changes.
const ATTEMPTS_MAX: usize = 4;
