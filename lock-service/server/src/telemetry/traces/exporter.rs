//! Sends spans to a collector: OTLP over HTTP, in JSON.
//! <https://opentelemetry.io/docs/specs/otlp/#otlphttp>
//!
//! If the collector is down or slow, spans are lost, but requests are not affected: the queue is bounded, and each
//! batch has a deadline. A batch is sent again only if the collector asked for that, or cannot have received it.

use std::error::Error;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, Request, StatusCode, Uri, header};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use lock_api::JSON_CONTENT_TYPE;
use metrics::counter;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::recorder::{QUEUE_CAPACITY, RecordedSpan, SpanRecorder};
use crate::telemetry::metrics::DROPPED_SPANS;

/// Pause between two rounds of batches.
const INTERVAL: Duration = Duration::from_millis(500);
/// The longest pause before a batch is sent again, unless the collector asks for more.
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The longest pause that a collector can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);
/// The maximum number of spans in a batch. A full batch has about 200 KB.
const BATCH: usize = 512;
/// How long the collector may take to accept a batch, including the time to connect.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node that stops waits until its last spans are sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Lost spans are logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The longest answer of a collector that is read.
const MAX_ANSWER_BYTES: usize = 64 << 10;
/// Added to the address of a collector.
const PATH: &str = "/v1/traces";
/// The usual port for OTLP over gRPC, which this exporter does not support.
const GRPC_PORT: u16 = 4317;

#[derive(Clone, Debug, PartialEq)]
pub struct TraceConfig {
    /// The URL at which the collector accepts traces over HTTP.
    pub collector: Uri,
    pub service_name: String,
    /// The fraction of POST requests without a `traceparent` header that are traced, from 0 to 1.
    pub ratio: f64,
}

/// Parses a collector's address, with or without `http://` and `/v1/traces`. Returns the full URL for traces.
pub fn parse_collector(text: &str) -> Result<Uri, &'static str> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    let base = text.trim_end_matches('/');
    let base = base.strip_suffix(PATH).unwrap_or(base);
    let uri = format!("{scheme}{}{PATH}", base.trim_end_matches('/')).parse::<Uri>();
    let is_usable = |uri: &Uri| {
        let authority = uri.authority().map_or("@", |authority| authority.as_str());
        // If the address has a query or a fragment, the appended path becomes part of it and is lost.
        uri.scheme_str() == Some("http") && !authority.contains('@') && uri.path().ends_with(PATH)
    };
    uri.ok().filter(is_usable).ok_or(
        "expected the address of a collector that accepts OTLP over plain HTTP, for example http://127.0.0.1:4318. For \
         HTTPS or credentials, run a collector on this machine that forwards",
    )
}

pub struct Exporter {
    task: JoinHandle<()>,
    stop: CancellationToken,
}

impl Exporter {
    /// Starts to send the recorder's spans. `node` is the name of this node in the traces.
    pub fn start(config: TraceConfig, node: &str, recorder: &SpanRecorder) -> Self {
        let sender = Sender::new(config, node, recorder.start());
        let stop = CancellationToken::new();
        let task = tokio::spawn(sender.run(stop.clone()));
        Self { task, stop }
    }

    /// Sends the last spans, if the collector takes them in time.
    pub async fn finish(mut self) {
        self.stop.cancel();
        if timeout(FLUSH_TIMEOUT, &mut self.task).await.is_err() {
            self.task.abort();
            tracing::warn!("the last traces were not sent in time");
        }
    }
}

struct Sender {
    http: Client<HttpConnector, Body>,
    collector: Uri,
    /// Attributes of this node.
    resource: Vec<(&'static str, Value)>,
    spans: mpsc::Receiver<RecordedSpan>,
    /// When lost spans were last logged.
    logged: Option<Instant>,
}

/// Spans of a batch that the collector did not accept.
#[derive(Debug, PartialEq, Eq)]
struct Loss {
    spans: usize,
    why: String,
    /// The minimum wait before the batch is sent again. `None` if the batch must not be sent again.
    retry_after: Option<Duration>,
}

impl Sender {
    fn new(config: TraceConfig, node: &str, spans: mpsc::Receiver<RecordedSpan>) -> Self {
        let resource = vec![
            ("service.name", config.service_name.into()),
            ("service.instance.id", node.into()),
            ("service.version", env!("CARGO_PKG_VERSION").into()),
        ];
        Self {
            // Use a new connection for each batch, because the collector could close an idle connection at any moment.
            http: Client::builder(TokioExecutor::new())
                .pool_max_idle_per_host(0)
                .build_http(),
            collector: config.collector,
            resource,
            spans,
            logged: None,
        }
    }

    async fn run(mut self, stop: CancellationToken) {
        let mut is_last = false;
        while !is_last {
            is_last = timeout(INTERVAL, stop.cancelled()).await.is_ok();
            if self.spans.len() == QUEUE_CAPACITY {
                self.log_loss("they are recorded faster than they are sent");
            }
            loop {
                let waiting = std::iter::from_fn(|| self.spans.try_recv().ok());
                let batch: Vec<RecordedSpan> = waiting.take(BATCH).collect();
                if batch.is_empty() {
                    break;
                }
                self.deliver(&batch, &stop).await;
            }
        }
    }

    /// Sends a batch, and repeats it as long as the failure allows a retry. Meanwhile, new spans wait in the queue. If
    /// the queue is full, they are dropped.
    async fn deliver(&mut self, batch: &[RecordedSpan], stop: &CancellationToken) {
        let mut backoff = INTERVAL;
        while let Err(loss) = self.send(batch).await {
            let Some(asked) = loss.retry_after.filter(|_| !stop.is_cancelled()) else {
                counter!(DROPPED_SPANS).increment(loss.spans as u64);
                return self.log_loss(&loss.why);
            };
            // The pause is random, so that the nodes do not all retry at the same time.
            let pause = backoff.mul_f64(1.0 + rand::random::<f64>()).max(asked);
            backoff = MAX_BACKOFF.min(backoff * 2);
            // If the node stops, end the pause and make one last attempt.
            let _ = timeout(pause, stop.cancelled()).await;
            if self.spans.len() == QUEUE_CAPACITY {
                self.log_loss(&loss.why);
            }
        }
    }

    fn log_loss(&mut self, why: &str) {
        if self.logged.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
            self.logged = Some(Instant::now());
            tracing::warn!(collector = %self.collector, "traces are lost: {why}");
        }
    }

    async fn send(&self, batch: &[RecordedSpan]) -> Result<(), Loss> {
        let lost = |(why, retry_after)| Loss {
            spans: batch.len(),
            why,
            retry_after,
        };
        let answer = timeout(SEND_TIMEOUT, self.post(batch)).await;
        let no_answer = |_| Err((format!("no answer in {SEND_TIMEOUT:?}"), None));
        let answer = answer.unwrap_or_else(no_answer).map_err(lost)?;
        let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
        let answer = &answer["partialSuccess"];
        // OTLP encodes 64-bit integers as JSON strings, but also allows JSON numbers.
        let rejected = match &answer["rejectedSpans"] {
            Value::String(text) => text.parse().unwrap_or(0),
            number => number.as_u64().unwrap_or(0),
        };
        if rejected == 0 {
            return Ok(());
        }
        Err(Loss {
            spans: batch.len().min(rejected as usize),
            why: answer["errorMessage"].to_string(),
            retry_after: None,
        })
    }

    /// Returns the body of a successful response. An error has the reason, and the minimum wait if a retry is allowed.
    async fn post(&self, batch: &[RecordedSpan]) -> Result<String, (String, Option<Duration>)> {
        let request = Request::post(&self.collector)
            .header(header::CONTENT_TYPE, JSON_CONTENT_TYPE)
            .body(Body::from(self.encode(batch)))
            .map_err(|error| (error.to_string(), None))?;
        let response = self.http.request(request).await.map_err(|error| {
            let advice = match self.collector.port_u16() {
                Some(GRPC_PORT) => "; OTLP over HTTP usually has port 4318",
                _ => "",
            };
            let retry_after = error.is_connect().then_some(Duration::ZERO);
            (format!("{}{advice}", root_cause(&error)), retry_after)
        })?;
        let status = response.status();
        let retry_after = retry_after(status, response.headers());
        let body = to_bytes(Body::new(response.into_body()), MAX_ANSWER_BYTES)
            .await
            .map_err(|error| (root_cause(&error).to_string(), None))?;
        let body = String::from_utf8_lossy(&body).into_owned();
        if status.is_success() {
            Ok(body)
        } else {
            Err((format!("HTTP {status} {}", body.trim()), retry_after))
        }
    }

    /// Encodes the spans as an `ExportTraceServiceRequest`.
    #[expect(
        clippy::disallowed_methods,
        reason = "spans have the time of day, and nothing depends on it"
    )]
    fn encode(&self, spans: &[RecordedSpan]) -> String {
        // Spans use the monotonic clock. This pair of readings converts their times to the time of day.
        let now = (Instant::now(), SystemTime::now());
        let spans: Vec<Value> = spans.iter().map(|span| encode_span(span, now)).collect();
        let scopes = json!([{"scope": {"name": "palisade"}, "spans": spans}]);
        let resource = json!({"attributes": encode_attributes(&self.resource)});
        json!({"resourceSpans": [{"resource": resource, "scopeSpans": scopes}]}).to_string()
    }
}

/// Returns how long to wait before a retry, or `None` if the status allows no retry. See
/// <https://opentelemetry.io/docs/specs/otlp/#retryable-response-codes>.
fn retry_after(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    if !matches!(status.as_u16(), 429 | 502 | 503 | 504) {
        return None;
    }
    let seconds = headers
        .get(header::RETRY_AFTER)
        .and_then(|value| value.to_str().ok()?.trim().parse().ok());
    let asked = seconds.map_or(Duration::ZERO, Duration::from_secs);
    Some(asked.min(MAX_RETRY_AFTER))
}

/// Encodes a span for OTLP: ids in hexadecimal, and 64-bit integers as strings.
fn encode_span(span: &RecordedSpan, (now, unix_time): (Instant, SystemTime)) -> Value {
    let unix_nanoseconds = |at: Instant| {
        let at = unix_time - now.saturating_duration_since(at);
        let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        since.as_nanos().to_string()
    };
    json!({
        "traceId": format!("{:032x}", span.context.trace_id),
        "spanId": format!("{:016x}", span.context.span_id),
        "parentSpanId": match span.parent_id {
            0 => String::new(),
            id => format!("{id:016x}"),
        },
        "name": span.name,
        // 2 means server, and 1 means internal.
        "kind": if span.is_request { 2 } else { 1 },
        "startTimeUnixNano": unix_nanoseconds(span.began),
        "endTimeUnixNano": unix_nanoseconds(span.ended),
        "attributes": encode_attributes(&span.attributes),
        // 2 means error, and 0 means unset.
        "status": {"code": if span.has_failed { 2 } else { 0 }},
    })
}

fn encode_attributes(attributes: &[(&str, Value)]) -> Value {
    attributes
        .iter()
        .map(|(key, value)| match value {
            Value::String(text) => json!({"key": key, "value": {"stringValue": text}}),
            number => json!({"key": key, "value": {"intValue": number.to_string()}}),
        })
        .collect()
}

/// Returns the innermost error, such as "Connection refused" instead of "client error (Connect)".
fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, root_cause)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use axum::{Json, Router, routing::post};
    use parking_lot::Mutex;
    use raft_core::TraceContext;
    use tokio::net::TcpListener;
    use tracing::{field::Empty, info_span, subscriber::with_default};
    use tracing_subscriber::{Registry, layer::SubscriberExt};

    use super::*;

    fn span(began: Instant) -> RecordedSpan {
        RecordedSpan {
            context: TraceContext {
                trace_id: 0x5b8e_fff7_9803_8103_d269_b633_813f_c60c,
                span_id: 0xee,
            },
            parent_id: 0,
            name: "POST /v1/acquire".into(),
            is_request: true,
            has_failed: true,
            began,
            ended: began + Duration::from_nanos(5),
            attributes: vec![("error.type", "no_leader".into()), ("n", 503.into())],
        }
    }

    #[test]
    fn encode_span_follows_the_specification() {
        let now = Instant::now();
        let unix_time = UNIX_EPOCH + Duration::from_secs(1_544_712_661);
        let began = now - Duration::from_secs(1);
        let expected = json!({
            "traceId": "5b8efff798038103d269b633813fc60c",
            "spanId": "00000000000000ee",
            "parentSpanId": "",
            "name": "POST /v1/acquire",
            "kind": 2,
            "startTimeUnixNano": "1544712660000000000",
            "endTimeUnixNano": "1544712660000000005",
            "attributes": [
                {"key": "error.type", "value": {"stringValue": "no_leader"}},
                {"key": "n", "value": {"intValue": "503"}},
            ],
            "status": {"code": 2},
        });
        assert_eq!(encode_span(&span(began), (now, unix_time)), expected);
    }

    /// Sends two spans to a collector that gives this answer. Returns how many spans are lost, and why.
    async fn loss(status: StatusCode, answer: &'static str) -> Option<Loss> {
        let (address, _) = collector(vec![(status, answer, "")]).await;
        send(&format!("http://{address}/otlp/")).await
    }

    /// Starts a collector that gives the `answers` (status, body, `retry-after`) in order, and after that always 200.
    /// The receiver gets the number of spans in each request.
    async fn collector(
        answers: Vec<(StatusCode, &'static str, &'static str)>,
    ) -> (SocketAddr, mpsc::Receiver<usize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let answers = Arc::new(Mutex::new(answers.into_iter()));
        let (received, requests) = mpsc::channel(16);
        let answer = post(async move |Json(body): Json<Value>| {
            let spans = &body["resourceSpans"][0]["scopeSpans"][0]["spans"];
            // Fails if the test has dropped the receiver.
            let _ = received.try_send(spans.as_array().unwrap().len());
            let (status, answer, after) =
                answers.lock().next().unwrap_or((StatusCode::OK, "{}", ""));
            (status, [(header::RETRY_AFTER, after)], answer)
        });
        let collector = Router::new().route("/otlp/v1/traces", answer);
        tokio::spawn(axum::serve(listener, collector).into_future());
        (address, requests)
    }

    fn config(collector: &str) -> TraceConfig {
        TraceConfig {
            collector: parse_collector(collector).unwrap(),
            service_name: "palisade".to_owned(),
            ratio: 1.0,
        }
    }

    async fn send(collector: &str) -> Option<Loss> {
        let (_recorder, spans) = mpsc::channel(QUEUE_CAPACITY);
        let sender = Sender::new(config(collector), "n1", spans);
        let spans = [span(Instant::now()), span(Instant::now())];
        sender.send(&spans).await.err()
    }

    #[tokio::test]
    async fn send_says_why_spans_are_lost() {
        assert_eq!(loss(StatusCode::OK, "{}").await, None);
        let warning = r#"{"partialSuccess": {"errorMessage": "slow down"}}"#;
        assert_eq!(loss(StatusCode::OK, warning).await, None);
        let rejected = r#"{"partialSuccess": {"rejectedSpans": "1", "errorMessage": "too old"}}"#;
        let lost = |spans, why: &str, retry_after| {
            let why = why.to_owned();
            Some(Loss {
                spans,
                why,
                retry_after,
            })
        };
        let expected = lost(1, "\"too old\"", None);
        assert_eq!(loss(StatusCode::OK, rejected).await, expected);
        let expected = lost(2, "HTTP 400 Bad Request no spans", None);
        assert_eq!(loss(StatusCode::BAD_REQUEST, "no spans").await, expected);
        let expected = lost(2, "HTTP 503 Service Unavailable busy", Some(Duration::ZERO));
        let busy = loss(StatusCode::SERVICE_UNAVAILABLE, "busy").await;
        assert_eq!(busy, expected);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = listener.local_addr().unwrap();
        drop(listener);
        let loss = send(&format!("http://{closed}")).await.unwrap();
        assert_eq!((loss.spans, loss.retry_after), (2, Some(Duration::ZERO)));
        assert!(loss.why.starts_with("Connection refused"), "{}", loss.why);
    }

    #[test]
    fn retry_after_reads_the_answer_of_a_collector() {
        for (status, after, expected) in [
            (429, "7", Some(Duration::from_secs(7))),
            (503, "86400", Some(MAX_RETRY_AFTER)),
            (502, "", Some(Duration::ZERO)),
            (504, "Wed, 21 Oct 2015 07:28:00 GMT", Some(Duration::ZERO)),
            (400, "7", None),
            (500, "7", None),
        ] {
            let headers = HeaderMap::from_iter([(header::RETRY_AFTER, after.parse().unwrap())]);
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(retry_after(status, &headers), expected, "{status} {after}");
        }
    }

    #[tokio::test]
    async fn spans_are_sent_again_to_a_busy_collector() {
        let busy = |after| (StatusCode::SERVICE_UNAVAILABLE, "busy", after);
        let (address, mut requests) = collector(vec![busy("1"), busy("")]).await;
        let recorder = SpanRecorder::default();
        let config = config(&format!("http://{address}/otlp"));
        let exporter = Exporter::start(config, "n1", &recorder);
        with_default(Registry::default().with(recorder.layer()), || {
            for _ in 0..2 {
                info_span!("request", traceparent = Empty);
            }
        });
        for attempt in 1..=3 {
            assert_eq!(requests.recv().await, Some(2), "attempt {attempt}");
        }
        exporter.finish().await;
        let is_repeated = requests.try_recv().is_ok();
        assert!(!is_repeated, "sent again after it was accepted");
    }

    #[test]
    fn collector_address_can_have_a_path_and_no_scheme() {
        for text in [
            "http://a:4318",
            "http://a:4318/",
            "http://a:4318/v1/traces",
            "http://a:4318/v1/traces/",
            "HTTP://a:4318",
            "a:4318",
        ] {
            let uri = parse_collector(text).unwrap();
            assert_eq!(uri.to_string(), "http://a:4318/v1/traces", "{text}");
        }
    }
}
