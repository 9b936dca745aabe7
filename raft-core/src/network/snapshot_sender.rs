//! Sends a snapshot to a follower, one chunk at a time.
//!
//! The follower's time for the installation grows with the state, as does that for a chunk if it restores a machine on disk.
//! So only its silence is limited there.

use std::io;
use std::time::Duration;

use futures::StreamExt;

use super::connection::{CallError, Connection};
use super::messages::{Reply, Request};
use super::snapshot_chunks::Chunks;
use super::snapshot_transfers::SnapshotTransfers;
use crate::metrics::SnapshotProgress;
use crate::runtime::blocking;
use crate::storage::snapshots::SnapshotData;
use crate::types::{NodeId, Vote};

/// A transfer fails if the follower neither receives bytes nor responds for this long.
const SILENCE: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("this node cannot read it: {0}")]
    Unreadable(#[from] io::Error),
    #[error("the peer responded: {0}")]
    Rejected(String),
}

impl From<Reply> for SendError {
    fn from(unexpected: Reply) -> Self {
        Self::Rejected(match unexpected {
            Reply::Failed(why) => why,
            other => format!("{other:?}"),
        })
    }
}

/// Waits until the snapshot is installed, and returns the follower's vote.
pub(super) async fn send_snapshot(
    connection: &Connection,
    to: NodeId,
    vote: Vote,
    snapshot: SnapshotData,
    transfers: &SnapshotTransfers,
) -> Result<Vote, SendError> {
    let (chunks, file) = match snapshot {
        SnapshotData::Whole(file) => (Chunks::of_file(file.clone())?, Some(file)),
        SnapshotData::OnDemand(store) => (Chunks::of_machine(store).await?, None),
        SnapshotData::Received(_) | SnapshotData::Restored(_) | SnapshotData::Absent => {
            return Err(io::Error::other("only this node's own snapshot can be sent").into());
        }
    };
    let mut progress = SnapshotProgress::begin("send", Some(to), chunks.total_bytes);
    let sent = send_chunks(connection, chunks, file.is_none(), &mut progress).await;
    let failure = match sent {
        Ok(()) => {
            let end = Request::SnapshotEnd { vote };
            let reply = connection.call_while_responsive(&end, SILENCE);
            match reply.await? {
                Reply::SnapshotInstalled { vote } => {
                    progress.finish();
                    return Ok(vote);
                }
                other => other.into(),
            }
        }
        Err(error @ SendError::Unreadable(_)) => error,
        Err(error) => return Err(error),
    };
    // Without this check, a corrupt file would be sent and rejected forever.
    if let Some(file) = file
        && let Err(error) = blocking(move || file.verify()).await
    {
        tracing::error!("{error}; taking a new snapshot. Check this node's disk");
        transfers.report_damage();
    }
    Err(failure)
}

async fn send_chunks(
    connection: &Connection,
    mut chunks: Chunks,
    is_on_disk: bool,
    progress: &mut SnapshotProgress,
) -> Result<(), SendError> {
    let send_part = async |part: Request| {
        let reply = if is_on_disk {
            connection.call_while_responsive(&part, SILENCE).await
        } else {
            connection.call_while_moving(&part, SILENCE).await
        };
        match reply? {
            Reply::SnapshotContinue => Ok(()),
            other => Err(SendError::from(other)),
        }
    };
    let bytes = chunks.total_bytes;
    send_part(Request::SnapshotBegin { bytes }).await?;
    while let Some(bytes) = chunks.stream.next().await {
        let bytes = bytes?;
        progress.add(bytes.len());
        send_part(Request::SnapshotChunk { bytes }).await?;
    }
    Ok(())
}
