//! Reads the CA file again, so that a client outlives the rotation of a CA.

use std::path::PathBuf;

use crate::connector::Connector;
use crate::{Error, tls};

/// A connector, and the content of the CA file that it trusts. That is `None` if it trusts the machine's CAs.
pub(crate) struct Trust {
    pub(crate) authorities_pem: Option<Vec<u8>>,
    pub(crate) connector: Connector,
}

/// A CA file, and what is needed to make a connector for its CAs.
pub(crate) struct CaFile {
    pub(crate) path: PathBuf,
    pub(crate) certificate: Option<(Vec<u8>, Vec<u8>)>,
    pub(crate) connector: Box<dyn Fn(rustls::ClientConfig) -> Connector + Send + Sync>,
}

impl CaFile {
    /// Returns `None` if the file still has the content that `used` trusts, or is a pipe. Blocking.
    pub(crate) fn reload(&self, used: &Trust) -> Result<Option<Trust>, Error> {
        if self.path.metadata().is_ok_and(|file| !file.is_file()) {
            return Ok(None);
        }
        let pem = tls::read_file(&self.path)?;
        if used.authorities_pem.as_ref() == Some(&pem) {
            return Ok(None);
        }
        let authorities = tls::read_authorities(&pem)?;
        let config = tls::config(Some(&authorities), self.certificate.as_ref())?;
        Ok(Some(Trust {
            authorities_pem: Some(pem),
            connector: (self.connector)(config),
        }))
    }
}
