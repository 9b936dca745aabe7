//! The faults of the random search: those of the testbed, and the requests of an administrator. Several run at the same
//! time, each at a random node and for a random time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use lock_api::TokenHash;
use parking_lot::Mutex;
use raft_core::testbed::clock::note;
use raft_core::testbed::faults::Fault;
use raft_core::testbed::random::{self, chance};
use serde_json::{Value, json};
use strum::{EnumIter, EnumString};
use test_support::new_secret;
use tokio::time::{sleep, timeout};

use super::http::{ANSWER_TIMEOUT, HttpClient};
use super::settings::{Administrator, FIELDS};
use super::world::{ADMIN_TOKEN, NODES, RareState, World};

/// The longest wait for the moment at which a fault is aimed.
const AIM_LIMIT: Duration = Duration::from_secs(1);

/// An administrator's request. It leaves all nodes healthy.
#[derive(Clone, Copy, Debug, EnumIter, EnumString, PartialEq, Eq)]
#[strum(serialize_all = "kebab-case")]
pub enum Intervention {
    RemoveAccessToken,
    ReplaceAccessToken,
    ForceRelease,
    /// Several administrators change one field each, at the same time.
    ChangeSettings,
    TransferLeadership,
}

/// The kinds of faults in a run.
#[derive(Debug, Default)]
pub struct Faults {
    pub of_hosts: Vec<Fault>,
    pub interventions: Vec<Intervention>,
    /// Whether a node is cloned before the other faults begin. Its name is `clone`.
    pub has_clone: bool,
}

pub struct Nemesis {
    world: Arc<World>,
    /// The nodes that faults choose from.
    targets: Vec<usize>,
    /// The faults that are running, each with its node.
    pub running: Mutex<Vec<(Fault, usize)>>,
    administrator: HttpClient,
    /// The name of the clients' access token.
    user: String,
    owners_of_fields: [Administrator; FIELDS.len()],
}

fn random_duration() -> Duration {
    random::millis(random::one_of(&[300..2_000, 2_000..7_000]))
}

impl Nemesis {
    pub fn new(world: Arc<World>, targets: Vec<usize>) -> Self {
        Self {
            administrator: HttpClient::new(world.clone(), "admin".to_owned(), Some(ADMIN_TOKEN)),
            owners_of_fields: FIELDS.map(|field| Administrator::new(world.clone(), field)),
            world,
            targets,
            running: Mutex::default(),
            user: String::new(),
        }
    }

    /// Injects a fault, and returns when it is over.
    pub async fn inject(&self, fault: Fault) {
        let (node, duration) = (self.choose_node(fault).await, random_duration());
        if fault != Fault::SlowApplying {
            return self.inject_at(fault, node, duration).await;
        }
        // A backlog does harm only if it lasts beyond a change of the leader.
        let end_leader = async {
            sleep(2 * duration).await;
            let leader = self.world.testbed.leader();
            if let Some(leader) = leader.filter(|it| NODES.contains(it) && chance(0.7)) {
                let end = random::one_of(&[Fault::Kill, Fault::Stop]);
                self.inject_at(end, leader, random_duration()).await;
            }
        };
        tokio::join!(self.inject_at(fault, node, 5 * duration), end_leader);
    }

    async fn inject_at(&self, fault: Fault, node: usize, duration: Duration) {
        let troubled = match fault {
            // The leader may lose any node that is at the other end of a disturbed link.
            Fault::HoldPeerLinks
            | Fault::SlowLinks
            | Fault::ThinLinks
            | Fault::LossyLinks
            | Fault::SlowDisks
            | Fault::SlowApplying
            | Fault::SmallMessagesOnly
            | Fault::StopBehindSlowLinks
            | Fault::PauseMajority
            | Fault::PowerCutOfAll => NODES.to_vec(),
            _ => vec![node],
        };
        let testbed = &self.world.testbed;
        self.running.lock().push((fault, node));
        self.excuse(&troubled, testbed.inject(fault, node, duration))
            .await;
        self.record_end(fault, node);
        // If the node still leads when its links recover, it may lose a peer that reconnects late.
        if matches!(fault, Fault::Isolate | Fault::HoldRepliesToLeader)
            && testbed.leader() == Some(node)
        {
            self.excuse(&NODES, async {}).await;
        }
    }

    fn record_end(&self, fault: Fault, node: usize) {
        let mut running = self.running.lock();
        let position = running.iter().position(|it| *it == (fault, node));
        running.remove(position.unwrap());
    }

    /// Tells the oracle that the waiters at these nodes may be overtaken during `trouble`.
    pub async fn excuse<T>(&self, nodes: &[usize], trouble: impl Future<Output = T>) -> T {
        for node in nodes {
            self.world.oracle().queue_order.begin_trouble(*node);
        }
        let result = trouble.await;
        for node in nodes {
            self.world.oracle().queue_order.end_trouble(*node);
        }
        result
    }

    async fn choose_node(&self, fault: Fault) -> usize {
        // A pause at a random moment rarely holds up a release.
        if matches!(fault, Fault::Pause | Fault::PauseMajority) && chance(0.5) {
            let mut releases = self.world.redis_releases.subscribe();
            let is_coming = timeout(AIM_LIMIT, releases.changed()).await.is_ok();
            let node = *releases.borrow();
            if is_coming && self.targets.contains(&node) {
                return node;
            }
        }
        let leader = self.world.testbed.leader().filter(|it| NODES.contains(it));
        let leader = leader.filter(|leader| {
            fault == Fault::HoldRepliesToLeader || (self.targets.contains(leader) && chance(0.3))
        });
        leader.unwrap_or_else(|| random::one_of(&self.targets))
    }

    pub async fn intervene(&mut self, intervention: Intervention) {
        note(format_args!("the administrator begins: {intervention:?}"));
        match intervention {
            Intervention::RemoveAccessToken => {
                self.remove_access_token(random_duration() / 10).await
            }
            Intervention::ReplaceAccessToken => self.replace_access_token().await,
            Intervention::ForceRelease => self.force_release().await,
            Intervention::ChangeSettings => {
                self.check_settings().await;
                join_all(self.owners_of_fields.iter_mut().map(Administrator::change)).await;
            }
            Intervention::TransferLeadership => {
                let body = json!({});
                // Any outcome will do.
                let _ = timeout(
                    ANSWER_TIMEOUT,
                    self.administrator.send("/v1/cluster/transfer", &body),
                )
                .await;
            }
        }
    }

    pub async fn check_settings(&mut self) {
        join_all(self.owners_of_fields.iter_mut().map(Administrator::check)).await;
    }

    /// Gives the clients an access token with a new name.
    pub async fn add_access_token(&mut self) {
        let token = new_secret();
        self.user = new_secret();
        let add = json!({"name": self.user, "sha256": TokenHash::of(&token), "role": "lock"});
        if !self.administer("/v1/tokens", add).await {
            self.world
                .oracle()
                .fail("a new access token is refused".to_owned());
        }
        *self.world.token_file.lock() = token;
    }

    async fn remove_access_token(&mut self, duration: Duration) {
        self.administer("/v1/tokens/remove", json!({"name": self.user}))
            .await;
        sleep(duration).await;
        self.add_access_token().await;
    }

    async fn replace_access_token(&mut self) {
        let token = new_secret();
        let overlap_ms = random::one_of(&[0, 1_000]);
        let rotate =
            json!({"name": self.user, "sha256": TokenHash::of(&token), "overlap_ms": overlap_ms});
        self.administer("/v1/tokens/rotate", rotate).await;
        *self.world.token_file.lock() = token;
    }

    async fn force_release(&mut self) {
        let holds = self.world.oracle().named_holds();
        if holds.is_empty() {
            return;
        }
        let ((lock, token, lease_id), is_now) = (random::one_of(&holds), chance(0.3));
        self.world.oracle().force_release(&lease_id, is_now);
        let body = json!({"lock": lock, "token": token, "lease_id": lease_id, "now": is_now});
        if self.administer("/v1/locks/force-release", body).await {
            self.world.reach(RareState::AdministratorEndsHold);
        }
    }

    /// Returns whether the request has succeeded.
    pub async fn administer(&mut self, path: &str, body: Value) -> bool {
        self.administrator.node = random::one_of(&NODES);
        self.administrator.send_in_order(path, &body).await.status == 200
    }
}
