//! Administrators who change settings and quotas. Each has a field of its own, which must keep what it was last given.

use std::sync::Arc;

use raft_core::testbed::random;
use serde_json::{Value, json};

use super::http::HttpClient;
use super::world::{ADMIN_TOKEN, NODES, World};

/// Each field, after the part of the cluster that has it. The values that they get limit no run.
pub const FIELDS: [(&str, &str); 4] = [
    ("settings", "queue_max"),
    ("settings", "wait_max_ms"),
    ("quota", "leases_max"),
    ("quota", "queue_places_max"),
];

pub struct Administrator {
    world: Arc<World>,
    http: HttpClient,
    part: &'static str,
    field: &'static str,
    acknowledged: Option<Value>,
}

impl Administrator {
    pub fn new(world: Arc<World>, (part, field): (&'static str, &'static str)) -> Self {
        Self {
            http: HttpClient::new(
                world.clone(),
                format!("admin of {field}"),
                Some(ADMIN_TOKEN),
            ),
            world,
            part,
            field,
            acknowledged: None,
        }
    }

    pub async fn change(&mut self) {
        let value = rand::random_range(100_000..1_000_000);
        self.ask(&json!({self.field: value})).await;
        self.acknowledged = Some(value.into());
    }

    pub async fn check(&mut self) {
        if let Some(acknowledged) = self.acknowledged.clone() {
            let read = &self.ask(&Value::Null).await[self.part][self.field];
            self.world
                .oracle()
                .check_value(self.field, &acknowledged, read);
        }
    }

    async fn ask(&mut self, body: &Value) -> Value {
        self.http.node = random::one_of(&NODES);
        let path = format!("/v1/cluster/{}", self.part);
        self.http.send_in_order(&path, body).await.expect(200)
    }
}
