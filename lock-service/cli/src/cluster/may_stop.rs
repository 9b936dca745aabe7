//! `palisade members may-stop`: says whether the cluster would go on granting locks without a member.

use std::process::ExitCode;
use std::time::Duration;

use lock_api::{ClusterResponse, StopVerdict};
use lock_client::Client;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::health;
use super::member_names::resolve;
use crate::access::connection::Connection;
use crate::exit::{self, Failure, Outcome};
use crate::output::Output;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Asks until the answer is yes, or until `wait` has passed. `member` is a name or an id.
pub(crate) async fn run(
    client: &Client,
    connection: &Connection,
    member: &str,
    wait: Duration,
    output: Output,
) -> Outcome {
    let began = Instant::now();
    let verdict = loop {
        let verdict = match health::check(client, connection).await {
            Ok(cluster) => Ok(find_verdict(&cluster, member)?),
            Err(error) if exit::status_of(&error) == exit::USAGE => return Err(error.into()),
            Err(error) => Err(error),
        };
        if verdict.as_ref().is_ok_and(|it| it.is_final) || began.elapsed() >= wait {
            break verdict?;
        }
        sleep(RETRY_PAUSE).await;
    };
    let fields = json!({"may_stop": verdict.may_stop, "reason": verdict.reason});
    let shown = output.show(&fields, |_| {
        let answer = if verdict.may_stop { "yes" } else { "no" };
        format!("{answer}: {}\n", verdict.reason)
    })?;
    Ok(if verdict.may_stop {
        shown
    } else {
        ExitCode::from(exit::NOT_ACQUIRED)
    })
}

fn find_verdict(cluster: &ClusterResponse, text: &str) -> Result<StopVerdict, Failure> {
    let id = resolve(text, &cluster.members).map_err(Failure::usage)?;
    let mut stops = health::verdict(cluster)?.stops.iter().cloned();
    stops.find(|stop| stop.node_id == id).ok_or_else(|| {
        Failure::usage(format_args!(
            "no member has the id `{text}`. Check `palisade status`."
        ))
    })
}
