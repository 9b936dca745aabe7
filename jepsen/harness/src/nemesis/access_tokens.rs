//! Removes and replaces the access tokens of clients. The first such fault switches on authentication.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures::future::join_all;
use itertools::Itertools;
use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::Fault;
use super::injector::{Heal, Injected, Injector};
use crate::command::error_text;
use crate::poll::retry;
use crate::system::Kind;
use crate::system::palisade::Palisade;
use crate::workload::{AccessToken, TEAMS};

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a change of access tokens waits for the end of an election.
const LEADER_LIMIT: Duration = Duration::from_millis(1_500);

impl Injector<'_> {
    pub(super) fn palisade(&self) -> Result<Palisade> {
        match &self.cluster.system.kind {
            Kind::Palisade(palisade) => Ok(palisade.clone()),
            Kind::Adapter(_) => Err(anyhow!("only Palisade has this fault")),
        }
    }

    async fn wait_for_leader(&self) -> Result<usize> {
        let deadline = Instant::now() + LEADER_LIMIT;
        retry(deadline, RETRY_PAUSE, async || self.leader().await).await
    }

    fn new_secret(&mut self) -> String {
        format!("{:032x}", self.rng.random::<u128>())
    }

    pub(super) async fn change_access_tokens(&mut self, fault: Fault) -> Result<Injected> {
        let node = self.wait_for_leader().await?;
        let mut teams = (0..TEAMS).collect_vec();
        teams.shuffle(&mut self.rng);
        teams.truncate(self.rng.random_range(1..TEAMS));
        let target = format!("{} of {TEAMS} access tokens", teams.len());
        let admin = self.new_secret();
        self.shared.access_tokens.admin.lock().get_or_insert(admin);
        let changed = match self.issue_access_tokens().await {
            Ok(()) => self.change_teams(fault, node, &teams).await,
            failed => failed,
        };
        let doubt = changed.err().map(error_text);
        Ok(Injected::new(target, Vec::new(), Heal::AccessTokens).with_doubt(doubt))
    }

    async fn change_teams(&mut self, fault: Fault, node: usize, teams: &[usize]) -> Result<()> {
        let secrets = teams.iter().map(|_| self.new_secret()).collect_vec();
        let (palisade, tokens) = (self.palisade()?, &self.shared.access_tokens);
        let node = &self.cluster.nodes[node].spec;
        let change = async |(team, secret): (&usize, String)| {
            let name = tokens
                .invalidate(*team)
                .context("a team has no access token")?;
            if fault == Fault::TokensRemoved {
                return palisade.remove_token(node, &name).await;
            }
            palisade.replace_token(node, &name, &secret).await?;
            tokens.teams.lock()[*team] = Some(AccessToken::new(name, secret));
            Ok(())
        };
        join_all(teams.iter().zip(secrets).map(change))
            .await
            .into_iter()
            .collect()
    }

    /// Gives a new access token to each team that has no valid one, if the cluster needs access tokens. The name is new
    /// too, so a change that arrives late cannot hit it.
    pub(super) async fn issue_access_tokens(&mut self) -> Result<()> {
        let tokens = &self.shared.access_tokens;
        let teams = tokens.teams.lock().clone();
        let wanted = teams
            .iter()
            .positions(|token| !token.as_ref().is_some_and(|token| token.is_valid))
            .collect_vec();
        let Some(admin) = tokens.admin.lock().clone().filter(|_| !wanted.is_empty()) else {
            return Ok(());
        };
        let new = wanted
            .into_iter()
            .map(|team| {
                let name = format!("team-{team}-{:08x}", self.rng.random::<u32>());
                (team, AccessToken::new(name, self.new_secret()))
            })
            .collect_vec();
        let (palisade, node) = (self.palisade()?, self.wait_for_leader().await?);
        let node = &self.cluster.nodes[node].spec;
        if teams.iter().all(Option::is_none) {
            palisade.add_admin_token(node, &admin).await?;
        }
        let add = async |(team, token): (usize, AccessToken)| {
            palisade.add_token(node, &token.name, &token.secret).await?;
            tokens.teams.lock()[team] = Some(token);
            Ok(())
        };
        join_all(new.into_iter().map(add))
            .await
            .into_iter()
            .collect()
    }

    pub(super) async fn issue_access_tokens_until(&mut self, deadline: Instant) -> Result<()> {
        let issue = async || self.issue_access_tokens().await;
        retry(deadline, RETRY_PAUSE, issue).await
    }
}
