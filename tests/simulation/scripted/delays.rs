//! Holds a request up until its client has given up and gone on.

use std::time::Duration;

use tokio::time::timeout;

use super::{Client, Cluster, Disturbance, others, script, seconds, sleep};

pub const CLIENT_TIMEOUT: Duration = seconds(1);
/// After this time, a node that works again has done all that it had been asked.
pub const CATCH_UP_TIME: Duration = seconds(3);

/// Where a request is held up.
#[derive(Clone, Copy, Debug)]
pub enum Delay {
    /// The node reads the request when the client has closed the connection.
    AtPausedNode,
    /// The node has proposed the request while the client was still there.
    OnTheWayToLeader,
}

/// Runs a story once for each [`Delay`], with a follower to delay the request and a client of the leader.
pub fn for_each_delay(story: impl AsyncFn(&Cluster, Delay, usize, &Client) + Send + 'static) {
    script(3, async move |cluster| {
        for delay in [Delay::AtPausedNode, Delay::OnTheWayToLeader] {
            let leader = cluster.leader().await;
            let [slow, _] = others(leader);
            // The follower opens its connection for proposals.
            cluster.at(slow).take(&format!("{delay:?}"), 1).await;
            story(cluster, delay, slow, &cluster.at(leader)).await;
        }
    });
}

/// Lets `delayed` time out at the node `slow`, which closes its connection. The request goes on after `meanwhile`.
pub async fn hold_up<T>(
    (cluster, delay, slow): (&Cluster, Delay, usize),
    delayed: impl Future,
    meanwhile: impl Future<Output = T>,
) -> T {
    // The follower learns of all earlier changes.
    sleep(seconds(1)).await;
    let held_back = match delay {
        Delay::AtPausedNode => {
            cluster.pause([slow]).await;
            None
        }
        Delay::OnTheWayToLeader => Some(cluster.disturb_from(slow, Disturbance::HoldsBackRequests)),
    };
    assert!(timeout(CLIENT_TIMEOUT, delayed).await.is_err(), "{delay:?}");
    let result = meanwhile.await;
    drop(held_back);
    cluster.run([slow]).await;
    sleep(CATCH_UP_TIME).await;
    result
}
