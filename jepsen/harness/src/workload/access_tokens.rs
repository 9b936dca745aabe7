//! The access tokens of the clients. The nemesis changes them, and clients read theirs before each request, as real
//! clients read a file again.

use parking_lot::Mutex;

/// Clients form this many teams. Each team has one access token.
pub(crate) const TEAMS: usize = 3;

#[derive(Clone, Debug)]
pub(crate) struct AccessToken {
    pub(crate) name: String,
    pub(crate) secret: String,
    /// False as soon as the cluster may no longer accept it. Its clients still send it.
    pub(crate) is_valid: bool,
}

impl AccessToken {
    pub(crate) fn new(name: String, secret: String) -> Self {
        AccessToken {
            name,
            secret,
            is_valid: true,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct AccessTokens {
    /// The secret of the harness's own access token. `None` while the cluster needs no access tokens.
    pub(crate) admin: Mutex<Option<String>>,
    pub(crate) teams: Mutex<[Option<AccessToken>; TEAMS]>,
}

impl AccessTokens {
    pub(super) fn secret_of_client(&self, client: usize) -> Option<String> {
        // Under `mixed`, the numbers of a workload's clients can be equal modulo the number of teams.
        let team = (client + client / TEAMS) % TEAMS;
        Some(self.teams.lock()[team].as_ref()?.secret.clone())
    }

    pub(crate) fn are_needed(&self) -> bool {
        self.admin.lock().is_some()
    }

    /// Marks the access token of a team as no longer valid, and returns its name.
    pub(crate) fn invalidate(&self, team: usize) -> Option<String> {
        let mut teams = self.teams.lock();
        let token = teams[team].as_mut()?;
        token.is_valid = false;
        Some(token.name.clone())
    }
}
