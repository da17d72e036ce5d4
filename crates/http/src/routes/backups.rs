//! `/v1/backups`: pins a checkpoint on the leader, reads its files by byte range, and releases it.

use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse as _;
use mortarmq_admin_api::{BackupView, ShardBackupView};
use mortarmq_calls::{AdminOperation, BackupId, BackupOperation, ErrorCode, FromResponse as _, PinnedBackup};
use mortarmq_service::BackupScope;
use mortarmq_types::ShardId;

use crate::intake::Context;
use crate::parameters::{Parameters, Segments};
use crate::refusal::Refusal;
use crate::response::{RouteResult, change, json_with_status};

/// Begin a backup
///
/// It contains everything that was confirmed before this request.
#[utoipa::path(post, path = "/v1/backups", operation_id = "begin_backup", tag = "cluster",
    params(("all_shards" = Option<bool>, Query, description = "The client also downloads `further_shards`. Required if there are any.")),
    responses((status = 201, description = "The files are ready for download.", body = BackupView)),
)]
pub(crate) async fn begin(node: Context, parameters: Parameters) -> RouteResult {
    let scope = if parameters.flag("all_shards")? { BackupScope::AllShards } else { BackupScope::OneShard };
    let (pinned, further) = node.queue().begin_backup(&node.caller, scope).await?;

    let view = BackupView {
        id: pinned.id.to_string(),
        cluster_id: format!("{:032x}", u128::from_be_bytes(node.api.process.cluster_id())),
        log_index: pinned.log_index,
        checkpoint_bytes: pinned.checkpoint_bytes,
        commit_index: pinned.commit_index.get(),
        apply_version: pinned.apply_version,
        taken_at_ms: pinned.taken_at.get(),
        broker_version: node.api.process.broker().version,
        further_shards: further.iter().map(|(shard, pinned)| shard_view(*shard, pinned)).collect(),
    };
    json_with_status(StatusCode::CREATED, &view)
}

/// Read from a backup
#[utoipa::path(get, path = "/v1/backups/{id}/data", operation_id = "read_backup", tag = "cluster",
    params(
        ("file" = String, Query, description = "The checkpoint or a file that it lists, as a path in the data directory."),
        ("offset" = u64, Query),
        ("bytes" = u32, Query, description = "At most 1048576."),
        ("shard" = Option<u32>, Query, description = "The shard that `id` belongs to; 0 by default."),
    ),
    responses((status = 200, description = "Exactly these bytes.", content((String = "application/octet-stream")))),
)]
pub(crate) async fn read(node: Context, Segments(id): Segments<String>, parameters: Parameters) -> RouteResult {
    let file = parameters.text("file")?.ok_or_else(|| Refusal::parameter("file is missing"))?;
    let offset = parameters.required("offset", 0..=i64::MAX.cast_unsigned())?;
    let bytes = parameters.required("bytes", 0..=u32::MAX.into())?.try_into().unwrap_or(u32::MAX);
    let read =
        AdminOperation::backup(shard(&parameters)?, backup_id(&id)?, BackupOperation::Read { file, offset, bytes });
    let (_, response) = change(&node, read).await?;
    let data = Bytes::from_response(response)?;
    Ok(([(CONTENT_TYPE, "application/octet-stream")], data).into_response())
}

/// End a backup
#[utoipa::path(delete, path = "/v1/backups/{id}", operation_id = "end_backup", tag = "cluster",
    params(("shard" = Option<u32>, Query, description = "The shard that `id` belongs to; 0 by default.")),
    responses((status = 204, description = "The leader no longer keeps its files.")),
)]
pub(crate) async fn end(node: Context, Segments(id): Segments<String>, parameters: Parameters) -> RouteResult {
    change(&node, AdminOperation::backup(shard(&parameters)?, backup_id(&id)?, BackupOperation::End)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn shard_view(shard: ShardId, pinned: &PinnedBackup) -> ShardBackupView {
    ShardBackupView {
        shard: shard.get(),
        id: pinned.id.to_string(),
        log_index: pinned.log_index,
        checkpoint_bytes: pinned.checkpoint_bytes,
        commit_index: pinned.commit_index.get(),
    }
}

fn shard(parameters: &Parameters) -> Result<ShardId, Refusal> {
    let id = parameters.number("shard", 0..=u32::MAX.into())?.unwrap_or(0);
    Ok(ShardId::new(id.try_into().unwrap_or(u32::MAX)))
}

fn backup_id(text: &str) -> Result<BackupId, Refusal> {
    text.parse().map_err(|_| Refusal::new(ErrorCode::UnknownBackup, format!("{text} is not the id of a backup")))
}
