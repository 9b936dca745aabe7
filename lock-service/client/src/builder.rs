//! Builds a [`Client`] from its settings.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lock_api::DEFAULT_REQUEST_TIMEOUT_MS;
use raft_core_shared::host_names::HostNames;
use tokio_util::task::TaskTracker;
use user_input::{SchemeSettings, unquote};

use crate::ca_file::{CaFile, Trust};
use crate::connector::connector;
use crate::gateway::GatewayOptions;
use crate::http::{BearerToken, Http};
use crate::observer::{LockObservation, Observer};
use crate::renewal_loop::RenewalLoops;
use crate::resolver::resolver;
use crate::transport::Transport;
use crate::{
    BootClock, Client, Clock, Endpoint, Error, Exchange, StoredClusters, parse_endpoints, tls,
};

/// The settings of a [`Client`].
pub struct ClientBuilder {
    endpoints: Vec<String>,
    /// The endpoints of the saved login that has provided defaults.
    saved_endpoints: Vec<String>,
    request_timeout: Duration,
    attempt_timeout: Duration,
    bearer_token: Option<BearerToken>,
    authorities_pem: Option<Vec<u8>>,
    authorities_file: Option<PathBuf>,
    clock: Arc<dyn Clock>,
    uses_callers_runtime: bool,
    exchange: Option<Box<dyn Exchange>>,
    gateway: GatewayOptions,
    observers: Vec<Observer>,
    user_agent: &'static str,
}

impl fmt::Debug for ClientBuilder {
    /// Leaves out the access token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder")
            .field("endpoints", &self.endpoints)
            .field("request_timeout", &self.request_timeout)
            .finish_non_exhaustive()
    }
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            saved_endpoints: Vec::new(),
            request_timeout: Duration::from_millis(DEFAULT_REQUEST_TIMEOUT_MS),
            attempt_timeout: Duration::from_secs(1),
            bearer_token: None,
            authorities_pem: None,
            authorities_file: None,
            clock: Arc::new(BootClock),
            uses_callers_runtime: false,
            exchange: None,
            gateway: GatewayOptions::default(),
            observers: Vec::new(),
            user_agent: concat!("palisade-rust/", env!("CARGO_PKG_VERSION")),
        }
    }
}

impl Client {
    /// Returns a builder for a client with your own settings.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Connects to these nodes with default settings, and returns once one of them has answered.
    ///
    /// # Errors
    /// The errors of [`ClientBuilder::build`]; [`Error::Unavailable`] if no node answers within 5 s.
    ///
    /// Cancellation safe.
    pub async fn connect<S: AsRef<str>>(
        endpoints: impl IntoIterator<Item = S>,
    ) -> Result<Self, Error> {
        let client = Self::builder().endpoints(endpoints).build()?;
        client.version().await?;
        Ok(client)
    }
}

impl ClientBuilder {
    /// Adds the addresses of the cluster's nodes, as `http://host:port`, `https://host:port` or `host:port`. One text
    /// can contain several addresses, separated by commas or spaces. Any node answers any request. With several
    /// addresses, the client continues to work when one node fails.
    ///
    /// `host:port` means https if you give a CA, and otherwise http. But if http would send an access token to another
    /// machine, [`build`](Self::build) fails and asks for a scheme.
    #[must_use]
    pub fn endpoints<S: AsRef<str>>(mut self, endpoints: impl IntoIterator<Item = S>) -> Self {
        self.endpoints
            .extend(endpoints.into_iter().map(|text| text.as_ref().to_owned()));
        self
    }

    /// The deadline of a call, retries included; 5 s by default. Some calls may take longer:
    ///
    /// - If the cluster is slow but still serves other calls, a call may take up to three times this timeout.
    /// - If nodes answer that the cluster is slow, a renewal may take up to 9 s more.
    /// - A call that waits in a queue may take its wait plus this timeout. If nodes accept its connections but no node
    ///   answers, the call fails after four times this timeout.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// How long one node may take before the client tries the next node; 1 s by default. The limit grows each time that
    /// all nodes have failed.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout;
        self
    }

    /// The access token to send with every request, for clusters with an `--auth-file`. With an `http://` endpoint,
    /// anybody on the network path can read it.
    #[must_use]
    pub fn bearer_token(mut self, token: impl Into<String>) -> Self {
        self.bearer_token = Some(BearerToken::Text(token.into()));
        self
    }

    /// The file with the access token, instead of [`ClientBuilder::bearer_token`]. If a node rejects the access token,
    /// the client reads the file again: you can replace the access token while the client is in use.
    #[must_use]
    pub fn bearer_token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.bearer_token = Some(BearerToken::File(path.into()));
        self
    }

    /// The CA certificates to trust for `https` endpoints, as the text of a PEM file; the
    /// machine's own by default. A node's self-signed certificate works too.
    #[must_use]
    pub fn certificate_authorities(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.authorities_pem = Some(pem.into());
        self
    }

    /// The PEM file with the CA certificates to trust. If the client cannot verify a node's certificate, it reads the
    /// file again: you can replace a CA while the client is in use. If you also call
    /// [`ClientBuilder::certificate_authorities`], the client begins with those CAs instead of reading the file.
    #[must_use]
    pub fn certificate_authorities_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.authorities_file = Some(path.into());
        self
    }

    /// Sends all requests through this proxy: `http://host:port` or `http://user:password@host:port`. Without it,
    /// connections are direct, whatever `HTTP_PROXY` says.
    #[must_use]
    pub fn proxy(mut self, url: impl Into<String>) -> Self {
        self.gateway.proxy = Some(url.into());
        self
    }

    /// The certificate and its key, for a gateway that asks clients for one. Each is the text of a PEM file. Pass the
    /// same text twice if one file has both.
    #[must_use]
    pub fn client_certificate(
        mut self,
        certificate_pem: impl Into<Vec<u8>>,
        key_pem: impl Into<Vec<u8>>,
    ) -> Self {
        self.gateway.certificate = Some((certificate_pem.into(), key_pem.into()));
        self
    }

    /// Adds a header to every request.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.gateway.headers.push((name.into(), value.into()));
        self
    }

    /// Puts this path before the path of every request, for a gateway that serves the API under it.
    #[must_use]
    pub fn path_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.gateway.path_prefix = Some(prefix.into());
        self
    }

    /// Adds a function that is told of each wait, hold and loss, for example to update metrics. It runs on your tokio
    /// runtime, so it must not block. If it panics, the locks are not affected.
    #[must_use]
    pub fn observer(
        mut self,
        observer: impl Fn(&LockObservation<'_>) + Send + Sync + 'static,
    ) -> Self {
        self.observers.push(Box::new(observer));
        self
    }

    /// Replaces `CLOCK_BOOTTIME`, for tests. Renewals then run on the caller's runtime instead of a thread of their own,
    /// so that they follow tokio's paused time.
    #[must_use]
    pub fn clock(mut self, clock: impl Clock) -> Self {
        self.clock = Arc::new(clock);
        self.renew_on_callers_runtime()
    }

    /// For `palisade`. If it hangs, its watchdog stops the work, and then the lease must expire.
    #[doc(hidden)]
    #[must_use]
    pub fn renew_on_callers_runtime(mut self) -> Self {
        self.uses_callers_runtime = true;
        self
    }

    /// For `palisade`. A [`header`](Self::header) with this name takes precedence.
    #[doc(hidden)]
    #[must_use]
    pub fn user_agent(mut self, user_agent: &'static str) -> Self {
        self.user_agent = user_agent;
        self
    }

    /// Replaces the HTTP client with your own, or with a simulation. It must itself send the access token, and take care
    /// of TLS, proxies, headers and a path prefix. Renewals call it on their own thread, unless you replace the
    /// [`clock`](Self::clock) too.
    #[must_use]
    pub fn exchange(mut self, exchange: impl Exchange) -> Self {
        self.exchange = Some(Box::new(exchange));
        self
    }

    /// Fills in the missing settings from the environment, or else from what `palisade login` stored.
    /// docs/reference/clients.md has the rules, which are the same for the clients of all languages.
    fn add_defaults(
        mut self,
        environment: impl Fn(&str) -> Option<String>,
        stored: &StoredClusters,
    ) -> Result<Self, Error> {
        let variable = |name| {
            let value = environment(name)?;
            Some(unquote(&value).to_owned()).filter(|value| !value.is_empty())
        };
        let endpoints = variable("PALISADE_ENDPOINTS");
        let parsed = endpoints.as_deref().map(parse_endpoints).transpose()?;
        let stored = stored.choose(variable("PALISADE_CLUSTER").as_deref(), parsed.as_deref())?;
        self.endpoints = match (endpoints, stored) {
            (Some(endpoints), _) => vec![endpoints],
            (None, Some(stored)) => stored.endpoints.clone(),
            (None, None) => return Err(Error::NoEndpoints),
        };
        if self.bearer_token.is_none() {
            let file = variable("PALISADE_TOKEN_FILE").map(|path| BearerToken::File(path.into()));
            let text = || variable("PALISADE_TOKEN").or_else(|| stored?.token.clone());
            self.bearer_token = file.or_else(|| text().map(BearerToken::Text));
        }
        if self.authorities_pem.is_none() && self.authorities_file.is_none() {
            match variable("PALISADE_CA") {
                Some(path) => self.authorities_file = Some(path.into()),
                None => self.authorities_pem = stored.and_then(|it| Some(it.ca.clone()?.into())),
            }
        }
        self.saved_endpoints = stored.map(|it| it.endpoints.clone()).unwrap_or_default();
        Ok(self)
    }

    fn endpoints_with_schemes(&self) -> Result<Vec<Endpoint>, Error> {
        let mut names = self.gateway.headers.iter().map(|(name, _)| name);
        let has_token = match &self.bearer_token {
            Some(BearerToken::Text(text)) => !unquote(text).is_empty(),
            Some(BearerToken::File(_)) => true,
            None => false,
        };
        let settings = SchemeSettings {
            has_ca: self.authorities_pem.is_some(),
            has_token: has_token || names.any(|it| it.eq_ignore_ascii_case("authorization")),
            has_proxy: self.gateway.proxy.is_some(),
        };
        let mut endpoints = Vec::new();
        for list in &self.endpoints {
            for endpoint in parse_endpoints(list)? {
                let endpoint = endpoint.with_scheme(settings, &self.saved_endpoints);
                endpoints.push(endpoint.map_err(|error| Error::SetUp(error.to_string()))?);
            }
        }
        Ok(endpoints)
    }

    /// Builds the client. It reads its files and sends nothing; see [`Client::connect`].
    ///
    /// Without endpoints, the client uses the cluster that `PALISADE_ENDPOINTS` or `PALISADE_CLUSTER` names, or else
    /// the current cluster of `palisade login`. It also uses that cluster's CA and access token, unless you set your
    /// own.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`], [`Error::InvalidEndpoint`], or [`Error::SetUp`] for another unusable setting.
    pub fn build(mut self) -> Result<Client, Error> {
        if self.endpoints.is_empty() {
            self = self.add_defaults(|name| std::env::var(name).ok(), &StoredClusters::load()?)?;
        }
        if let (None, Some(path)) = (&self.authorities_pem, &self.authorities_file) {
            self.authorities_pem = Some(tls::read_file(path)?);
        }
        let endpoints = self.endpoints_with_schemes()?;
        let exchange = match self.exchange {
            Some(exchange) => match self.gateway.any_name() {
                None => exchange,
                Some(name) => {
                    return Err(Error::SetUp(format!(
                        "`{name}` has no effect together with `exchange`"
                    )));
                }
            },
            None => {
                let gateway = self.gateway.check()?;
                let mut authorities = self
                    .authorities_pem
                    .as_deref()
                    .map(tls::read_authorities)
                    .transpose()?;
                if !endpoints.iter().any(Endpoint::is_https) {
                    if self.gateway.certificate.is_some() {
                        let why = "a client certificate needs an endpoint with https";
                        return Err(Error::SetUp(why.to_owned()));
                    }
                    // Without https, the client need not read the machine's CA certificates.
                    authorities = Some(Vec::new());
                }
                let tls = tls::config(authorities.as_deref(), self.gateway.certificate.as_ref())?;
                // Behind a proxy, only the proxy looks up the nodes.
                let nodes = if gateway.proxy.is_some() {
                    &[]
                } else {
                    &*endpoints
                };
                let resolver = resolver(HostNames::default(), nodes);
                let proxy = gateway.proxy.clone();
                let connector = move |tls| connector(tls, resolver.clone(), proxy.clone());
                let trust = Trust {
                    authorities_pem: self.authorities_pem,
                    connector: connector(tls),
                };
                let ca_file = self.authorities_file.map(|path| CaFile {
                    // The program may change its directory.
                    path: std::path::absolute(&path).unwrap_or(path),
                    certificate: self.gateway.certificate,
                    connector: Box::new(connector),
                });
                Box::new(Http::new(
                    self.bearer_token,
                    trust,
                    ca_file,
                    gateway,
                    self.user_agent,
                )?)
            }
        };
        Ok(Client {
            transport: Arc::new(Transport::new(endpoints, exchange, self.clock)?),
            background: TaskTracker::new(),
            renewal_loops: Arc::new(RenewalLoops::new(self.uses_callers_runtime)),
            request_timeout: self.request_timeout,
            attempt_timeout: self.attempt_timeout,
            trace_parent: None,
            observers: self.observers.into(),
            is_periodic: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::access_token::{parse_token, read_token};
    use crate::shared_inputs::{Row, rows};

    /// Returns the settings of a client that gets only these environment variables.
    fn complete(variables: &[(&str, &str)]) -> Result<ClientBuilder, Error> {
        let environment = |wanted: &str| {
            variables
                .iter()
                .find(|(name, _)| *name == wanted)
                .map(|(_, value)| (*value).to_owned())
        };
        Client::builder().add_defaults(environment, &StoredClusters::default())
    }

    fn endpoints_of(client: Result<Client, Error>) -> Result<Value, String> {
        let client = client.map_err(|error| error.to_string())?;
        Ok(client.endpoints().iter().map(Endpoint::as_str).collect())
    }

    #[test]
    fn endpoints_are_read_as_in_the_shared_table() {
        let table = include_str!("../../../tests/support/inputs/endpoints.json");
        for row in rows(table, "program") {
            let client = Client::builder().endpoints([row.text()]).build();
            row.check(endpoints_of(client));
        }
        for row in rows(table, "variable") {
            let client = complete(&[("PALISADE_ENDPOINTS", row.text())]);
            row.check(match client.and_then(ClientBuilder::build) {
                Err(Error::NoEndpoints) if unquote(row.text()).is_empty() => Ok(Value::Null),
                client => endpoints_of(client),
            });
        }
    }

    #[test]
    fn schemes_are_chosen_as_in_the_shared_table() {
        let ca = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
        let table = include_str!("../../../tests/support/inputs/schemes.json");
        for row in rows(table, "variable") {
            let mut builder = Client::builder();
            for setting in row.field("with").as_array().unwrap() {
                builder = match setting.as_str().unwrap() {
                    "ca" => builder.certificate_authorities(ca.as_str()),
                    "token" => builder.bearer_token("sesame"),
                    "proxy" => builder.proxy("http://proxy:3128"),
                    _ => builder.header("Authorization", "Basic sesame"),
                };
            }
            let mut stored = StoredClusters::default();
            let login = serde_json::from_value::<Option<_>>(row.field("login").clone()).unwrap();
            stored
                .clusters
                .extend(login.map(|it| ("main".to_owned(), it)));
            let environment =
                |name: &str| (name == "PALISADE_ENDPOINTS").then(|| row.text().to_owned());
            let builder = builder.add_defaults(environment, &stored).unwrap();
            if let Some(is_used) = row.field("login_is_used").as_bool() {
                assert_eq!(builder.bearer_token.is_some(), is_used, "{}", row.text());
            }
            row.check(endpoints_of(builder.build()));
        }
    }

    #[test]
    fn access_tokens_are_read_as_in_the_shared_table() {
        let table = include_str!("../../../tests/support/inputs/access-tokens.json");
        for row in rows(table, "variable") {
            let variables = [("PALISADE_ENDPOINTS", "a"), ("PALISADE_TOKEN", row.text())];
            let read = match complete(&variables).unwrap().bearer_token {
                Some(BearerToken::Text(text)) => parse_token(&text).map(|token| json!(token)),
                _ => Ok(Value::Null),
            };
            row.check(read.map_err(|error| error.to_string()));
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        for row in rows(table, "file") {
            std::fs::write(&file, &row.content).unwrap();
            row.check(read_token(file.path()).map_err(|error| error.to_string()));
        }
    }

    #[test]
    fn names_of_files_are_read_as_in_the_shared_table() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        std::fs::write(&file, "sesame").unwrap();
        let read = |row: &Row| {
            let name = row.text().replace("FILE", path);
            let client = complete(&[("PALISADE_ENDPOINTS", "a"), ("PALISADE_TOKEN_FILE", &name)]);
            match client.map_err(|error| error.to_string())?.bearer_token {
                Some(BearerToken::File(name)) => {
                    read_token(&name).map_err(|error| error.to_string())?;
                    Ok(json!(name.to_string_lossy().replace(path, "FILE")))
                }
                _ => Ok(Value::Null),
            }
        };
        let table = include_str!("../../../tests/support/inputs/file-names.json");
        for row in rows(table, "variable") {
            row.check(read(&row));
        }
    }
}
