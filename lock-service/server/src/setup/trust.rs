//! Checks that the CAs in the operator's folder are still those of the running cluster. They are not if somebody has
//! replaced a CA by hand, or if a rotation has begun and a node has not got the new CA yet.

use std::path::Path;

use anyhow::{anyhow, bail};

use super::certificates::{Ca, Purpose};
use super::cluster::Cluster;
use super::running_node::{PeerCertificate, ProbeError, peer_certificate};

/// Fails if a running node would reject the certificate for peers that `ca` has issued into the folder `issued`. Returns
/// a paragraph that names the nodes that could not be asked, if any. Blocking.
pub fn check_nodes_accept(
    cluster: &Cluster,
    operator: &Path,
    ca: &Ca,
    issued: &Path,
) -> anyhow::Result<String> {
    let ours = PeerCertificate::read(issued)?;
    let path = operator.join("peer-ca.crt");
    let file = path.display();
    let mut unchecked = String::new();
    for (name, host) in cluster.first_hosts() {
        match peer_certificate(host, &ca.roots, &ours) {
            Ok(_) => {}
            Err(ProbeError::OtherCa) => return Err(other_ca_error(operator, name, Purpose::Peer)),
            Err(ProbeError::Untrusted) => {
                bail!(
                    "`{name}` would reject the new certificate, because it does not trust the CA that has issued it. \
                     First copy {file} to all nodes. Nothing was written"
                );
            }
            Err(ProbeError::Unknown(why)) => {
                unchecked += &format!("Cannot check that `{name}` trusts {file}: {why}\n");
            }
        }
    }
    if !unchecked.is_empty() {
        unchecked.push('\n');
    }
    Ok(unchecked)
}

/// Says what to do if `node` uses a certificate that is not from the CA in the operator's folder.
pub fn other_ca_error(operator: &Path, node: &str, purpose: Purpose) -> anyhow::Error {
    let ca_path = operator.join(format!("{purpose}-ca"));
    let ca = ca_path.display();
    anyhow!(
        "the {purpose}.crt that `{node}` uses is not from the CA in {ca}.crt, so new certificates from this CA would be \
         rejected. If you have replaced the CA by hand, copy the certificate and the key of the new CA to {ca}.crt and \
         {ca}.key, and try again. --offline skips this check"
    )
}
