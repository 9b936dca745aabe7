//! Keeps the keys of an issuer up to date, in memory and in the data directory. Keys never get too old: while the
//! issuer is down, the node uses those that it has.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use lock_api::TokenHash;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::discovery::IssuerAccess;
use super::keys::KeySet;
use crate::files::new_files::{read_file, replace_file};

/// The folder for the keys, in the data directory.
const FOLDER: &str = "issuer-keys";
/// After this time, a node notices that the issuer has withdrawn a key.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest time between two fetches, however many tokens have unknown keys.
const FETCH_PAUSE: Duration = Duration::from_secs(2);
/// How long a request waits for a fetch.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Issuer {
    state: watch::Sender<State>,
    is_wanted: Notify,
}

#[derive(Debug, Default)]
struct State {
    keys: Arc<KeySet>,
    /// When the last fetch began that has ended.
    fetched_at: Option<Instant>,
    /// Why that fetch failed, or brought no usable key.
    problem: Option<String>,
    /// Since when each fetch has had a problem.
    failing_since: Option<Instant>,
}

impl Issuer {
    pub fn keys(&self) -> Arc<KeySet> {
        self.state.borrow().keys.clone()
    }

    pub fn problem(&self) -> Option<String> {
        self.state.borrow().problem.clone()
    }

    pub fn failing_since(&self) -> Option<Instant> {
        self.state.borrow().failing_since
    }

    pub fn fetch_soon(&self) {
        self.is_wanted.notify_one();
    }

    /// Waits for a key with this id that is not among `known`, or until a new fetch has ended. Returns `false` if that
    /// fetch fails or takes long, or if the last one has failed.
    pub async fn wait_for_key(&self, id: Option<&str>, known: &KeySet) -> bool {
        let (now, mut state) = (Some(Instant::now()), self.state.subscribe());
        self.fetch_soon();
        if self.problem().is_some() {
            // The client should try another node at once. After a timeout, it would not know that nothing was done.
            return false;
        }
        let changed = state.wait_for(|state| {
            state.fetched_at >= now
                || (*state.keys != *known && state.keys.all().any(|key| key.fits(id)))
        });
        matches!(timeout(WAIT_TIMEOUT, changed).await, Ok(Ok(state)) if state.problem.is_none())
    }

    /// Loads the stored keys of the issuer `name`, and then fetches them again and again. Never returns.
    pub async fn keep_keys(
        self: Arc<Self>,
        name: String,
        access: IssuerAccess,
        data_directory: PathBuf,
    ) {
        let path = data_directory.join(format!("{FOLDER}/{}.json", TokenHash::of(&name)));
        let mut stored = on_disk(&path, load).await.unwrap_or_else(|error| {
            tracing::warn!(
                issuer = name,
                "cannot use an issuer's stored signing keys: {error:#}"
            );
            Arc::default()
        });
        self.state.send_modify(|state| state.keys = stored.clone());
        loop {
            let began = Instant::now();
            let (keys, problem) = match access.fetch_keys(&name).await {
                Ok(fetched) => {
                    let problem = fetched.check_has_keys().err().map(|why| why.to_string());
                    (Arc::new(self.keys().replaced_by(fetched)), problem)
                }
                Err(error) => (self.keys(), Some(format!("{error:#}"))),
            };
            // Store the keys first, so that a token that was accepted is also accepted after a restart.
            if keys != stored {
                let new = keys.clone();
                match on_disk(&path, move |path| store(path, &new)).await {
                    Ok(()) => stored = keys.clone(),
                    Err(error) => tracing::warn!(
                        issuer = name,
                        "cannot store an issuer's signing keys: {error:#}"
                    ),
                }
            }
            let count = keys.keys.len();
            match &problem {
                Some(why) if problem != self.problem() => {
                    tracing::warn!(
                        issuer = name,
                        known_keys = count,
                        "cannot fetch the signing keys of an issuer: {why}"
                    );
                }
                None if keys != self.keys() || self.problem().is_some() => {
                    tracing::info!(issuer = name, count, "fetched an issuer's signing keys");
                }
                _ => {}
            }
            let interval = if problem.is_some() {
                RETRY_INTERVAL
            } else {
                REFRESH_INTERVAL
            };
            let fetched_at = Some(began);
            let failing_since = problem
                .is_some()
                .then(|| self.failing_since().unwrap_or(began));
            self.state.send_replace(State {
                keys,
                fetched_at,
                problem,
                failing_since,
            });
            sleep(FETCH_PAUSE).await;
            // A timeout means that the next fetch is due anyway.
            let _ = timeout(interval, self.is_wanted.notified()).await;
        }
    }
}

async fn on_disk<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let path = path.to_owned();
    spawn_blocking(move || work(&path)).await?
}

fn load(path: &Path) -> anyhow::Result<Arc<KeySet>> {
    if !path.exists() {
        return Ok(Arc::default());
    }
    let keys = KeySet::from_stored(&read_file(path)?);
    keys.map(Arc::new)
        .with_context(|| path.display().to_string())
}

fn store(path: &Path, keys: &KeySet) -> anyhow::Result<()> {
    path.parent().map(fs::create_dir_all).transpose()?;
    replace_file(path, 0o600, &serde_json::to_string(keys)?)
}
