//! The Rust client on the simulated network and clock, for scripts about its retries and renewals.

use std::io;
use std::time::Duration;

use futures::future::BoxFuture;
use lock_api::path;
use lock_client::{
    BootTime, Check, Clock, Endpoint, Exchange, NoReply, Timer, WireReply, WireRequest,
};

use super::{Cluster, Value, now, sleep};
use crate::simulation::http::{HttpClient, Response};
use crate::simulation::world::ADMIN_TOKEN;

impl Cluster {
    /// A client with the default settings, which knows all running nodes. The judge is not told of its locks.
    pub fn real_client(&self) -> lock_client::Client {
        let http = HttpClient::new(self.world.clone(), "holder".to_owned(), Some(ADMIN_TOKEN));
        let endpoints = self.running().into_iter().map(endpoint);
        let builder = lock_client::Client::builder().endpoints(endpoints);
        builder
            .exchange(Network(http))
            .clock(VirtualTime)
            .build()
            .unwrap()
    }
}

fn endpoint(node: usize) -> String {
    format!("http://node:710{node}")
}

struct Network(HttpClient);

impl Network {
    async fn ask(
        &self,
        to: &Endpoint,
        path: &str,
        body: Value,
        limit: Option<Duration>,
    ) -> Option<Response> {
        let mut http = self.0.clone();
        http.node = (0..10)
            .find(|node| endpoint(*node) == to.to_string())
            .unwrap();
        http.time_limit = limit;
        http.send(path, &body).await
    }
}

impl Exchange for Network {
    fn check<'a>(&'a self, endpoint: &'a Endpoint, check: Check) -> BoxFuture<'a, bool> {
        let path = if check == Check::Lives {
            path::HEALTHZ
        } else {
            path::READYZ
        };
        Box::pin(async move {
            let response = self.ask(endpoint, path, Value::Null, None).await;
            response.is_some_and(|response| response.status == 200)
        })
    }

    fn send<'a>(
        &'a self,
        endpoint: &'a Endpoint,
        request: &'a WireRequest,
    ) -> BoxFuture<'a, Result<WireReply, NoReply>> {
        let body = request.body.as_ref();
        let body = body.map_or(Value::Null, |body| serde_json::from_slice(body).unwrap());
        Box::pin(async move {
            match self
                .ask(endpoint, &request.path, body, request.server_timeout)
                .await
            {
                Some(response) => Ok(WireReply::complete(
                    response.status,
                    response.body.to_string(),
                )),
                None => Err(NoReply {
                    may_have_arrived: true,
                    reason: "the connection has failed".to_owned(),
                }),
            }
        })
    }
}

#[derive(Debug)]
struct VirtualTime;

impl Clock for VirtualTime {
    fn now(&self) -> BootTime {
        BootTime::since_boot(now())
    }

    fn timer(&self) -> io::Result<Box<dyn Timer>> {
        Ok(Box::new(Self))
    }
}

impl Timer for VirtualTime {
    fn sleep_until(&mut self, deadline: BootTime) -> BoxFuture<'_, ()> {
        Box::pin(sleep(deadline.saturating_since(self.now())))
    }
}
