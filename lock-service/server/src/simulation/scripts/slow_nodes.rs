//! What must still work while nodes are slow or hang.

use crate::simulation::scripted::*;

/// An election waits for a sync on the candidate and on a voter. Each sync must take less than the election timeout.
#[test]
fn election_succeeds_on_slow_disks() {
    elect_on_slow_disks(200, 100);
}

#[test]
fn election_succeeds_on_slower_disks_with_a_longer_timeout() {
    elect_on_slow_disks(600, 250);
}

fn elect_on_slow_disks(election_timeout_ms: u64, sync_ms: u64) {
    script(3, async move |cluster| {
        for node in NODES {
            cluster.set_disk(node, Disk::Slow(millis(sync_ms)));
        }
        cluster.set_election_timeout_ms(election_timeout_ms).await;
        let leader = cluster.leader().await;
        cluster.kill([leader]).await;
        let (client, request) = (cluster.among(others(leader)), Acquire::new("job"));
        within(seconds(30), "a grant", client.granted(&request)).await;
    });
}

#[test]
fn view_of_the_cluster_does_not_wait_for_nodes_that_hang() {
    script(3, async |cluster| {
        cluster.pause(others(0)).await;
        // The node notices meanwhile that the others are gone.
        for _ in 0..20 {
            let members = within(millis(50), "the view", cluster.at(0).members()).await;
            assert_eq!(members.len(), 3, "{members:?}");
            sleep(millis(100)).await;
        }
    });
}
