//! Receives the parts of a snapshot from the leader, and passes the whole to openraft.
//!
//! This is a task of its own, so that the connection still responds to the leader's status requests while a part takes long.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinHandle;

use super::peer_requests::PeerRequests;
use crate::metrics::SnapshotProgress;
use crate::network::{Replies, Reply, Request};
use crate::runtime::blocking;
use crate::storage::erased_store::{ErasedStore, RestoredCopy};
use crate::storage::snapshots::{PartialSnapshot, SnapshotData};
use crate::types::SnapshotMeta;

/// The chunks that wait for a machine's `restore`, so that the next one can arrive meanwhile.
const QUEUED_CHUNKS: usize = 2;

/// The request's number, the part, and its share of the connection's memory.
pub(super) type QueuedPart = (u64, Request, OwnedSemaphorePermit);

/// Runs for the life of a connection. The sender waits for each reply, so a slow disk slows it down.
pub(super) async fn receive_snapshots(
    node: Arc<PeerRequests>,
    mut parts: mpsc::Receiver<QueuedPart>,
    replies: Replies,
) {
    let mut incoming = None;
    while let Some((number, part, _memory)) = parts.recv().await {
        let reply = receive_part(&node, part, &mut incoming).await;
        let reply = reply.unwrap_or_else(|error| {
            tracing::warn!(%error, "a snapshot was not received");
            Reply::Failed(error.to_string())
        });
        if replies.send(number, &reply).await.is_err() {
            return;
        }
    }
}

/// After an error, the sender must begin the snapshot again.
async fn receive_part(
    node: &PeerRequests,
    part: Request,
    incoming: &mut Option<Incoming>,
) -> io::Result<Reply> {
    *incoming = Some(match (part, incoming.take()) {
        (Request::SnapshotBegin { bytes }, _) => Incoming::begin(node, bytes).await?,
        (Request::SnapshotChunk { bytes }, Some(begun)) => begun.append(bytes).await?,
        (Request::SnapshotEnd { vote }, Some(begun)) => {
            let (meta, snapshot) = begun.finish().await?;
            // The heartbeats of this leader have begun the comparison of the logs.
            let checked = node
                .divergence
                .check_message(vote, meta.last_log_id.into_iter());
            checked.map_err(io::Error::other)?;
            let snapshot = openraft::Snapshot { meta, snapshot };
            let installed = node.coordinator.raft.install_full_snapshot(vote, snapshot);
            let vote = installed.await.map_err(io::Error::other)?.vote;
            return Ok(Reply::SnapshotInstalled { vote });
        }
        _ => {
            let why = "a snapshot chunk arrived without the first chunk";
            return Err(io::Error::other(why));
        }
    });
    Ok(Reply::SnapshotContinue)
}

/// A snapshot that is arriving. Dropping it deletes what has arrived.
enum Incoming {
    /// For a machine in memory.
    File(PartialSnapshot),
    /// For a machine on disk.
    Restoring(Restoring),
}

impl Incoming {
    async fn begin(node: &PeerRequests, bytes: u64) -> io::Result<Self> {
        tracing::info!(bytes, "receiving a snapshot");
        let snapshots = node.snapshots.clone();
        let Some(store) = node.store.clone() else {
            return blocking(move || snapshots.receive(bytes).map(Self::File)).await;
        };
        blocking(move || snapshots.check_space_to_receive(bytes)).await?;
        Ok(Self::Restoring(Restoring::begin(store, bytes)))
    }

    async fn append(self, bytes: Bytes) -> io::Result<Self> {
        match self {
            Self::File(mut file) => {
                blocking(move || file.append(&bytes).map(|()| Self::File(file))).await
            }
            Self::Restoring(restoring) => restoring.append(bytes).await.map(Self::Restoring),
        }
    }

    /// Fails unless the snapshot is complete and intact.
    async fn finish(self) -> io::Result<(SnapshotMeta, SnapshotData)> {
        match self {
            Self::File(file) => {
                blocking(move || Ok((file.verify()?, SnapshotData::Received(file.into())))).await
            }
            Self::Restoring(restoring) => {
                let copy = restoring.finish().await?;
                Ok((
                    copy.position.meta.clone(),
                    SnapshotData::Restored(copy.into()),
                ))
            }
        }
    }
}

struct Restoring {
    chunks: mpsc::Sender<Bytes>,
    restored: JoinHandle<io::Result<RestoredCopy>>,
    progress: SnapshotProgress,
}

impl Restoring {
    fn begin(store: Arc<dyn ErasedStore>, bytes: u64) -> Self {
        let (chunks, mut queue) = mpsc::channel(QUEUED_CHUNKS);
        let restore = move || store.restore(&mut std::iter::from_fn(|| queue.blocking_recv()));
        Self {
            chunks,
            restored: tokio::task::spawn_blocking(restore),
            progress: SnapshotProgress::begin("receive", None, bytes),
        }
    }

    async fn append(mut self, bytes: Bytes) -> io::Result<Self> {
        self.progress.add(bytes.len());
        if self.chunks.send(bytes).await.is_ok() {
            return Ok(self);
        }
        // Only an error makes the thread exit before the last chunk.
        self.finish().await?;
        Err(io::Error::other("a snapshot continues after its end"))
    }

    async fn finish(self) -> io::Result<RestoredCopy> {
        drop(self.chunks);
        let copy = self.restored.await??;
        self.progress.finish();
        Ok(copy)
    }
}
