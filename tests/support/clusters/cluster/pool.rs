//! Reuses clusters from test to test, because starting a cluster takes longer than most tests.

use std::cell::RefCell;
use std::ops::Deref;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use parking_lot::Mutex;
use serde_json::json;

use super::Cluster;

/// Clusters that no test uses.
static IDLE: Mutex<Vec<Idle>> = Mutex::new(Vec::new());

thread_local! {
    /// A test's background tasks end after its local variables, and may still use the cluster until then.
    /// So the cluster goes back to [`IDLE`] when the test's thread ends.
    static RETURNED: RefCell<Returned> = const { RefCell::new(Returned(Vec::new())) };
}

struct Returned(Vec<Idle>);

impl Drop for Returned {
    fn drop(&mut self) {
        IDLE.lock().append(&mut self.0);
    }
}

struct Idle {
    cluster: Cluster,
    _cleaner: Child,
}

/// A cluster from the pool, for one test at a time. Its nodes cannot be stopped. Dropping it gives it back.
pub struct PooledCluster(Option<Idle>);

impl Cluster {
    /// Returns three ready nodes, as [`Cluster::start`] does, without any lock or lease. Earlier tests may have used the
    /// nodes, so their logs, metrics and fencing tokens do not start from zero.
    ///
    /// Use this for tests of the API. A test that stops nodes, or changes members or settings, starts its own cluster.
    pub async fn pooled() -> PooledCluster {
        loop {
            let returned = RETURNED.with_borrow_mut(|returned| returned.0.pop());
            let Some(idle) = returned.or_else(|| IDLE.lock().pop()) else {
                let cluster = Self::start().await;
                let _cleaner = delete_after_this_process(cluster.folder());
                return PooledCluster(Some(Idle { cluster, _cleaner }));
            };
            if idle.cluster.clear().await {
                return PooledCluster(Some(idle));
            }
        }
    }

    /// Revokes all leases, forgets all histories, and returns whether every lock is free now. A lock may
    /// stay blocked after a forced release.
    async fn clear(&self) -> bool {
        let http = self.http(0);
        for lease in http.list("leases").await {
            let body = json!({"lease_id": lease["lease_id"], "now": true});
            // The answer is 404 if the lease has expired meanwhile.
            http.post(lock_api::path::REVOKE_LEASE, &body).await;
        }
        for history in http.list("histories").await {
            let body = json!({"lock": history["lock"]});
            http.post(lock_api::path::FORGET, &body).await.expect(200);
        }
        // Wait for all nodes, because a node that lags would show the locks of the last test to the next test.
        self.wait_ready().await;
        http.list("locks").await.is_empty()
    }
}

impl Deref for PooledCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        let idle = self.0.as_ref();
        &idle.expect("it is given back when dropped").cluster
    }
}

impl Drop for PooledCluster {
    fn drop(&mut self) {
        let Some(mut idle) = self.0.take() else {
            return;
        };
        // A cluster that is not reused is dropped. That prints its logs, and fails this test if a node has failed.
        if !std::thread::panicking() && idle.cluster.is_sound() {
            RETURNED.with_borrow_mut(|returned| returned.0.push(idle));
        }
    }
}

/// Starts a process that deletes `folder` when this test process ends for any reason. Like the nodes, it waits for its
/// standard input to close. Nothing else would delete the folder, because static variables are not dropped.
fn delete_after_this_process(folder: &Path) -> Child {
    // The nodes may write for a moment longer.
    let script = "trap '' HUP INT TERM; read -r _
                  for _ in 1 2 3 4 5 6 7 8 9 10; do rm -rf \"$0\" && exit; sleep 1; done";
    Command::new("sh")
        .args(["-c", script])
        .arg(folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("a shell starts")
}
