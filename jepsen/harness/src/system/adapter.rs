//! Tests systems other than Palisade through an adapter: a program in any language that reads and writes lines of JSON.
//! The handbook describes the protocol: docs/testing/another-system.md.

use std::collections::BTreeMap;
use std::num::NonZeroU8;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use jepsen_checker::transactions::Isolation;
use jepsen_checker::{EventKind, Value};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Map, json};
use tokio::net::TcpStream;

use super::client_process::ClientProcess;
use super::{Feature, Kind, Membership, NodeSpec, NodeStatus, System};
use crate::history::Invocation;

const INFO_LIMIT: Duration = Duration::from_secs(60);
const MAX_QUOTED_CHARS: usize = 300;
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// How long a node may take to say whether it is the leader.
const LEADER_LIMIT: Duration = Duration::from_millis(500);
/// What `ADAPTER info` prints.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Info {
    version: String,
    features: Vec<Feature>,
    faults: Vec<String>,
    /// The number of nodes, if the system has a fixed number.
    nodes: Option<usize>,
    /// Whether a node serves clients and peers at the same port: `listen` and `listen_peer` are then equal.
    #[serde(default)]
    one_port: bool,
    /// How many consecutive ports a node has for its peers, starting at `listen_peer`.
    peer_ports: Option<NonZeroU8>,
    /// The isolation levels that the system offers for transactions.
    #[serde(default)]
    isolation: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Adapter {
    /// For each node, the client that asks whether the node is the leader. So a silent node delays no other node.
    askers: Mutex<BTreeMap<String, Asker>>,
}

type Asker = Arc<tokio::sync::Mutex<Option<ClientProcess>>>;

pub(super) async fn find(program: &Path, isolation: Option<Isolation>) -> Result<System, String> {
    let shown = program.display();
    let program = program.canonicalize().map_err(|error| {
        format!(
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
        .map_err(|_| format!("`{shown} info` did not end within {INFO_LIMIT:?}"))?
        .map_err(|error| {
            format!("{shown} cannot be started: {error}; is it executable (chmod +x)?")
        })?;
    // The adapter's standard error is the best hint at what is wrong.
    let said = String::from_utf8_lossy(&output.stderr);
    let with_output = |problem: String| match said.trim() {
        "" => problem,
        said => format!("{said}\n{problem}"),
    };
    if !output.status.success() {
        let problem = format!("`{shown} info` failed with {}", output.status);
        return Err(with_output(problem));
    }
    let info = parse_info(&output.stdout).map_err(|problem| {
        let printed = String::from_utf8_lossy(&output.stdout);
        let printed: String = printed.trim().chars().take(MAX_QUOTED_CHARS).collect();
        let printed = match &*printed {
            "" => "nothing".to_owned(),
            printed => format!("`{printed}`"),
        };
        with_output(format!(
            "`{shown} info` printed {printed}, and not what the handbook describes: {problem}"
        ))
    })?;
    let isolation = choose_isolation(&info.isolation, isolation)?;
    let name = program.file_stem().unwrap_or_default().to_string_lossy();
    let of_nodes = [Feature::Peers, Feature::LibcClocks, Feature::Durable];
    Ok(System {
        name: name.into_owned(),
        version: info.version,
        features: info.features.into_iter().chain(of_nodes).collect(),
        faults: Some(info.faults),
        isolation,
        nodes: info.nodes,
        peer_ports: if info.one_port {
            0
        } else {
            info.peer_ports.map_or(1, |count| count.get().into())
        },
        program,
        kind: Kind::Adapter(Adapter::default()),
    })
}

impl Adapter {
    pub(super) async fn status(&self, system: &System, node: &NodeSpec) -> Option<NodeStatus> {
        let name = node.name.clone();
        let asker = self.askers.lock().entry(name).or_default().clone();
        let mut asker = asker.lock().await;
        let is_lost = |asker: &ClientProcess| asker.handle().failure().is_some();
        if asker.as_ref().is_none_or(is_lost) {
            let started = ClientProcess::start(system, vec![node.addresses.client]).await;
            *asker = started.ok();
        }
        let request = Invocation::new("leader", None, Value::Nil);
        let answer = asker.as_mut()?.call(0, &request, LEADER_LIMIT).await;
        (answer.kind == EventKind::Ok).then_some(NodeStatus {
            leads: answer.value == Value::Bool(true),
            term: None,
        })
    }
}

pub(super) fn add_args(command: &mut Command, node: &NodeSpec, membership: &Membership) {
    let (Membership::Bootstrap(peers) | Membership::Join(peers)) = membership;
    let peers = (1..).zip(peers);
    let peers = peers.map(|(number, peer)| (format!("n{number}"), json!(peer)));
    let node = json!({
        "name": node.name,
        "listen": node.addresses.client,
        "listen_peer": node.addresses.peer,
        "peers": peers.collect::<Map<_, _>>(),
        "data": node.data,
    });
    command.arg("node").arg(node.to_string());
}

pub(super) async fn is_ready(node: &NodeSpec) -> bool {
    let connecting = TcpStream::connect(node.addresses.client);
    let connected = tokio::time::timeout(CONNECT_LIMIT, connecting).await;
    matches!(connected, Ok(Ok(_)))
}

fn parse_info(printed: &[u8]) -> Result<Info, String> {
    let info: Info = serde_json::from_slice(printed).map_err(|error| error.to_string())?;
    let can_offer = |feature: &&Feature| **feature <= Feature::Leader;
    if let Some(other) = info.features.iter().find(|feature| !can_offer(feature)) {
        let offers: Vec<&Feature> = Feature::ALL.iter().filter(can_offer).collect();
        let (other, offers) = (json!(other), json!(offers));
        return Err(format!(
            "adapters cannot offer {other}; choose from {offers}"
        ));
    }
    Ok(info)
}

/// Returns the wanted isolation level, or by default the strongest offered level.
fn choose_isolation(
    offered: &[String],
    wanted: Option<Isolation>,
) -> Result<Option<Isolation>, String> {
    let known: Result<Vec<Isolation>, String> = offered.iter().map(|name| name.parse()).collect();
    let known = known?;
    match wanted {
        Some(wanted) if !known.contains(&wanted) => Err(format!(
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
        assert!(info("chess").unwrap_err().contains("chess"));
        assert!(info("transfer").unwrap_err().contains("cas-register"));
    }

    #[test]
    fn choose_isolation_prefers_the_strongest() {
        let offered = ["serializable".to_owned(), "read-committed".to_owned()];
        let chosen = |wanted| choose_isolation(&offered, wanted);
        assert_eq!(chosen(None), Ok(Some(Isolation::Serializable)));
        let weaker = Some(Isolation::ReadCommitted);
        assert_eq!(chosen(weaker), Ok(weaker));
        assert!(chosen(Some(Isolation::StrictSerializable)).is_err());
        assert_eq!(choose_isolation(&[], None), Ok(None));
        assert!(choose_isolation(&["none".to_owned()], None).is_err());
    }
}
