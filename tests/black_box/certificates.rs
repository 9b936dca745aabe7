//! `status`, `may-stop` and `palisaded check` report certificates that clients may reject, and files that prevent a restart.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::signal::Signal;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
};
use tests::{Cluster, eventually, run_to_end, send_signal};
use tokio::process::Command;

const DAY_SECONDS: i64 = 86_400;

#[derive(Clone, Copy)]
struct Chain {
    days: i64,
    intermediate_days: i64,
    host: &'static str,
    usages: &'static [ExtendedKeyUsagePurpose],
}

const VALID: Chain = Chain {
    days: 400,
    intermediate_days: 400,
    host: "127.0.0.1",
    usages: &[ServerAuth, ClientAuth],
};
const EXPIRED: Chain = Chain { days: -1, ..VALID };
const EXPIRED_CA: Chain = Chain {
    intermediate_days: -1,
    ..VALID
};
const WRONG_HOST: Chain = Chain {
    host: "elsewhere",
    ..VALID
};

fn in_days(days: i64) -> u64 {
    UNIX_EPOCH
        .elapsed()
        .unwrap()
        .as_secs()
        .saturating_add_signed(days * DAY_SECONDS)
}

fn ca(name: &str, days: i64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(in_days(days));
    params
}

/// Three nodes with TLS on both ports. Commands use only the first node.
struct Secured {
    cluster: Cluster,
    root: CertifiedIssuer<'static, KeyPair>,
}

impl Secured {
    async fn start(chain: Chain) -> Self {
        let [root, unused] = [1_000, -1].map(|days| {
            CertifiedIssuer::self_signed(ca("root", days), KeyPair::generate().unwrap()).unwrap()
        });
        let bundle = unused.pem() + &root.pem();
        let builder = Cluster::builder(3).customise(|files, command| {
            command
                .arg("--config")
                .arg(files.data.with_extension("toml"));
        });
        let mut secured = Self {
            cluster: builder.prepare(),
            root,
        };
        for node in 0..3 {
            let [http, peer, ca] =
                ["http", "peer", "ca"].map(|kind| secured.file(node, kind).display().to_string());
            let settings = format!(
                "http_cert = '{http}'\nhttp_key = '{http}'\npeer_cert = '{peer}'\npeer_key = '{peer}'\npeer_ca = '{ca}'"
            );
            secured.replace(node, "toml", &settings);
            secured.replace(node, "ca", &bundle);
            secured.replace(node, "http", &secured.issue(chain));
            secured.replace(node, "peer", &secured.issue(chain));
        }
        secured.cluster.restart_all();
        secured.until_prints("status", "3 of 3 voters").await;
        secured
    }

    /// Returns a key, its certificate and an intermediate CA, in PEM.
    fn issue(&self, chain: Chain) -> String {
        let [key, ca_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let ca = CertifiedIssuer::signed_by(
            ca("intermediate", chain.intermediate_days),
            ca_key,
            &self.root,
        )
        .unwrap();
        let mut params = CertificateParams::new([chain.host.to_owned()]).unwrap();
        params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(in_days(chain.days));
        params.extended_key_usages = chain.usages.to_vec();
        key.serialize_pem() + &params.signed_by(&key, &ca).unwrap().pem() + &ca.pem()
    }

    fn file(&self, node: usize, kind: &str) -> PathBuf {
        self.cluster.files(node).data.with_extension(kind)
    }

    fn replace(&self, node: usize, kind: &str, content: &str) {
        let new = self.file(node, "new");
        fs::create_dir_all(new.parent().unwrap()).unwrap();
        fs::write(&new, content).unwrap();
        fs::rename(new, self.file(node, kind)).unwrap();
    }

    fn url(&self) -> String {
        format!("https://{}", self.cluster.http_address(0))
    }

    /// Runs `palisade` until it prints `text`. Returns its exit status.
    async fn until_prints(&self, line: &str, text: &str) -> Option<i32> {
        let (url, ca) = (self.url(), self.file(0, "ca"));
        let line = format!("--endpoints {url} --ca {} {line}", ca.display());
        eventually(&format!("{line} prints {text:?}"), async || {
            let output = self.cluster.palisade(&line).output().await.unwrap();
            let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            printed.contains(text).then_some(output.status.code())
        })
        .await
    }
}

#[tokio::test]
async fn node_whose_certificate_clients_reject_is_no_spare() {
    let mut secured = Secured::start(VALID).await;
    for (chain, reason, status) in [
        (EXPIRED, "it has expired", 75),
        (
            Chain {
                usages: &[ClientAuth],
                ..VALID
            },
            "serverAuth",
            75,
        ),
        (VALID, "2 of 3 voters are healthy", 0),
    ] {
        secured.cluster.terminate(1).await;
        secured.replace(1, "http", &secured.issue(chain));
        secured.cluster.restart(1);
        assert_eq!(
            secured.until_prints("members may-stop n1", reason).await,
            Some(status)
        );
    }
    secured.cluster.kill9_all();
}

#[tokio::test]
async fn node_whose_certificate_some_clients_accept_is_healthy_with_a_warning() {
    let mut secured = Secured::start(VALID).await;
    for (chain, warning) in [
        (EXPIRED_CA, "n2 has a CA in its certificate chain"),
        (WRONG_HOST, "n2 has a certificate that is not valid for"),
    ] {
        secured.replace(1, "http", &secured.issue(chain));
        secured.until_prints("status", "n2 cannot restart").await;
        send_signal(secured.cluster.pid(1), Signal::SIGHUP);
        secured.until_prints("status", warning).await;
        secured.until_prints("status", "3 of 3 voters").await;
    }
    secured.cluster.kill9_all();
}

#[tokio::test]
async fn node_may_not_stop_while_a_file_prevents_its_restart() {
    let mut secured = Secured::start(VALID).await;
    let without_client_auth = Chain {
        usages: &[ServerAuth],
        ..VALID
    };
    for (kind, content, check) in [
        (
            "peer",
            secured.issue(without_client_auth),
            "certificate for peers",
        ),
        ("http", String::new(), "certificate for clients"),
        ("http", secured.issue(EXPIRED), "certificate for clients"),
        ("http", secured.issue(WRONG_HOST), "certificate for clients"),
        ("toml", "auth_file = 'missing'".to_owned(), "access tokens"),
        ("toml", "misspelt = 1".to_owned(), "settings"),
    ] {
        let original = fs::read_to_string(secured.file(1, kind)).unwrap();
        secured.replace(1, kind, &content);
        let reason = format!("n2 cannot restart with the {check}");
        secured.until_prints("status", &reason).await;
        assert_eq!(
            secured.until_prints("members may-stop n2", &reason).await,
            Some(75)
        );
        secured.until_prints("status", "3 of 3 voters").await;
        secured.replace(1, kind, &original);
        secured.until_prints("members may-stop n2", "yes").await;
    }
    secured.cluster.kill9_all();
}

#[tokio::test]
async fn certificates_expire_with_their_intermediate_ca() {
    let earliest = in_days(2);
    let mut secured = Secured::start(Chain {
        intermediate_days: 2,
        ..VALID
    })
    .await;
    let mut check = Command::from(tests::palisaded());
    let checked = check
        .args(["check", "--config"])
        .arg(secured.file(0, "toml"))
        .output()
        .await
        .unwrap();
    let report = String::from_utf8(checked.stdout).unwrap();
    assert_eq!(
        report.matches("in its chain expires").count(),
        2,
        "{report}"
    );

    // The metrics describe the certificates in use, and not a rejected one on the disk.
    secured.replace(0, "http", &secured.issue(WRONG_HOST));
    secured.until_prints("status", "n1 cannot restart").await;
    let mut curl = Command::new("curl");
    curl.args([
        "--insecure",
        "--include",
        "--noproxy",
        "*",
        &format!("{}/metrics", secured.url()),
    ]);
    let (metrics, _) = run_to_end(&mut curl, 0).await;
    assert!(
        metrics.contains("connection: close"),
        "each scrape must verify the certificate"
    );
    for prefix in ["raft", "palisade"] {
        let name = format!("{prefix}_certificate_expiry_timestamp_seconds ");
        let value = metrics
            .lines()
            .find_map(|it| it.strip_prefix(&name))
            .unwrap();
        assert!(
            (earliest..=in_days(2)).contains(&value.parse().unwrap()),
            "{name}{value}"
        );
    }
    secured.cluster.kill9_all();
}
