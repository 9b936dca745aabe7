//! Starts Palisade's nodes, and talks to them over the HTTP API (docs/reference). This module shares no code with
//! Palisade's server or client, so that it cannot repeat their mistakes.

pub(crate) mod applied_log;
mod http;
mod operator;
mod patience;
mod remote;

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use futures::StreamExt;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::http::response::Parts;
use itertools::Itertools;
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::{
    AdminRequest, Feature, Kind, LockEvent, Membership, NodeSpec, NodeStatus, System, WatchEnd,
    Watched,
};
use http::{Http, NoAnswer};
pub(crate) use operator::restore;
pub(crate) use patience::Patience;

const TIMEOUT_HEADER: &str = "palisade-timeout-ms";
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Long enough for a membership change, which is the slowest admin request.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The client waits this much longer than the timeout that it sends, so that the node's own timeout answer can arrive.
const ANSWER_GRACE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct Palisade {
    http: Http,
    /// The path of the nodes' `--auth-file`.
    auth_file: Option<PathBuf>,
}

/// Uses `binary`, or finds `palisaded` in `PALISADE_BIN_DIR`. Without both, searches this program's folder and its parent.
pub(crate) fn find(binary: Option<PathBuf>) -> Result<System> {
    let own = std::env::current_exe()?;
    let folders: Vec<PathBuf> = match std::env::var_os("PALISADE_BIN_DIR") {
        Some(folder) => vec![folder.into()],
        None => own.ancestors().skip(1).take(2).map(PathBuf::from).collect(),
    };
    let mut programs = folders.iter().map(|folder| folder.join("palisaded"));
    let found = binary.or_else(|| programs.find(|program| program.is_file()));
    let program = found.with_context(|| {
        let mut folders = folders.iter().map(|folder| folder.display());
        format!(
            "palisaded was not found in {}; build it (cargo build --release -p lock-service) or name \
             it with --binary",
            folders.join(" or ")
        )
    })?;
    let program = std::path::absolute(program)?;
    let version = version(&program)?;
    let has_one_of = !version.contains(" 0.1.0");
    let has_once = has_one_of && !version.contains(" 0.2.0");
    let has = |feature| match feature {
        Feature::OneOf => has_one_of,
        Feature::Once => has_once,
        _ => true,
    };
    Ok(Palisade::new(None).into_system(version, program, has))
}

/// Returns the first line that `program --version` prints.
fn version(program: &Path) -> Result<String> {
    let shown = program.display();
    let mut command = Command::new(program);
    crate::children::bind_to_this_thread(&mut command);
    let output = command
        .arg("--version")
        .output()
        .with_context(|| format!("{shown} cannot be started"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    match text.lines().next() {
        Some(line) if output.status.success() => Ok(line.trim().to_owned()),
        _ => Err(anyhow!("{shown} --version failed with {}", output.status)),
    }
}

impl Palisade {
    /// With `access`, the nodes are started with that `--auth-file`, and all requests carry that access token.
    pub(crate) fn new(access: Option<(PathBuf, String)>) -> Self {
        let (auth_file, token) = access.unzip();
        Palisade {
            http: Http::new(token),
            auth_file,
        }
    }

    /// `has` chooses among the features of the newest version.
    pub(super) fn into_system(
        self,
        version: String,
        program: PathBuf,
        has: impl Fn(Feature) -> bool,
    ) -> System {
        let mut features = Feature::ALL.to_vec();
        features.retain(|it| *it >= Feature::Lock && *it != Feature::Setup && has(*it));
        System {
            name: super::PALISADE.to_owned(),
            version,
            program,
            features,
            faults: None,
            isolation: None,
            nodes: None,
            peer_ports: 1,
            some_nodes_refuse: false,
            kind: Kind::Palisade(self),
        }
    }

    async fn get_ok(&self, node: &NodeSpec, path: &str) -> Option<Json> {
        let (status, body) = self.get(node, path).await?;
        (status == StatusCode::OK).then_some(body)
    }

    /// Sends a GET request. Returns `None` if the node does not answer in time.
    pub(crate) async fn get(&self, node: &NodeSpec, path: &str) -> Option<(StatusCode, Json)> {
        let address = node.addresses.client;
        let asked = self.http.call(address, path, None, None, STATUS_TIMEOUT);
        let (head, body) = asked.await.ok()?;
        Some((head.status, body))
    }

    /// Sends a POST request once. Returns the body of a successful answer.
    pub(crate) async fn post(&self, node: &NodeSpec, path: &str, body: &Json) -> Result<Json> {
        let (address, limit) = (node.addresses.client, Duration::from_secs(10));
        let sent = self.http.call(address, path, None, Some(body), limit);
        expect_success(path, sent.await)
    }

    /// Lists the leases that have not ended. Returns `None` if the node does not return them in time.
    pub(crate) async fn leases(&self, node: &NodeSpec) -> Option<Vec<Json>> {
        let body = self.get_ok(node, "/v1/leases").await?;
        body["leases"].as_array().cloned()
    }

    async fn member_id(&self, node: &NodeSpec, name: &str) -> Result<String> {
        let answer = self.get(node, "/v1/cluster").await;
        let (_, cluster) = answer.with_context(|| format!("{} is unreachable", node.name))?;
        find_member(&cluster, "name", &json!(name))
            .and_then(|member| member["node_id"].as_str().map(String::from))
            .with_context(|| format!("{name} is not a member"))
    }

    pub(super) fn add_args(&self, command: &mut Command, node: &NodeSpec, membership: &Membership) {
        let advertised = node.addresses.advertised_peer.to_string();
        command
            .arg("serve")
            .args(["--name", &node.name, "--check-invariants"])
            .arg("--data-dir")
            .arg(&node.data)
            .args(["--listen-http", &node.addresses.client.to_string()])
            .args(["--listen-peer", &node.addresses.peer.to_string()])
            .args(["--advertise-peer", &advertised])
            // With these low limits, a run of a few minutes has snapshots, log purges and snapshot transfers.
            .args(["--snapshot-after-entries", "2000", "--keep-entries", "500"])
            .args(["--free-space-floor", "0"])
            // Peers have no TLS, and must be able to join a cluster that has access tokens.
            .arg("--insecure")
            .arg("--record-applied")
            .arg(&node.applied)
            .env("PALISADE_LOG", "info,openraft=error");
        if let Some(file) = &self.auth_file {
            command.arg("--auth-file").arg(file);
        }
        let (option, peers) = match membership {
            Membership::Bootstrap(peers) => ("--initial-peers", peers),
            Membership::Join(peers) => ("--join", peers),
        };
        command.arg(option).arg(peers.iter().join(","));
    }

    pub(super) async fn is_ready(&self, node: &NodeSpec) -> bool {
        self.get_ok(node, "/readyz").await.is_some()
    }

    pub(super) async fn status(&self, node: &NodeSpec) -> Option<NodeStatus> {
        let cluster = self.get_ok(node, "/v1/cluster").await?;
        let own = find_member(&cluster, "node_id", &cluster["answered_by"]);
        Some(NodeStatus {
            leads: own.is_some_and(|own| own["role"] == "leader"),
            term: cluster["term"].as_u64(),
        })
    }

    pub(super) async fn send_admin_request(
        &self,
        node: &NodeSpec,
        request: &AdminRequest,
    ) -> Result<()> {
        let (path, body) = match request {
            AdminRequest::TransferLeadership(None) => ("transfer", json!({})),
            AdminRequest::TransferLeadership(Some(to)) => {
                let to = self.member_id(node, to).await?;
                ("transfer", json!({"to_node_id": to}))
            }
            AdminRequest::TakeSnapshot => ("snapshot", json!({})),
            // Palisade's nodes announce themselves.
            AdminRequest::AnnounceMember(..) => return Ok(()),
            AdminRequest::RemoveMember(name) => {
                let member = self.member_id(node, name).await?;
                ("remove", json!({"node_id": member}))
            }
        };
        let (address, path) = (node.addresses.client, format!("/v1/cluster/{path}"));
        let timeout_ms = (ADMIN_TIMEOUT - ANSWER_GRACE).as_millis().to_string();
        let header = Some((TIMEOUT_HEADER, timeout_ms.as_str()));
        let http = &self.http;
        let sent = http.call(address, &path, header, Some(&body), ADMIN_TIMEOUT);
        let (head, problem) = sent.await.map_err(|error| anyhow!(error.reason))?;
        if head.status == StatusCode::OK {
            return Ok(());
        }
        let text = |name: &str| problem[name].as_str().unwrap_or_default().to_owned();
        Err(anyhow!("{}: {}", text("code"), text("detail")))
    }
}

fn find_member<'c>(cluster: &'c Json, field: &str, value: &Json) -> Option<&'c Json> {
    let members = cluster["members"].as_array()?;
    members.iter().find(|member| member[field] == *value)
}

fn expect_success(path: &str, response: Result<(Parts, Json), NoAnswer>) -> Result<Json> {
    match response {
        Ok((head, answer)) if head.status == StatusCode::OK => Ok(answer),
        Ok((_, problem)) => Err(anyhow!("{path} failed: {problem}")),
        Err(error) => Err(anyhow!("{path} got no response: {}", error.reason)),
    }
}

/// A request from the harness to a client process: one line of JSON that asks for one attempt at one node.
#[derive(Deserialize)]
pub(crate) struct Line {
    /// The function: `acquire`, `release`, `watch`, …
    f: String,
    key: Option<String>,
    value: Json,
    /// An address, or the URL of a cluster that already runs.
    node: String,
    /// Includes the time that an acquire may wait.
    timeout_ms: u64,
    secret: Option<String>,
    request_id: Option<String>,
    access_token: Option<String>,
    /// A [`Patience`], as JSON.
    patience: Option<String>,
}

/// These methods run in the client processes (see `client_process`).
impl Palisade {
    /// Sends the request to its node, and returns the JSON that the client process writes back to the harness.
    pub(crate) async fn handle_line(&self, line: &Line) -> Json {
        let limit = Duration::from_millis(line.timeout_ms);
        if let Some(secret) = &line.access_token {
            self.http.use_access_token(secret);
        }
        if line.f == "watch" {
            let cursor = line.value["after"].as_str();
            return json!(self.watch(&line.node, cursor, limit).await);
        }
        let (path, body) = route(line);
        let patience = match line.patience.as_deref().map(serde_json::from_str) {
            None => Patience::Full,
            Some(Ok(patience)) => patience,
            Some(Err(error)) => {
                return json!({"type": "info", "error": format!("`patience`: {error}")});
            }
        };
        let (http, node) = (self.http.clone(), line.node.clone());
        let limit = patience.node_timeout(limit);
        let sent = async move {
            let timeout_ms = limit.as_millis().to_string();
            let header = Some((TIMEOUT_HEADER, timeout_ms.as_str()));
            http.call(node, &path, header, body.as_ref(), limit + ANSWER_GRACE)
                .await
        };
        let (head, body) = match patience.wait_for(sent).await {
            Ok(answer) => answer,
            Err(error) if error.not_sent => {
                return json!({"type": "fail", "error": "connection_refused"});
            }
            Err(error) => return json!({"type": "info", "error": error.reason}),
        };
        let mut answer = outcome_of_response(&line.f, head.status, &body);
        let header = head
            .headers
            .get("palisade-position")
            .and_then(|header| header.to_str().ok());
        answer["position"] = json!(body["position"].as_str().or(header));
        if line.secret.is_none() && body["lease"].is_string() {
            answer["ids"] = json!({"lease": body["lease"], "lease_id": body["lease_id"], "request_id": body["request_id"]});
        }
        answer
    }

    /// Receives the events of all locks from one node for `duration`. Starts after `cursor`, or else with new events.
    async fn watch(&self, node: &str, cursor: Option<&str>, duration: Duration) -> Watched {
        let mut watched = Watched::nothing(WatchEnd::TimeUp);
        let receiving = self.receive_events(node, cursor, &mut watched);
        if let Ok(Err(end)) = tokio::time::timeout(duration, receiving).await {
            watched.end = end;
        }
        watched
    }

    async fn receive_events(
        &self,
        node: &str,
        cursor: Option<&str>,
        into: &mut Watched,
    ) -> Result<Infallible, WatchEnd> {
        let cursor = cursor.map(|cursor| ("last-event-id", cursor));
        let opened = self.http.send(node, "/v1/events?prefix=", cursor, None);
        let response = opened.await?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::GONE => return Err(WatchEnd::CursorGone),
            other => return Err(WatchEnd::Failed(format!("status {other}"))),
        }
        let mut body = response.into_data_stream();
        let mut received = Vec::new();
        loop {
            let closed = || WatchEnd::Failed("the stream closed".to_owned());
            let piece = body.next().await.ok_or_else(closed)?;
            let piece = piece.map_err(|error| NoAnswer::new(false, &error))?;
            received.extend_from_slice(&piece);
            while let Some(event) = take_event(&mut received) {
                read_event(event, into)?;
            }
        }
    }
}

impl From<NoAnswer> for WatchEnd {
    fn from(error: NoAnswer) -> Self {
        WatchEnd::Failed(error.reason)
    }
}

/// Removes the first server-sent event from `received`, and returns its kind, id and data. Returns `None` if the event
/// is not complete yet. Palisade never splits a field over several lines.
fn take_event(received: &mut Vec<u8>) -> Option<[String; 3]> {
    let end = received.windows(2).position(|two| two == b"\n\n")?;
    let event: Vec<u8> = received.drain(..end + 2).collect();
    let event = String::from_utf8_lossy(&event);
    Some(["event: ", "id: ", "data: "].map(|name| {
        let value = event.lines().find_map(|line| line.strip_prefix(name));
        value.unwrap_or_default().to_owned()
    }))
}

/// Adds a lock event to `into`. A heartbeat only moves the cursor. A `problem` event ends the stream with an error.
fn read_event([kind, id, data]: [String; 3], into: &mut Watched) -> Result<(), WatchEnd> {
    if kind == "heartbeat" {
        into.cursor = Some(id);
        return Ok(());
    }
    let unexpected = || WatchEnd::Failed(format!("unexpected event {kind:?}: {data}"));
    let data: Json = serde_json::from_str(&data).map_err(|_| unexpected())?;
    if kind == "problem" {
        return Err(match data["code"].as_str() {
            Some("position_gone") => WatchEnd::CursorGone,
            code => WatchEnd::Failed(code.unwrap_or("problem").to_owned()),
        });
    }
    let text = |name: &str| data[name].as_str().map(String::from);
    let position = text("position").and_then(|text| text.parse().ok());
    let (Some(position), Some(lock)) = (position, text("lock")) else {
        return Err(unexpected());
    };
    let event = LockEvent {
        position,
        kind,
        lock,
        token: data["token"].as_u64(),
        lease: text("lease_id"),
        request: text("request_id"),
    };
    into.events.push((event, id.clone()));
    into.cursor = Some(id);
    Ok(())
}

/// Returns the HTTP path and the body for a request. A read has no body.
fn route(line: &Line) -> (String, Option<Json>) {
    let mut body = line.value.clone();
    let path = match &*line.f {
        "read" => {
            let mut query = form_urlencoded::Serializer::new("/v1/locks?".to_owned());
            query.append_pair("name", line.key.as_deref().unwrap_or_default());
            return (query.finish(), None);
        }
        "fence" => {
            let mut query = form_urlencoded::Serializer::new(String::new());
            query.append_pair("lock", line.key.as_deref().unwrap_or_default());
            query.append_pair("token", &body["token"].to_string());
            return (format!("/v1/fence?{}", query.finish()), None);
        }
        "acquire" => {
            body["request_id"] = json!(line.request_id);
            if let Some(lock) = &line.key {
                body["lock"] = json!(lock);
            }
            if body["one_of"] == true {
                let locks = body.as_object_mut().and_then(|body| body.remove("locks"));
                let locks = locks.iter().filter_map(Json::as_array).flatten();
                body["one_of"] = locks.map(|lock| lock["name"].clone()).collect();
            }
            if body["once"].is_string() {
                "start"
            } else {
                "acquire"
            }
        }
        "release" if body["result"].is_string() => {
            body["lock"] = json!(line.key);
            "finish"
        }
        "release" => {
            let tokens = match body["locks"].as_array() {
                Some(locks) => locks.iter().map(|lock| lock["token"].clone()).collect(),
                None => vec![body["token"].clone()],
            };
            body = json!({"tokens": tokens});
            "release"
        }
        "revoke" => "leases/revoke",
        function => function,
    };
    body["lease"] = json!(line.secret);
    (format!("/v1/{path}"), Some(body))
}

/// Converts an HTTP response to `ok`, `fail` (no effect) or `info` (unknown outcome). Unexpected responses are `info`.
fn outcome_of_response(function: &str, status: StatusCode, body: &Json) -> Json {
    if function == "acquire" && body["granted"] == false {
        return json!({"type": "ok", "value": {"granted": false}});
    }
    if function == "fence" && body["verdict"].is_string() {
        return json!({"type": "ok", "value": body["verdict"]});
    }
    if !status.is_success() {
        let code = body["code"].as_str().unwrap_or("no_code");
        if body["outcome"] != "not_applied" {
            return json!({"type": "info", "error": format!("{} {code}", status.as_u16())});
        }
        let mut error = json!({"code": code});
        if body["reason"].is_string() {
            error["reason"] = body["reason"].clone();
        }
        return json!({"type": "fail", "error": error});
    }
    match history_value(function, body) {
        Some(value) => json!({"type": "ok", "value": value}),
        None => {
            let why = format!("{} with the body {body}", status.as_u16());
            json!({"type": "info", "error": why})
        }
    }
}

/// Extracts the fields that the history records from a successful response. Returns `None` if a field is missing.
fn history_value(function: &str, body: &Json) -> Option<Json> {
    Some(match function {
        "acquire" => {
            let ttl_ms = body["ttl_ms"].as_u64()?;
            let Some(granted) = body["locks"].as_array() else {
                return Some(json!({"token": body["token"].as_u64()?, "ttl_ms": ttl_ms}));
            };
            let queued = body["queued_position"].as_str()?;
            let locks = granted.iter().map(|lock| {
                let name = lock["lock"].as_str().or(lock["name"].as_str())?;
                Some(json!({"name": name, "token": lock["token"].as_u64()?}))
            });
            json!({"locks": locks.collect::<Option<Vec<_>>>()?, "ttl_ms": ttl_ms, "queued_position": queued})
        }
        "renew" => json!({"ttl_ms": body["ttl_ms"].as_u64()?}),
        "release" if body["result"].is_string() => json!({"result": body["result"]}),
        "release" => json!({"was_held": body["was_held"].as_bool()?}),
        "cancel" => json!({"was_held": body["result"].as_str()? == "released"}),
        "read" => {
            let holders = body["holders"].as_array()?.iter().map(|holder| {
                let lease = holder["lease_id"].as_str()?;
                Some(json!({"lease": lease, "token": holder["token"], "value": holder["value"]}))
            });
            json!(holders.collect::<Option<Vec<_>>>()?)
        }
        // An answer with a verdict does not get here.
        "fence" => return None,
        _ => Json::Null,
    })
}

#[cfg(test)]
mod tests {
    use jepsen_checker::lock_operation::Mode;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::super::{Lease, LockRequest, request_line};
    use super::*;

    #[test]
    fn route_follows_the_http_api() {
        let lease = Lease::random(&mut StdRng::seed_from_u64(1));
        let sent = |mut request: crate::history::Invocation| {
            request.options = vec![("secret", "s".into()), ("request_id", "r".into())];
            let line = request_line(&request, "127.0.0.1:1", ANSWER_GRACE);
            route(&serde_json::from_slice(&line).unwrap()).1.unwrap()
        };
        let one = [LockRequest::exclusive("a")];
        let acquire = json!({"lock": "a", "lease": "s", "request_id": "r"});
        assert_eq!(sent(lease.acquire(&one, "r", Vec::new())), acquire);
        let lock = |lock: &str, mode| LockRequest {
            lock: lock.to_owned(),
            mode,
        };
        let (permits, limit) = (1, Some(3));
        let two = [
            lock("a", Mode::Shared),
            lock("b", Mode::Permits { permits, limit }),
        ];
        let locks = json!([{"name": "a", "mode": "shared"}, {"name": "b", "mode": "permits", "permits": 1, "limit": 3}]);
        assert_eq!(sent(lease.acquire(&two, "r", Vec::new()))["locks"], locks);
        let held = [("a".to_owned(), Some(7)), ("b".to_owned(), Some(8))];
        for (held, tokens) in [(&held[..1], json!([7])), (&held, json!([7, 8]))] {
            let release = json!({"lease": "s", "tokens": tokens});
            assert_eq!(sent(lease.release(held)), release);
        }
    }

    #[test]
    fn watch_continues_after_the_last_event() {
        let event = |event: &str, id: &str, data: Json| {
            let mut received = format!("event: {event}\nid: {id}\ndata: {data}\n").into_bytes();
            assert!(take_event(&mut received).is_none(), "it is not complete");
            received.extend_from_slice(b"\nevent: next");
            let event = take_event(&mut received).unwrap();
            assert_eq!(received, b"event: next");
            event
        };
        let mut watched = Watched::nothing(WatchEnd::TimeUp);
        let granted = json!({"type": "granted", "position": "7.1", "lock": "a", "lease_id": "aa", "token": 3});
        read_event(event("granted", "7.1@c", granted), &mut watched).unwrap();
        read_event(event("heartbeat", "9.0@c", json!({})), &mut watched).unwrap();
        assert_eq!(watched.cursor.as_deref(), Some("9.0@c"));
        assert_eq!(watched.events[0].0.token, Some(3));
        let gone = event("problem", "", json!({"code": "position_gone"}));
        assert_eq!(read_event(gone, &mut watched), Err(WatchEnd::CursorGone));
        let odd = event("granted", "8.0@c", json!({"position": "8", "lock": "a"}));
        let end = read_event(odd, &mut watched).unwrap_err();
        assert!(matches!(end, WatchEnd::Failed(_)));
    }

    #[test]
    fn outcome_is_failed_only_if_not_applied() {
        let answer = |status: u16, body: &Json| {
            outcome_of_response("acquire", StatusCode::from_u16(status).unwrap(), body)
        };
        let held = json!({"code": "lock_held", "outcome": "not_applied", "reason": "queued"});
        let failed = json!({"type": "fail", "error": {"code": "lock_held", "reason": "queued"}});
        assert_eq!(answer(409, &held), failed);
        for (status, body) in [
            (
                504,
                json!({"code": "deadline_exceeded", "outcome": "unknown"}),
            ),
            (500, json!({"code": "lock_held"})),
            (502, Json::Null),
            (200, json!({"granted": true, "ttl_ms": 2000})),
        ] {
            assert_eq!(answer(status, &body)["type"], "info", "{body}");
        }
        let granted = json!({"granted": true, "token": 7, "ttl_ms": 2000});
        let succeeded = json!({"type": "ok", "value": {"token": 7, "ttl_ms": 2000}});
        assert_eq!(answer(200, &granted), succeeded);
        let waiting = json!({"code": "still_waiting", "outcome": "unknown", "granted": false});
        let not_granted = json!({"type": "ok", "value": {"granted": false}});
        assert_eq!(answer(409, &waiting), not_granted);
    }
}
