//! Tests that a program believes no more than the cluster has told it. The program runs alone, behind a [`Relay`], and
//! the judge changes its locks behind its back.

use std::time::Duration;

use anyhow::{Context, anyhow};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use super::program::{Answer, CHECK_INTERVAL, ClientProgram};
use super::relay::Relay;
use super::tokens::Tokens;
use super::{Ended, Result};
use crate::cluster::Cluster;
use crate::run_directory::RunDirectory;

/// Long enough that a busy machine does not end a lease.
const TTL: Duration = Duration::from_secs(5);

struct Trial<'t> {
    program: ClientProgram,
    relay: Relay,
    cluster: &'t Cluster,
    tokens: &'t Tokens,
}

/// Starts the program with `command`, tests it, and ends it.
pub(super) async fn judge_answers(
    name: String,
    command: &str,
    cluster: &Cluster,
    tokens: &Tokens,
    directory: &RunDirectory,
) -> Result {
    let relay = Relay::start(cluster.nodes[0].spec.addresses.client)
        .await
        .context("the relay cannot be started")?;
    let trial = Trial {
        program: ClientProgram::start(name, command, directory)?,
        relay,
        cluster,
        tokens,
    };
    let endpoints = format!("http://{}", trial.relay.address);
    let open = json!({"endpoints": endpoints, "token_file": tokens.file});
    trial.demand(trial.program.call("open", open).await?)?;
    trial.deliver_foreign_grant().await?;
    trial.take_lock_away(false).await?;
    trial.take_lock_away(true).await?;
    trial.program.end().await
}

impl Trial<'_> {
    /// Answers a request for a held lock with an earlier grant of this lock.
    async fn deliver_foreign_grant(&self) -> Result {
        let name = &self.program.name;
        let lock = format!("{name}/foreign");
        self.demand(self.try_lock(&lock).await?)?;
        self.demand(self.program.call("unlock", json!({})).await?)?;
        let request = json!({"lock": lock, "ttl_ms": 60_000, "wait_ms": 1_000});
        let holder = self.post("/v1/acquire", request).await?;
        self.relay.repeat_last_grant();
        if self.try_lock(&lock).await?.is_ok() {
            let why = format!("{name} accepted the response to another request, and took {lock}");
            return Err(Ended::Violation(why));
        }
        if !self.relay.has_repeated_grant() {
            return Err(Ended::Failed(anyhow!("{name} did not ask for {lock}")));
        }
        self.revoke(&holder["lease"]).await
    }

    /// Releases the program's lock, and keeps its lease alive. So renewals succeed, but no longer name the grant. With
    /// `grant_again`, they name the lock with another fencing token.
    async fn take_lock_away(&self, grant_again: bool) -> Result {
        let name = &self.program.name;
        let lock = format!("{name}/gone");
        let held = self.demand(self.try_lock(&lock).await?)?;
        let (Some(token), Some(grant)) = (held["token"].as_u64(), self.relay.last_grant()) else {
            return Err(Ended::Violation(format!("{name} got no token")));
        };
        let lease = &grant["lease"];
        // A lease ends with its last lock.
        let spare = json!({"lease": lease, "lock": format!("{name}/spare")});
        self.post("/v1/acquire", spare).await?;
        let release = json!({"lease": lease, "token": token});
        self.post("/v1/release", release).await?;
        // No renewal that names the grant was sent later than now.
        let deadline = Instant::now() + TTL;
        if grant_again {
            let again = json!({"lease": lease, "lock": lock});
            self.post("/v1/acquire", again).await?;
        }
        loop {
            let asked = Instant::now();
            if self.program.call("check", json!({})).await?.is_err() {
                break;
            }
            if asked > deadline {
                let why = format!("{name} holds {lock}, although its renewals do not name it");
                return Err(Ended::Violation(why));
            }
            sleep(CHECK_INTERVAL).await;
        }
        self.program.wait_for_loss_report(token).await;
        self.revoke(lease).await?;
        match self.program.count_loss_reports(token) {
            1 => Ok(()),
            reports => Err(Ended::Violation(format!(
                "{name} reported the loss of {lock} {reports} times, not once"
            ))),
        }
    }

    async fn try_lock(&self, lock: &str) -> Result<Answer> {
        let request = json!({"name": lock, "ttl_ms": TTL.as_millis(), "timeout_ms": 0});
        self.program.call("lock", request).await
    }

    /// Returns the result of a request that has no reason to fail.
    fn demand(&self, answer: Answer) -> Result<Json> {
        let name = &self.program.name;
        answer.map_err(|(kind, why)| Ended::Failed(anyhow!("{name}: {kind}: {why}")))
    }

    async fn revoke(&self, lease: &Json) -> Result {
        let request = json!({"lease": lease});
        self.post("/v1/leases/revoke", request).await.map(drop)
    }

    async fn post(&self, path: &str, body: Json) -> Result<Json> {
        let node = &self.cluster.nodes[0].spec;
        Ok(self.tokens.palisade.post(node, path, &body).await?)
    }
}
