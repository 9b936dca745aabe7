//! Tests invalid requests. The error must name what is wrong, the connection must stay usable, and the state must not
//! change. `Cluster` checks that no node panics. `lock-api` tests what each body must look like.

use serde_json::Value;
use tests::raw::{RawConnection, RawReply, get, post, post_json};
use tests::{Acquire, Cluster, Scrape, SendAcquire};

const INVALID: &str = "invalid_request";
const JSON: &str = "content-type: application/json\r\n";
/// The routes that clients use most, all with a body.
const ROUTES: [&str; 6] = [
    "/v1/acquire",
    "/v1/renew",
    "/v1/release",
    "/v1/cancel",
    "/v1/leases",
    "/v1/leases/revoke",
];

/// A cluster whose state invalid requests must not change, and a connection that must survive these requests.
struct Fixture {
    cluster: tests::PooledCluster,
    connection: RawConnection,
    lease: String,
    grants: f64,
    before: [Vec<Value>; 2],
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::pooled().await;
        let held = Acquire::new("held").granted(&cluster.http(0)).await;
        let waiter = Acquire::new("held").wait_ms(600_000);
        waiter.queue_up(&cluster.http(1)).await;
        let connection = RawConnection::open(cluster.http_address(1)).await;
        Self {
            before: cluster.http(0).state().await,
            grants: count_grants(&cluster).await,
            connection: connection.unwrap(),
            cluster,
            lease: held.request.lease().to_owned(),
        }
    }

    /// Sends a request that must be rejected, and then one that must succeed.
    async fn refused(&mut self, request: &[u8], status: u16, code: &str, field: Option<&str>) {
        let shown = String::from_utf8_lossy(&request[..request.len().min(300)]).into_owned();
        let reply = self.call(request, &shown).await;
        let body: Value = serde_json::from_slice(&reply.body)
            .unwrap_or_else(|_| panic!("{reply:?} is no problem, for {shown}"));
        let told = (reply.status, body["code"].as_str(), body["field"].as_str());
        assert_eq!(told, (status, Some(code), field), "{body}, for {shown}");
        assert_eq!(body["status"], status, "{body}");
        assert_eq!(body["outcome"], "not_applied", "{body}, for {shown}");
        assert_eq!(body["retryable"], false, "{body}, for {shown}");
        assert!(!body["detail"].as_str().unwrap().is_empty(), "{body}");
        let reply = self.call(&get("/healthz", ""), &shown).await;
        assert_eq!(reply.status, 200, "after {shown}");
    }

    async fn call(&mut self, request: &[u8], shown: &str) -> RawReply {
        let reply = self
            .connection
            .call(request)
            .await
            .unwrap_or_else(|error| panic!("{error}, for {shown}"));
        assert!(!reply.closes, "the connection ends after {shown}");
        reply
    }

    async fn assert_unchanged(self) {
        for http in self.cluster.each() {
            assert_eq!(http.state().await, self.before, "{}", http.base);
        }
        Acquire::new("next").granted(&self.cluster.http(0)).await;
        let grants = count_grants(&self.cluster).await - self.grants;
        assert_eq!(grants, 1.0, "an invalid request was granted");
    }
}

async fn count_grants(cluster: &Cluster) -> f64 {
    let scrape = Scrape::of(&cluster.http(0)).await;
    scrape.get("palisade_grants_total", &[]).unwrap()
}

/// Route, body, and the field that is wrong. `LEASE` stands for the secret of a lease that holds a lock.
const WRONG_FIELDS: [(&str, &str, &str); 41] = [
    ("acquire", r#"{}"#, "lock"),
    ("acquire", r#"{"lock":""}"#, "lock"),
    ("acquire", r#"{"lock":"new","Lock":"a"}"#, "Lock"),
    ("acquire", r#"{"lock":"new","ttl_ms":1999}"#, "ttl_ms"),
    ("acquire", r#"{"lock":"new","ttl_ms":3600001}"#, "ttl_ms"),
    ("acquire", r#"{"lock":"new","wait_ms":1e400}"#, "wait_ms"),
    ("acquire", r#"{"lock":"new","owner":""}"#, "owner"),
    ("acquire", r#"{"lock":"new","value":7}"#, "value"),
    ("acquire", r#"{"lock":"new","value":"LONG"}"#, "value"),
    ("acquire", r#"{"lock":"new","lease":"short"}"#, "lease"),
    ("acquire", r#"{"lock":"new","request_id":""}"#, "request_id"),
    ("acquire", r#"{"lock":"new","permits":2}"#, "permits"),
    (
        "acquire",
        r#"{"lock":"new","lock_delay_ms":3600001}"#,
        "lock_delay_ms",
    ),
    ("acquire", r#"{"one_of":[]}"#, "one_of"),
    ("acquire", r#"{"one_of":NAMES}"#, "one_of"),
    ("acquire", r#"{"one_of":["a","a"]}"#, "one_of"),
    ("acquire", r#"{"one_of":"a,b"}"#, "one_of"),
    ("acquire", r#"{"one_of":["a"],"lock":"b"}"#, "one_of"),
    ("acquire", r#"{"one_of":["a"],"mode":"shared"}"#, "mode"),
    ("release", r#"{"token":1}"#, "lease"),
    ("release", r#"{"lease":"LEASE"}"#, "token"),
    ("release", r#"{"lease":"LEASE","tokens":[]}"#, "token"),
    ("release", r#"{"lease":"LEASE","tokens":[MANY]}"#, "token"),
    ("release", r#"{"lease":"LEASE","token":1,"x":1}"#, "x"),
    (
        "release",
        r#"{"lease":"LEASE","token":1,"tokens":[1]}"#,
        "token",
    ),
    ("renew", r#"{}"#, "lease"),
    ("renew", r#"{"leases":[]}"#, "lease"),
    ("renew", r#"{"lease":"LEASE","leases":["LEASE"]}"#, "lease"),
    ("renew", r#"{"leases":["LEASE","x"]}"#, "leases[1]"),
    ("renew", r#"{"lease":"LEASE","ttl_ms":5000}"#, "ttl_ms"),
    ("cancel", r#"{"lease":"LEASE"}"#, "request_id"),
    ("cancel", r#"{"request_id":"r"}"#, "lease"),
    ("leases", r#"{"ttl_ms":0}"#, "ttl_ms"),
    ("leases", r#"{"ttl_ms":1999}"#, "ttl_ms"),
    ("leases", r#"{"owner":""}"#, "owner"),
    ("leases", r#"{"metadata":[]}"#, "metadata"),
    ("leases/revoke", r#"{}"#, "lease"),
    ("leases/revoke", r#"{"lease":"short"}"#, "lease"),
    ("leases/revoke", r#"{"lease_id":"x"}"#, "lease_id"),
    ("update", r#"{"lease":"LEASE","token":1}"#, "value"),
    ("locks/end-delay", r#"{}"#, "lock"),
];

#[tokio::test]
async fn fields_are_refused_by_name() {
    let mut tried = Fixture::start().await;
    let (long, many) = ("v".repeat(4097), ["1"; 1025].join(","));
    let names = Value::from(crate::one_of::ids(1025)).to_string();
    for (route, body, field) in WRONG_FIELDS {
        let body = body
            .replace("LEASE", &tried.lease)
            .replace("LONG", &long)
            .replace("MANY", &many)
            .replace("NAMES", &names);
        let request = post_json(&format!("/v1/{route}"), body.as_bytes());
        tried.refused(&request, 400, INVALID, Some(field)).await;
    }
    // A valid request with a fencing token that does not exist.
    let body = format!(r#"{{"lease":"{}","token":{}}}"#, tried.lease, u64::MAX);
    let request = post_json("/v1/release", body.as_bytes());
    tried.refused(&request, 409, "token_stale", None).await;
    tried.assert_unchanged().await;
}

#[tokio::test]
async fn routes_accept_the_largest_valid_numbers() {
    let cluster = Cluster::pooled().await;
    let [one, two, three] = cluster.each();
    let held = Acquire::new("held").granted(&one).await;
    let waiter = Acquire::new("held").with("wait_ms", u64::MAX);
    let waiting = waiter.queue_up(&two).await;
    held.release(&one).await.expect(200);
    waiting.await.unwrap();
    let path = format!("/v1/fence?lock=held&token={}", u64::MAX);
    assert_eq!(three.get(&path).await.expect(404)["verdict"], "unknown");
    Acquire::new(&"é".repeat(256))
        .ttl_ms(3_600_000)
        .with("value", "v".repeat(4096))
        .with("owner", "o".repeat(256))
        .granted(&one)
        .await;
}

#[tokio::test]
async fn routes_refuse_bodies_that_are_no_json() {
    let mut tried = Fixture::start().await;
    for path in ROUTES {
        for body in [&b""[..], b"{\"lock\":", b"[]", b"\xff\xfe\x00"] {
            // The error names a field only if the JSON is complete up to that field.
            let reply = tried.call(&post_json(path, body), path).await;
            let text = String::from_utf8_lossy(&reply.body);
            assert_eq!(reply.status, 400, "{path} {body:?}: {text}");
            assert!(text.contains(INVALID), "{path} {body:?}: {text}");
        }
        for content_type in ["", "content-type: text/plain\r\n"] {
            let request = post(path, content_type, b"{\"lock\":\"new\"}");
            let code = "unsupported_media_type";
            tried.refused(&request, 415, code, None).await;
        }
        let headers = format!("{JSON}content-encoding: gzip\r\n");
        let request = post(path, &headers, b"\x1f\x8b\x08");
        let code = "unsupported_media_type";
        tried.refused(&request, 415, code, None).await;
        // This content type is accepted as JSON, so only the body is wrong.
        let json = "Content-Type: Application/JSON; charset=utf-8\r\n";
        let reply = tried.call(&post(path, json, b"["), path).await;
        assert_eq!(reply.status, 400);
    }
    tried.assert_unchanged().await;
}

/// Builds a POST request that sends `body` in chunks, without a content length.
fn chunked(path: &str, body: &[u8]) -> Vec<u8> {
    let head =
        format!("POST {path} HTTP/1.1\r\nhost: a\r\n{JSON}transfer-encoding: chunked\r\n\r\n");
    let mut request = head.into_bytes();
    for chunk in body.chunks(100_000) {
        request.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
        request.extend_from_slice(chunk);
        request.extend_from_slice(b"\r\n");
    }
    request.extend_from_slice(b"0\r\n\r\n");
    request
}

#[tokio::test]
async fn refused_large_body_leaves_the_connection_usable() {
    let mut tried = Fixture::start().await;
    let path = "/v1/acquire";
    let mut large = b"{\"lock\":\"".to_vec();
    large.resize(10_000_000, b'a');
    let waits = format!("{JSON}expect: 100-continue\r\n");
    for body in [&large[..], &large[..lock_api::MAX_BODY_BYTES + 1]] {
        let chunked = chunked(path, body);
        for request in [post_json(path, body), post(path, &waits, body), chunked] {
            tried.refused(&request, 413, "too_large", None).await;
        }
    }
    // A body at the limit is parsed.
    let exactly = &large[..lock_api::MAX_BODY_BYTES];
    let reply = tried.call(&post_json(path, exactly), path).await;
    assert_eq!(reply.status, 400);
    tried.assert_unchanged().await;
}

#[tokio::test]
async fn queries_are_refused_by_parameter() {
    let mut tried = Fixture::start().await;
    let long = "a".repeat(513);
    for (query, field) in [
        ("locks?name=LONG", "name"),
        ("locks?name=", "name"),
        ("locks?name=%ff", "name"),
        ("locks?name=a%0ab", "name"),
        ("locks?name=a&name=b", "name"),
        ("locks?name=a&prefix=b", "name"),
        ("locks?prefix=%c3%28", "prefix"),
        ("locks?page_size=0", "page_size"),
        ("locks?page_size=1001", "page_size"),
        ("locks?page_size=ten", "page_size"),
        ("locks?cursor=LONG", "cursor"),
        ("locks?consistency=eventual", "consistency"),
        ("locks?nmae=a", "nmae"),
        ("fence?token=1", "lock"),
        ("fence?lock=&token=1", "lock"),
        ("fence?lock=held", "token"),
        ("fence?lock=held&token=-1", "token"),
        ("fence?lock=held&token=1&x=1", "x"),
        ("leases?page_size=0", "page_size"),
        ("leases?cursor=xyz", "cursor"),
        ("leases?owner=me", "owner"),
        ("leases/xyz", "id"),
        ("leases/%ff", "id"),
        ("leases/00000000000000000000000000000000?x=1", "x"),
    ] {
        let path = format!("/v1/{}", query.replace("LONG", &long));
        let request = get(&path, "");
        tried.refused(&request, 400, INVALID, Some(field)).await;
    }
    let nobody = get("/v1/leases/00000000000000000000000000000000", "");
    tried.refused(&nobody, 404, "lease_not_found", None).await;
    tried.assert_unchanged().await;
}

#[tokio::test]
async fn headers_are_refused_by_name() {
    let mut tried = Fixture::start().await;
    let timeouts = ["0", "-1", "60001", "1.5", "", "99999999999999999999", "é"];
    let positions = ["x", "5", ".5", "-1.0", "", "99999999999999999999.0", "é"];
    for (name, values) in [
        (lock_api::TIMEOUT_HEADER, timeouts),
        (lock_api::MIN_POSITION_HEADER, positions),
    ] {
        for value in values {
            let request = get("/v1/locks?name=a", &format!("{name}: {value}\r\n"));
            tried.refused(&request, 400, INVALID, Some(name)).await;
        }
    }
    let headers = format!("{JSON}{}: 0\r\n", lock_api::TIMEOUT_HEADER);
    let request = post("/v1/acquire", &headers, b"{\"lock\":\"new\"}");
    let field = Some(lock_api::TIMEOUT_HEADER);
    tried.refused(&request, 400, INVALID, field).await;
    tried.assert_unchanged().await;
}

#[tokio::test]
async fn unknown_paths_and_methods_are_refused() {
    let mut tried = Fixture::start().await;
    let body = b"{\"lock\":\"new\"}";
    tried
        .refused(&post_json("/", body), 404, "not_found", None)
        .await;
    for path in ["/v1/acquire/", "/v2/acquire", "/v1/locks/held"] {
        for request in [get(path, ""), post_json(path, body)] {
            tried.refused(&request, 404, "not_found", None).await;
        }
    }
    let code = "method_not_allowed";
    for path in ROUTES {
        for method in ["PUT", "DELETE", "BREW"] {
            let request = String::from_utf8(post_json(path, body))
                .unwrap()
                .replacen("POST", method, 1);
            tried.refused(request.as_bytes(), 405, code, None).await;
        }
    }
    for request in [
        get("/v1/acquire", ""),
        post_json("/v1/locks", body),
        post_json("/healthz", body),
    ] {
        tried.refused(&request, 405, code, None).await;
    }
    tried.assert_unchanged().await;
}

#[tokio::test]
async fn malformed_http_affects_only_its_own_connection() {
    let tried = Fixture::start().await;
    let head = format!("POST /v1/acquire HTTP/1.1\r\nhost: a\r\n{JSON}");
    let garbage = [
        "\u{16}\u{3}\u{1}\u{2}\0\u{1}\0".to_owned(),
        "acquire job please\r\n\r\n".to_owned(),
        "GET / HTTP/3.0\r\n\r\n".to_owned(),
        format!("GET /v1/locks?name={} HTTP/1.1\r\n\r\n", "a".repeat(60_000)),
        format!("{head}content-length: -5\r\n\r\n{{}}"),
        format!("{head}content-length: 99999999999999999999\r\n\r\n{{}}"),
        format!("{head}transfer-encoding: chunked\r\n\r\nzz\r\n"),
        format!("{head}content-length: 2\r\ncontent-length: 3\r\n\r\n{{}}"),
        format!("{head}{}\r\n", "x: y\r\n".repeat(2_000)),
    ];
    let connect = async || RawConnection::open(tried.cluster.http_address(0)).await;
    for request in &garbage {
        let mut connection = connect().await.unwrap();
        // The node may answer and close the connection before it has read everything.
        let sent = connection.send(request.as_bytes()).await;
        let reply = connection.receive().await;
        let reply = reply.unwrap_or_else(|error| panic!("{error} after {sent:?}: {request:.60}"));
        assert!((400..500).contains(&reply.status), "{reply:?}");
    }
    // Clients that disconnect in the middle of a request.
    let request = post_json("/v1/acquire", b"{\"lock\":\"new\",\"ttl_ms\":60000}");
    for length in [0, 10, head.len(), request.len() - 1] {
        let mut connection = connect().await.unwrap();
        connection.send(&request[..length]).await.unwrap();
    }
    tried.assert_unchanged().await;
}
