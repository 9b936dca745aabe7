//! Written against 989015b.

mod common;

use common::Outcome;
use raft_core::{
    MutualTls, Pem, certificates_with_key, check_peer_certificates, read_certificate_file,
};

#[tokio::main]
async fn main() -> Outcome {
    let folder = tempfile::tempdir()?;
    common::run(folder.path()).await?;

    let path = folder.path().join("empty.pem");
    std::fs::write(&path, "nothing")?;
    let content = read_certificate_file("the file", &path)?;
    let error: String =
        certificates_with_key(("the chain", &content), ("the key", &content)).unwrap_err();
    assert!(error.contains("the chain"), "{error}");
    let pem = Pem::File(path);
    let tls = MutualTls {
        ca: pem.clone(),
        certificate: pem.clone(),
        key: pem,
    };
    let _: String = check_peer_certificates(&tls, "a.test:1").unwrap_err();
    Ok(())
}
