//! `palisaded rotate-ca`: replaces a CA of the cluster while the nodes run.
//!
//! During a rotation, the CA's certificate file in the operator's folder has the new and the old CA, and its key file
//! has the new key. So `renew` and `setup --add` issue certificates from the new CA, and new nodes trust both.

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::Args;
use user_input::to_pem;

use super::certificates::{Ca, Purpose, read_certificates, roots};
use super::cluster::Cluster;
use super::members::open_current;
use super::running_node::{
    PeerCertificate, ProbeError, http_certificate, peer_certificate, read_with_key,
};
use super::{OPERATOR, out_option, scp_target};
use crate::files::new_files::{NewFolder, replace_file, replace_files};
use crate::files::shell_path;

#[derive(Args, Clone, Debug)]
pub struct RotateCaArgs {
    /// Which CA to replace: `peer` for connections between nodes, `http` for connections from clients
    #[arg(value_name = "CA")]
    purpose: Purpose,

    /// Stop trusting the old CA, after all nodes have new certificates
    #[arg(long)]
    finish: bool,

    /// Do not ask the running nodes for the members
    #[arg(long, conflicts_with = "finish")]
    offline: bool,

    /// Directory that `palisaded setup` wrote
    #[arg(long, value_name = "DIR", default_value = "palisade-cluster")]
    out: PathBuf,
}

/// Begins or finishes a rotation. Returns what to do next. Blocking.
pub fn rotate_ca(args: &RotateCaArgs) -> anyhow::Result<String> {
    let operator = args.out.join(OPERATOR);
    let (cluster, unasked) = open_current(&args.out, args.offline)?;
    let file = operator.join(format!("{}-ca.crt", args.purpose));
    let next_steps = if args.finish {
        finish(args, &cluster, &file)?
    } else {
        begin(args, &cluster, &file)?
    };
    Ok(format!(
        "{unasked}{next_steps}\nBack up {} again now. With an older copy, `setup --restore` would issue certificates from \
         the old CA, or make nodes that trust it.\n",
        operator.display()
    ))
}

fn begin(args: &RotateCaArgs, cluster: &Cluster, file: &Path) -> anyhow::Result<String> {
    let out = out_option(&args.out);
    let finish = format!("palisaded rotate-ca {} --finish{out}", args.purpose);
    // The old CA may have expired, and its key may be lost. Only its certificate is needed.
    let [old] = &read_certificates(file)?[..] else {
        bail!(
            "{} has several CAs, so a rotation has begun already. Renew the certificates of all nodes, and run `{finish}`",
            file.display()
        );
    };
    let new = Ca::generate(args.purpose)?;
    // The certificates come first. If this process ends between the two files, the old key still has its certificate.
    let both = format!("{}{}", new.certificate, to_pem(old));
    let key_file = file.with_extension("key");
    replace_files([(file, 0o644, &*both), (&key_file, 0o600, &new.key)])?;
    let mut text = format!(
        "{} now has a new CA and the old one. Finish each step before you begin the next.\n\n1. {}\n\
         2. Give each node new certificates. Run these commands, and those that they print:\n",
        file.display(),
        how_to_hand_out(args.purpose, cluster, file)
    );
    for name in cluster.nodes.keys() {
        text += &format!("    palisaded renew {name}{out}\n");
    }
    Ok(format!(
        "{text}\n3. Stop trusting the old CA:\n    {finish}\n"
    ))
}

fn finish(args: &RotateCaArgs, cluster: &Cluster, file: &Path) -> anyhow::Result<String> {
    let (mut authorities, _) = read_with_key(file)?;
    // The first CA is the one that belongs to the key.
    authorities.truncate(1);
    let new_roots = roots(&authorities)?;
    // The port for peers talks only to a caller with a certificate. This one is deleted with its folder.
    let folder = NewFolder::create(file)?;
    let ours = match args.purpose {
        Purpose::Peer => {
            let ca = Ca::open(&args.out.join(OPERATOR), Purpose::Peer)?;
            ca.issue(OPERATOR, &["localhost".to_owned()], folder.path())?;
            Some(PeerCertificate::read(folder.path())?)
        }
        Purpose::Http => None,
    };
    let mut text = String::new();
    for (name, host) in cluster.first_hosts() {
        let used = match &ours {
            Some(ours) => peer_certificate(host, &new_roots, ours),
            None => http_certificate(host, &new_roots),
        };
        match used {
            Ok(_) => {}
            Err(ProbeError::OtherCa | ProbeError::Untrusted) => {
                bail!(
                    "`{name}` still needs the old CA. First run `palisaded renew {name}{}`, and the commands that it prints",
                    out_option(&args.out)
                );
            }
            Err(ProbeError::Unknown(why)) => {
                text += &format!(
                    "Cannot check `{name}`: {why}. Continue only if you have renewed its certificates.\n"
                );
            }
        }
    }
    replace_file(
        file,
        0o644,
        &authorities.iter().map(to_pem).collect::<String>(),
    )?;
    let last_step = how_to_hand_out(args.purpose, cluster, file);
    Ok(format!(
        "{text}{} now has only the new CA. {last_step}",
        file.display()
    ))
}

fn how_to_hand_out(purpose: Purpose, cluster: &Cluster, file: &Path) -> String {
    let file = shell_path(file);
    match purpose {
        Purpose::Peer => {
            let mut text = "Copy this file to all nodes. They use it without a reload:\n".to_owned();
            for (_, host) in cluster.first_hosts() {
                text += &format!("    scp {file} {}\n", scp_target(host, &cluster.config_dir));
            }
            text
        }
        Purpose::Http => "Replace the CA file of all clients with this file, also that of Prometheus and the backup job. \
                          Palisade's clients need no restart. If you have used \
                          `palisade login`, run it again, and restart the applications that use the login.\n"
            .to_owned(),
    }
}
