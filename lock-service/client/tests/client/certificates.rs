//! Tests which certificates of nodes the client accepts, and its errors for the rejected ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lock_client::{Client, Error};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const VERSION: &str = r#"{"program":"palisaded","version":"1","api_version":1}"#;

/// A node that answers only `/version`, and counts its connections.
struct Node {
    endpoint: String,
    connections: Arc<AtomicUsize>,
}

impl Node {
    async fn start(certificate: &rcgen::Certificate, key: &KeyPair) -> Self {
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let provider = user_input::crypto_provider();
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate.der().clone()], key);
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::SeqCst);
                // The client may not accept the certificate.
                let Ok(mut connection) = acceptor.accept(connection).await else {
                    continue;
                };
                let _ = connection.read(&mut [0; 4_096]).await;
                let length = VERSION.len();
                let answer = format!(
                    "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{VERSION}"
                );
                let _ = connection.write_all(answer.as_bytes()).await;
                let _ = connection.shutdown().await;
            }
        });
        Self {
            endpoint: format!("https://localhost:{port}"),
            connections,
        }
    }

    async fn ask(&self, ca: impl Into<Vec<u8>>) -> Result<(), Error> {
        let builder = Client::builder().endpoints([&self.endpoint]);
        let client = builder.certificate_authorities(ca).build()?;
        client.version().await.map(drop)
    }
}

fn authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

#[tokio::test]
async fn connect_rejects_certificates_of_another_authority() {
    let ours = authority("ours");
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let node = Node::start(&params.signed_by(&key, &ours).unwrap(), &key).await;
    node.ask(ours.pem()).await.unwrap();
    for (before, name) in [(1, "other"), (2, "ours")] {
        let error = node.ask(authority(name).pem()).await.unwrap_err();
        assert!(error.is_rejected_certificate());
        let said = error.to_string();
        assert!(said.contains("not issued by the given CA"), "{said}");
        let connections = node.connections.load(Ordering::SeqCst);
        assert_eq!(connections, before + 1, "it was tried again");
    }
}

#[tokio::test]
async fn connect_accepts_a_given_self_signed_certificate() {
    let key = KeyPair::generate().unwrap();
    let certificate = |name: &str, is_ca, last_year| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.is_ca = is_ca;
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        params.self_signed(&key).unwrap()
    };
    let any = || IsCa::Ca(BasicConstraints::Unconstrained);
    for (certificate, problem) in [
        // `openssl req -x509` makes such a certificate.
        (certificate("localhost", any(), 4_000), None),
        (certificate("localhost", IsCa::NoCa, 4_000), None),
        (certificate("other", any(), 4_000), Some("valid for name")),
        (certificate("localhost", any(), 2_001), Some("expired")),
    ] {
        let node = Node::start(&certificate, &key).await;
        match (node.ask(certificate.pem()).await, problem) {
            (Ok(()), None) => {}
            (Err(error), Some(problem)) => {
                assert!(error.is_rejected_certificate());
                assert!(error.to_string().contains(problem), "{error}");
            }
            (answer, problem) => panic!("{answer:?}, not {problem:?}"),
        }
    }
}
