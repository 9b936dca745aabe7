//! Intact snapshots that the state machine cannot read.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};

use raft_core::{
    DataFault, EntryContext, MachineError, MachineFailure, NodeFailure, SnapshotWriter, Start,
    StartError, StateMachine, verify_backup,
};

use crate::support::*;

/// JSON writes NaN as `null`, and only the corrected build reads that.
#[derive(Default)]
struct Gauge<const IS_CORRECTED: bool>(f64);

impl<const IS_CORRECTED: bool> StateMachine for Gauge<IS_CORRECTED> {
    type Command = f64;
    type Response = ();

    fn apply(&mut self, _: EntryContext, value: f64) -> Result<(), MachineError> {
        self.0 = value;
        Ok(())
    }

    fn freeze(&self) -> SnapshotWriter {
        let value = self.0;
        Box::new(move |out| Ok(serde_json::to_writer(out, &value)?))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        Ok(Self(if IS_CORRECTED {
            serde_json::from_reader::<_, Option<f64>>(snapshot)?.unwrap_or(f64::NAN)
        } else {
            serde_json::from_reader(snapshot)?
        }))
    }
}

const NAMES_RESTORE: &str = "`restore` cannot read an intact snapshot: invalid type: null";

#[track_caller]
fn assert_blames_restore(failure: NodeFailure) {
    assert!(
        matches!(failure, NodeFailure::Machine(MachineFailure::Restore(_))),
        "{failure}"
    );
    assert!(failure.to_string().contains(NAMES_RESTORE), "{failure}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_of_restore_is_named_and_ends_with_a_corrected_build() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Gauge<false>>().await;
    // The log is purged only in large batches.
    for _ in 0..1024 {
        node.propose(&f64::NAN, deadline()).await.unwrap();
    }
    take_snapshot(&node).await;
    let is_purged = || node.status().progress.purged_index.is_some();
    wait_for("the log is purged", is_purged).await;

    let backup = tempfile::NamedTempFile::new().unwrap();
    let out = File::create(backup.path()).unwrap();
    node.backup(out, 0, deadline()).await.unwrap();
    let error = verify_backup(backup.path(), &Gauge::<false>(0.0)).unwrap_err();
    assert!(error.to_string().contains(NAMES_RESTORE), "{error}");

    let follower = Place::new("n1", Start::Join(vec![place.address()]));
    match follower.try_start::<Gauge<false>>().await {
        Ok(joined) => assert_blames_restore(in_time(joined.wait_for_failure()).await),
        Err(StartError::Failed(failure)) => assert_blames_restore(failure),
        Err(error) => panic!("{error}"),
    }
    stop(node).await;

    match place.try_start::<Gauge<false>>().await.err().unwrap() {
        StartError::Failed(failure) => assert_blames_restore(failure),
        error => panic!("{error}"),
    }
    let problems = place.problems::<Gauge<false>>().await;
    assert!(
        problems.contains(NAMES_RESTORE) && !problems.contains("gone"),
        "{problems}"
    );

    let node = place.start::<Gauge<true>>().await;
    assert!(node.read(|gauge| gauge.0.is_nan()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_snapshot_is_not_blamed_on_restore() {
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Gauge<false>>().await;
    node.propose(&1.5, deadline()).await.unwrap();
    take_snapshot(&node).await;
    stop(node).await;
    for file in fs::read_dir(place.config.data_directory.join("snapshots")).unwrap() {
        let path = file.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(3).rposition(|it| it == b"1.5") {
            bytes[at] = b'x';
            fs::write(path, bytes).unwrap();
        }
    }
    let error = place.try_start::<Gauge<false>>().await.err().unwrap();
    assert!(
        matches!(error.data_fault(), Some(DataFault::Damaged(_))),
        "{error}"
    );
}

/// Writes one number a line. Only the corrected build reads more than the first two.
#[derive(Default)]
struct Lines<const IS_CORRECTED: bool>(Vec<u64>);

impl<const IS_CORRECTED: bool> StateMachine for Lines<IS_CORRECTED> {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, _: EntryContext, number: u64) -> Result<(), MachineError> {
        self.0.push(number);
        Ok(())
    }

    fn freeze(&self) -> SnapshotWriter {
        let numbers = self.0.clone();
        Box::new(move |out| numbers.iter().try_for_each(|it| writeln!(out, "{it}")))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let lines = BufReader::new(snapshot).lines();
        let lines = lines.take(if IS_CORRECTED { usize::MAX } else { 2 });
        let numbers = lines.map(|line| line?.parse().map_err(io::Error::other));
        numbers.collect::<Result<_, _>>().map(Self)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_that_leaves_bytes_unread_is_rejected_for_every_kind_of_snapshot() {
    let assert_unread = |error: &dyn std::fmt::Display| {
        assert!(error.to_string().contains("snapshot unread"), "{error}");
    };
    let place = Place::new("n0", Start::Alone);
    let node = place.start::<Lines<false>>().await;
    for number in 0..100 {
        node.propose(&number, deadline()).await.unwrap();
    }
    take_snapshot(&node).await;
    wait_for("a purge", || node.status().progress.purged_index.is_some()).await;

    let backup = tempfile::NamedTempFile::new().unwrap();
    let out = File::create(backup.path()).unwrap();
    node.backup(out, 0, deadline()).await.unwrap();
    assert_unread(&verify_backup(backup.path(), &Lines::<false>::default()).unwrap_err());

    let follower = Place::new("n1", Start::Join(vec![place.address()]));
    match follower.try_start::<Lines<false>>().await {
        Ok(joined) => assert_unread(&in_time(joined.wait_for_failure()).await),
        Err(error) => assert_unread(&error),
    }
    stop(node).await;

    assert_unread(&place.try_start::<Lines<false>>().await.err().unwrap());
    let node = place.start::<Lines<true>>().await;
    assert_eq!(node.read(|lines| lines.0.len()), 100);
}
