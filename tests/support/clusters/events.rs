//! Reads `GET /v1/events`.

use hyper::Method;
use lock_api::EventPosition;
use serde_json::Value;

use crate::http::{Http, OpenReply, Reply};
use test_support::patiently;

#[derive(Clone, Debug)]
pub struct SentEvent {
    pub name: String,
    pub id: Option<String>,
    pub data: Value,
}

/// Leaves out the date, which each node takes from its own clock.
impl PartialEq for SentEvent {
    fn eq(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|event| {
            let mut data = event.data.clone();
            data["unix_ms"] = Value::Null;
            (&event.name, &event.id, data)
        });
        own == others
    }
}

#[derive(Debug)]
pub struct EventStream {
    reply: OpenReply,
    text: String,
}

impl Http {
    /// Opens a stream of events, after the event `last_id` if given. If the node refuses, `Err` holds its answer.
    pub async fn watch(&self, query: &str, last_id: Option<&str>) -> Result<EventStream, Reply> {
        let mut http = self.clone();
        if let Some(id) = last_id {
            http = http.with_header(lock_api::LAST_EVENT_ID_HEADER, id);
        }
        let path = format!("{}?{query}", lock_api::path::EVENTS);
        let reply = http
            .open(Method::GET, &path, None)
            .await
            .expect("an answer");
        if reply.status() != 200 {
            return Err(reply.read().await.expect("an answer"));
        }
        Ok(EventStream {
            reply,
            text: String::new(),
        })
    }
}

impl EventStream {
    /// Returns the next event, or `None` if the stream has ended.
    pub async fn next(&mut self) -> Option<SentEvent> {
        loop {
            if let Some((event, rest)) = self.text.split_once("\n\n") {
                let event = parse(event);
                self.text = rest.to_owned();
                return Some(event);
            }
            let chunk = patiently("an event", self.reply.piece()).await.ok()??;
            self.text
                .push_str(std::str::from_utf8(&chunk).expect("whole characters"));
        }
    }

    /// Returns the next event that is not a heartbeat.
    pub async fn next_event(&mut self) -> SentEvent {
        loop {
            let event = self.next().await.expect("the stream has not ended");
            if event.name != lock_api::HEARTBEAT_EVENT {
                return event;
            }
        }
    }

    pub async fn take(&mut self, count: usize) -> Vec<SentEvent> {
        let mut events = Vec::with_capacity(count);
        while events.len() < count {
            events.push(self.next_event().await);
        }
        events
    }
}

fn parse(text: &str) -> SentEvent {
    let field = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
            .map(str::to_owned)
    };
    let id = field("id");
    if let Some(id) = &id {
        id.parse::<EventPosition>().expect("an id is a position");
    }
    let data = field("data").unwrap_or_else(|| panic!("no data: {text}"));
    SentEvent {
        name: field("event").unwrap_or_else(|| panic!("no name: {text}")),
        id,
        data: serde_json::from_str(&data).expect("data is JSON"),
    }
}
