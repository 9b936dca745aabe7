//! Certificates for peers, made by the commands in docs/operating/certificates.md.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

/// A certificate authority (CA) for one test, with its files in a temporary folder.
pub struct Authority {
    folder: TempDir,
}

/// Where one node's certificate, key and CA are.
#[derive(Clone, Debug)]
pub struct NodeCertificate {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

impl Authority {
    pub fn create() -> Self {
        let authority = Self {
            folder: TempDir::with_prefix("palisade-ca-").expect("a folder for a CA"),
        };
        authority.run(&find_documented("openssl req -x509"));
        authority
    }

    pub fn ca(&self) -> PathBuf {
        self.folder.path().join("ca.crt")
    }

    /// Makes a certificate for `host`: `DNS:name` or `IP:address`. `name` names its files.
    pub fn issue(&self, name: &str, host: &str) -> NodeCertificate {
        let commands = find_documented("openssl x509 -req");
        let (example, commands) = commands.split_once('\n').expect("several lines");
        assert!(example.starts_with("NODE="), "{example}");
        self.run(&format!("NODE={name} HOST={host}\n{commands}"));
        let file = |suffix: &str| self.folder.path().join(format!("{name}.{suffix}"));
        NodeCertificate {
            certificate: file("crt"),
            key: file("key"),
            ca: self.ca(),
        }
    }

    fn run(&self, commands: &str) {
        let output = Command::new("sh")
            .args(["-euc", commands])
            .current_dir(self.folder.path())
            .output()
            .expect("sh runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{commands}\n{said}");
    }
}

impl NodeCertificate {
    /// The flags of `palisaded serve` that name the files.
    pub fn arguments(&self) -> [std::ffi::OsString; 6] {
        [
            "--peer-cert".into(),
            self.certificate.clone().into(),
            "--peer-key".into(),
            self.key.clone().into(),
            "--peer-ca".into(),
            self.ca.clone().into(),
        ]
    }

    /// Replaces the files of `over` by copies of these files. Uses renaming, as an operator should.
    pub fn install(&self, over: &NodeCertificate) {
        // For a moment, the certificate does not match its key. The node must then keep its old certificate.
        put(&self.ca, &over.ca);
        put(&self.certificate, &over.certificate);
        put(&self.key, &over.key);
    }

    /// Returns the paths for a node's certificate, key and CA in `folder`. Creates no files.
    pub fn below(folder: &Path) -> Self {
        Self {
            certificate: folder.join("peer.crt"),
            key: folder.join("peer.key"),
            ca: folder.join("peer-ca.crt"),
        }
    }
}

/// Replaces the file `to` by a copy of `from`, by renaming.
pub fn put(from: &Path, to: &Path) {
    let parent = to.parent().expect("a file has a folder");
    std::fs::create_dir_all(parent).expect("the folder can be made");
    let new = to.with_extension("new");
    std::fs::copy(from, &new).expect("a certificate can be copied");
    std::fs::rename(&new, to).expect("a file can be renamed");
}

/// The block of shell commands in docs/operating/certificates.md that holds `command`.
fn find_documented(command: &str) -> String {
    include_str!("../../../docs/operating/certificates.md")
        .split("```sh\n")
        .skip(1)
        .filter_map(|rest| rest.split_once("```").map(|(block, _)| block))
        .find(|block| block.contains(command))
        .unwrap_or_else(|| panic!("docs/operating/certificates.md has no block with `{command}`"))
        .to_owned()
}
