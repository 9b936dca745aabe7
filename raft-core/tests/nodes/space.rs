//! The log and the snapshots leave room on the disk.

use raft_core::Start;

use crate::support::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_a_snapshot_covers_are_kept_up_to_a_size() {
    let mut place = Place::new("n0", Start::Alone);
    // An eighth of this is room for more than 10 entries, and fewer than 100.
    (place.config.keep_entries, place.config.snapshot_after_bytes) = (10_000, 8_000);
    let node = place.start::<List<Plain>>().await;
    for number in 0..100 {
        node.propose(&number, deadline()).await.unwrap();
    }
    take_snapshot(&node).await;
    wait_for("a purge", || node.status().progress.purged_index.is_some()).await;
    let progress = node.status().progress;
    let kept = progress.snapshot_index.unwrap() - progress.purged_index.unwrap();
    assert!((10..100).contains(&kept), "{kept}");
}

mod real_time {
    use std::io::{self, Read};
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use raft_core::{
        EntryContext, MachineError, Priority, ProposeError, SnapshotWriter, StateMachine,
    };

    use super::*;
    use crate::small_disk::is_on_small_disk;

    const MIB: u64 = 1 << 20;

    static LARGEST_FROZEN: AtomicU64 = AtomicU64::new(0);

    /// Each command sets the size of the state.
    #[derive(Default)]
    struct Zeros(u64);

    impl StateMachine for Zeros {
        type Command = (u64, Priority);
        type Response = ();

        fn apply(
            &mut self,
            _: EntryContext,
            (bytes, _): Self::Command,
        ) -> Result<(), MachineError> {
            self.0 = bytes;
            Ok(())
        }

        fn priority((_, priority): &Self::Command) -> Priority {
            *priority
        }

        fn freeze(&self) -> SnapshotWriter {
            LARGEST_FROZEN.fetch_max(self.0, Ordering::SeqCst);
            let mut zeros = io::repeat(0).take(self.0);
            Box::new(move |out| io::copy(&mut zeros, out).map(drop))
        }

        fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
            io::copy(snapshot, &mut io::sink()).map(Self)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "it mounts a file system: `make campaigns` runs it"]
    async fn node_warns_of_a_snapshot_that_will_not_fit_and_survives_it() {
        if !is_on_small_disk() {
            return;
        }
        let mut place = Place::new("n0", Start::Alone);
        place.config.free_space_floor_bytes = 64 * MIB;
        let node = place.start::<Zeros>().await;
        let resize =
            async |mib: u64, priority| node.propose(&(mib * MIB, priority), deadline()).await;
        let is_low = || node.status().progress.low_on_space;
        // RocksDB reserves 35 MiB for its write-ahead log.
        resize(120, Priority::Normal).await.unwrap();
        take_snapshot(&node).await;
        wait_for("the warning", is_low).await;
        assert_eq!(
            resize(1, Priority::Normal).await,
            Err(ProposeError::DiskFull)
        );

        resize(400, Priority::High).await.unwrap();
        while LARGEST_FROZEN.load(Ordering::SeqCst) < 400 * MIB {
            node.trigger_snapshot().await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        // The node finds out by itself that the state is small again.
        resize(20, Priority::High).await.unwrap();
        wait_for("the end of the warning", || !is_low()).await;
        resize(21, Priority::Normal).await.unwrap();
    }
}
