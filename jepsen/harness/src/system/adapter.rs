//! Tests systems other than Palisade through an adapter: a program in any language that reads and writes lines of JSON.
//! The handbook describes the protocol: docs/testing/another-system.md.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use jepsen_checker::transactions::Isolation;
use jepsen_checker::{EventKind, Value};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, json};
use tokio::net::TcpStream;

use super::client_process::ClientProcess;
use super::{AdminRequest, Feature, Kind, Membership, NodeSpec, NodeStatus, System};
use crate::history::{Completion, Invocation, map};

const INFO_LIMIT: Duration = Duration::from_secs(60);
const MAX_QUOTED_CHARS: usize = 300;
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// How long a node may take to say whether it is the leader.
const LEADER_LIMIT: Duration = Duration::from_millis(500);
/// How long a node may take to change the members, transfer the leadership or take a snapshot.
const ADMIN_LIMIT: Duration = Duration::from_secs(5);
/// The harness waits this much longer for an answer, because a client may have to start first.
const ANSWER_GRACE: Duration = Duration::from_secs(20);

/// What `ADAPTER info` prints.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Info {
    version: String,
    features: Vec<Feature>,
    /// Not needed for a cluster that already runs.
    faults: Option<Vec<String>>,
    /// The number of nodes, if the system has a fixed number.
    nodes: Option<usize>,
    /// Whether a node serves clients and peers at the same port: `listen` and `listen_peer` are then equal.
    #[serde(default)]
    one_port: bool,
    /// How many consecutive ports a node has for its peers, starting at `listen_peer`.
    peer_ports: Option<NonZeroU8>,
    /// Whether healthy nodes may refuse all requests.
    #[serde(default)]
    some_nodes_refuse: bool,
    /// The isolation levels that the system offers for transactions.
    #[serde(default)]
    isolation: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Adapter {
    /// A client for each node and each function that no workload uses. So a silent node delays no other node, and a
    /// snapshot does not delay the question whether the node is the leader.
    askers: Mutex<BTreeMap<(String, &'static str), Asker>>,
}

type Asker = Arc<tokio::sync::Mutex<Option<ClientProcess>>>;

pub(super) async fn find(program: &Path, isolation: Option<Isolation>) -> Result<System> {
    let shown = program.display();
    let program = program.canonicalize().map_err(|error| {
        anyhow!(
            "there is no adapter {shown}: {error}; --system takes `palisade` or the path of an \
             adapter, which `palisade-jepsen new` writes"
        )
    })?;
    let output = tokio::process::Command::new(&program)
        .arg("info")
        .stdin(std::process::Stdio::null())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(INFO_LIMIT, output)
        .await
        .map_err(|_| anyhow!("`{shown} info` did not exit within {INFO_LIMIT:?}"))?
        .map_err(|error| {
            anyhow!("{shown} cannot be started: {error}; is it executable (chmod +x)?")
        })?;
    // The adapter's standard error is the best hint at what is wrong.
    let said = String::from_utf8_lossy(&output.stderr);
    let with_output = |problem: String| match said.trim() {
        "" => anyhow!(problem),
        said => anyhow!("{said}\n{problem}"),
    };
    if !output.status.success() {
        let problem = format!("`{shown} info` failed with {}", output.status);
        return Err(with_output(problem));
    }
    let info = parse_info(&output.stdout).map_err(|problem| {
        let whole = String::from_utf8_lossy(&output.stdout);
        let printed: String = whole.trim().chars().take(MAX_QUOTED_CHARS).collect();
        let printed = match &*printed {
            "" => "nothing".to_owned(),
            printed => format!("`{printed}`"),
        };
        with_output(format!(
            "`{shown} info` printed {printed}, and not what the handbook describes: {problem:#}"
        ))
    })?;
    let isolation = choose_isolation(&info.isolation, isolation)?;
    let name = program.file_stem().unwrap_or_default().to_string_lossy();
    let of_nodes = [Feature::Peers, Feature::LibcClocks, Feature::Durable];
    Ok(System {
        name: name.into_owned(),
        version: info.version,
        features: info.features.into_iter().chain(of_nodes).collect(),
        faults: info.faults,
        isolation,
        nodes: info.nodes,
        peer_ports: if info.one_port {
            0
        } else {
            info.peer_ports.map_or(1, |count| count.get().into())
        },
        some_nodes_refuse: info.some_nodes_refuse,
        program,
        kind: Kind::Adapter(Adapter::default()),
    })
}

impl Adapter {
    pub(super) async fn status(&self, system: &System, node: &NodeSpec) -> Option<NodeStatus> {
        let request = Invocation::new("leader", None, Value::Nil);
        let answer = self.ask(system, node, &request, LEADER_LIMIT).await;
        (answer.kind == EventKind::Ok).then_some(NodeStatus {
            leads: answer.value == Value::Bool(true),
            term: None,
        })
    }

    pub(super) async fn send_admin_request(
        &self,
        system: &System,
        node: &NodeSpec,
        request: &AdminRequest,
    ) -> Result<()> {
        let (function, value) = match request {
            AdminRequest::TransferLeadership(to) => {
                let to = to.as_deref().map_or(Value::Nil, Value::text);
                ("transfer-leadership", map([("to", to)]))
            }
            AdminRequest::TakeSnapshot => ("snapshot", Value::Nil),
            AdminRequest::AnnounceMember(name, peer) => {
                let peer = ("peer", Value::text(&peer.to_string()));
                ("add-member", map([("name", Value::text(name)), peer]))
            }
            AdminRequest::RemoveMember(name) => {
                ("remove-member", map([("name", Value::text(name))]))
            }
        };
        let request = Invocation::new(function, None, value);
        match self.ask(system, node, &request, ADMIN_LIMIT).await.error {
            None => Ok(()),
            Some(error) => {
                let error = error.field("code").unwrap_or(&error).to_plain_text();
                Err(anyhow!("`{function}` at {}: {error}", node.name))
            }
        }
    }

    /// Sends a request that is not recorded in the history.
    async fn ask(
        &self,
        system: &System,
        node: &NodeSpec,
        request: &Invocation,
        limit: Duration,
    ) -> Completion {
        let name = (node.name.clone(), request.function);
        let asker = self.askers.lock().entry(name).or_default().clone();
        let asking = async {
            let mut idle = asker.lock().await;
            // If this future is dropped, so is the process. Otherwise its answer would be taken for the next one.
            let mut process = match idle.take().filter(|it| it.handle().failure().is_none()) {
                Some(process) => process,
                None => {
                    let log = node.data.with_file_name("client.log");
                    let mut process = ClientProcess::new(system, &[node.addresses.client], log);
                    process.spawn()?;
                    process
                }
            };
            let answer = process.call(0, request, limit).await;
            *idle = Some(process);
            Ok::<_, std::io::Error>(answer)
        };
        match tokio::time::timeout(limit + ANSWER_GRACE, asking).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => Completion::unknown(&format!("the client does not start: {error}")),
            Err(_) => Completion::unknown("the adapter does not respond"),
        }
    }
}

pub(super) fn add_args(
    command: &mut Command,
    node: &NodeSpec,
    membership: &Membership,
    joins: &[NodeSpec],
) {
    let peers: Map<_, _> = match membership {
        Membership::Bootstrap(peers) => (1..)
            .zip(peers)
            .map(|(number, peer)| (format!("n{number}"), json!(peer)))
            .collect(),
        Membership::Join(_) => joins
            .iter()
            .chain([node])
            .map(|member| (member.name.clone(), json!(member.addresses.advertised_peer)))
            .collect(),
    };
    let mut node = json!({
        "name": node.name,
        "listen": node.addresses.client,
        "listen_peer": node.addresses.peer,
        "peers": peers,
        "data": node.data,
    });
    // Adapters without the feature `membership` may refuse fields that they do not know.
    if matches!(membership, Membership::Join(_)) {
        node["join"] = json!(true);
    }
    command.arg("node").arg(node.to_string());
}

pub(super) async fn is_ready(node: &NodeSpec) -> bool {
    let connecting = TcpStream::connect(node.addresses.client);
    let connected = tokio::time::timeout(CONNECT_LIMIT, connecting).await;
    matches!(connected, Ok(Ok(_)))
}

fn parse_info(printed: &[u8]) -> Result<Info> {
    let info: Info = serde_json::from_slice(printed)?;
    let can_offer = |feature: &&Feature| feature.is_open_to_adapters();
    if let Some(other) = info.features.iter().find(|feature| !can_offer(feature)) {
        let offers: Vec<&Feature> = Feature::ALL.iter().filter(can_offer).collect();
        let (other, offers) = (json!(other), json!(offers));
        bail!("adapters cannot offer {other}; choose from {offers}");
    }
    if info.features.contains(&Feature::Transfer) && !info.features.contains(&Feature::Leader) {
        bail!("the feature `transfer` needs the feature `leader`");
    }
    let of_locks = [
        Feature::AutoRenew,
        Feature::Check,
        Feature::Shared,
        Feature::Permits,
    ];
    if let Some(feature) = of_locks.iter().find(|it| info.features.contains(it))
        && !info.features.contains(&Feature::Lock)
    {
        bail!("the feature {} needs the feature `lock`", feature.quoted());
    }
    Ok(info)
}

/// Returns the wanted isolation level, or by default the strongest offered level.
fn choose_isolation(offered: &[String], wanted: Option<Isolation>) -> Result<Option<Isolation>> {
    let known = offered
        .iter()
        .map(|name| name.parse())
        .collect::<Result<Vec<Isolation>, _>>()?;
    match wanted {
        Some(wanted) if !known.contains(&wanted) => Err(anyhow!(
            "the adapter does not offer the isolation {wanted}, but {offered:?}"
        )),
        Some(wanted) => Ok(Some(wanted)),
        None => Ok(known.into_iter().max()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_info_names_the_known_features() {
        let info = |features: &str| {
            let text = format!(r#"{{"version":"1","features":["{features}"],"faults":["kill"]}}"#);
            parse_info(text.as_bytes())
        };
        let known = info("cas-register").unwrap();
        assert_eq!(known.features, [Feature::CasRegister]);
        assert!(info(r#"shared","lock"#).is_ok());
        assert!(info("membership").is_ok() && info("snapshots").is_ok());
        for (feature, words) in [
            ("chess", "chess"),
            ("events", "cas-register"),
            ("shared", "`lock`"),
            ("transfer", "`leader`"),
        ] {
            assert!(info(feature).unwrap_err().to_string().contains(words));
        }
    }

    #[test]
    fn choose_isolation_prefers_the_strongest() {
        let offered = ["serializable".to_owned(), "read-committed".to_owned()];
        let chosen = |wanted| choose_isolation(&offered, wanted);
        assert_eq!(chosen(None).unwrap(), Some(Isolation::Serializable));
        let weaker = Some(Isolation::ReadCommitted);
        assert_eq!(chosen(weaker).unwrap(), weaker);
        assert!(chosen(Some(Isolation::StrictSerializable)).is_err());
        assert_eq!(choose_isolation(&[], None).unwrap(), None);
        assert!(choose_isolation(&["none".to_owned()], None).is_err());
    }
}
