//! Fetches an issuer's keys by OpenID Connect Discovery. Uses only HTTPS, and follows no redirect.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use axum::http::{HeaderValue, StatusCode, Uri};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::keys::KeySet;
use crate::files::new_files::read_file;
use crate::files::trusted_authorities::tls_client;
use crate::http_client::{HttpClient, Limits, RequestError};

/// For both requests of a fetch together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const LIMITS: Limits = Limits {
    connect_timeout: None,
    timeout: FETCH_TIMEOUT,
    max_answer_bytes: 256 << 10,
};

/// A file that this node uses for one issuer only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerFile {
    pub issuer: String,
    pub path: PathBuf,
}

/// What this node needs to reach private issuers. The files are read for each fetch, because platforms replace them.
#[derive(Clone, Debug, Default)]
pub struct IssuerAccess {
    pub authorities: Vec<IssuerFile>,
    pub credentials: Vec<IssuerFile>,
}

/// Returns the address of an issuer's configuration.
pub fn discovery_address(issuer: &str) -> anyhow::Result<Uri> {
    let path = "/.well-known/openid-configuration";
    https_address(&format!("{}{path}", issuer.trim_end_matches('/')))
        .filter(|address| address.path().ends_with(path))
        .context("an issuer whose keys are fetched must be an https:// URL without a query or a user name")
}

fn https_address(text: &str) -> Option<Uri> {
    let address: Uri = text.parse().ok()?;
    let has_user = address.authority()?.as_str().contains('@');
    (address.scheme_str() == Some("https") && !has_user).then_some(address)
}

impl IssuerAccess {
    pub async fn fetch_keys(&self, issuer: &str) -> anyhow::Result<KeySet> {
        #[derive(Deserialize)]
        struct Configuration {
            issuer: String,
            jwks_uri: String,
        }
        #[derive(Deserialize)]
        struct Listed {
            /// Go writes an empty list as `null`. But an answer without this field is no list of keys.
            #[serde(deserialize_with = "Option::deserialize")]
            keys: Option<Vec<Value>>,
        }
        let (access, name) = (self.clone(), issuer.to_owned());
        let client = spawn_blocking(move || access.client(&name)).await??;
        let fetch = async {
            let configuration: Configuration = client.get(discovery_address(issuer)?).await?;
            ensure!(
                configuration.issuer == issuer,
                "the issuer identifies itself as {:.200?}, which must match exactly",
                configuration.issuer
            );
            let address = https_address(&configuration.jwks_uri)
                .context("its `jwks_uri` is not an https:// URL")?;
            let listed: Listed = client.get(address).await?;
            Ok(KeySet::of(&listed.keys.unwrap_or_default()))
        };
        timeout(FETCH_TIMEOUT, fetch)
            .await
            .map_err(|_| RequestError::TimedOut(FETCH_TIMEOUT))?
    }

    /// Checks that all files can be used. Blocking.
    pub fn check_files(&self) -> anyhow::Result<()> {
        let mut all = self.authorities.iter().chain(&self.credentials);
        all.try_for_each(|file| self.client(&file.issuer).map(drop))
    }

    /// Blocking.
    fn client(&self, issuer: &str) -> anyhow::Result<IssuerClient> {
        let own = |files: &[IssuerFile]| {
            let file = files.iter().find(|file| file.issuer == issuer);
            file.map(|file| file.path.clone())
        };
        let tls = tls_client("--issuer-ca", own(&self.authorities).as_deref())?;
        Ok(IssuerClient {
            http: HttpClient::new(tls.with_no_client_auth(), LIMITS),
            authorization: own(&self.credentials)
                .as_deref()
                .map(read_credentials)
                .transpose()?,
        })
    }
}

fn read_credentials(path: &Path) -> anyhow::Result<HeaderValue> {
    let text = read_file(path).context("--issuer-token-file")?;
    let token = Some(user_input::unquote(&text)).filter(|token| !token.is_empty());
    let value = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
    value.with_context(|| {
        format!(
            "--issuer-token-file: {} must have one token",
            path.display()
        )
    })
}

struct IssuerClient {
    http: HttpClient,
    authorization: Option<HeaderValue>,
}

impl IssuerClient {
    /// `address` must come from [`https_address`]. An error never quotes the answer, which could repeat the credentials.
    async fn get<T: DeserializeOwned>(&self, address: Uri) -> anyhow::Result<T> {
        let answer = self.http.get(address.clone(), self.authorization.clone());
        let answer = answer.await.map_err(|error| {
            let advice = match error {
                RequestError::Certificate(_) => {
                    "; the node's --issuer-ca must name exactly this issuer, and its CA or its self-signed certificate"
                }
                RequestError::TimedOut(_) | RequestError::Failed(_) => "",
            };
            anyhow!("{address}: {error}{advice}")
        })?;
        let advice = match answer.status() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                "; give the nodes a token that it accepts, with --issuer-token-file"
            }
            status if status.is_redirection() => "; nodes follow no redirect",
            _ => "",
        };
        ensure!(
            answer.status() == StatusCode::OK,
            "{address}: HTTP {}{advice}",
            answer.status()
        );
        serde_json::from_slice(answer.body())
            .map_err(|_| anyhow!("{address}: the response is not the expected JSON"))
    }
}
