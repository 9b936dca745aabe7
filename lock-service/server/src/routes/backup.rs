//! `GET /v1/cluster/backup`: a backup of the whole cluster, streamed with bounded memory.

use std::io;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use futures::{StreamExt, TryStreamExt, stream};
use lock_api::ErrorCode;
use metrics::gauge;
use raft_core::BackupError;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::App;
use super::extract::RequestOptions;
use crate::auth::{Caller, Role};
use crate::cluster_clock::unix_ms;
use crate::http::problem::{Failure, unavailable};
use crate::telemetry::metrics::BACKUP_TIME;

/// How many chunks are buffered for the client. A chunk is at most as large as the writer's buffer (64 KiB).
const MAX_BUFFERED_CHUNKS: usize = 4;
/// The backup is aborted if the client reads nothing for this long, because the backup's copy of the state uses memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A writer whose output becomes the response body. `write` blocks, so it must run on a blocking thread.
struct ChunkWriter {
    sender: mpsc::Sender<Result<Bytes, BackupError>>,
    runtime: Handle,
}

impl io::Write for ChunkWriter {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let sent = self.sender.send(Ok(Bytes::copy_from_slice(buffer)));
        match self.runtime.block_on(timeout(STALL_TIMEOUT, sent)) {
            Ok(Ok(())) => Ok(buffer.len()),
            Ok(Err(_)) => Err(io::ErrorKind::BrokenPipe.into()),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// `GET /v1/cluster/backup`, for administrators of the whole cluster and callers with the role `backup`. The checksum
/// is at the end, so an incomplete response is not a valid backup.
pub async fn backup(
    State(app): State<App>,
    caller: Caller,
    options: RequestOptions,
) -> Result<impl IntoResponse, Failure> {
    if !caller.may_read_backups() {
        return Err(caller.forbidden(Role::Admin, "on all lock names"));
    }
    let service = app.service()?;
    let permit = service.backups.clone().try_acquire_owned().map_err(|_| {
        unavailable(
            ErrorCode::Overloaded,
            "this node is already writing other backups; retry later, or on another node",
        )
    })?;
    let (sender, mut chunks) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    let out = ChunkWriter {
        sender: sender.clone(),
        runtime: Handle::current(),
    };
    let (node, deadline) = (service.node().clone(), options.deadline());
    tokio::spawn(async move {
        let written = node.backup(out, unix_ms(), deadline).await;
        drop(permit);
        let (by, what) = (caller.name(), "backup");
        match written {
            Ok(backup) => {
                tracing::warn!(target: "audit", by, what, "done");
                gauge!(BACKUP_TIME).set(Duration::from_millis(backup.taken_unix_ms));
            }
            Err(error) => {
                // The client may have got a part of the backup.
                tracing::warn!(target: "audit", by, what, %error, "failed");
                // Sending fails only if the client has disconnected.
                let _ = sender.send(Err(error)).await;
            }
        }
    });
    // Before the first chunk, a failure can still be reported as an error response.
    let first = match chunks.recv().await {
        Some(Ok(first)) => first,
        Some(Err(BackupError::Read(error))) => return Err(error.into()),
        Some(Err(error)) => return Err(unavailable(ErrorCode::Internal, &error.to_string())),
        None => return Err(unavailable(ErrorCode::Internal, "an empty backup")),
    };
    let rest = stream::poll_fn(move |context| chunks.poll_recv(context));
    // An error closes the connection, so that the client notices.
    let rest = rest.inspect_err(|error| tracing::warn!(%error, "a backup failed"));
    let file = "attachment; filename=\"palisade.backup\"";
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, file),
    ];
    let body = Body::from_stream(stream::iter([Ok(first)]).chain(rest));
    Ok((headers, body))
}
