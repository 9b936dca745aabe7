//! Lease secrets and access tokens.

use lock_api::LeaseSecret;

use crate::binaries::run_palisaded;

pub fn secret_id(secret: &str) -> String {
    let secret: LeaseSecret = secret.parse().expect("a lease secret");
    secret.id().to_string()
}

/// Returns a new access token and its entry for `--auth-file`. `options` is its name, then flags of `palisaded token`.
pub async fn make_token(options: &str) -> (String, String) {
    let (entry, token) = run_palisaded(&format!("token --name {options}"), 0).await;
    (token.trim().to_owned(), entry)
}
