//! `palisade login` and `logout`: store and remove the clusters that this user can reach without further options.

use std::io::{self, BufRead, IsTerminal, Read};
use std::process::ExitCode;
use std::slice;
use std::time::Duration;

use clap::Args;
use futures::future::try_join_all;
use itertools::Itertools;
use lock_api::ErrorCode;
use lock_client::{Endpoint, Error, StoredCluster, StoredClusters, parse_endpoints, token_in};
use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use tokio::time::timeout;

use super::connection::{Connection, ConnectionArguments, EndpointList};
use crate::exit::{Failure, Outcome, say, write_to_stderr};

/// The limit for the line that is read. It is longer than any access token.
const MAX_LINE_BYTES: u64 = 1024 * 1024;
/// How long an endpoint may take to say to which cluster it belongs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Save a cluster's endpoints and credentials, so that other commands need no options
///
/// Reads the access token from standard input, or asks for it, unless --token-file or PALISADE_TOKEN gives it. Checks
/// the access token, and that all reachable nodes belong to one cluster. Stores the access token with the addresses and
/// the CAs of --ca in ~/.config/palisade/clusters.json, which only you can read. The cluster becomes the current cluster.
#[derive(Debug, Args)]
#[command(after_help = "Example: palisade login https://locks.example --ca ca.crt")]
pub(crate) struct LoginArguments {
    /// Addresses of the cluster's nodes, separated by commas
    #[arg(value_name = "URLS", value_parser = parse_endpoints, required = true)]
    pub(crate) nodes: Vec<EndpointList>,

    /// Name for the cluster, on this machine [default: the first host]
    #[arg(long)]
    pub(crate) name: Option<String>,
}

/// Asks for the access token, checks it, and stores the cluster.
pub(crate) async fn login(arguments: &LoginArguments, common: &ConnectionArguments) -> Outcome {
    let endpoints = arguments.nodes.concat();
    let first = endpoints
        .first()
        .ok_or_else(|| Failure::usage(Error::NoEndpoints))?;
    let name = arguments
        .name
        .clone()
        .unwrap_or_else(|| first.host().to_owned());
    let mut connection = Connection::from_arguments(common, endpoints).map_err(Failure::usage)?;
    if connection.token.is_none() {
        let unread = |error| Failure::usage(format_args!("cannot read the token: {error}"));
        connection.token = ask_for_token().map_err(unread)?;
    }
    connection.choose_schemes(None).map_err(Failure::usage)?;
    let client = connection.client().map_err(Failure::usage)?;
    if let Err(error) = client.cluster().await {
        match (error.code(), &connection.token) {
            // The access token is valid, although it does not allow this request.
            (Some(ErrorCode::Forbidden), _) => {}
            (Some(ErrorCode::Unauthenticated), Some(_)) => {
                let message = "the cluster does not accept this access token. Nothing was stored";
                return Err(Failure::usage(message));
            }
            (Some(ErrorCode::Unauthenticated), None) => {
                let message = "the cluster requires an access token. Nothing was stored";
                return Err(Failure::usage(message));
            }
            _ => return Err(error.into()),
        }
    }
    check_one_cluster(&connection).await?;
    let (endpoints, ca) = (connection.endpoints_to_pass_on, connection.authorities);
    // Store only the certificates, as plain PEM. The file may be binary, or have comments and keys.
    let ca = ca
        .as_deref()
        .map(user_input::certificates)
        .transpose()
        .map_err(|error| Failure::usage(format_args!("the file of --ca {error}")))?;
    let cluster = StoredCluster {
        endpoints: endpoints.iter().map(Endpoint::to_string).collect(),
        ca: ca.map(|found| found.iter().map(user_input::to_pem).collect()),
        token: connection.token,
    };
    let stored = StoredClusters::load().and_then(|mut stored| {
        stored.clusters.insert(name.clone(), cluster);
        stored.current = Some(name.clone());
        stored.save()
    });
    let file = stored.map_err(Failure::usage)?;
    let path = file.display();
    say(format_args!(
        "`{name}` is now your cluster, stored in {path}"
    ));
    Ok(ExitCode::SUCCESS)
}

/// Fails if the endpoints belong to several clusters, because each of these could grant the same lock.
async fn check_one_cluster(connection: &Connection) -> Result<(), Failure> {
    if connection.endpoints.len() == 1 {
        return Ok(());
    }
    let ask = async |endpoint| {
        let client = connection.client_of(slice::from_ref(endpoint));
        let answer = timeout(ANSWER_TIMEOUT, client.map_err(Failure::usage)?.cluster()).await;
        Ok::<_, Failure>((endpoint, answer))
    };
    let (mut clusters, mut unchecked) = (Vec::new(), Vec::new());
    for (endpoint, answer) in try_join_all(connection.endpoints.iter().map(ask)).await? {
        match answer {
            Ok(Ok(cluster)) => clusters.push((endpoint, cluster.cluster_id)),
            // The nodes of one cluster share their CA and their access tokens.
            Ok(Err(error))
                if error.is_rejected_certificate()
                    || error.code() == Some(&ErrorCode::Unauthenticated) =>
            {
                return Err(Failure::usage(format_args!(
                    "{endpoint} may belong to a different cluster than the other endpoints, so nothing was stored: {error}"
                )));
            }
            _ => unchecked.push(endpoint),
        }
    }
    if !clusters.iter().map(|(_, id)| id).all_equal() {
        let lines = clusters
            .iter()
            .map(|(endpoint, id)| format!("\n  {endpoint}  cluster {id}"));
        return Err(Failure::usage(format_args!(
            "these nodes belong to different clusters, so two clients could hold the same lock. Nothing was stored. Name \
             the nodes of one cluster:{}",
            lines.format("")
        )));
    }
    if !unchecked.is_empty() {
        say(format_args!(
            "no response from {}. Once all nodes run, `palisade status` checks that they belong to one cluster",
            unchecked.iter().join(", ")
        ));
    }
    Ok(())
}

pub(crate) fn logout(name: Option<&str>) -> Outcome {
    let removed = StoredClusters::load()
        .and_then(|mut stored| {
            stored.get(name)?;
            let Some(name) = name.map(str::to_owned).or_else(|| stored.current.clone()) else {
                return Ok(None);
            };
            stored.clusters.remove(&name);
            stored.current.take_if(|current| *current == name);
            stored.save()?;
            Ok(Some(name))
        })
        .map_err(Failure::usage)?;
    let name = removed.ok_or_else(|| Failure::usage("there is no current cluster; name one"))?;
    say(format_args!(
        "the access token for `{name}` is removed from this machine. It stays valid"
    ));
    Ok(ExitCode::SUCCESS)
}

/// Reads the access token from standard input. On a terminal, the typed text is not shown.
fn ask_for_token() -> io::Result<Option<String>> {
    let input = io::stdin();
    if !input.is_terminal() {
        return read_line();
    }
    write_to_stderr("Access token (leave empty if the cluster needs none): ");
    let shown = tcgetattr(&input)?;
    let mut hidden = shown.clone();
    hidden.local_flags.remove(LocalFlags::ECHO);
    tcsetattr(&input, SetArg::TCSAFLUSH, &hidden)?;
    let token = read_line();
    tcsetattr(&input, SetArg::TCSAFLUSH, &shown)?;
    write_to_stderr("\n");
    token
}

/// Reads only one line, so that the writer does not have to close standard input.
fn read_line() -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let mut input = io::stdin().lock().take(MAX_LINE_BYTES);
    input.read_until(b'\n', &mut line)?;
    // In UTF-16 with the low byte first, this is half of the line break.
    if line.len() % 2 == 1 {
        line.pop_if(|last| *last == b'\n');
    }
    token_in(&*line)
}
