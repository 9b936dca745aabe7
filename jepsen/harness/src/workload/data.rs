//! Workloads on data: registers, sets, lists, counters, queues, banks, and transactions on several lists.

use jepsen_checker::{EventKind, Value};
use rand::RngExt;

use super::Workload;
use super::client::Client;
use super::slots::SLOTS;
use crate::history::{Invocation, map, number};

/// How many objects a workload uses at a time.
const OBJECTS: u64 = 3;
/// How many requests an object gets before a new object replaces it. The number is high enough for the object to stay
/// in use during a fault and the recovery, so that a read notices lost data.
const REQUESTS: u64 = 400;
/// How many requests a client makes before it pauses.
const REQUESTS_OF_STEP: usize = 4;
const ACCOUNTS: i64 = 5;
const MAX_TRANSACTION_STEPS: usize = 4;

pub(super) async fn use_data(client: &mut Client, workload: Workload) {
    for _ in 0..REQUESTS_OF_STEP {
        if client.should_stop() {
            return;
        }
        if read_after_outage(client, workload).await.is_none() {
            client.switch_node();
            return;
        }
        let shared = client.shared.clone();
        let slot = client.rng.random_range(0..OBJECTS);
        let reads_first = client.chance(0.5);
        let key = match workload {
            Workload::Transactions => format!("{}/all", workload.into_str()),
            _ => {
                let newest = shared.object_number(workload, slot, REQUESTS);
                let replaced = newest / SLOTS;
                let back = if reads_first && client.chance(0.1) {
                    // Sometimes read an object that was already replaced, to notice if it has lost data.
                    client.rng.random_range(0..=replaced)
                } else {
                    0
                };
                let number = newest - back * SLOTS;
                format!("{}/{number}", workload.into_str())
            }
        };
        let new = || Value::Integer(shared.unique_value());
        let (function, value) = match workload {
            Workload::Transactions => ("txn", transaction(client)),
            Workload::Queue if reads_first => ("dequeue", Value::Nil),
            Workload::Queue => ("enqueue", new()),
            _ if reads_first => ("read", Value::Nil),
            Workload::Set => ("add", new()),
            Workload::List => ("append", new()),
            Workload::Counter => ("add", Value::Integer(1)),
            Workload::Bank => ("transfer", transfer(client)),
            Workload::CasRegister if client.chance(0.7) => {
                let Some(from) = request(client, "read", &key, Value::Nil).await else {
                    return;
                };
                ("cas", Value::list([from, new()]))
            }
            _ => ("write", new()),
        };
        if request(client, function, &key, value).await.is_none() {
            // This node may be down or unable to serve. End the step, because fast retries would flood the history.
            client.switch_node();
            return;
        }
        client.pause(0, 20).await;
    }
}

/// After an outage, reads all objects before this client changes any of them. Otherwise a new value could hide the loss
/// of the previous value. Returns `None` if a read did not succeed.
async fn read_after_outage(client: &mut Client, workload: Workload) -> Option<()> {
    let (shared, name) = (client.shared.clone(), workload.into_str());
    let outages = Some(shared.outages());
    if client.outages_seen == outages {
        return Some(());
    }
    let newest = |slot| shared.newest_object(workload, slot, REQUESTS);
    let objects: Vec<u64> = (0..OBJECTS).filter_map(newest).collect();
    if workload == Workload::Transactions && !objects.is_empty() {
        let all = Value::list(objects.into_iter().map(read_of));
        let key = format!("{name}/all");
        request(client, "txn", &key, all).await?;
    } else {
        let function = match workload {
            Workload::Queue => "dequeue",
            _ => "read",
        };
        for object in objects {
            request(client, function, &format!("{name}/{object}"), Value::Nil).await?;
        }
    }
    client.outages_seen = outages;
    Some(())
}

/// Builds the step of a transaction that reads a list.
fn read_of(list: u64) -> Value {
    Value::list([Value::text("r"), number(list), Value::Nil])
}

fn transfer(client: &mut Client) -> Value {
    let from = client.rng.random_range(0..ACCOUNTS);
    let to = (from + client.rng.random_range(1..ACCOUNTS)) % ACCOUNTS;
    let amount = client.rng.random_range(1..=5);
    let fields = [("from", from), ("to", to), ("amount", amount)];
    map(fields.map(|(name, number)| (name, Value::Integer(number))))
}

/// Builds a random transaction of appends and reads, in the format of [`jepsen_checker::transactions`].
fn transaction(client: &mut Client) -> Value {
    let shared = client.shared.clone();
    let steps = (0..client.rng.random_range(1..=MAX_TRANSACTION_STEPS)).map(|_| {
        let slot = client.rng.random_range(0..OBJECTS);
        let list = shared.object_number(Workload::Transactions, slot, REQUESTS);
        if client.chance(0.5) {
            let value = Value::Integer(shared.unique_value());
            Value::list([Value::text("append"), number(list), value])
        } else {
            read_of(list)
        }
    });
    Value::list(steps)
}

/// Returns the answer if the request succeeded.
async fn request(
    client: &mut Client,
    function: &'static str,
    key: &str,
    value: Value,
) -> Option<Value> {
    let request = Invocation::new(function, Some(key), value);
    let answer = client.send(&request).await;
    (answer.kind == EventKind::Ok).then_some(answer.value)
}
