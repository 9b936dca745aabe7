//! `palisade members compare`: shows whether all members have the same lock table.

use itertools::Itertools;
use lock_api::CompareResponse;
use lock_client::Client;

use crate::exit::{self, Failure, Outcome};
use crate::output::{Output, or_dash};

/// The exit status if two members have different lock tables.
const DIFFERENT: u8 = 1;

pub(crate) async fn compare(client: &Client, output: Output) -> Outcome {
    let comparison = client.compare_members().await?;
    let shown = output.show(&comparison, |comparison| {
        let rows = comparison.members.iter().map(|member| {
            let hash = or_dash(member.hash.as_ref());
            [member.name.clone(), member.node_id.to_string(), hash]
        });
        let table = output.table("NAME  ID  HASH", rows);
        format!("lock tables at log index {}\n\n{table}", comparison.index)
    })?;
    check(&comparison).map(|()| shown)
}

fn check(comparison: &CompareResponse) -> Result<(), Failure> {
    let members = &comparison.members;
    let mut hashes = members.iter().filter_map(|member| member.hash.as_ref());
    if !hashes.all_equal() || members.iter().any(|member| member.diverged) {
        let message = "the members have different lock tables. The diverged members stop, and their logs say what to do";
        return Err(Failure::new(DIFFERENT, message));
    }
    let silent = members
        .iter()
        .filter(|member| member.hash.is_none())
        .map(|member| &member.name)
        .join(", ");
    if silent.is_empty() {
        return Ok(());
    }
    let message = format_args!("no hash was received from {silent}. Check `palisade status`");
    Err(Failure::new(exit::UNAVAILABLE, message))
}
