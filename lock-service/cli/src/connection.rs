//! How to reach the cluster: its nodes, the access token, and the certificate authorities to trust.

use std::path::{Path, PathBuf};

use lock_api::MemberView;
use lock_client::{
    Client, ClientBuilder, Endpoint, Error, InvalidEndpoint, StoredClusters, read_token, token_in,
};

use crate::arguments::{ConnectionArguments, GatewayArguments};

pub(crate) struct Connection {
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) token: Option<String>,
    token_file: Option<PathBuf>,
    /// The certificate authorities, as the content of a PEM file.
    pub(crate) authorities: Option<Vec<u8>>,
    gateway: GatewayArguments,
}

impl Connection {
    /// Reads the files that the arguments name. If an argument is missing, uses what `palisade login` stored. A stored
    /// access token is only sent to the cluster for which it was stored.
    pub(crate) fn new(
        arguments: &ConnectionArguments,
        has_given_endpoints: bool,
    ) -> Result<Self, String> {
        let to_text = |error: Error| error.to_string();
        let endpoints = arguments.endpoints.concat();
        if endpoints.is_empty() {
            return Err(to_text(Error::NoEndpoints));
        }
        let stored = StoredClusters::load().map_err(to_text)?;
        let named = has_given_endpoints.then_some(&*endpoints);
        let stored = stored
            .choose(arguments.cluster.as_deref(), named)
            .map_err(to_text)?;
        let mut connection = Self::from_arguments(arguments, endpoints)?;
        if let Some(stored) = stored {
            if !has_given_endpoints {
                let known: Result<Vec<Endpoint>, _> = stored
                    .endpoints
                    .iter()
                    .map(|endpoint| endpoint.parse())
                    .collect();
                connection.endpoints = known.map_err(|error| to_text(error.into()))?;
            }
            let ca = || stored.ca.clone().map(String::into_bytes);
            connection.authorities = connection.authorities.or_else(ca);
            connection.token = connection.token.or_else(|| stored.token.clone());
        }
        Ok(connection)
    }

    /// Ignores what `palisade login` stored. Takes the access token from `--token-file`, or else from `PALISADE_TOKEN`.
    pub(crate) fn from_arguments(
        arguments: &ConnectionArguments,
        endpoints: Vec<Endpoint>,
    ) -> Result<Self, String> {
        let token = match &arguments.token_file {
            Some(path) => Some(read_token(path).map_err(|error| error.to_string())?),
            None => {
                let text = std::env::var("PALISADE_TOKEN").unwrap_or_default();
                token_in(text.as_bytes()).map_err(|error| error.to_string())?
            }
        };
        Ok(Self {
            endpoints,
            token,
            token_file: arguments.token_file.clone(),
            authorities: arguments.ca.as_deref().map(read).transpose()?,
            gateway: arguments.gateway.clone(),
        })
    }

    pub(crate) fn client(&self) -> Result<Client, String> {
        self.client_of(&self.endpoints)
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.endpoints
            .iter()
            .any(|endpoint| endpoint.as_str().starts_with("https"))
    }

    pub(crate) fn client_of_member(&self, member: &MemberView) -> Result<Client, String> {
        let scheme = if self.uses_tls() { "https" } else { "http" };
        // Some nodes announce a URL instead of HOST:PORT.
        let address = member.http_address.rsplit("://").next();
        let endpoint = format!("{scheme}://{}", address.unwrap_or_default())
            .parse()
            .map_err(|error: InvalidEndpoint| error.to_string())?;
        // A member's own address may need the proxy, but does not lead to the gateway.
        let builder = self.builder(&[endpoint]);
        builder.build().map_err(|error| error.to_string())
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.gateway == GatewayArguments::default()
    }

    pub(crate) fn client_of(&self, endpoints: &[Endpoint]) -> Result<Client, String> {
        let mut builder = self.builder(endpoints);
        let gateway = &self.gateway;
        match (&gateway.client_cert, &gateway.client_key) {
            (Some(certificate), key) => {
                let key = key.as_ref().unwrap_or(certificate);
                builder = builder.client_certificate(read(certificate)?, read(key)?);
            }
            (None, Some(_)) => return Err("--client-key needs --client-cert".to_owned()),
            (None, None) => {}
        }
        let lines = gateway.headers.iter().flat_map(|text| text.lines());
        for line in lines.filter(|line| !line.trim().is_empty()) {
            // The error does not quote the line, which may be a secret.
            let (name, value) = line.split_once(':').ok_or("--header must be NAME: VALUE")?;
            builder = builder.header(name.trim(), value);
        }
        if let Some(prefix) = &gateway.path_prefix {
            builder = builder.path_prefix(prefix);
        }
        builder.build().map_err(|error| error.to_string())
    }

    fn builder(&self, endpoints: &[Endpoint]) -> ClientBuilder {
        let mut builder = Client::builder().endpoints(endpoints.iter().map(Endpoint::as_str));
        if let Some(path) = &self.token_file {
            builder = builder.bearer_token_file(path);
        } else if let Some(token) = &self.token {
            builder = builder.bearer_token(token);
        }
        if let Some(authorities) = &self.authorities {
            builder = builder.certificate_authorities(authorities.clone());
        }
        if let Some(proxy) = &self.gateway.proxy {
            builder = builder.proxy(proxy);
        }
        builder
    }
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    user_input::read_file(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}
