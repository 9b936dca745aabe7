//! `palisaded renew`: issues new certificates for a node, before its old certificates expire.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use itertools::Itertools;
use raft_core::server_name;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection};

use super::certificates::{Ca, Purpose, address, read_roots};
use super::cluster::{Cluster, port};
use super::{OPERATOR, scp_target};
use crate::new_files::{NewFolder, read_file};

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Args, Clone, Debug)]
pub struct RenewArgs {
    /// Name of the node
    node: String,

    /// Issue nothing; check that the node uses the new certificate
    #[arg(long)]
    confirm: bool,

    /// Folder that `palisaded setup` wrote
    #[arg(long, value_name = "DIR", default_value = "palisade-cluster")]
    out: PathBuf,
}

/// Issues certificates with new keys, or checks that the node uses them. Returns what to do next. Blocking.
/// If it fails, it has written nothing.
pub fn renew(args: &RenewArgs) -> Result<String, String> {
    let RenewArgs { node, out, .. } = args;
    let operator = out.join(OPERATOR);
    let cluster = Cluster::open(&operator)?;
    let hosts = cluster.nodes.get(node).ok_or_else(|| {
        let known = cluster.nodes.keys().join(", ");
        format!("there is no node `{node}`, only {known}")
    })?;
    let path = out.join(format!("{node}.renewed"));
    let host = &hosts[0];
    if args.confirm {
        let new = read_file(&path.join("http.crt"))?;
        let ca = read_file(&operator.join("http-ca.crt"))?;
        let address = address(host, port(Purpose::Http));
        let used = http_certificate(&address, &ca)
            .map_err(|why| format!("cannot see the certificate of {address}: {why}"))?;
        let new = CertificateDer::from_pem_slice(new.as_bytes());
        return if new.is_ok_and(|new| new == used) {
            Ok(format!(
                "`{node}` uses the new certificate. You can remove {}\n",
                path.display()
            ))
        } else {
            Err(format!(
                "`{node}` still uses another certificate. Copy {} to it, and run `systemctl reload palisaded` there",
                path.display()
            ))
        };
    }
    let peers = Ca::open(&operator, Purpose::Peer)?;
    let clients = Ca::open(&operator, Purpose::Http)?;
    let folder = NewFolder::create_new(&path)?;
    peers.issue(node, hosts, folder.path())?;
    clients.issue(node, hosts, folder.path())?;
    folder.finish(&path, 0o750)?;
    Ok(format!(
        "Copy the new certificates to the node, load them there, and confirm that it uses them:\n    \
         scp -r {}/. {}:{}\n    \
         systemctl reload palisaded    # on the node\n    \
         palisaded renew {node} --confirm{}\n",
        path.display(),
        scp_target(host),
        cluster.config_dir.display(),
        if out == Path::new("palisade-cluster") {
            String::new()
        } else {
            format!(" --out {}", out.display())
        }
    ))
}

/// Connects to a node as a client, and returns the node's certificate. Fails if `ca` does not verify the certificate.
fn http_certificate(
    address: &str,
    ca: &str,
) -> Result<CertificateDer<'static>, Box<dyn std::error::Error>> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(read_roots(ca)?)
        .with_no_client_auth();
    let mut tls = ClientConnection::new(Arc::new(config), server_name(address)?)?;
    let to = address.to_socket_addrs()?.next();
    let to = to.ok_or("the name has no address")?;
    let mut tcp = TcpStream::connect_timeout(&to, TIMEOUT)?;
    tcp.set_read_timeout(Some(TIMEOUT))?;
    tcp.set_write_timeout(Some(TIMEOUT))?;
    while tls.is_handshaking() {
        tls.complete_io(&mut tcp)?;
    }
    let chain = tls.peer_certificates().and_then(<[_]>::first);
    Ok(chain.ok_or("it has none")?.clone().into_owned())
}
