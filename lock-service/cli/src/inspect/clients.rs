//! `palisade clients`: who uses the cluster, and which errors they get.

use itertools::Itertools;
use lock_api::ClientView;
use lock_client::Client;

use super::{moment, past};
use crate::exit::Outcome;
use crate::output::{Output, or_dash};

pub(crate) async fn run(client: &Client, output: Output) -> Outcome {
    let listed = client.clients().await.map_err(past::explain)?;
    output.show(&listed, |listed| {
        let header = "ADDRESS  ACCESS TOKEN  LIBRARY  NODES  CONNECTIONS  REQUESTS  LAST SEEN  LAST ERROR  ERRORS";
        let mut text = output.table(header, listed.clients.iter().map(row));
        if listed.has_more {
            text += "a node has more clients than it lists; those with the latest errors are shown\n";
        }
        text + &past::unreachable(&listed.unreachable, "clients")
    })
}

fn row(client: &ClientView) -> [String; 9] {
    let text = |text: String| or_dash(Some(text).filter(|text| !text.is_empty()));
    let errors = client
        .errors
        .iter()
        .sorted_by_key(|(_, count)| std::cmp::Reverse(**count));
    [
        client.address.clone(),
        or_dash(client.access_token.as_ref()),
        match client.protocol.as_str() {
            "http" => text(client.library.clone()),
            other => format!("{} ({other})", text(client.library.clone())),
        },
        client.nodes.join(","),
        client.connections.to_string(),
        client.requests.to_string(),
        moment::show(client.last_seen_unix_ms),
        or_dash(client.last_error_unix_ms.map(moment::show)),
        text(
            errors
                .map(|(code, count)| format!("{count} {code}"))
                .join(", "),
        ),
    ]
}
