//! Clusters that serve one test after another: starting one takes longer than most tests.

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
    /// Three nodes with default settings, ready, without any lock or lease. Earlier tests may have used
    /// them, so their logs, metrics and tokens do not start from nothing.
    ///
    /// Use it for tests of the API. Tests that stop nodes, or change members or settings, start their own.
    pub async fn pooled() -> PooledCluster {
        loop {
            let returned = RETURNED.with_borrow_mut(|returned| returned.0.pop());
            let Some(idle) = returned.or_else(|| IDLE.lock().pop()) else {
                let cluster = Self::start().await;
                let _cleaner = delete_after_this_process(cluster.folder());
                return PooledCluster(Some(Idle { cluster, _cleaner }));
            };
            if idle.cluster.end_all_leases().await {
                return PooledCluster(Some(idle));
            }
        }
    }

    /// Returns whether every lock is free now. A lock that is held back after a forced release is not.
    async fn end_all_leases(&self) -> bool {
        let http = self.http(0);
        for lease in http.list("leases").await {
            let body = json!({"lease_id": lease["lease_id"], "now": true});
            // The answer is 404 if the lease has expired meanwhile.
            http.post(lock_api::path::REVOKE_LEASE, &body).await;
        }
        // A node that lags would show the next test what this one did.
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
        // Otherwise dropping the cluster prints its logs, and fails this test if a node is to blame.
        if !std::thread::panicking() && idle.cluster.is_sound() {
            RETURNED.with_borrow_mut(|returned| returned.0.push(idle));
        }
    }
}

/// Starts a process that deletes this folder when its standard input closes, which happens when this process ends for
/// any reason. Nothing else would delete it, because static variables are not dropped. The nodes end in the same way.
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
