//! Traces of requests, as a collector gets them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::Router;
use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use prost::Message;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use serde_json::{Value, json};
use tests::{
    Acquire, Authority, Cluster, Http, NodeCertificate, Reply, Scrape, SendAcquire, eventually,
    free_in_a_row, run_to_end, until,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio_rustls::TlsAcceptor;

/// The id of a trace that the caller began. `PARENT` is the id of the caller's span that sends the request.
const TRACE: &str = "0123456789abcdef0123456789abcdef";
const PARENT: &str = "00f067aa0ba902b7";

fn trace_parent(flags: &str) -> String {
    format!("00-{TRACE}-{PARENT}-{flags}")
}

/// Accepts OTLP over HTTP and keeps what it gets.
struct Collector {
    url: String,
    address: SocketAddr,
    resources: Arc<Mutex<Vec<Value>>>,
    headers: Arc<Mutex<Vec<HeaderMap>>>,
}

impl Collector {
    async fn start() -> Self {
        Self::answering(0, &[]).await
    }

    /// Gives the first requests these answers, and accepts the later ones.
    async fn answering(port: u16, answers: &[(StatusCode, &'static str)]) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let collector = Self {
            url: format!("http://{address}"),
            address,
            resources: Arc::default(),
            headers: Arc::default(),
        };
        let (resources, all_headers) = (collector.resources.clone(), collector.headers.clone());
        let answers = answers.to_vec();
        let receive = post(async move |headers: HeaderMap, body: Bytes| {
            let mut all_headers = all_headers.lock().await;
            let mut body: Value = match headers["content-type"].as_bytes() {
                b"application/x-protobuf" => {
                    json!(ExportTraceServiceRequest::decode(body).unwrap())
                }
                _ => serde_json::from_slice(&body).unwrap(),
            };
            all_headers.push(headers);
            if let Some(answer) = answers.get(all_headers.len() - 1) {
                return *answer;
            }
            let sent = body["resourceSpans"].as_array_mut().unwrap();
            resources.lock().await.append(sent);
            (StatusCode::OK, "")
        });
        let app = Router::new().route("/v1/traces", receive);
        tokio::spawn(axum::serve(listener, app).into_future());
        collector
    }

    /// Also accepts HTTPS, from clients with a certificate of the same CA. Returns the URL.
    async fn serve_https(&self, own: &NodeCertificate) -> String {
        #[allow(
            deprecated,
            reason = "ring has no post-quantum algorithms, but it is small and quick to build"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_file(&own.ca).unwrap())
            .unwrap();
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients.build().unwrap())
            .with_single_cert(
                vec![CertificateDer::from_pem_file(&own.certificate).unwrap()],
                PrivateKeyDer::from_pem_file(&own.key).unwrap(),
            )
            .unwrap();
        let (acceptor, plain) = (TlsAcceptor::from(Arc::new(config)), self.address);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                let handshake = acceptor.accept(connection);
                tokio::spawn(async move {
                    let mut secure = handshake.await?;
                    let mut plain = TcpStream::connect(plain).await?;
                    tokio::io::copy_bidirectional(&mut secure, &mut plain).await
                });
            }
        });
        url
    }

    /// A header of the first request.
    async fn header(&self, name: &str) -> String {
        self.headers.lock().await[0][name]
            .to_str()
            .unwrap()
            .to_owned()
    }

    /// An attribute of the first node that has sent spans.
    async fn node_attribute(&self, name: &str) -> Value {
        attribute(&self.resources.lock().await[0]["resource"], name)
    }

    /// All spans, each with the node that sent it.
    async fn spans(&self) -> Vec<Span> {
        let resources = self.resources.lock().await;
        let of_resource = |resource: &Value| {
            let node = attribute(&resource["resource"], "service.instance.id");
            let spans = resource["scopeSpans"][0]["spans"].as_array().unwrap();
            let span = |span: &Value| Span(span.clone(), node.as_str().unwrap().to_owned());
            spans.iter().map(span).collect::<Vec<_>>()
        };
        resources.iter().flat_map(of_resource).collect()
    }

    async fn span(&self, name: &str) -> Span {
        self.find(name, |_| true).await
    }

    async fn part(&self, whole: &Span, name: &str) -> Span {
        let id = whole.text("spanId");
        self.find(name, |span| span.text("parentSpanId") == id)
            .await
    }

    async fn find(&self, name: &str, matches: impl Fn(&Span) -> bool) -> Span {
        eventually(name, async || {
            self.spans()
                .await
                .into_iter()
                .find(|span| span.text("name") == name && matches(span))
        })
        .await
    }
}

fn attribute(of: &Value, name: &str) -> Value {
    let attributes = of["attributes"].as_array().unwrap();
    let found = attributes.iter().find(|attribute| attribute["key"] == name);
    let value = found.map(|attribute| attribute["value"].as_object().unwrap());
    value.map_or(Value::Null, |value| value.values().next().unwrap().clone())
}

#[derive(Clone, Debug)]
struct Span(Value, String);

impl Span {
    fn text(&self, field: &str) -> &str {
        self.0[field].as_str().unwrap()
    }

    fn time(&self, field: &str) -> Duration {
        Duration::from_nanos(self.text(field).parse().unwrap())
    }
}

/// The time as spans have it.
fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap()
}

async fn acquire(http: &Http, lock: &str, trace_parent: &str) -> Reply {
    let http = http.clone().with_header("traceparent", trace_parent);
    let body = json!({"lock": lock, "wait_ms": 300, "ttl_ms": 600_000});
    http.post("/v1/acquire", &body).await
}

/// Starts a cluster of one node with these arguments and environment variables.
async fn node(arguments: &[&str], variables: &[(&'static str, &str)]) -> Cluster {
    let variables: Vec<_> = variables
        .iter()
        .map(|(name, value)| (*name, value.to_string()))
        .collect();
    Cluster::builder(1)
        .arguments(arguments.iter().copied())
        .customise(move |_, command| {
            command.envs(variables.clone());
        })
        .start()
        .await
}

async fn dropped_spans(http: &Http) -> f64 {
    let scrape = Scrape::of(http).await;
    scrape
        .get("palisade_dropped_spans_total", &[])
        .unwrap_or(0.0)
}

#[tokio::test]
async fn trace_includes_the_leader() {
    let collector = Collector::start().await;
    let arguments = ["--otlp-endpoint", &collector.url];
    let cluster = Cluster::builder(3).arguments(arguments).start().await;
    let (follower, leader) = (cluster.follower().await, cluster.leader().await);
    let names = [follower, leader].map(|node| format!("n{}", node + 1));
    let http = cluster.http(follower);

    let (parent, before) = (trace_parent("01"), now());
    let granted = acquire(&http, "a", &parent).await.expect(200);
    let renewal = json!({"lease": granted["lease"]});
    let traced = http.clone().with_header("traceparent", &parent);
    traced.post("/v1/renew", &renewal).await.expect(200);
    for path in ["/v1/acquire", "/v1/renew"] {
        let request = collector.span(&format!("POST {path}")).await;
        assert_eq!(request.text("parentSpanId"), PARENT);
        assert_eq!(request.1, names[0]);
        assert_eq!(request.0["kind"], 2);
        assert_eq!(attribute(&request.0, "http.response.status_code"), "200");
        for (name, node) in [
            ("propose", &names[0]),
            ("leader: queue", &names[1]),
            ("leader: replicate", &names[1]),
            ("leader: apply", &names[1]),
        ] {
            let part = collector.part(&request, name).await;
            assert_eq!(part.text("traceId"), TRACE, "{path} {name}");
            assert_eq!(&part.1, node, "{path} {name}");
        }
    }
    let request = collector.span("POST /v1/acquire").await;
    assert_eq!(attribute(&request.0, "palisade.locks"), "a");
    assert_eq!(collector.header("content-type").await, "application/json");
    assert_eq!(collector.node_attribute("service.name").await, "palisade");
    let attributes = request.0["attributes"].as_array().unwrap();
    let status = json!({"key": "http.response.status_code", "value": {"intValue": "200"}});
    assert!(attributes.contains(&status), "{attributes:?}");
    assert_eq!(attributes.len(), 4, "{attributes:?}");
    let applied = collector.part(&request, "leader: apply").await;
    let [index] = &applied.0["attributes"].as_array().unwrap()[..] else {
        panic!("{applied:?}");
    };
    assert_eq!(index["key"], "palisade.log.index");
    assert!(index["value"]["intValue"].is_string(), "{index}");
    let began = request.time("startTimeUnixNano");
    assert!((before..now()).contains(&began), "{began:?}");
    assert_eq!(collector.spans().await.len(), 10);

    let waiter = Acquire::new("a").wait_ms(600_000);
    let waiting = waiter.spawn(&traced);
    waiter.seen_queued(&http).await;
    let cancelled = now();
    waiter.cancel(&http).await.expect(200);
    waiting.await.unwrap().expect_problem(409, "wait_timeout");
    let waited = collector.span("wait for lock").await;
    assert!(waited.time("endTimeUnixNano") > cancelled, "{waited:?}");
    let sent = format!("{:?}", collector.spans().await);
    assert!(!sent.contains(granted["lease"].as_str().unwrap()));
}

#[tokio::test]
async fn palisade_lock_passes_on_the_trace_that_its_environment_names() {
    let collector = Collector::start().await;
    let arguments = ["--otlp-endpoint", &collector.url, "--trace-ratio", "0"];
    let cluster = Cluster::builder(1).arguments(arguments).start().await;
    let mut command = cluster.palisade("lock a -- sh -c");
    let palisade = command
        .arg("echo $TRACEPARENT")
        .env("TRACEPARENT", trace_parent("01"));
    let (printed, _) = run_to_end(palisade, 0).await;
    assert_eq!(printed.trim(), trace_parent("01"));
    for request in ["POST /v1/acquire", "POST /v1/release"] {
        let span = collector.span(request).await;
        assert_eq!(span.text("traceId"), TRACE, "{request}");
        assert_eq!(span.text("parentSpanId"), PARENT, "{request}");
    }
}

#[tokio::test]
async fn trace_ratio_selects_requests() {
    let collector = Collector::start().await;
    let arguments = ["--otlp-endpoint", &collector.url, "--trace-ratio", "0"];
    let mut cluster = Cluster::builder(1).arguments(arguments).start().await;
    let http = cluster.http(0);
    Acquire::new("none").granted(&http).await;
    for (lock, parent) in [("unsampled", "00"), ("invalid", "1"), ("sampled", "01")] {
        let granted = acquire(&http, lock, &trace_parent(parent)).await;
        granted.expect(200);
    }
    let is_last = |span: &Span| attribute(&span.0, "palisade.locks") == "sampled";
    collector.find("POST /v1/acquire", is_last).await;
    cluster.terminate(0).await;
    let spans = collector.spans().await;
    let locks = |span: &Span| Some(attribute(&span.0, "palisade.locks").as_str()?.to_owned());
    let locks: Vec<String> = spans.iter().filter_map(locks).collect();
    assert_eq!(locks, ["sampled"]);
}

#[tokio::test]
async fn hanging_collector_delays_no_request() {
    // The kernel accepts connections to this listener, but no program reads from them.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let variables = [("OTEL_EXPORTER_OTLP_TIMEOUT", "3000")];
    let mut cluster = node(&["--otlp-endpoint", &url], &variables).await;
    let http = cluster.http(0);
    let granted = Acquire::new("a").granted(&http).await;
    until("lost spans are counted", async || {
        granted.renew(&http).await.expect(200);
        dropped_spans(&http).await > 0.0
    })
    .await;
    cluster
        .until_logged(0, &["traces are lost: no response in 3s"])
        .await;
    granted.renew(&http).await.expect(200);
    cluster.terminate(0).await;
}

#[tokio::test]
async fn spans_wait_for_a_collector_that_is_down() {
    let port = free_in_a_row(1);
    let variables = [
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "600000"),
        ("OTEL_BSP_MAX_QUEUE_SIZE", "8"),
    ];
    let cluster = node(
        &["--otlp-endpoint", &format!("127.0.0.1:{port}")],
        &variables,
    )
    .await;
    let http = cluster.http(0);
    let granted = Acquire::new("first").granted(&http).await;
    until("the queue overflows", async || {
        granted.renew(&http).await.expect(200);
        dropped_spans(&http).await > 0.0
    })
    .await;
    let collector = Collector::answering(port, &[(StatusCode::SERVICE_UNAVAILABLE, "busy")]).await;
    let first = collector.span("POST /v1/acquire").await;
    assert_eq!(attribute(&first.0, "palisade.locks"), "first");
    // The queue has room again.
    until("new spans arrive", async || {
        http.clone()
            .with_header("traceparent", trace_parent("01"))
            .list("locks")
            .await;
        collector
            .spans()
            .await
            .iter()
            .any(|span| span.text("traceId") == TRACE)
    })
    .await;
}

#[tokio::test]
async fn node_stops_while_it_retries_a_batch() {
    let collector = Collector::answering(0, &[(StatusCode::SERVICE_UNAVAILABLE, ""); 1_000]).await;
    let variables = [("OTEL_EXPORTER_OTLP_TIMEOUT", "600000")];
    let mut cluster = node(&["--otlp-endpoint", &collector.url], &variables).await;
    Acquire::new("a").granted(&cluster.http(0)).await;
    until("a retry", async || collector.headers.lock().await.len() > 1).await;
    cluster.terminate(0).await;
    assert!(
        cluster
            .log(0)
            .contains("the last traces were not sent in time")
    );
}

#[tokio::test]
async fn rejected_spans_are_counted() {
    let answer = r#"{"partialSuccess": {"rejectedSpans": "1"}}"#;
    let collector = Collector::answering(0, &[(StatusCode::OK, answer)]).await;
    let cluster = node(&["--otlp-endpoint", &collector.url], &[]).await;
    let http = cluster.http(0);
    Acquire::new("a").granted(&http).await;
    until("one lost span", async || dropped_spans(&http).await == 1.0).await;
}

#[tokio::test]
async fn variables_alone_send_traces_without_lock_names() {
    let collector = Collector::start().await;
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*collector.url),
        ("OTEL_SERVICE_NAME", "locks"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other,zone=b"),
        ("OTEL_TRACES_SAMPLER", "always_on"),
    ];
    let cluster = node(&[], &variables).await;
    acquire(&cluster.http(0), "private", &trace_parent("00"))
        .await
        .expect(200);
    let request = collector.span("POST /v1/acquire").await;
    assert_eq!(request.text("parentSpanId"), PARENT);
    collector.part(&request, "leader: apply").await;
    assert!(!format!("{:?}", collector.spans().await).contains("private"));
    assert_eq!(
        collector.header("content-type").await,
        "application/x-protobuf"
    );
    assert_eq!(collector.node_attribute("service.name").await, "locks");
    assert_eq!(collector.node_attribute("zone").await, "b");
}

#[tokio::test]
async fn flags_override_variables() {
    let (own, platforms) = (Collector::start().await, Collector::start().await);
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", &*platforms.url),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        ("OTEL_SERVICE_NAME", "other"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other"),
        ("OTEL_TRACES_SAMPLER", "always_off"),
    ];
    let arguments = [
        "--otlp-endpoint",
        &own.url,
        "--otlp-service-name=own",
        "--trace-ratio=1",
    ];
    let cluster = node(&arguments, &variables).await;
    Acquire::new(&"ü".repeat(200))
        .granted(&cluster.http(0))
        .await;
    let request = own.span("POST /v1/acquire").await;
    assert_eq!(attribute(&request.0, "palisade.locks"), "ü".repeat(128));
    assert_eq!(own.node_attribute("service.name").await, "own");
    assert!(platforms.headers.lock().await.is_empty());
}

#[tokio::test]
async fn node_serves_without_traces_if_variables_say_so() {
    for variable in [
        ("OTEL_SDK_DISABLED", "true"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
    ] {
        let collector = Collector::start().await;
        let variables = [("OTEL_EXPORTER_OTLP_ENDPOINT", &*collector.url), variable];
        let mut cluster = node(&[], &variables).await;
        Acquire::new("a").granted(&cluster.http(0)).await;
        cluster.terminate(0).await;
        assert!(collector.headers.lock().await.is_empty(), "{variable:?}");
    }
}

#[tokio::test]
async fn headers_are_sent_but_never_logged() {
    let refusal = (StatusCode::UNAUTHORIZED, "unknown key: Bearer s3cret");
    let collector = Collector::answering(0, &[refusal]).await;
    let variables = [
        (
            "OTEL_EXPORTER_OTLP_HEADERS",
            "authorization=Bearer%20s3cret,x-team=a,s3cret",
        ),
        ("PALISADE_LOG", "trace,openraft=off"),
    ];
    let mut cluster = node(&["--otlp-endpoint", &collector.url], &variables).await;
    Acquire::new("a").granted(&cluster.http(0)).await;
    let lines = ["traces are lost: HTTP 401 Unauthorized"];
    cluster.until_logged(0, &lines).await;
    cluster.terminate(0).await;
    assert_eq!(collector.header("authorization").await, "Bearer s3cret");
    assert_eq!(collector.header("x-team").await, "a");
    let log = cluster.log(0);
    assert!(log.contains("a part of OTEL_EXPORTER_OTLP_HEADERS is ignored"));
    assert!(!log.contains("s3cret"));
}

#[tokio::test]
async fn https_needs_a_collector_with_a_trusted_certificate() {
    let (authority, collector) = (Authority::create(), Collector::start().await);
    let url = collector
        .serve_https(&authority.issue("collector", "IP:127.0.0.1"))
        .await;
    let own = authority.issue("node", "IP:127.0.0.1");
    let [ca, certificate, key] =
        [&own.ca, &own.certificate, &own.key].map(|file| file.to_str().unwrap());
    let with = async |variable| {
        let variables = [
            ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", certificate),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", key),
            variable,
        ];
        let cluster = node(&["--otlp-endpoint", &url], &variables).await;
        Acquire::new("a").granted(&cluster.http(0)).await;
        cluster
    };
    // `SSL_CERT_FILE` names the CAs of the machine.
    for variable in ["OTEL_EXPORTER_OTLP_CERTIFICATE", "SSL_CERT_FILE"] {
        let mut cluster = with((variable, ca)).await;
        collector.span("POST /v1/acquire").await;
        cluster.terminate(0).await;
        collector.resources.lock().await.clear();
    }
    let missing = with(("OTEL_EXPORTER_OTLP_CERTIFICATE", "/no/such.crt")).await;
    missing
        .until_logged(0, &["the node sends no traces", "/no/such.crt"])
        .await;

    let other = Authority::create();
    let other_ca = other.ca();
    let variables = [
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", other_ca.to_str().unwrap()),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "3000"),
    ];
    let distrustful = node(&["--otlp-endpoint", &url], &variables).await;
    let http = distrustful
        .http(0)
        .with_header("traceparent", trace_parent("01"));
    until("the certificate is refused", async || {
        http.list("locks").await;
        distrustful
            .log(0)
            .contains("traces are lost: invalid peer certificate")
    })
    .await;
}

#[tokio::test]
async fn tracestate_is_kept_up_to_its_limit() {
    let collector = Collector::start().await;
    let cluster = node(&["--otlp-endpoint", &collector.url], &[]).await;
    let long = "x".repeat(250);
    let http = cluster
        .http(0)
        .with_header("tracestate", "a=1, b=2")
        .with_header("tracestate", format!("c={long},d={long}"));
    acquire(&http, "a", &trace_parent("01")).await.expect(200);
    for name in ["POST /v1/acquire", "propose"] {
        let span = collector.span(name).await;
        assert_eq!(span.text("traceState"), format!("a=1,b=2,c={long}"));
    }
}
