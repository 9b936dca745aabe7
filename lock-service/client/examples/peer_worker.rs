//! Lets `make bench-peers` measure this client: see tests/benchmarks/peers/workers/README.md.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "the responses are its output")]

use std::cell::Cell;
use std::io;
use std::time::Duration;

use futures::future::try_join_all;
use lock_client::{Client, JobResult, LockName};
use serde_json::{Value, json};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// No round is this long.
const WAIT: Duration = Duration::from_secs(3_600);

/// One request `cycles`.
struct Round<'a> {
    client: &'a Client,
    kind: String,
    count: u32,
    hold: Duration,
    until: Instant,
    holders: Cell<u64>,
    most_holders: Cell<u64>,
}

impl Round<'_> {
    async fn repeat(&self, name: &str) -> Outcome<u64> {
        let mut cycles = 0;
        while cycles == 0 || Instant::now() < self.until {
            Box::pin(self.cycle(name)).await?;
            cycles += 1;
        }
        Ok(cycles)
    }

    async fn cycle(&self, name: &str) -> Outcome<()> {
        let lock = || self.client.lock(name).wait(WAIT);
        let request = match self.kind.as_str() {
            "lock" => lock(),
            "semaphore" => lock().permits(1, self.count),
            "once" => lock().once(rand::random::<u64>().to_string()),
            "read" => {
                let view = self.client.lock_view(&LockName::new(name)?).await?;
                return self.check_count(view.lock.holders.len());
            }
            "list" => return self.check_count(self.count_locks(name).await?),
            other => return Err(format!("unknown kind: {other}").into()),
        };
        let guard = request.acquire().await?;
        self.hold().await;
        if self.kind == "once" {
            guard.finish(JobResult::Succeeded, None).await?;
        } else {
            guard.release().await?;
        }
        Ok(())
    }

    async fn hold(&self) {
        self.holders.update(|holders| holders + 1);
        let holders = self.holders.get();
        self.most_holders.update(|most| most.max(holders));
        if !self.hold.is_zero() {
            sleep(self.hold).await;
        }
        self.holders.update(|holders| holders - 1);
    }

    async fn count_locks(&self, prefix: &str) -> Outcome<usize> {
        let (mut count, mut cursor) = (0, None);
        loop {
            let page = self.client.locks(prefix, cursor, None).await?;
            count += page.locks.len();
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(count);
            }
        }
    }

    fn check_count(&self, found: usize) -> Outcome<()> {
        if found != self.count as usize {
            return Err(format!("a read has found {found} instead of {}", self.count).into());
        }
        Ok(())
    }
}

async fn run_cycles(client: &Client, request: &Value) -> Outcome<Value> {
    let number = |field: &str| request[field].as_u64().ok_or("a number is missing");
    let names: Vec<String> = serde_json::from_value(request["names"].clone())?;
    let round = Round {
        client,
        kind: serde_json::from_value(request["kind"].clone())?,
        count: number("count")?.try_into()?,
        hold: Duration::from_millis(number("hold_ms")?),
        until: Instant::now() + Duration::from_millis(number("ms")?),
        holders: Cell::new(0),
        most_holders: Cell::new(0),
    };
    let counts = try_join_all(names.iter().map(|name| round.repeat(name))).await?;
    let cycles: u64 = counts.iter().sum();
    Ok(json!({"cycles": cycles, "most_holders": round.most_holders.get()}))
}

fn main() -> Outcome<()> {
    let runtime = Builder::new_multi_thread().enable_all().build()?;
    let _entered = runtime.enter();
    let mut client: Option<Client> = None;
    for line in io::stdin().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let result = if let Some(endpoints) = request["endpoints"].as_str() {
            client = Some(Client::builder().endpoints([endpoints]).build()?);
            json!({})
        } else {
            let client = client.as_ref().ok_or("`open` comes first")?;
            runtime.block_on(run_cycles(client, &request))?
        };
        println!("{}", json!({"id": request["id"], "ok": result}));
    }
    Ok(())
}
