//! A cluster that already runs, and that other people may use at the same time. The harness starts none of its nodes,
//! and sends requests only to the endpoints that the user has named.

mod access;
mod leases;
mod names;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use hyper::Uri;
use itertools::Itertools;
use tokio::time::Instant;
use user_input::SchemeSettings;

use super::palisade::Palisade;
use super::{Feature, System};
use crate::arguments::RemoteArguments;
use crate::command::error_text;
pub(crate) use access::Access;
use leases::Leases;
use names::Names;

/// The start of all lock names in Palisade, unless the user chooses another.
const DEFAULT_PREFIX: &str = "palisade-jepsen/";
/// Palisade's port for clients.
const DEFAULT_HTTP_PORT: u16 = 7101;
/// How long an endpoint may be unavailable before the run is refused.
const FIRST_ANSWER_LIMIT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Remote {
    /// URLs for Palisade. For an adapter, whatever the user wrote.
    pub(crate) endpoints: Vec<String>,
    /// `None` for an adapter, which logs in by itself.
    pub(crate) access: Option<Access>,
    pub(crate) names: Names,
    pub(crate) leases: Leases,
}

impl Remote {
    /// Checks the arguments, and reads the files that they name. Sends no request.
    pub(crate) fn new(arguments: &RemoteArguments, is_palisade: bool) -> Result<Self> {
        let (token_file, ca) = (arguments.token_file.as_deref(), arguments.ca.as_deref());
        let settings = SchemeSettings {
            has_ca: ca.is_some(),
            has_token: token_file.is_some(),
            has_proxy: false,
        };
        let endpoints: Vec<String> = arguments
            .endpoints
            .iter()
            .flat_map(|list| user_input::split_list(list))
            .map(|endpoint| read_endpoint(endpoint, is_palisade.then_some(settings)))
            .try_collect()?;
        ensure!(!endpoints.is_empty(), "--endpoints names no endpoint");
        if let Some(twice) = endpoints.iter().duplicates().next() {
            bail!("--endpoints names {twice} twice");
        }
        let access = if is_palisade {
            Some(Access::read(token_file, ca)?)
        } else if token_file.or(ca).is_some() {
            bail!(
                "--token-file and --ca are for palisade; an adapter logs in by itself, for example with \
                        environment variables"
            );
        } else {
            None
        };
        let default = is_palisade.then_some(DEFAULT_PREFIX);
        Ok(Remote {
            endpoints,
            access,
            names: Names::new(arguments.prefix.as_deref().or(default)),
            leases: Leases::default(),
        })
    }

    /// Replaces the access token in a text that will be printed or stored.
    pub(crate) fn hide_token(&self, text: &str) -> String {
        match &self.access {
            Some(access) => access.hide_token(text),
            None => text.to_owned(),
        }
    }

    /// Checks that all endpoints are nodes of one Palisade cluster, and grant locks of this run.
    pub(crate) async fn find_palisade(&self, access: &Access) -> Result<System> {
        let palisade = Palisade::with_access(access)?;
        let deadline = Instant::now() + FIRST_ANSWER_LIMIT;
        self.wait_for_grants(&palisade, deadline).await?;
        let mut identities = Vec::new();
        for endpoint in &self.endpoints {
            let identity = palisade.identify(endpoint).await;
            identities.push(identity.map_err(|why| self.describe(endpoint, &error_text(why)))?);
        }
        let first = &identities[0].cluster_id;
        if let Some(other) = identities.iter().position(|it| it.cluster_id != *first) {
            let (one, other) = (&self.endpoints[0], &self.endpoints[other]);
            bail!("--endpoints: {one} and {other} belong to different clusters");
        }
        let versions = identities.iter().map(|it| &it.version).unique().join(", ");
        // Only the nodes' logs show which events a stream must have.
        let is_usable = |feature| feature < Feature::Events;
        Ok(palisade.into_system(self.hide_token(&versions), PathBuf::new(), is_usable))
    }

    /// Waits until each endpoint of Palisade has granted a lock. Fails at once if an endpoint refuses for good.
    pub(crate) async fn wait_for_grants(
        &self,
        palisade: &Palisade,
        deadline: Instant,
    ) -> Result<()> {
        let wait = async |endpoint: &String| loop {
            let lock = self.names.key(&format!("probe/{}", rand::random::<u32>()));
            match palisade.probe(endpoint, &lock).await {
                Ok(()) => return Ok(()),
                Err(refusal) if refusal.is_final || Instant::now() >= deadline => {
                    return Err(self.describe(endpoint, &refusal.reason));
                }
                Err(_) => tokio::time::sleep(PROBE_INTERVAL).await,
            }
        };
        // Every probe runs to its end, so that it revokes its lease.
        let waited = futures::future::join_all(self.endpoints.iter().map(wait)).await;
        waited.into_iter().collect()
    }

    fn describe(&self, endpoint: &str, problem: &str) -> anyhow::Error {
        anyhow!(self.hide_token(&format!("{endpoint}: {problem}")))
    }
}

/// Returns an endpoint as clients use it. `settings` is `None` for an adapter. Scheme and port have the same defaults as in
/// Palisade's clients.
fn read_endpoint(text: &str, settings: Option<SchemeSettings>) -> Result<String> {
    if text.contains('@') {
        // The text is not quoted, because it may contain a password.
        bail!("--endpoints must not contain a user or a password, because the report shows them");
    }
    let Some(settings) = settings else {
        return Ok(text.to_owned());
    };
    if text.contains(['?', '#']) {
        bail!("--endpoints must not contain `?` or `#`");
    }
    let wrong = |problem: &str| anyhow!("--endpoints: {text} {problem}");
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    let scheme = scheme.to_ascii_lowercase();
    if scheme != "http" && scheme != "https" {
        return Err(wrong("must begin with http:// or https://"));
    }
    let url: Uri = format!("{scheme}://{rest}")
        .parse()
        .map_err(|error| wrong(&format!("is no URL: {error}")))?;
    let host = url.host().filter(|host| !host.is_empty());
    let (Some(host), Some(authority)) = (host, url.authority()) else {
        return Err(wrong("has no host"));
    };
    let port = match url.port_u16() {
        Some(port) => format!(":{port}"),
        None if authority.as_str() != host => return Err(wrong("has no valid port")),
        None if scheme == "http" => format!(":{DEFAULT_HTTP_PORT}"),
        None => String::new(),
    };
    let path = url.path().trim_end_matches('/');
    let scheme = if text.contains("://") {
        &scheme
    } else {
        settings.scheme_of(&format!("{host}{port}"))?
    };
    Ok(format!("{scheme}://{host}{port}{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_endpoint_completes_urls() {
        for (text, url) in [
            ("a", "http://a:7101"),
            ("[::1]:8", "http://[::1]:8"),
            ("HTTPS://a/locks/", "https://a/locks"),
        ] {
            assert_eq!(
                read_endpoint(text, Some(SchemeSettings::default())).unwrap(),
                url
            );
        }
        assert_eq!(read_endpoint("a:5432", None).unwrap(), "a:5432");
    }

    #[test]
    fn read_endpoint_sends_no_access_token_unencrypted_by_default() {
        let read = |text, has_ca| {
            let settings = SchemeSettings {
                has_ca,
                has_token: true,
                has_proxy: false,
            };
            read_endpoint(text, Some(settings)).map_err(error_text)
        };
        assert_eq!(read("a/locks", true).unwrap(), "https://a:7101/locks");
        assert!(read("a", false).unwrap_err().contains("http://a:7101"));
        assert_eq!(read("http://a", false).unwrap(), "http://a:7101");
        assert_eq!(read("[::1]", false).unwrap(), "http://[::1]:7101");
    }

    #[test]
    fn read_endpoint_refuses_without_quoting_secrets() {
        for text in [
            "ftp://a",
            "a:99999",
            "a:x",
            "http://:1",
            "a?token=secret",
            "me:secret@a",
        ] {
            let error =
                error_text(read_endpoint(text, Some(SchemeSettings::default())).unwrap_err());
            assert!(
                error.contains("--endpoints") && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
