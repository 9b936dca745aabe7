//! Reads and writes the clusters that `palisade login` stored for this user, with their endpoints, CAs and access
//! tokens.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use user_input::{NewMode, NotText, Replacement, decode_text, follow_links};

use crate::{Endpoint, Error};

/// The content of `clusters.json`, which is described in docs/reference/command-line.md.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredClusters {
    /// The cluster to use if none is named.
    pub current: Option<String>,
    /// All clusters, by name.
    #[serde(default)]
    pub clusters: BTreeMap<String, StoredCluster>,
}

/// How to reach a cluster.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCluster {
    /// Its nodes, as `https://HOST:PORT`. A login over plain HTTP has no scheme if the user wrote none.
    pub endpoints: Vec<String>,
    /// The CAs to trust, as PEM text. With `None`, the client trusts the machine's CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The access token for this cluster. It is sent to no other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

impl std::fmt::Debug for StoredCluster {
    /// Leaves out the access token.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredCluster")
            .field("endpoints", &self.endpoints)
            .finish_non_exhaustive()
    }
}

impl StoredCluster {
    /// Whether all these endpoints belong to this cluster. One without a scheme matches either scheme.
    pub fn has(&self, endpoints: &[Endpoint]) -> bool {
        endpoints
            .iter()
            .all(|endpoint| self.endpoints.iter().any(|known| endpoint.matches(known)))
    }
}

#[derive(Debug, thiserror::Error)]
enum InvalidFile {
    #[error(transparent)]
    NotText(#[from] NotText),
    /// The parser's message is left out, because it could quote the access token.
    #[error("invalid at line {line}, column {column}")]
    Json { line: usize, column: usize },
}

impl StoredClusters {
    /// Returns `palisade/clusters.json` in `$XDG_CONFIG_HOME` or `$HOME/.config`, or `None` if neither variable is
    /// usable.
    pub fn path() -> Option<PathBuf> {
        let folder = |name| {
            std::env::var_os(name)
                .map(PathBuf::from)
                .filter(|path| path.is_absolute())
        };
        let config = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
        Some(config.join("palisade/clusters.json"))
    }

    /// Reads the file of this user; empty if there is none. Fails if the file is damaged.
    pub fn load() -> Result<Self, Error> {
        Self::path().map_or_else(|| Ok(Self::default()), |path| Self::read(&path))
    }

    fn read(path: &Path) -> Result<Self, Error> {
        let text = match user_input::read_file(path) {
            // Services often run with the home of another user.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::NotADirectory
                ) =>
            {
                return Ok(Self::default());
            }
            text => text.map_err(|error| file_error(path, &error))?,
        };
        Self::parse(&text).map_err(|why| {
            file_error(
                path,
                &format_args!("{why}; remove it and run `palisade login` again"),
            )
        })
    }

    fn parse(content: &[u8]) -> Result<Self, InvalidFile> {
        serde_json::from_str(&decode_text(content)?).map_err(|error| InvalidFile::Json {
            line: error.line(),
            column: error.column(),
        })
    }

    /// Replaces the file, and keeps the access of its owner and group only. Only this user can read a new file. If the write
    /// fails, the old file stays. Follows a symbolic link that root or this user owns, and fails on another user's.
    pub fn save(&self) -> Result<PathBuf, Error> {
        let path = Self::path().ok_or_else(|| Error::SetUp("HOME is not set".to_owned()))?;
        self.write(&path)
            .map_err(|error| file_error(&path, &error))?;
        Ok(path)
    }

    fn write(&self, path: &Path) -> std::io::Result<()> {
        let path = &follow_links(path)?;
        let folder = path.parent().unwrap_or(Path::new("/"));
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        let text = serde_json::to_string_pretty(self)? + "\n";
        Replacement::write(path, NewMode::Exactly(0o600), &text)?
            .synced()?
            .finish()
    }

    /// Returns the cluster with this name. Without a name, returns the current cluster, or `None` if there is none.
    ///
    /// # Errors
    /// [`Error::SetUp`] if no cluster has this name.
    pub fn get(&self, name: Option<&str>) -> Result<Option<&StoredCluster>, Error> {
        let Some(name) = name.or(self.current.as_deref()) else {
            return Ok(None);
        };
        self.clusters.get(name).map(Some).ok_or_else(|| {
            let known: Vec<&str> = self.clusters.keys().map(String::as_str).collect();
            Error::SetUp(format!(
                "there is no cluster `{name}`; `palisade login` has stored: {}",
                if known.is_empty() {
                    "none".to_owned()
                } else {
                    known.join(", ")
                }
            ))
        })
    }

    /// Finds a cluster by its name, or by endpoints that all belong to it. If both are given, they must mean the same
    /// cluster. If neither is given, returns the current cluster. Returns `None` if no stored cluster fits.
    ///
    /// # Errors
    /// [`Error::SetUp`] if no cluster has this name, or if the endpoints do not all belong to the named cluster.
    pub fn choose(
        &self,
        name: Option<&str>,
        endpoints: Option<&[Endpoint]>,
    ) -> Result<Option<&StoredCluster>, Error> {
        let Some(endpoints) = endpoints else {
            return self.get(name);
        };
        if name.is_none() {
            return Ok(self.with_endpoints(endpoints));
        }
        // Both can be set: `palisade lock` gives its command the endpoints, and the command also inherits the name.
        let named = self.get(name)?.filter(|cluster| cluster.has(endpoints));
        named.map(Some).ok_or_else(|| {
            let advice = "PALISADE_CLUSTER and PALISADE_ENDPOINTS (or --cluster and --endpoints) name different clusters; \
                          give one of them";
            Error::SetUp(advice.to_owned())
        })
    }

    /// The cluster to which all these nodes belong.
    pub fn with_endpoints(&self, endpoints: &[Endpoint]) -> Option<&StoredCluster> {
        self.clusters
            .values()
            .find(|cluster| cluster.has(endpoints))
    }
}

fn file_error(path: &Path, why: &dyn std::fmt::Display) -> Error {
    Error::SetUp(format!("{}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::shared_inputs::rows;

    #[test]
    fn stored_clusters_are_read_as_in_the_shared_table() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("clusters.json");
        let table = include_str!("../../../tests/support/inputs/clusters-files.json");
        for row in rows(table, "file") {
            std::fs::write(&path, &row.content).unwrap();
            let stored = StoredClusters::read(&path);
            let shown = stored.and_then(|stored| {
                let current = stored.get(None)?;
                Ok(current.map(|it| json!({"endpoints": it.endpoints, "token": it.token})))
            });
            row.check(shown.map_err(|error| error.to_string()));
        }
    }
}
