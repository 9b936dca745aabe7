//! `palisaded renew`: issues new certificates for a node, before its old certificates expire.
//!
//! A running node ignores certificates that it cannot use, but it cannot start with them. So this command asks the
//! running nodes whether the CAs in the operator's folder are still theirs, and `--confirm` checks both certificates.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use raft_core::certificate_validity;

use super::certificates::{Ca, Purpose, read_certificates};
use super::cluster::Cluster;
use super::members::open_current;
use super::running_node::{
    PeerCertificate, ProbeError, details, http_certificate, peer_certificate,
};
use super::trust::{check_nodes_accept, other_ca_error};
use super::{ADMIN_TOKEN, OPERATOR, copy_command, out_option, settings_path};
use crate::files::new_files::{NewFolder, read_file};

#[derive(Args, Clone, Debug)]
pub struct RenewArgs {
    /// Name of the node
    node: String,

    /// Issue nothing; check that the node uses the new certificates
    #[arg(long)]
    confirm: bool,

    /// Do not ask the running nodes for the members, or whether they accept the new certificates
    #[arg(long, conflicts_with = "confirm")]
    offline: bool,

    /// Directory that `palisaded setup` wrote
    #[arg(long, value_name = "DIR", default_value = "palisade-cluster")]
    out: PathBuf,
}

/// Issues certificates with new keys, or checks that the node uses them. Returns what to do next. Blocking.
/// If it fails, it has written no certificates.
pub fn renew(args: &RenewArgs) -> anyhow::Result<String> {
    let operator = args.out.join(OPERATOR);
    let (cluster, mut warnings) = open_current(&args.out, args.offline || args.confirm)?;
    if cluster.other_nodes.contains_key(&args.node) && !cluster.nodes.contains_key(&args.node) {
        warnings += &format!(
            "`{}` is not a member: it was removed, or has not joined yet.\n\n",
            args.node
        );
    }
    let renewal = Renewal {
        node: &args.node,
        hosts: cluster.hosts_of(&args.node)?,
        cluster: &cluster,
        peers: Ca::open(&operator, Purpose::Peer)?,
        clients: Ca::open(&operator, Purpose::Http)?,
        folder: args.out.join(format!("{}.renewed", args.node)),
        operator,
    };
    if args.confirm {
        renewal.confirm()
    } else {
        Ok(warnings + &renewal.issue(args)?)
    }
}

struct Renewal<'a> {
    node: &'a str,
    hosts: &'a [String],
    cluster: &'a Cluster,
    peers: Ca,
    clients: Ca,
    operator: PathBuf,
    /// The folder for the new certificates.
    folder: PathBuf,
}

impl Renewal<'_> {
    fn issue(&self, args: &RenewArgs) -> anyhow::Result<String> {
        let folder = NewFolder::create_new(&self.folder)?;
        self.peers.issue(self.node, self.hosts, folder.path())?;
        self.clients.issue(self.node, self.hosts, folder.path())?;
        let unchecked = if args.offline {
            String::new()
        } else {
            self.ask_nodes(folder.path())?
        };
        folder.finish(&self.folder, 0o750)?;
        let settings = settings_path(self.cluster);
        Ok(format!(
            "{unchecked}Copy the new certificates to the node, check and load them there, and confirm that it uses them:\n    \
             {}\n    \
             palisaded check --config {settings}    # on the node\n    \
             systemctl reload palisaded    # on the node\n    \
             palisaded renew {} --confirm{}\n",
            copy_command(&self.folder, &self.hosts[0], self.cluster),
            self.node,
            out_option(&args.out)
        ))
    }

    /// Fails if a running node shows that the new certificates in `folder` would not work. Returns a paragraph that
    /// names the nodes that could not be asked, if any.
    fn ask_nodes(&self, folder: &Path) -> anyhow::Result<String> {
        let unchecked = check_nodes_accept(self.cluster, &self.operator, &self.peers, folder)?;
        match http_certificate(&self.hosts[0], &self.clients.roots) {
            Err(ProbeError::OtherCa) => {
                Err(other_ca_error(&self.operator, self.node, Purpose::Http))
            }
            _ => Ok(unchecked),
        }
    }

    fn confirm(&self) -> anyhow::Result<String> {
        let (node, folder) = (self.node, self.folder.display());
        let new = read_certificates(&self.folder.join("http.crt"))?;
        let used = http_certificate(&self.hosts[0], &self.clients.roots).with_context(|| {
            format!(
                "cannot see the certificate of `{node}` at {}",
                self.hosts[0]
            )
        })?;
        if new.first() != Some(&used) {
            bail!(
                "`{node}` still uses another certificate. Copy {folder} to it, and run `systemctl reload palisaded` there"
            );
        }
        if !self.uses_new_peer_certificate()? {
            bail!(
                "`{node}` does not use the new peer certificate, and may be unable to start again. Do not stop it \
                 before {} finds no failure there. {folder} has the new files",
                self.check_command()
            );
        }
        Ok(format!(
            "`{node}` uses the new certificates. You can remove {folder}\n"
        ))
    }

    fn uses_new_peer_certificate(&self) -> anyhow::Result<bool> {
        let (host, new) = (&self.hosts[0], PeerCertificate::read(&self.folder)?);
        let on_peer_port = match peer_certificate(host, &self.peers.roots, &new) {
            Ok(used) => return Ok(new.chain.first() == Some(&used)),
            Err(ProbeError::OtherCa | ProbeError::Untrusted) => return Ok(false),
            Err(ProbeError::Unknown(why)) => why,
        };
        // Firewalls often open the port for peers only to the other nodes. The API tells when the certificate for peers
        // expires, provided that the node can use it.
        let details = read_file(&self.operator.join(ADMIN_TOKEN))
            .and_then(|token| details(host, &self.clients.roots, token.trim()))
            .map_err(|on_api| {
                anyhow!(
                    "`{}` uses the new HTTPS certificate, but its peer certificate cannot be seen from here: \
                     not on the peer port ({on_peer_port}), and not with {OPERATOR}/{ADMIN_TOKEN} ({on_api:#}). \
                     Run {} there",
                    self.node,
                    self.check_command()
                )
            })?;
        let validity = new.chain.first().and_then(|own| certificate_validity(own));
        Ok(validity.is_some_and(|validity| {
            details.peer_certificate_expires == Some(validity.end.as_secs())
        }))
    }

    fn check_command(&self) -> String {
        format!("`palisaded check --config {}`", settings_path(self.cluster))
    }
}
