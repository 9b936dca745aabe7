//! The Rust client on the simulated network and clock, for scripts about its retries and renewals.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use lock_api::{LEADER_HEADER, LEADER_IS_SELF, path};
use lock_client::{
    BootTime, Check, Clock, Endpoint, Exchange, NoReply, Timer, WireReply, WireRequest,
};
use parking_lot::Mutex;

use super::{Cluster, Value, now, sleep};
use crate::http::{HttpClient, Response, Traffic};
use crate::world::ADMIN_TOKEN;

impl Cluster {
    /// A client with the default settings, which knows all running nodes. The oracle is not told of its locks.
    pub fn real_client(&self) -> lock_client::Client {
        self.counted_client(Arc::default())
    }

    /// Like [`Self::real_client`], and counts what it sends in `traffic`.
    pub fn counted_client(&self, traffic: Arc<Mutex<Traffic>>) -> lock_client::Client {
        let mut http = HttpClient::new(self.world.clone(), "holder".to_owned(), Some(ADMIN_TOKEN));
        http.keeps_text = true;
        http.traffic = traffic;
        let endpoints = self.running().into_iter().map(endpoint);
        let builder = lock_client::Client::builder().endpoints(endpoints);
        builder
            .exchange(Network {
                http,
                leads: Mutex::default(),
            })
            .clock(VirtualTime)
            .build()
            .unwrap()
    }
}

fn endpoint(node: usize) -> String {
    format!("http://node:710{node}")
}

fn node_of(to: &Endpoint) -> usize {
    (0..10)
        .find(|node| endpoint(*node) == to.to_string())
        .unwrap()
}

struct Network {
    http: HttpClient,
    leads: Mutex<HashMap<Endpoint, Option<bool>>>,
}

impl Network {
    async fn ask(
        &self,
        to: &Endpoint,
        path: &str,
        body: Value,
        limit: Option<Duration>,
    ) -> Option<Response> {
        let mut http = self.http.clone();
        http.node = node_of(to);
        http.time_limit = limit;
        let response = http.send(path, &body).await?;
        let leader = response.headers.get(LEADER_HEADER);
        let leads = leader.map(|leader| leader == LEADER_IS_SELF);
        self.leads.lock().insert(to.clone(), leads);
        Some(response)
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

    fn discard_connections_to(&self, endpoint: &Endpoint) {
        self.http.close_idle_connections(node_of(endpoint));
    }

    fn is_leader(&self, endpoint: &Endpoint) -> Option<bool> {
        *self.leads.lock().get(endpoint)?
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
                    match response.body {
                        Value::String(text) => text,
                        problem => problem.to_string(),
                    },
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
