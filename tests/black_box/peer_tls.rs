//! Mutual TLS between the peers of a real cluster, with certificates made as docs/operating/certificates.md says.

use std::time::Duration;

use tests::{Acquire, Authority, Cluster, NodeCertificate, Scrape, SendAcquire, put, until};
use tokio::time::sleep;

const HERE: &str = "IP:127.0.0.1";

/// Three nodes, each with certificate files in its own folder, which a test may change.
struct TlsCluster {
    cluster: Cluster,
    ca: Authority,
}

impl TlsCluster {
    async fn start() -> Self {
        let ca = Authority::create();
        // The fourth certificate is for a node that joins.
        let certificates: Vec<_> = (0..4).map(|n| ca.issue(&format!("n{n}"), HERE)).collect();
        let cluster = Cluster::builder(3)
            .customise(move |files, command| {
                let own = own_files(&files.data);
                if !own.certificate.exists() {
                    certificates[files.number].install(&own);
                }
                command.args(own.arguments());
            })
            .start()
            .await;
        Self { cluster, ca }
    }

    fn install(&self, node: usize, certificate: &NodeCertificate) {
        certificate.install(&own_files(&self.cluster.files(node).data));
    }

    fn restart(&mut self, node: usize) {
        self.cluster.kill9(node);
        self.cluster.restart(node);
    }

    async fn takes_a_lock(&self, node: usize, lock: &str) {
        let http = self.cluster.http(node);
        let granted = Acquire::new(lock).granted(&http).await;
        granted.release(&http).await.expect(200);
    }
}

/// Returns the paths of a node's certificate files. They are beside the data directory, which must be empty at first.
fn own_files(data: &std::path::Path) -> NodeCertificate {
    NodeCertificate::below(&data.with_extension("tls"))
}

#[tokio::test]
async fn cluster_over_tls_fails_over_and_grows() {
    let mut tls = TlsCluster::start().await;
    let leader = tls.cluster.leader().await;
    let held = Acquire::new("job").granted(&tls.cluster.http(leader)).await;
    tls.cluster.kill9(leader);
    let other = (leader + 1) % 3;
    tls.cluster.wait_node_ready(other).await;
    let http = tls.cluster.http(other);
    held.assert_held(&http).await;
    tls.takes_a_lock(other, "another").await;
    tls.cluster.restart_and_wait(leader).await;
    let http = tls.cluster.http(leader);
    held.assert_held(&http).await;
    let joined = tls.cluster.join(&[]);
    tls.cluster.wait_node_ready(joined).await;
    tls.takes_a_lock(joined, "through the newcomer").await;
    for node in 0..4 {
        assert!(!tls.cluster.log(node).contains("PRIVATE KEY"));
    }
}

#[tokio::test]
async fn certificates_of_other_cas_and_hosts_are_rejected() {
    let mut tls = TlsCluster::start().await;
    let other_ca = Authority::create();
    let not_issued = &["cannot connect to a peer", "not issued by the CA"][..];
    let refuse = &["WARN", "reject its certificate", "db9.example"][..];
    let not_valid = &[
        "cannot connect to a peer",
        "not valid for that host",
        "db9.example",
    ][..];
    for (certificate, node_says, leader_says) in [
        (other_ca.issue("stranger", HERE), not_issued, not_issued),
        (
            tls.ca.issue("elsewhere", "DNS:db9.example"),
            refuse,
            not_valid,
        ),
    ] {
        let leader = tls.cluster.leader().await;
        let node = (leader + 1) % 3;
        tls.install(node, &certificate);
        tls.restart(node);
        tls.cluster.until_logged(node, node_says).await;
        tls.cluster.until_logged(leader, leader_says).await;
        tls.takes_a_lock(leader, "goes on").await;
        // New connections use the new files without a restart.
        tls.install(node, &tls.ca.issue("renewed", HERE));
        tls.cluster.wait_node_ready(node).await;
        tls.cluster
            .until_logged(node, &["use the renewed certificates"])
            .await;
    }
}

#[tokio::test]
async fn renewed_certificates_show_in_the_metrics() {
    let tls = TlsCluster::start().await;
    let http = tls.cluster.http(0);
    let expiry = async || {
        let metric = "raft_certificate_expiry_timestamp_seconds";
        Scrape::of(&http).await.get(metric, &[]).unwrap()
    };
    let before = expiry().await;
    // Expiry times are whole seconds, so wait until a new certificate gets a later expiry time.
    sleep(Duration::from_millis(1_100)).await;
    let renewed = tls.ca.issue("renewed", HERE);
    let own = own_files(&tls.cluster.files(0).data);
    put(&renewed.certificate, &own.certificate);
    tls.cluster
        .until_logged(0, &["ERROR", "the old ones stay", "does not belong to"])
        .await;
    assert_eq!(expiry().await, before);
    put(&renewed.key, &own.key);
    let is_renewed = async || expiry().await > before;
    until("the metric shows the renewed certificate", is_renewed).await;
}

#[tokio::test]
async fn peer_ca_can_be_replaced_without_a_restart() {
    let mut tls = TlsCluster::start().await;
    let new_ca = Authority::create();
    let renewed = ["n0", "n1", "n2"].map(|name| new_ca.issue(name, HERE));
    let folder = tempfile::tempdir().unwrap();
    let both = folder.path().join("both.crt");
    let texts = [&tls.ca.ca(), &new_ca.ca()].map(|path| std::fs::read(path).unwrap());
    std::fs::write(&both, texts.concat()).unwrap();
    // First all nodes trust both CAs. Then they get the new certificates. Then the old CA is removed.
    for node in 0..3 {
        let own = own_files(&tls.cluster.files(node).data);
        put(&both, &own.ca);
    }
    for (node, renewed) in renewed.iter().enumerate() {
        let of_both = NodeCertificate {
            ca: both.clone(),
            ..renewed.clone()
        };
        tls.install(node, &of_both);
    }
    for (node, renewed) in renewed.iter().enumerate() {
        tls.install(node, renewed);
    }
    // The restart forces new connections, to and from nodes that were never restarted.
    let node = tls.cluster.follower().await;
    tls.restart(node);
    tls.cluster.wait_node_ready(node).await;
    tls.takes_a_lock(node, "after").await;
}
