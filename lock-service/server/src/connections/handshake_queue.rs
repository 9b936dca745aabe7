//! Starts TLS handshakes one at a time, between the node's other work.
//!
//! When a node fails, its clients all reconnect at once. Their handshakes together can take seconds of CPU time, and
//! must not delay heartbeats and renewals. The newest handshake starts first: in a long queue, the oldest belongs to a
//! client that is about to time out, so serving in order would complete none.

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;

#[derive(Default)]
pub struct HandshakeQueue {
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
    added: Notify,
}

impl HandshakeQueue {
    pub async fn wait_for_turn(&self) {
        let (start, started) = oneshot::channel();
        self.push(start);
        // Cannot fail, as the queue keeps the sender.
        let _ = started.await;
    }

    fn push(&self, start: oneshot::Sender<()>) {
        let mut waiting = self.waiting.lock();
        // Without the handshakes that have timed out, the connection limit bounds the queue.
        if waiting.len() == waiting.capacity() {
            waiting.retain(|it| !it.is_closed());
        }
        waiting.push(start);
        self.added.notify_one();
    }

    /// Hands out the turns. Never returns.
    pub async fn run(&self) {
        loop {
            let newest = self.waiting.lock().pop();
            match newest.map(|start| start.send(())) {
                // Lets the other tasks run, and the runtime poll the established connections.
                Some(Ok(())) => yield_now().await,
                Some(Err(())) => {}
                None => self.added.notified().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn newest_handshake_starts_first_and_its_request_precedes_the_next() {
        let queue = Arc::new(HandshakeQueue::default());
        let events = Arc::new(Mutex::new(Vec::new()));
        let clients = [1, 2, 3].map(|client| {
            let (queue, events) = (queue.clone(), events.clone());
            tokio::spawn(async move {
                queue.wait_for_turn().await;
                events.lock().push(client);
                let request = async move { events.lock().push(client) };
                tokio::spawn(request).await.unwrap();
            })
        });
        tokio::spawn(async move { queue.run().await });
        join_all(clients).await;
        assert_eq!(*events.lock(), [3, 3, 2, 2, 1, 1]);
    }
}
