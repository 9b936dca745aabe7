//! Connects clients to scripted servers. Most tests use tokio's paused clock and no network, so the speed of the machine
//! does not matter.

use std::time::Duration;

use futures::future::BoxFuture;
use lock_client::{
    Check, Client, ClientBuilder, Endpoint, Exchange, NoReply, WireReply, WireRequest,
};
use serde_json::Value;
use test_support::PATIENCE;
use tokio::time::{Instant, sleep};

use crate::fake_server::{FakeServer, Request};
use crate::simulation::{Machine, SimulatedClock};

/// How long a request travels. Without it, a loop of requests would stop the paused clock.
const LATENCY: Duration = Duration::from_millis(1);

/// A client for a test on the paused clock.
pub fn client(servers: &[&FakeServer]) -> Client {
    builder(servers).build().unwrap()
}

pub fn builder(servers: &[&FakeServer]) -> ClientBuilder {
    Client::builder()
        .endpoints(servers.iter().map(|server| &server.endpoint))
        .clock(clock(&Machine::default()))
        .exchange(DirectCalls(servers.iter().copied().cloned().collect()))
}

/// The paused clock. Clocks that are made at the same moment show the same time.
pub fn clock(machine: &Machine) -> SimulatedClock {
    SimulatedClock::new(1.0, 0, machine)
}

/// A client that uses real connections and the real clock. It does not repeat a request because the machine is slow.
pub fn http_builder(endpoints: &[&str]) -> ClientBuilder {
    Client::builder()
        .endpoints(endpoints)
        .request_timeout(PATIENCE)
        .attempt_timeout(PATIENCE / 2)
}

struct DirectCalls(Vec<FakeServer>);

impl DirectCalls {
    async fn call(&self, endpoint: &Endpoint, path: &str, body: Value) -> Option<(u16, Value)> {
        let is_it = |server: &&FakeServer| server.endpoint == endpoint.to_string();
        let server = self.0.iter().find(is_it).unwrap();
        sleep(LATENCY).await;
        let request = Request {
            path: path.to_owned(),
            body,
            authorization: None,
            at: Instant::now(),
            from: None,
        };
        server.handle(request).await
    }
}

impl Exchange for DirectCalls {
    fn check<'a>(&'a self, endpoint: &'a Endpoint, check: Check) -> BoxFuture<'a, bool> {
        let path = if check == Check::Lives {
            "/healthz"
        } else {
            "/readyz"
        };
        Box::pin(
            async move { matches!(self.call(endpoint, path, Value::Null).await, Some((200, _))) },
        )
    }

    fn send<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        request: &'a WireRequest,
    ) -> BoxFuture<'a, Result<WireReply, NoReply>> {
        Box::pin(async move {
            let body = request
                .body
                .as_ref()
                .map_or(Value::Null, |body| serde_json::from_slice(body).unwrap());
            let answer = self.call(endpoint, &request.path, body).await;
            let (status, body) = answer.ok_or_else(|| NoReply {
                may_have_arrived: true,
                reason: "closed by the test".to_owned(),
            })?;
            Ok(WireReply::complete(status, body.to_string()))
        })
    }
}
