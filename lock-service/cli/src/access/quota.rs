//! `palisade quota`: shows and changes what each access token may use.

use clap::Args;
use lock_api::{ChangeQuotaRequest, QuotaResponse};
use lock_client::Client;

use crate::exit::Outcome;
use crate::output::Output;

/// Show and change the quotas of access tokens
///
/// A quota covers what an access token uses on all nodes together. Clusters without access tokens have no quotas.
#[derive(Debug, Args)]
pub(crate) struct QuotaArguments {
    /// Maximum number of live leases per access token
    #[arg(long, value_name = "N")]
    pub(crate) leases_max: Option<u64>,

    /// Maximum number of leases and recently finished requests per access token
    #[arg(long, value_name = "N")]
    pub(crate) tombstones_max: Option<u64>,

    /// Maximum number of queue entries per access token
    #[arg(long, value_name = "N")]
    pub(crate) queue_places_max: Option<u64>,

    /// Maximum number of locks plus queue entries per access token
    #[arg(long, value_name = "N")]
    pub(crate) locks_max: Option<u64>,
}

pub(crate) async fn run(client: &Client, arguments: QuotaArguments, output: Output) -> Outcome {
    let change = ChangeQuotaRequest {
        leases_max: arguments.leases_max,
        tombstones_max: arguments.tombstones_max,
        queue_places_max: arguments.queue_places_max,
        locks_max: arguments.locks_max,
    };
    let quota = if change == ChangeQuotaRequest::default() {
        client.quota().await?
    } else {
        client.change_quota(&change).await?
    };
    output.show(&quota, |quota| quota_table(quota, output))
}

fn quota_table(answer: &QuotaResponse, output: Output) -> String {
    let quota = &answer.quota;
    let row = |name: &str, numbers: [u64; 4]| {
        let [leases, tombstones, places, locks] = numbers.map(|number| number.to_string());
        [name.to_owned(), leases, tombstones, places, locks]
    };
    let limits = [
        quota.leases_max,
        quota.tombstones_max,
        quota.queue_places_max,
        quota.locks_max,
    ];
    let mut rows = vec![row("(each at most)", limits)];
    rows.extend(answer.usage.iter().map(|usage| {
        let leases = usage.leases + usage.tombstones;
        let locks = usage.queue_places + usage.locks;
        row(
            usage.name.as_str(),
            [usage.leases, leases, usage.queue_places, locks],
        )
    }));
    let header = "ACCESS TOKEN  LEASES  LEASES INCL. ENDED  QUEUE PLACES  QUEUE PLACES + LOCKS";
    output.table(header, rows)
}
