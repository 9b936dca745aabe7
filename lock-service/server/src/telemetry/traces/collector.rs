//! Sends the exporter's batches to the collector, and records what it refuses.
//!
//! The body of a collector's answer is never logged, because it can repeat the secrets in the request's headers.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use axum::http::{Request, Response};
use bytes::Bytes;
use opentelemetry_http::HttpError;
use opentelemetry_otlp::Protocol;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceResponse;
use prost::Message;
use raft_core::{certificates_with_key, read_certificate_file};
use rustls::ClientConfig;
use serde_json::Value;
use tokio::runtime::Handle;

use super::losses::Losses;
use super::settings::TraceConfig;
use crate::files::trusted_authorities::{tls_client, trust_nobody};
use crate::http_client::{HttpClient, Limits};

/// The longest answer of a collector that is read.
const MAX_ANSWER_BYTES: usize = 64 << 10;
/// The usual port for OTLP over gRPC, which nodes do not speak.
const GRPC_PORT: u16 = 4317;

#[derive(Clone, Debug)]
pub(super) struct CollectorClient {
    http: HttpClient,
    /// The SDK calls the client on a thread of its own, which has no runtime.
    runtime: Handle,
    protocol: Protocol,
    losses: Arc<Losses>,
}

impl CollectorClient {
    /// Reads the certificates for HTTPS. Blocking. Must be called inside a tokio runtime.
    pub fn new(config: &TraceConfig, losses: Arc<Losses>) -> Result<Self, HttpError> {
        let limits = Limits {
            connect_timeout: None,
            timeout: config.timeout,
            max_answer_bytes: MAX_ANSWER_BYTES,
        };
        Ok(Self {
            http: HttpClient::new(tls_config(config)?, limits),
            runtime: Handle::current(),
            protocol: config.protocol,
            losses,
        })
    }
}

#[async_trait]
impl opentelemetry_http::HttpClient for CollectorClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let advice = match request.uri().port_u16() {
            Some(GRPC_PORT) => "; OTLP over HTTP usually has port 4318",
            _ => "",
        };
        let http = self.http.clone();
        let sending = async move { http.send(request).await };
        let answer = self.runtime.spawn(sending).await?;
        *self.losses.last_failure.lock() = match &answer {
            Err(error) => Some(format!("{error}{advice}")),
            Ok(answer) if !answer.status().is_success() => {
                Some(format!("HTTP {}", answer.status()))
            }
            Ok(answer) => {
                if let Some(rejected @ 1..) = rejected_spans(self.protocol, answer.body()) {
                    self.losses.count(rejected);
                    self.losses
                        .log("the collector has rejected a part of a batch");
                }
                None
            }
        };
        Ok(answer?)
    }
}

fn tls_config(config: &TraceConfig) -> Result<ClientConfig, HttpError> {
    if config.collector.scheme_str() != Some("https") {
        return Ok(trust_nobody()?);
    }
    let read = |what: &str, path: &Path| {
        let name = format!("{what} {}", path.display());
        read_certificate_file(&name, path).map(|content| (name, content))
    };
    let builder = tls_client("the collector's CA", config.authorities.as_deref())?;
    match (&config.client_certificate, &config.client_key) {
        (None, None) => Ok(builder.with_no_client_auth()),
        (Some(chain), Some(key)) => {
            let (chain_name, chain) = read("the client certificate", chain)?;
            let (key_name, key) = read("the client key", key)?;
            let (chain, key) = certificates_with_key((&chain_name, &chain), (&key_name, &key))?;
            Ok(builder.with_client_auth_cert(chain, key)?)
        }
        _ => Err(
            "set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY"
                .into(),
        ),
    }
}

/// Returns how many spans of a successful request the collector has rejected, if its answer says so.
fn rejected_spans(protocol: Protocol, answer: &[u8]) -> Option<u64> {
    if protocol == Protocol::HttpBinary {
        let answer = ExportTraceServiceResponse::decode(answer).ok()?;
        return answer.partial_success?.rejected_spans.try_into().ok();
    }
    // OTLP encodes 64-bit integers as JSON strings, but also allows JSON numbers.
    match &serde_json::from_slice::<Value>(answer).ok()?["partialSuccess"]["rejectedSpans"] {
        Value::String(text) => text.parse().ok(),
        number => number.as_u64(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_spans_reads_both_protocols() {
        let (json, binary) = (Protocol::HttpJson, Protocol::HttpBinary);
        let cases: [(Protocol, &[u8], Option<u64>); 6] = [
            (json, b"{}", None),
            (json, b"OK", None),
            (
                json,
                br#"{"partialSuccess": {"rejectedSpans": "2"}}"#,
                Some(2),
            ),
            (
                json,
                br#"{"partialSuccess": {"rejectedSpans": 3}}"#,
                Some(3),
            ),
            (binary, b"", None),
            (binary, b"\x0a\x02\x08\x04", Some(4)),
        ];
        for (protocol, answer, expected) in cases {
            assert_eq!(rejected_spans(protocol, answer), expected, "{answer:?}");
        }
    }
}
