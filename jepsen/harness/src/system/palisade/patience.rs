//! The ways in which real clients stop waiting at one node.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::http::NoAnswer;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Patience {
    /// The client waits for as long as its request may wait.
    Full,
    /// The client asks the node to answer after this time, with `still_waiting` if necessary.
    Splits(Duration),
    /// The client closes its connection after this time.
    Disconnects(Duration),
    /// The client ignores its connection after this time, and the node does not notice. This happens behind a load
    /// balancer, or if the network loses the end of the connection.
    Vanishes(Duration),
}

impl Patience {
    /// The time limit that the node is told. `full` includes the whole wait of the request.
    pub(super) fn node_timeout(self, full: Duration) -> Duration {
        match self {
            Patience::Splits(limit) => limit.min(full),
            _ => full,
        }
    }

    /// Waits for the answer, or gives up. `exchange` must have its own time limit, because it may run on.
    pub(super) async fn wait_for<T: Send + 'static>(
        self,
        exchange: impl Future<Output = Result<T, NoAnswer>> + Send + 'static,
    ) -> Result<T, NoAnswer> {
        let answer = match self {
            Patience::Full | Patience::Splits(_) => return exchange.await,
            Patience::Disconnects(limit) => tokio::time::timeout(limit, exchange).await,
            Patience::Vanishes(limit) => tokio::time::timeout(limit, tokio::spawn(exchange))
                .await
                .map(|ended| ended.unwrap_or_else(|error| Err(NoAnswer::new(false, &error)))),
        };
        answer.unwrap_or_else(|late| Err(NoAnswer::new(false, &late)))
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn wait_for_ends_the_exchange_only_at_a_disconnect() {
        let limit = Duration::from_millis(1);
        for (patience, runs_on) in [
            (Patience::Disconnects(limit), false),
            (Patience::Vanishes(limit), true),
        ] {
            let (node, connection) = oneshot::channel::<()>();
            let gave_up = patience.wait_for(async { Ok(connection.await) }).await;
            assert!(!gave_up.unwrap_err().not_sent, "the outcome is unknown");
            assert_eq!(!node.is_closed(), runs_on, "{patience:?}");
        }
    }
}
