//! A client that acquires one lock after another while a script goes on.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::{Acquire, Client, Grant, millis, now, sleep};
use crate::simulation::random;

pub struct Load {
    began: Duration,
    /// Each grant, and when it came.
    grants: Arc<Mutex<Vec<(Duration, Grant)>>>,
    _task: AbortOnDropHandle<()>,
}

impl Load {
    pub fn start(client: Client) -> Self {
        let grants = Arc::<Mutex<Vec<_>>>::default();
        let shared = grants.clone();
        let task = tokio::spawn(async move {
            loop {
                let grant = client.granted(&Acquire::new(&random::hex())).await;
                shared.lock().push((now(), grant));
                sleep(millis(100)).await;
            }
        });
        Self {
            began: now(),
            grants,
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub fn grants(&self) -> Vec<Grant> {
        let grants = self.grants.lock();
        grants.iter().map(|(_, grant)| grant.clone()).collect()
    }

    /// The longest time without a grant, from the start until now.
    pub fn longest_gap(&self) -> Duration {
        let mut times = vec![self.began];
        times.extend(self.grants.lock().iter().map(|(at, _)| *at));
        times.push(now());
        times
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap()
    }
}
