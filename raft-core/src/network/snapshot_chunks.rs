//! Reads a snapshot in chunks for a follower: from a file, or directly from a machine on disk.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::runtime::blocking;
use crate::storage::erased_store::ErasedStore;
use crate::storage::snapshots::{SnapshotFile, write_snapshot};

const CHUNK_BYTES: usize = 1 << 20;

/// Nothing is read before the first chunk is requested.
pub(super) struct Chunks {
    /// Only an estimate for a machine on disk.
    pub total_bytes: u64,
    pub stream: BoxStream<'static, io::Result<Bytes>>,
}

impl Chunks {
    pub fn of_file(file: SnapshotFile) -> io::Result<Self> {
        let total_bytes = file.bytes()?;
        let read = move |offset| {
            let file = file.clone();
            blocking(move || {
                let mut buffer = vec![0; CHUNK_BYTES];
                let read = file.read_at(&mut buffer, offset)?;
                buffer.truncate(read);
                Ok((read > 0).then(|| (Bytes::from(buffer), offset + read as u64)))
            })
        };
        let stream = stream::try_unfold(0, read).boxed();
        Ok(Self {
            total_bytes,
            stream,
        })
    }

    pub async fn of_machine(store: Arc<dyn ErasedStore>) -> io::Result<Self> {
        let measured = store.clone();
        let total_bytes = blocking(move || measured.copy_bytes()).await?;
        let copy = async {
            let (chunks, received) = mpsc::channel(1);
            // This ends with the copy, or at its first write after the stream was dropped.
            tokio::task::spawn_blocking(move || {
                if let Err(error) = write_copy(store, ChunkSender(&chunks)) {
                    // If the stream was dropped, its owner knows why.
                    let _ = chunks.blocking_send(Err(error));
                }
            });
            ReceiverStream::new(received)
        };
        let stream = stream::once(copy).flatten().boxed();
        Ok(Self {
            total_bytes,
            stream,
        })
    }
}

fn write_copy(store: Arc<dyn ErasedStore>, chunks: ChunkSender<'_>) -> io::Result<()> {
    let (state, position) = store.freeze()?;
    // A slow transfer must not keep a stopped node's machine open.
    drop(store);
    let mut out = BufWriter::with_capacity(CHUNK_BYTES, chunks);
    write_snapshot(&mut out, &position.meta, position.command_version, state)?;
    out.flush()
}

struct ChunkSender<'a>(&'a mpsc::Sender<io::Result<Bytes>>);

impl Write for ChunkSender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(chunk)));
        sent.map_err(|_| io::Error::other("the transfer has ended"))?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
