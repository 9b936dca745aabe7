//! `lock-service/deploy/kubernetes/make-secrets`. OpenSSL judges its certificates, as strictly as Python 3.13 does.

use std::process::Command;

use tests::bin_dir;

use crate::in_repository;

/// `valid CA SECRET HOST` checks the certificate of a secret.
const PRELUDE: &str = r#"
    valid() { openssl verify -x509_strict -purpose sslserver -CAfile "$1" -verify_hostname "$3" "$2/tls.crt"; }
    fails() { ! "$@"; }
"#;

/// Runs the commands in an empty folder. Each must succeed.
fn run(script: &str) {
    let folder = tempfile::tempdir().unwrap();
    let scripts = in_repository("lock-service/deploy/kubernetes");
    let path = std::env::var("PATH").unwrap();
    let path = format!("{}:{}:{path}", scripts.display(), bin_dir().display());
    let done = Command::new("bash")
        .args(["-euxc", &format!("{PRELUDE}{script}")])
        .env("PATH", path)
        .current_dir(folder.path())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{said}");
}

#[test]
fn make_secrets_knows_other_cluster_domains() {
    run("
        make-secrets s --namespace locks --name billing --cluster-domain k8s.test --host '*.locks.test' --host ::2
        valid s/peer/ca.crt s/peer billing-0.locks.svc.k8s.test
        fails valid s/peer/ca.crt s/peer billing-0.locks.svc.cluster.local
        fails valid s/peer/ca.crt s/http billing.locks.svc
        cp -r s before
        make-secrets --renew s --host more.test
        fails cmp before/http/tls.crt s/http/tls.crt
        cmp before/http/ca.crt s/http/ca.crt
        for host in billing.locks.svc.k8s.test billing.locks.svc localhost a.locks.test more.test; do
            valid before/http/ca.crt s/http $host
        done
    ");
}

#[test]
fn make_secrets_renews_a_folder_of_an_older_version() {
    run("
        mkdir -p s/peer s/http
        for use in peer http; do
            openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 3650 \
                -subj \"/CN=Palisade $use\" -keyout s/$use-ca.key -out s/$use/ca.crt
        done
        name=old namespace=locks hosts=(old.test)
        declare -p name namespace hosts >s/settings
        cp -r s before
        make-secrets --renew s
        valid s/http/ca.crt s/http old.test
        valid s/peer/ca.crt s/peer old-0.locks.svc.cluster.local
        # Who has the old CA accepts the new certificate, and the other way round.
        openssl verify -CAfile before/peer/ca.crt s/peer/tls.crt
        openssl x509 -new -subj /CN=old -key before/http-ca.key -out request.crt
        openssl x509 -in request.crt -CA before/peer/ca.crt -CAkey before/peer-ca.key -out old.crt
        openssl verify -CAfile s/peer/ca.crt old.crt
    ");
}

#[test]
fn make_secrets_changes_nothing_after_bad_input() {
    run("
        for option in '--host a:7101' '--cluster-domain a..b' '--namespace A_b' '--name a.b'; do
            fails make-secrets s $option 2>error
            grep -- ${option% *} error
            test ! -e s
        done
        make-secrets s
        cp -r s before
        fails make-secrets --renew s --host 'a b'
        diff -r before s
        cp s/peer-ca.key s/http-ca.key
        fails make-secrets --renew s
        diff -r --exclude http-ca.key before s
    ");
}
