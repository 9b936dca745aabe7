//! Records statistics of the last hour for the console: the number of requests, the duration of writes, and the leader.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use lock_api::path;
use parking_lot::Mutex;
use raft_core::Node;
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval};

use crate::replica::machine::LockMachine;
use crate::telemetry::metrics::{Exposition, HTTP_REQUEST_SECONDS, REDIS_COMMAND_SECONDS, SECONDS};

const INTERVAL: Duration = Duration::from_secs(10);
const MAX_SAMPLES: usize = 360;

/// Counts of the lock requests that this node has served since it started.
#[derive(Debug, Default, PartialEq)]
struct Requests {
    all: u64,
    writes: u64,
    /// For each bound in [`SECONDS`], the number of writes that took at most this long. HTTP acquires do not count as
    /// writes, because their duration includes the wait for the lock.
    writes_within: [u64; SECONDS.len()],
}

impl Requests {
    /// Reads the counts from the metrics of this node, which are in Prometheus's text format.
    fn read(metrics: &str) -> Self {
        let mut requests = Self::default();
        for line in metrics.lines() {
            requests.add_line(line);
        }
        requests
    }

    /// Adds the count in a line such as `palisade_http_request_seconds_bucket{route="/v1/renew",le="0.005"} 17`.
    /// Ignores lines about other metrics or other requests.
    fn add_line(&mut self, line: &str) -> Option<()> {
        let metric = line
            .strip_prefix(HTTP_REQUEST_SECONDS)
            .or_else(|| line.strip_prefix(REDIS_COMMAND_SECONDS))?;
        let (labels, count) = metric.rsplit_once("} ")?;
        let count: u64 = count.parse().ok()?;
        let request = labels.split('"').nth(1)?;
        let is_write = match request {
            path::RENEW | path::RELEASE => true,
            "SET" | "DEL" | "EXPIRE" | "PEXPIRE" | "EVAL" | "EVALSHA" | "EXEC" => true,
            path::ACQUIRE | path::CANCEL | path::UPDATE => false,
            _ => return None,
        };
        if labels.starts_with("_count") {
            self.all += count;
            self.writes += if is_write { count } else { 0 };
        } else if is_write && labels.starts_with("_bucket") {
            let bound: f64 = labels.rsplit('"').nth(1)?.parse().ok()?;
            let bucket = SECONDS.iter().position(|seconds| *seconds == bound)?;
            self.writes_within[bucket] += count;
        }
        Some(())
    }

    /// Returns the 99th percentile of the durations of the writes since `earlier`, rounded up to the bound of its
    /// bucket. Returns `None` if there were no writes.
    fn write_p99_seconds(&self, earlier: &Self) -> Option<f64> {
        let writes = self.writes - earlier.writes;
        let mut within = self
            .writes_within
            .iter()
            .zip(earlier.writes_within)
            .map(|(now, before)| now - before);
        let bucket = within.position(|within| within * 100 >= writes * 99);
        (writes > 0).then(|| SECONDS[bucket.unwrap_or(SECONDS.len() - 1)])
    }
}

#[derive(Clone, Default)]
pub struct LastHour(Arc<Mutex<VecDeque<Sample>>>);

struct Sample {
    requests: u64,
    write_p99_seconds: Option<f64>,
    /// The name of the leader at the end of the interval, if this node knew it.
    leader: Option<String>,
}

impl LastHour {
    /// Returns the samples as JSON. Each list has one value for each interval, oldest first.
    pub fn view(&self) -> Value {
        let samples = self.0.lock();
        json!({
            "interval_ms": INTERVAL.as_millis() as u64,
            "requests": samples.iter().map(|sample| sample.requests).collect::<Vec<_>>(),
            "write_p99_seconds": samples.iter().map(|sample| sample.write_p99_seconds).collect::<Vec<_>>(),
            "leaders": samples.iter().map(|sample| &sample.leader).collect::<Vec<_>>(),
        })
    }

    /// Takes samples until the future is dropped.
    pub async fn record(self, node: Arc<Node<LockMachine>>, exposition: Exposition) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        let mut earlier = Requests::read(&exposition.render());
        loop {
            ticks.tick().await;
            let requests = Requests::read(&exposition.render());
            let status = node.status();
            let sample = Sample {
                requests: requests.all - earlier.all,
                write_p99_seconds: requests.write_p99_seconds(&earlier),
                leader: status.leader().map(|leader| leader.member.name.clone()),
            };
            earlier = requests;
            let mut samples = self.0.lock();
            if samples.len() == MAX_SAMPLES {
                samples.pop_front();
            }
            samples.push_back(sample);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn renewals(fast: u64, slow: u64) -> Requests {
        let text = format!(
            "palisade_http_request_seconds_bucket{{route=\"/v1/renew\",le=\"0.0025\"}} 0\n\
             palisade_http_request_seconds_bucket{{route=\"/v1/renew\",le=\"0.005\"}} {fast}\n\
             palisade_http_request_seconds_bucket{{route=\"/v1/renew\",le=\"0.25\"}} {all}\n\
             palisade_http_request_seconds_bucket{{route=\"/v1/renew\",le=\"+Inf\"}} {all}\n\
             palisade_http_request_seconds_sum{{route=\"/v1/renew\"}} 1.5\n\
             palisade_http_request_seconds_count{{route=\"/v1/renew\"}} {all}\n\
             palisade_http_request_seconds_count{{route=\"/metrics\"}} 5\n",
            all = fast + slow
        );
        Requests::read(&text)
    }

    #[test]
    fn write_p99_seconds_is_the_bound_of_its_bucket() {
        for (fast, slow, expected) in [
            (0, 0, None),
            (995, 5, Some(0.005)),
            (900, 100, Some(0.25)),
            (0, 1, Some(0.25)),
        ] {
            let requests = renewals(fast, slow);
            assert_eq!(requests.all, fast + slow);
            assert_eq!(requests.write_p99_seconds(&Requests::default()), expected);
        }
    }

    #[test]
    fn write_p99_seconds_leaves_out_earlier_writes() {
        let (earlier, later) = (renewals(0, 100), renewals(100, 100));
        assert_eq!(later.write_p99_seconds(&earlier), Some(0.005));
    }
}
