//! Traces of requests, as a collector gets them.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Value, json};
use tests::{Acquire, Cluster, Http, Reply, Scrape, eventually, run_to_end, until};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

/// The id of a trace that the caller began. `PARENT` is the id of the caller's span that sends the request.
const TRACE: &str = "0123456789abcdef0123456789abcdef";
const PARENT: &str = "00f067aa0ba902b7";

fn trace_parent(flags: &str) -> String {
    format!("00-{TRACE}-{PARENT}-{flags}")
}

/// Accepts OTLP over HTTP and keeps what it gets.
struct Collector {
    url: String,
    resources: Arc<Mutex<Vec<Value>>>,
}

impl Collector {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let resources = Arc::<Mutex<Vec<Value>>>::default();
        let received = resources.clone();
        let receive = post(async move |Json(mut body): Json<Value>| {
            let sent = body["resourceSpans"].as_array_mut().unwrap();
            received.lock().await.append(sent);
            Json(json!({}))
        });
        let app = Router::new().route("/v1/traces", receive);
        tokio::spawn(axum::serve(listener, app).into_future());
        Self { url, resources }
    }

    /// All spans, each with the node that sent it.
    async fn spans(&self) -> Vec<Span> {
        let resources = self.resources.lock().await;
        let of_resource = |resource: &Value| {
            let node = attribute(&resource["resource"], "service.instance.id");
            assert_eq!(attribute(&resource["resource"], "service.name"), "palisade");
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

    fn duration(&self) -> Duration {
        self.time("endTimeUnixNano") - self.time("startTimeUnixNano")
    }
}

async fn acquire(http: &Http, lock: &str, trace_parent: &str) -> Reply {
    let http = http.clone().with_header("traceparent", trace_parent);
    let body = json!({"lock": lock, "wait_ms": 300});
    http.post("/v1/acquire", &body).await
}

#[tokio::test]
async fn trace_includes_the_leader() {
    let collector = Collector::start().await;
    let arguments = ["--otlp-endpoint", &collector.url];
    let cluster = Cluster::builder(3).arguments(arguments).start().await;
    let (follower, leader) = (cluster.follower().await, cluster.leader().await);
    let names = [follower, leader].map(|node| format!("n{}", node + 1));
    let http = cluster.http(follower);

    let parent = trace_parent("01");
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
    let age = UNIX_EPOCH.elapsed().unwrap() - request.time("startTimeUnixNano");
    assert!(age < Duration::from_secs(60), "{age:?}");
    assert_eq!(collector.spans().await.len(), 10);

    let refused = acquire(&http, "a", &parent).await;
    refused.expect_problem(409, "wait_timeout");
    let waited = collector.span("wait for lock").await.duration();
    assert!(waited >= Duration::from_millis(250), "{waited:?}");
    let sent = format!("{:?}", collector.spans().await);
    assert!(!sent.contains(granted["lease"].as_str().unwrap()));
}

#[tokio::test]
async fn palisade_lock_passes_on_the_trace_that_its_environment_names() {
    let collector = Collector::start().await;
    let arguments = ["--otlp-endpoint", &collector.url, "--trace-ratio", "0"];
    let cluster = Cluster::builder(1).arguments(arguments).init().await;
    let mut palisade = cluster.palisade("lock a -- sh -c");
    let palisade = palisade.arg("echo $TRACEPARENT");
    let palisade = palisade.env("TRACEPARENT", trace_parent("01"));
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
    let mut cluster = Cluster::builder(1).arguments(arguments).init().await;
    let http = cluster.http(0);
    Acquire::new("none").granted(&http).await;
    for (lock, parent) in [("unsampled", "00"), ("invalid", "1"), ("sampled", "01")] {
        let granted = acquire(&http, lock, &trace_parent(parent)).await;
        granted.expect(200);
    }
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
    let arguments = ["--otlp-endpoint", &url];
    let mut cluster = Cluster::builder(1).arguments(arguments).init().await;
    let http = cluster.http(0);
    let granted = Acquire::new("a").granted(&http).await;
    until("lost spans are counted", async || {
        granted.renew(&http).await.expect(200);
        let scrape = Scrape::of(&http).await;
        scrape.get("palisade_dropped_spans_total", &[]) > Some(0.0)
    })
    .await;
    cluster
        .until_logged(0, &["traces are lost: no answer in 3s"])
        .await;
    granted.renew(&http).await.expect(200);
    let stopping = tokio::time::timeout(Duration::from_secs(8), cluster.terminate(0));
    stopping.await.expect("a node stops without the collector");
}
