//! Builds acquire requests, for real nodes and for simulated ones.

use serde_json::{Value, json};

/// Longer than any test.
const LONG_MS: u64 = 600_000;

/// 32 random hexadecimal digits, as a lease secret has them.
pub fn new_secret() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// A request to `POST /v1/acquire`. It has a lease and a request id, so it can be repeated.
#[derive(Clone, Debug)]
pub struct Acquire {
    /// The JSON to send.
    pub body: Value,
    /// A random number for the client of this request and of its clones. It is not sent.
    pub holder: usize,
}

impl Acquire {
    /// Creates a request that does not wait in the queue. It uses a new lease, which lasts longer than any test.
    pub fn new(lock: &str) -> Self {
        Self {
            body: json!({
                "lock": lock, "lease": new_secret(), "request_id": new_secret(), "ttl_ms": LONG_MS,
            }),
            holder: rand::random::<u32>() as usize,
        }
    }

    /// Like [`Self::new`], but the request waits for longer than any test.
    pub fn waiting(lock: &str) -> Self {
        Self::new(lock).wait_ms(LONG_MS)
    }

    /// Changes one field of the body. `null` is as if it were missing.
    pub fn with(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.body[field] = value.into();
        self
    }

    /// Sets the TTL of the new lease.
    pub fn ttl_ms(self, ttl_ms: u64) -> Self {
        self.with("ttl_ms", ttl_ms)
    }

    /// Sets how long the request waits in the queue.
    pub fn wait_ms(self, wait_ms: u64) -> Self {
        self.with("wait_ms", wait_ms)
    }

    /// Uses a lease that exists.
    pub fn on_lease(self, secret: &str) -> Self {
        self.with("lease", secret).with("ttl_ms", Value::Null)
    }

    /// Leaves the lease and the request id to the node.
    pub fn without_ids(self) -> Self {
        self.with("lease", Value::Null)
            .with("request_id", Value::Null)
    }

    /// Asks for this request's lock or for `other`, whichever is free first.
    pub fn or(self, other: &str) -> Self {
        let list = json!([self.lock(), other]);
        self.with("lock", Value::Null).with("one_of", list)
    }

    /// The name of the lock. With `one_of`, the first name of the list.
    pub fn lock(&self) -> &str {
        let first = self.body["one_of"][0].as_str();
        self.body["lock"].as_str().or(first).expect("a lock")
    }

    /// The secret of the lease.
    pub fn lease(&self) -> &str {
        self.body["lease"].as_str().expect("a lease")
    }
}

/// Returns the holder in a lock's view. Panics unless there is exactly one holder.
#[track_caller]
pub fn holder(lock: &Value) -> &Value {
    match lock["holders"].as_array().map(Vec::as_slice) {
        Some([holder]) => holder,
        _ => panic!("expected one holder: {lock}"),
    }
}
