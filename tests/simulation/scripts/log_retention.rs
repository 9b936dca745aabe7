//! What a leader keeps for a learner whose link is slower than the writes.

use crate::scripted::*;

const THIN: Disturbance = Disturbance::Carries(256);
const KEEP_ENTRIES: u64 = 5;

async fn take_snapshots_often(cluster: &Cluster) {
    cluster.kill([0]).await;
    cluster.configure(0, |own| {
        (own.snapshot_after_entries, own.keep_entries) = (Some(40), Some(KEEP_ENTRIES));
    });
    cluster.restart([0]).await;
}

/// Adds as much to the log and to the state as the thin link carries in ten seconds.
async fn write(cluster: &Cluster, name: &str) {
    for number in 0..100 {
        let mut request = Acquire::new(&format!("{name}-{number}"));
        let value: String = (0..100).map(|_| test_support::new_secret()).collect();
        request.body["value"] = value.into();
        cluster.at(0).acquire(&request).await.expect(200);
    }
}

/// Whether the leader has purged all that it would without a follower, two seconds after the last write.
async fn has_purged(cluster: &Cluster) -> bool {
    sleep(seconds(2)).await;
    let progress = cluster.progress(0).unwrap();
    progress.purged_index.map(|it| it + KEEP_ENTRIES) >= progress.snapshot_index
}

async fn until_caught_up(cluster: &Cluster, learner: usize) {
    let last = cluster.progress(0).unwrap().last_log_index;
    let caught_up = async {
        while cluster.progress(learner).and_then(|it| it.applied_index) < last {
            sleep(millis(100)).await;
        }
    };
    within(seconds(90), "the learner catches up", caught_up).await;
}

fn count_copies(cluster: &Cluster) -> usize {
    cluster.log(0).matches("sending a snapshot").count()
}

/// Returns whether the leader has purged in time, and how many copies it has begun.
async fn outrun_appends(cluster: &Cluster) -> (bool, usize) {
    let learner = cluster.add_learner().await;
    let _thin = cluster.disturb_between([0, learner], THIN);
    write(cluster, "first").await;
    let has_purged = has_purged(cluster).await;
    until_caught_up(cluster, learner).await;
    (has_purged, count_copies(cluster))
}

/// Like [`outrun_appends`], but the learner is receiving a copy.
async fn outrun_copy(cluster: &Cluster) -> (bool, usize) {
    write(cluster, "first").await;
    assert!(has_purged(cluster).await);
    let learner = cluster.add_machine();
    cluster.configure(learner, |own| own.learner = Some(true));
    let _thin = cluster.disturb_between([0, learner], THIN);
    cluster.run([learner]).await;
    cluster.until_logged(0, "sending a snapshot").await;
    write(cluster, "second").await;
    let has_purged = has_purged(cluster).await;
    assert!(!cluster.log(0).contains("snapshot sent"));
    // Otherwise the ticks alone would outdate each copy before it has passed this link.
    cluster.set_short_of_space(0, false);
    let copies = count_copies(cluster);
    until_caught_up(cluster, learner).await;
    assert_eq!(count_copies(cluster), copies, "the last copy was enough");
    (has_purged, copies)
}

#[test]
fn leader_with_ample_space_keeps_the_entries_that_it_is_sending() {
    script(1, async |cluster| {
        take_snapshots_often(cluster).await;
        assert_eq!(outrun_appends(cluster).await, (false, 0));
    });
}

#[test]
fn leader_that_is_short_of_space_purges_the_entries_that_it_is_sending() {
    script(1, async |cluster| {
        take_snapshots_often(cluster).await;
        cluster.set_short_of_space(0, true);
        let (has_purged, copies) = outrun_appends(cluster).await;
        assert!(has_purged && copies > 0);
    });
}

#[test]
fn leader_with_ample_space_keeps_the_entries_after_a_copy() {
    script(1, async |cluster| {
        take_snapshots_often(cluster).await;
        assert_eq!(outrun_copy(cluster).await, (false, 1));
    });
}

#[test]
fn leader_that_is_short_of_space_replaces_an_outdated_copy() {
    script(1, async |cluster| {
        take_snapshots_often(cluster).await;
        cluster.set_short_of_space(0, true);
        let (has_purged, copies) = outrun_copy(cluster).await;
        assert!(has_purged && copies > 1);
    });
}
