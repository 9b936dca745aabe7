//! The access token and the CAs with which clients reach a Palisade cluster that already runs.

use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt;
use serde::{Deserialize, Serialize};

/// Larger files are neither an access token nor a list of CAs.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The harness sends this to a client process as its first line. So the access token is in no argument and no file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Access {
    pub(crate) token: Option<String>,
    /// Certificates in DER. If there are none, the machine's CAs are trusted.
    authorities: Vec<Vec<u8>>,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Access").finish_non_exhaustive()
    }
}

impl Access {
    pub(super) fn read(token_file: Option<&Path>, ca: Option<&Path>) -> Result<Self> {
        // The path is not quoted: it is the access token itself if the user has mixed them up.
        let token = token_file
            .map(|file| read_token(file).map_err(|why| anyhow!("the --token-file {why:#}")))
            .transpose()?;
        let authorities = ca
            .map(|file| read_cas(file).map_err(|why| anyhow!("--ca {} {why:#}", file.display())))
            .transpose()?;
        Ok(Access {
            token,
            authorities: authorities.unwrap_or_default(),
        })
    }

    pub(crate) fn hide_token(&self, text: &str) -> String {
        match &self.token {
            Some(token) => text.replace(token, "ACCESS_TOKEN"),
            None => text.to_owned(),
        }
    }

    pub(crate) fn tls_config(&self) -> Result<ClientConfig, rustls::Error> {
        let provider = user_input::crypto_provider();
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let mut roots = RootCertStore::empty();
        for authority in &self.authorities {
            roots.add(authority.clone().into())?;
        }
        // A machine without CAs can still use `http`. With `https`, it then trusts no certificate.
        if roots.is_empty()
            && let Ok(builder) = builder.clone().with_platform_verifier()
        {
            return Ok(builder.with_no_client_auth());
        }
        Ok(builder.with_root_certificates(roots).with_no_client_auth())
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    user_input::InputFile::open(&user_input::path(path)?)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut content))
        .context("cannot be read")?;
    ensure!(content.len() as u64 <= MAX_FILE_BYTES, "is too large");
    Ok(content)
}

fn read_token(path: &Path) -> Result<String> {
    let content = read_file(path)?;
    let text = user_input::decode_text(&content).map_err(|_| anyhow!("is not text"))?;
    match user_input::unquote(&text) {
        "" => Err(anyhow!("is empty")),
        token if token.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(token.to_owned()),
        _ => Err(anyhow!("must contain one access token and nothing else")),
    }
}

fn read_cas(path: &Path) -> Result<Vec<Vec<u8>>> {
    let found = user_input::certificates(&read_file(path)?)?;
    Ok(found.iter().map(|der| der.to_vec()).collect())
}
