//! Simulates a server, and machines whose clocks and networks have faults. All of them use tokio's paused clock.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use lock_api::{LeaseSecret, Problem, path};
use lock_client::{
    BootTime, Check, Clock, Endpoint, Exchange, NoReply, Timer, WireReply, WireRequest,
};
use lock_model::{
    Acquire, AcquireKind, BodyHash, ClusterId, Entry, EntryOutcome, FencingToken, Grant, LockName,
    LockRequest, LockTable, Mode, ModelVersion, Operation, Owner, Refusal, RequestId, Response,
    Settings, Timestamp,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};

/// The machine of a client. It stores when its pause ends, and when its network works again. Its clock also runs during
/// a pause.
#[derive(Debug, Clone)]
pub struct Machine(Arc<Mutex<[Instant; 2]>>);

impl Default for Machine {
    fn default() -> Self {
        Self(Arc::new(Mutex::new([Instant::now(); 2])))
    }
}

impl Machine {
    pub fn freeze(&self, length: Duration) {
        self.0.lock().unwrap()[0] = Instant::now() + length;
    }

    pub fn cut_off(&self, length: Duration) {
        self.0.lock().unwrap()[1] = Instant::now() + length;
    }

    async fn wait_while_paused(&self) {
        loop {
            let until = self.0.lock().unwrap()[0];
            if until <= Instant::now() {
                return;
            }
            sleep_until(until).await;
        }
    }

    fn is_cut_off(&self) -> bool {
        self.0.lock().unwrap()[1] > Instant::now()
    }
}

/// A clock that runs at a rate of its own.
#[derive(Debug, Clone)]
pub struct SimulatedClock {
    origin: Instant,
    offset: Duration,
    rate: f64,
    machine: Machine,
}

impl SimulatedClock {
    pub fn new(rate: f64, number: usize, machine: &Machine) -> Self {
        Self {
            origin: Instant::now(),
            // Each machine has a different boot time.
            offset: Duration::from_secs(1_000 * (number as u64 + 1)),
            rate,
            machine: machine.clone(),
        }
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> BootTime {
        BootTime::since_boot(self.offset + self.origin.elapsed().mul_f64(self.rate))
    }

    fn timer(&self) -> io::Result<Box<dyn Timer>> {
        Ok(Box::new(self.clone()))
    }
}

impl Timer for SimulatedClock {
    fn sleep_until(&mut self, deadline: BootTime) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let local = deadline.elapsed_since_boot().saturating_sub(self.offset);
            // Round up. Otherwise the sleep could end early, and the caller would loop without time passing.
            let wait = local.div_f64(self.rate) + Duration::from_millis(1);
            sleep_until(self.origin + wait).await;
            self.machine.wait_while_paused().await;
        })
    }
}

/// A machine's connection to the server. It loses, delays and reorders messages.
pub struct SimulatedNetwork {
    server: Arc<Mutex<Server>>,
    machine: Machine,
    random: Mutex<StdRng>,
}

impl SimulatedNetwork {
    pub fn new(server: &Arc<Mutex<Server>>, machine: &Machine, seed: u64) -> Self {
        Self {
            server: Arc::clone(server),
            machine: machine.clone(),
            random: Mutex::new(StdRng::seed_from_u64(seed)),
        }
    }

    /// How long a message takes; `None` when it is lost.
    fn delay(&self) -> Option<Duration> {
        let mut random = self.random.lock().unwrap();
        let ms = match random.random_range(0..20) {
            0 | 1 => return None,
            2 => random.random_range(100..4_000),
            _ => random.random_range(0..30),
        };
        Some(Duration::from_millis(ms))
    }
}

impl Exchange for SimulatedNetwork {
    fn check<'a>(&'a self, _endpoint: &'a Endpoint, _check: Check) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.machine.wait_while_paused().await;
            !self.machine.is_cut_off()
        })
    }

    fn send<'a>(
        &'a self,
        _endpoint: &'a Endpoint,
        request: &'a WireRequest,
    ) -> BoxFuture<'a, Result<WireReply, NoReply>> {
        Box::pin(async move {
            self.machine.wait_while_paused().await;
            let (there, back) = (self.delay(), self.delay());
            let (Some(there), false) = (there, self.machine.is_cut_off()) else {
                return std::future::pending().await;
            };
            let server = Arc::clone(&self.server);
            let body: Value = serde_json::from_slice(request.body.as_ref().unwrap()).unwrap();
            let path = request.path.clone();
            let limit = request.server_timeout.unwrap_or(Duration::from_secs(5));
            // A request that was sent still arrives, even if the client no longer waits for the answer.
            let served = tokio::spawn(async move {
                sleep(there).await;
                let end = Instant::now() + limit;
                loop {
                    let (status, body) = server.lock().unwrap().serve(&path, &body);
                    if body["code"] != "still_waiting" || Instant::now() >= end {
                        return (status, body);
                    }
                    sleep(Duration::from_millis(20)).await;
                }
            });
            let (status, body) = served.await.unwrap();
            let (Some(back), false) = (back, self.machine.is_cut_off()) else {
                return Err(NoReply {
                    may_have_arrived: true,
                    reason: "the answer was lost".to_owned(),
                });
            };
            sleep(back).await;
            self.machine.wait_while_paused().await;
            Ok(WireReply::complete(status, body.to_string()))
        })
    }
}

/// A simulated node: the real lock table behind the part of the HTTP API that these tests use.
#[derive(Debug)]
pub struct Server {
    origin: Instant,
    rate: f64,
    index: u64,
    table: LockTable,
}

impl Server {
    pub fn new(rate: f64) -> Self {
        let mut server = Self {
            origin: Instant::now(),
            rate,
            index: 0,
            table: LockTable::new(),
        };
        server.apply(Operation::Bootstrap {
            cluster_id: ClusterId([1; 16]),
            token_floor: FencingToken(0),
            settings: Settings::default(),
            model_version: ModelVersion::LATEST,
        });
        server
    }

    fn apply(&mut self, operation: Operation) -> EntryOutcome {
        self.index += 1;
        let now = self.origin.elapsed().mul_f64(self.rate);
        let entry = Entry {
            index: self.index,
            now: Timestamp(u64::try_from(now.as_millis()).unwrap()),
        };
        self.table.apply(entry, &operation.into())
    }

    fn serve(&mut self, path: &str, body: &Value) -> (u16, Value) {
        let lease = body["lease"].as_str().unwrap();
        let lease_id = lease.parse::<LeaseSecret>().unwrap().id();
        let request = |body: &Value| RequestId::new(body["request_id"].as_str().unwrap()).unwrap();
        let outcome = self.apply(match path {
            path::ACQUIRE => Operation::Acquire(Acquire {
                lease: lease_id,
                request: request(body),
                body: BodyHash([0; 16]),
                locks: vec![LockRequest {
                    lock: LockName::new(body["lock"].as_str().unwrap()).unwrap(),
                    mode: Mode::Exclusive,
                }],
                ttl_ms: body["ttl_ms"].as_u64(),
                owner: Owner::default(),
                wait_ms: body["wait_ms"].as_u64().unwrap(),
                value: None,
                lock_delay_ms: 0,
                minimum_hold_ms: 0,
                kind: AcquireKind::All { node: None },
            }),
            path::RENEW => Operation::Renew {
                leases: vec![lease_id],
            },
            path::RELEASE => Operation::Release {
                lease: lease_id,
                tokens: vec![FencingToken(body["token"].as_u64().unwrap())],
            },
            path::CANCEL => Operation::Cancel {
                lease: lease_id,
                request: request(body),
            },
            other => panic!("nobody should ask for {other}"),
        });
        let answer = match outcome.response {
            Response::Granted(granted) => json!({
                "granted": true, "locks": holds(&granted.grants), "lease": lease, "lease_id": lease_id,
                "request_id": body["request_id"], "ttl_ms": granted.ttl_ms,
                "renew_after_ms": granted.ttl_ms / 3, "remaining_ms": granted.remaining_ms,
                "position": outcome.position, "queued_position": granted.queued_position,
            }),
            Response::Queued(_) => return problem("still_waiting"),
            Response::Renewed(renewals) => match &renewals[0].result {
                Ok(renewed) => json!({
                    "lease_id": lease_id, "ttl_ms": renewed.ttl_ms, "renew_after_ms": renewed.ttl_ms / 3,
                    "remaining_ms": renewed.remaining_ms, "holds": holds(&renewed.holds),
                    "position": outcome.position,
                }),
                Err(refusal) => return refused(refusal),
            },
            Response::Released(tokens) => json!({
                "was_held": tokens[0].was_held, "tokens": tokens, "position": outcome.position,
            }),
            Response::Cancelled(_) => json!({"result": "cancelled", "position": outcome.position}),
            Response::Refused(refusal) => return refused(&refusal),
            other => panic!("unexpected: {other:?}"),
        };
        (200, answer)
    }
}

fn holds(grants: &[Grant]) -> Vec<Value> {
    let hold =
        |grant: &Grant| json!({"lock": grant.lock, "mode": "exclusive", "token": grant.token});
    grants.iter().map(hold).collect()
}

fn refused(refusal: &Refusal) -> (u16, Value) {
    problem(match refusal {
        Refusal::LockHeld { .. } => "lock_held",
        Refusal::WaitTimedOut | Refusal::Cancelled => "wait_timeout",
        Refusal::GrantEnded { .. } => "grant_ended",
        Refusal::TokenStale { .. } => "token_stale",
        Refusal::LeaseEnded { .. } => "lease_ended",
        Refusal::LeaseNotFound => "lease_not_found",
        other => panic!("unexpected: {other:?}"),
    })
}

fn problem(code: &str) -> (u16, Value) {
    let problem = Problem::new(code.into(), "simulated");
    (problem.status, serde_json::to_value(problem).unwrap())
}
