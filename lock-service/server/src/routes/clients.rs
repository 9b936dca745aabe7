//! Lists the clients of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use axum::extract::State;
use lock_api::{ClientView, ClientsResponse};

use super::extract::RequestOptions;
use super::{App, Reply};
use crate::connections::clients::ClientList;
use crate::http::json::Json;
use crate::http::problem::Failure;
use crate::status::questions::Question;

/// `GET /v1/cluster/clients`. Needs no quorum.
pub async fn clients(State(app): State<App>, options: RequestOptions) -> Reply<ClientsResponse> {
    let node = app.started()?.node();
    let own = app
        .clients
        .list()
        .await
        .map_err(|error| Failure::internal(&error))?;
    let all = Question::Clients
        .ask_all(node, own, options.deadline())
        .await;
    let has_more = all
        .answers
        .iter()
        .any(|(_, list): &(_, ClientList)| list.has_more);
    let mut merged = BTreeMap::new();
    for (member, list) in all.answers {
        for mut client in list.clients {
            client.nodes = vec![member.name.clone()];
            let identity = (
                client.address.clone(),
                client.protocol.clone(),
                client.access_token.clone(),
                client.library.clone(),
            );
            match merged.entry(identity) {
                Entry::Vacant(entry) => drop(entry.insert(client)),
                Entry::Occupied(entry) => add(entry.into_mut(), client),
            }
        }
    }
    let mut clients = Vec::from_iter(merged.into_values());
    clients.sort_by_cached_key(|client| Reverse(client.errors.values().sum::<u64>()));
    Ok(Json::new(&ClientsResponse {
        clients,
        has_more,
        unreachable: all.unreachable,
    }))
}

fn add(total: &mut ClientView, other: ClientView) {
    total.nodes.extend(other.nodes);
    total.connections += other.connections;
    total.requests += other.requests;
    for (code, count) in other.errors {
        *total.errors.entry(code).or_default() += count;
    }
    total.last_seen_unix_ms = total.last_seen_unix_ms.max(other.last_seen_unix_ms);
    total.last_error_unix_ms = total.last_error_unix_ms.max(other.last_error_unix_ms);
}
