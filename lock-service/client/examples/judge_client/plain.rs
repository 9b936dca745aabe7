//! Acquires and releases locks with two plain requests, to compare the client's CPU time with that of hyper alone.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use lock_api::{JSON_CONTENT_TYPE, path};
use lock_client::{BootTime, Endpoint};
use serde_json::{Value, json};
use tower::BoxError;

pub(crate) async fn cycles(endpoint: &Endpoint, workers: u64, ms: u64) -> Result<u64, BoxError> {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    let http = Client::builder(TokioExecutor::new()).build(tcp);
    let post = async |path: &str, body: Value| -> Result<Value, BoxError> {
        let request = Request::post(format!("{endpoint}{path}"))
            .header(CONTENT_TYPE, JSON_CONTENT_TYPE)
            .body(Full::new(Bytes::from(body.to_string())))?;
        let response = http.request(request).await?;
        if !response.status().is_success() {
            return Err(format!("{path}: HTTP {}", response.status()).into());
        }
        Ok(serde_json::from_slice(
            &response.collect().await?.to_bytes(),
        )?)
    };
    let until = BootTime::now() + Duration::from_millis(ms);
    let workers = (0..workers).map(async |worker| {
        let mut cycles = 0;
        while !until.is_reached() {
            let grant = post(path::ACQUIRE, json!({"lock": format!("plain/{worker}")})).await?;
            let release = json!({"lease": grant["lease"], "token": grant["token"]});
            post(path::RELEASE, release).await?;
            cycles += 1;
        }
        Ok::<u64, BoxError>(cycles)
    });
    Ok(futures::future::try_join_all(workers).await?.iter().sum())
}
