//! Keeps the Redis port open only while this node can serve.
//!
//! Redis clients stay on their connection after an error, and try the next address of a host name only if a connection is
//! refused. So an unavailable node closes both its connections and its listener.

use std::io;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::connections::client_connections::FAILED_DRAIN_TIMEOUT;

const LISTEN_BACKOFF: Duration = Duration::from_secs(1);

/// Opens the port. It is called again after its previous listener was dropped.
pub type Listen<L> = Box<dyn FnMut() -> io::Result<L> + Send>;

pub struct Port<L> {
    listener: L,
    listen: Listen<L>,
}

impl<L> Port<L> {
    pub fn open(mut listen: Listen<L>) -> io::Result<Self> {
        Ok(Self {
            listener: listen()?,
            listen,
        })
    }

    /// Calls `serve` each time the port opens, until `stop` is cancelled. `serve` must drop the listener and close its
    /// connections when its own token is cancelled.
    pub(super) async fn run<F: Future<Output = ()>>(
        mut self,
        mut is_unavailable: watch::Receiver<bool>,
        stop: CancellationToken,
        serve: impl Fn(L, CancellationToken) -> F,
    ) {
        loop {
            let close = stop.child_token();
            let mut serving = Box::pin(serve(self.listener, close.clone()));
            tokio::select! {
                () = &mut serving => return,
                _ = is_unavailable.wait_for(|it| *it) => close.cancel(),
            }
            tracing::warn!("closing the Redis port until this node can serve again");
            if timeout(FAILED_DRAIN_TIMEOUT, serving).await.is_err() {
                tracing::debug!("closed Redis connections with commands in progress");
            }
            let reopened = stop.run_until_cancelled(reopen(&mut self.listen, &mut is_unavailable));
            let Some(listener) = reopened.await.flatten() else {
                return;
            };
            tracing::info!("the Redis port is open again");
            self.listener = listener;
        }
    }
}

/// Waits until the node is available, and listens. Returns `None` if the node is gone.
async fn reopen<L>(
    listen: &mut Listen<L>,
    is_unavailable: &mut watch::Receiver<bool>,
) -> Option<L> {
    loop {
        is_unavailable.wait_for(|it| !it).await.ok()?;
        match listen() {
            Ok(listener) => return Some(listener),
            Err(error) => tracing::error!(%error, "cannot reopen the Redis port; retrying"),
        }
        sleep(LISTEN_BACKOFF).await;
    }
}
