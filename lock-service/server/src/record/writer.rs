//! Writes batches to the record's file, within its size limit, and recovers from failures of that file. Blocking.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::Result;
use lock_api::{GapReason, Stall, StallKind};

use super::journal::{Journal, Notes, Present};
use super::store::{Store, is_corruption};
use super::tiers::Tiers;
use crate::replica::span_inbox::Batch;

const FILE: &str = "spans.sqlite";
/// A node without new entries writes this often, so that it knows after a crash when it last ran.
const IDLE_WRITE_MS: u64 = 9_000;

#[derive(Clone, Debug)]
pub struct Settings {
    /// The record's own directory.
    pub directory: PathBuf,
    pub limit_bytes: u64,
    pub node_name: String,
    pub cluster_id: String,
}

pub struct Writer {
    settings: Settings,
    /// The journal is the one that the file has.
    open: Option<(Store, Journal)>,
    tiers: Tiers,
    has_written: bool,
    has_failed: bool,
}

impl Writer {
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            open: None,
            tiers: Tiers::default(),
            has_written: false,
            has_failed: false,
        }
    }

    /// Writes a batch, or drops it. The record shrinks to leave `reserved_bytes` free on its disk.
    pub fn write(&mut self, batch: Batch, stalls: &[Stall], present: Present, reserved_bytes: u64) {
        let written = self.try_write(batch, stalls, present, reserved_bytes);
        match (&written, self.has_failed) {
            (Err(error), false) => {
                tracing::warn!("cannot write the record of holds, so it gets a gap: {error:#}")
            }
            (Ok(()), true) => tracing::info!("the record of holds is written again"),
            _ => {}
        }
        self.has_failed = written.is_err();
        if let Err(error) = written {
            self.discard_if_corrupt(&error);
            // Somebody may have deleted the directory to get its space, which is free only once the file is closed.
            self.open.take_if(|_| error.is::<io::Error>());
        }
    }

    fn try_write(
        &mut self,
        batch: Batch,
        stalls: &[Stall],
        present: Present,
        reserved_bytes: u64,
    ) -> Result<()> {
        let (store, old) = match &mut self.open {
            Some(open) => open,
            closed => closed.insert(open(&self.settings)?),
        };
        let mut new = old.clone();
        let mut rows = new.advance(batch, self.has_failed, present);
        if !self.has_written && old.progress.written_ms > 0 {
            new.notes.add_stall(Stall {
                node: self.settings.node_name.clone(),
                kind: StallKind::Down,
                began_unix_ms: old.progress.written_ms.min(present.unix_ms),
                ended_unix_ms: present.unix_ms,
            });
        }
        for stall in stalls {
            new.notes.add_stall(stall.clone());
        }
        let has_news =
            new.progress.last.position != old.progress.last.position || new.notes != old.notes;
        if !has_news
            && !present.is_stopping
            && present.unix_ms.abs_diff(old.progress.written_ms) < IDLE_WRITE_MS
        {
            return Ok(());
        }
        let disk = rustix::fs::statvfs(&self.settings.directory).map_err(io::Error::from)?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free_bytes < reserved_bytes / 2
            && let Some(last) = rows.iter().map(|row| row.measure.ended_ms).max()
        {
            new.notes
                .add_gap(GapReason::Disk, start_of_disk_gap(old), last);
            rows.clear();
        }
        let room = (store.bytes()?.saturating_add(free_bytes)).saturating_sub(reserved_bytes);
        let limit_bytes = room.min(self.settings.limit_bytes);
        store.write(&self.tiers.sort(rows), limit_bytes, old, &mut new)?;
        (*old, self.has_written) = (new, true);
        Ok(())
    }

    /// Whether the last write has failed.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Calls `read` with what is written. `None` if the file cannot be opened.
    pub fn read<T>(
        &mut self,
        read: impl FnOnce(&Store, &Journal) -> Result<T>,
    ) -> Option<Result<T>> {
        let (store, journal) = self.open.as_ref()?;
        Some(read(store, journal).inspect_err(|error| self.discard_if_corrupt(error)))
    }

    /// The gaps and stalls at the date `unix_ms`, which must be that of the last batch.
    pub fn notes(&self, unix_ms: u64) -> Notes {
        let journal = self.open.as_ref().map(|(_, journal)| journal);
        let mut notes = journal.map(|it| it.notes.clone()).unwrap_or_default();
        let open_gap = match journal {
            Some(journal) if !self.has_failed => journal.progress.open_gap.clone(),
            _ => Some(GapReason::Disk),
        };
        if let Some(reason) = open_gap {
            let complete_ms = journal.map_or(0, |it| it.progress.complete_ms);
            notes.add_gap(reason, complete_ms, unix_ms);
        }
        notes
    }

    pub fn bytes(&self) -> u64 {
        let file = fs::metadata(self.settings.directory.join(FILE));
        file.map_or(0, |file| file.len())
    }

    /// Nothing depends on the record, and the other nodes have their own. So a corrupt one begins again.
    fn discard_if_corrupt(&mut self, error: &anyhow::Error) {
        if is_corruption(error) {
            self.open = None;
            let deleted = fs::remove_dir_all(&self.settings.directory);
            tracing::warn!(
                ?deleted,
                "the record of holds is corrupt, and begins again: {error:#}"
            );
        }
    }
}

/// A gap continues one that has just ended, so that a disk that stays full causes only one.
fn start_of_disk_gap(journal: &Journal) -> u64 {
    let gaps = journal
        .notes
        .gaps
        .iter()
        .filter(|gap| gap.reason == GapReason::Disk);
    let (last_end, complete_ms) = (
        gaps.map(|gap| gap.ended_unix_ms).max(),
        journal.progress.complete_ms,
    );
    last_end
        .filter(|end| end + IDLE_WRITE_MS >= complete_ms)
        .unwrap_or(complete_ms)
}

fn open(settings: &Settings) -> Result<(Store, Journal)> {
    // The parent must not be created: without its data directory, the node has to fail.
    match DirBuilder::new().mode(0o700).create(&settings.directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created?,
    }
    let store = Store::open(&settings.directory.join(FILE))?;
    let journal = store.journal()?;
    let journal = journal.unwrap_or_else(|| Journal::new(settings.cluster_id.clone()));
    let is_own = journal.progress.cluster_id == settings.cluster_id;
    anyhow::ensure!(is_own, "it belongs to another cluster");
    Ok((store, journal))
}
