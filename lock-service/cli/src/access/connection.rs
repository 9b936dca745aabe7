//! How to reach the cluster: its nodes, the access token, and the certificate authorities to trust.

use clap::Args;
use lock_client::{DEFAULT_ENDPOINTS, parse_endpoints};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use lock_api::MemberView;
use lock_client::{
    Client, ClientBuilder, Endpoint, Error, StoredCluster, StoredClusters, read_token, token_in,
};
use user_input::SchemeSettings;

/// The help heading for the options that all commands share. It makes a command's own options appear first.
pub(crate) const COMMON: &str = "Global options";
const GATEWAY: &str = "Proxies and gateways";
pub(crate) const USER_AGENT: &str = concat!("palisade-cli/", env!("CARGO_PKG_VERSION"));

/// One value of `--endpoints`. The alias is needed because clap would treat a plain `Vec` as several values.
pub(crate) type EndpointList = Vec<Endpoint>;

/// How to reach the cluster.
#[derive(Debug, Args)]
pub(crate) struct ConnectionArguments {
    /// Addresses of the cluster's nodes, separated by commas or spaces: http://HOST:PORT or https://HOST:PORT
    #[arg(
        long,
        env = "PALISADE_ENDPOINTS",
        global = true,
        help_heading = COMMON,
        value_name = "URLS",
        default_value = DEFAULT_ENDPOINTS,
        value_parser = parse_endpoints
    )]
    pub(crate) endpoints: Vec<EndpointList>,

    /// Name of a cluster that `palisade login` has stored [default: the cluster of the last login]
    #[arg(long, env = "PALISADE_CLUSTER", global = true, help_heading = COMMON, value_name = "NAME")]
    pub(crate) cluster: Option<String>,

    /// File with the access token, if the cluster needs one [env: PALISADE_TOKEN holds the access token
    /// itself]
    #[arg(long, env = "PALISADE_TOKEN_FILE", global = true, help_heading = COMMON, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// PEM file of the CAs to trust. Makes https the default scheme [default: the system trust store]
    #[arg(long, env = "PALISADE_CA", global = true, help_heading = COMMON, value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) gateway: GatewayArguments,
}

/// What stands between this program and the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct GatewayArguments {
    /// Send all requests through this proxy: http://[USER:PASSWORD@]HOST:PORT [default: none, HTTP_PROXY is ignored]
    #[arg(long, env = "PALISADE_PROXY", hide_env_values = true, global = true, help_heading = GATEWAY, value_name = "URL")]
    pub(crate) proxy: Option<String>,

    /// PEM file of the client certificate, if a gateway requires mutual TLS
    #[arg(long, env = "PALISADE_CLIENT_CERT", global = true, help_heading = GATEWAY, value_name = "FILE")]
    pub(crate) client_cert: Option<PathBuf>,

    /// PEM file of this certificate's key [default: the file of --client-cert]
    #[arg(long, env = "PALISADE_CLIENT_KEY", global = true, help_heading = GATEWAY, value_name = "FILE")]
    pub(crate) client_key: Option<PathBuf>,

    /// Add this header to every request. Repeat the option, or give one header per line
    #[arg(
        long = "header",
        env = "PALISADE_HEADERS",
        hide_env_values = true,
        global = true,
        help_heading = GATEWAY,
        value_name = "NAME: VALUE"
    )]
    pub(crate) headers: Vec<String>,

    /// The path under which a gateway serves the API, such as /locks
    #[arg(long, env = "PALISADE_PATH_PREFIX", global = true, help_heading = GATEWAY, value_name = "PATH")]
    pub(crate) path_prefix: Option<String>,
}

impl GatewayArguments {
    fn headers(&self) -> anyhow::Result<Vec<(&str, &str)>> {
        let lines = self.headers.iter().flat_map(|text| text.lines());
        let headers = lines.filter(|line| !line.trim().is_empty()).map(|line| {
            // The error does not quote the line, which may be a secret.
            let (name, value) = line
                .split_once(':')
                .context("--header must be NAME: VALUE")?;
            Ok((name.trim(), value))
        });
        headers.collect()
    }
}

pub(crate) struct Connection {
    /// These have schemes once [`Self::choose_schemes`] has run.
    pub(crate) endpoints: Vec<Endpoint>,
    /// The endpoints for a saved login and for child processes. These may add an access token, so an endpoint for which
    /// that would be an error keeps having no scheme.
    pub(crate) endpoints_to_pass_on: Vec<Endpoint>,
    /// Whether the user has written `http://`, which allows an unencrypted access token.
    allows_plain_http: bool,
    pub(crate) token: Option<String>,
    token_file: Option<PathBuf>,
    /// The certificate authorities, as the content of a PEM file.
    pub(crate) authorities: Option<Vec<u8>>,
    ca_file: Option<PathBuf>,
    gateway: GatewayArguments,
}

impl Connection {
    /// Reads the files that the arguments name. If an argument is missing, uses what `palisade login` stored. A stored
    /// access token is only sent to the cluster for which it was stored.
    pub(crate) fn new(
        arguments: &ConnectionArguments,
        has_given_endpoints: bool,
    ) -> anyhow::Result<Self> {
        let endpoints = arguments.endpoints.concat();
        ensure!(!endpoints.is_empty(), Error::NoEndpoints);
        let clusters = StoredClusters::load()?;
        let named = has_given_endpoints.then_some(&*endpoints);
        let stored = clusters.choose(arguments.cluster.as_deref(), named)?;
        let mut connection = Self::from_arguments(arguments, endpoints)?;
        if let Some(stored) = stored {
            if !has_given_endpoints {
                connection.endpoints = stored
                    .endpoints
                    .iter()
                    .map(|endpoint| endpoint.parse())
                    .collect::<Result<_, _>>()?;
            }
            let ca = || stored.ca.clone().map(String::into_bytes);
            connection.authorities = connection.authorities.or_else(ca);
            connection.token = connection.token.or_else(|| stored.token.clone());
        } else if !has_given_endpoints {
            // Cron or sudo may have dropped the endpoints. A lock in a local cluster would exclude nobody.
            ensure!(
                connection.token.is_none()
                    && connection.authorities.is_none()
                    && connection.is_direct(),
                "no endpoints: with an access token, a CA or a proxy, palisade does not fall back to `palisaded dev`. \
                 Name the cluster's nodes with --endpoints or PALISADE_ENDPOINTS, or run `palisade login`"
            );
        }
        connection.choose_schemes(stored)?;
        Ok(connection)
    }

    /// Call this once the access token and the CA are known.
    pub(crate) fn choose_schemes(&mut self, login: Option<&StoredCluster>) -> anyhow::Result<()> {
        let saved = login.map_or(&[][..], |it| &it.endpoints);
        let given = self.endpoints.iter().map(Endpoint::as_str);
        self.allows_plain_http = given
            .chain(saved.iter().map(String::as_str))
            .any(|it| it.starts_with("http://"));
        let mut headers = self.gateway.headers()?.into_iter();
        let settings = SchemeSettings {
            has_ca: self.authorities.is_some(),
            has_token: self.token.is_some()
                || headers.any(|(name, _)| name.eq_ignore_ascii_case("authorization")),
            has_proxy: self.gateway.proxy.is_some(),
        };
        let with_token = SchemeSettings {
            has_token: true,
            ..settings
        };
        for endpoint in &mut self.endpoints {
            let safe = endpoint.with_scheme(with_token, saved);
            self.endpoints_to_pass_on
                .push(safe.unwrap_or_else(|_| endpoint.clone()));
            *endpoint = endpoint.with_scheme(settings, saved)?;
        }
        Ok(())
    }

    /// Ignores what `palisade login` stored. Takes the access token from `--token-file`, or else from `PALISADE_TOKEN`.
    pub(crate) fn from_arguments(
        arguments: &ConnectionArguments,
        endpoints: Vec<Endpoint>,
    ) -> anyhow::Result<Self> {
        let token = match &arguments.token_file {
            Some(path) => Some(read_token(path)?),
            None => {
                let text = std::env::var("PALISADE_TOKEN").unwrap_or_default();
                token_in(text.as_bytes())?
            }
        };
        Ok(Self {
            endpoints,
            endpoints_to_pass_on: Vec::new(),
            allows_plain_http: false,
            token,
            token_file: arguments.token_file.clone(),
            authorities: arguments.ca.as_deref().map(read).transpose()?,
            ca_file: arguments.ca.clone(),
            gateway: arguments.gateway.clone(),
        })
    }

    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        self.client_of(&self.endpoints)
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.endpoints
            .iter()
            .any(|endpoint| endpoint.as_str().starts_with("https"))
    }

    pub(crate) fn client_of_member(&self, member: &MemberView) -> anyhow::Result<Client> {
        let scheme = match (self.uses_tls(), self.allows_plain_http) {
            (true, _) => "https://",
            (false, true) => "http://",
            (false, false) => "",
        };
        // Some nodes announce a URL instead of HOST:PORT.
        let address = member.http_address.rsplit("://").next();
        let endpoint = format!("{scheme}{}", address.unwrap_or_default()).parse()?;
        // A member's own address may need the proxy, but does not lead to the gateway.
        self.builder(&[endpoint]).build().map_err(|error| match scheme {
            "" => anyhow!(
                "{} is reached over plain HTTP. To send it the access token unencrypted, write http:// in your endpoints",
                member.http_address
            ),
            _ => error.into(),
        })
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.gateway == GatewayArguments::default()
    }

    pub(crate) fn client_of(&self, endpoints: &[Endpoint]) -> anyhow::Result<Client> {
        let mut builder = self.builder(endpoints);
        let gateway = &self.gateway;
        match (&gateway.client_cert, &gateway.client_key) {
            (Some(certificate), key) => {
                let key = key.as_ref().unwrap_or(certificate);
                builder = builder.client_certificate(read(certificate)?, read(key)?);
            }
            (None, Some(_)) => bail!("--client-key needs --client-cert"),
            (None, None) => {}
        }
        for (name, value) in gateway.headers()? {
            builder = builder.header(name, value);
        }
        if let Some(prefix) = &gateway.path_prefix {
            builder = builder.path_prefix(prefix);
        }
        builder.build().map_err(|error| {
            if error.lacks_ca_certificates() {
                anyhow!("{error}. Specify the cluster's CA with --ca or PALISADE_CA")
            } else {
                error.into()
            }
        })
    }

    fn builder(&self, endpoints: &[Endpoint]) -> ClientBuilder {
        let mut builder = Client::builder()
            .endpoints(endpoints.iter().map(Endpoint::as_str))
            .user_agent(USER_AGENT)
            .renew_on_callers_runtime();
        if let Some(path) = &self.token_file {
            builder = builder.bearer_token_file(path);
        } else if let Some(token) = &self.token {
            builder = builder.bearer_token(token);
        }
        if let Some(authorities) = &self.authorities {
            builder = builder.certificate_authorities(authorities.clone());
        }
        if let Some(path) = &self.ca_file {
            builder = builder.certificate_authorities_file(path);
        }
        if let Some(proxy) = &self.gateway.proxy {
            builder = builder.proxy(proxy);
        }
        builder
    }
}

fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    user_input::read_file(path).with_context(|| format!("cannot read {}", path.display()))
}
