//! `palisade members may-stop`: says whether the cluster would go on granting locks without a member.

use std::process::ExitCode;
use std::time::Duration;

use itertools::Itertools;
use lock_api::{ClusterResponse, MemberSickness, MemberView};
use lock_client::Client;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::exit::{self, Failure, Outcome};
use crate::health::{self, can_grant, describe_trouble, works};
use crate::member_names::resolve;
use crate::output::Output;

const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Serialize)]
struct Verdict {
    may_stop: bool,
    reason: String,
    /// Whether waiting cannot change the answer.
    #[serde(skip)]
    is_final: bool,
}

impl Verdict {
    fn new(may_stop: bool, reason: impl Into<String>) -> Self {
        Self {
            may_stop,
            reason: reason.into(),
            is_final: may_stop,
        }
    }
}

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
            Ok(cluster) => Ok(judge(&cluster, find_member(&cluster, member)?)),
            Err(error) if exit::status_of(&error) == exit::USAGE => return Err(error.into()),
            Err(error) => Err(error),
        };
        if verdict.as_ref().is_ok_and(|it| it.is_final) || began.elapsed() >= wait {
            break verdict?;
        }
        sleep(RETRY_PAUSE).await;
    };
    let shown = output.show(&verdict, |verdict| {
        let answer = if verdict.may_stop { "yes" } else { "no" };
        format!("{answer}: {}\n", verdict.reason)
    })?;
    Ok(if verdict.may_stop {
        shown
    } else {
        ExitCode::from(exit::NOT_ACQUIRED)
    })
}

fn find_member<'a>(cluster: &'a ClusterResponse, text: &str) -> Result<&'a MemberView, Failure> {
    let id = resolve(text, &cluster.members).map_err(Failure::usage)?;
    let member = cluster.members.iter().find(|member| member.node_id == id);
    member.ok_or_else(|| {
        Failure::usage(format_args!(
            "no member has the id `{text}`. Check `palisade status`."
        ))
    })
}

fn judge(cluster: &ClusterResponse, member: &MemberView) -> Verdict {
    let name = &member.name;
    if !member.voter {
        return Verdict::new(true, format!("{name} is a learner, which has no vote"));
    }
    if member.sickness == Some(MemberSickness::DiskHangs) && !can_grant(cluster) {
        let reason = format!("the cluster grants no locks now, and {name} has a disk that hangs");
        return Verdict::new(true, reason);
    }
    let voters = || cluster.members.iter().filter(|member| member.voter);
    let (all, majority) = (voters().count(), voters().count() / 2 + 1);
    let others = || voters().filter(|voter| voter.node_id != member.node_id);
    let left: Vec<&MemberView> = others().filter(|voter| works(voter)).collect();
    let reason = if all == 1 {
        format!("{name} is the only voter, so no lock is granted or renewed while it is stopped")
    } else if all == 2 {
        "a cluster of two voters needs both; add a third".to_owned()
    } else if cluster.joint {
        "the voters are changing; if this does not end, run `palisade members finish-change`"
            .to_owned()
    } else if left.len() < majority {
        format!(
            "{majority} of {all} voters must work, and without {name} only {} would: {}",
            left.len(),
            others().filter_map(describe_trouble).join("; ")
        )
    } else if !can_grant(cluster) {
        "the cluster grants no locks now; see `palisade status`".to_owned()
    } else if !left.iter().any(|it| count_reached(it, &left) >= majority) {
        format!("without {name}, too few voters reach each other; see `palisade status`")
    } else if left.iter().all(|voter| voter.low_on_space) {
        format!("the disks of all voters except {name} are nearly full")
    } else {
        let reason = format!(
            "without {name}, {} of {all} voters work, and {majority} must",
            left.len()
        );
        return Verdict::new(true, reason);
    };
    // A learner can become a voter while the caller waits.
    let is_final = cluster.members.len() <= 2;
    Verdict {
        is_final,
        ..Verdict::new(false, reason)
    }
}

/// How many of `voters` can talk to `from`, itself included. A connection in one direction is enough.
fn count_reached(from: &MemberView, voters: &[&MemberView]) -> usize {
    let is_blocked = |a: &MemberView, b: &MemberView| a.cannot_connect_to.contains(&b.node_id);
    voters
        .iter()
        .filter(|to| !is_blocked(from, to) || !is_blocked(to, from))
        .count()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::status::tests::cluster;

    /// The answer for the first member.
    fn answer<const N: usize>(members: [&Value; N], change: fn(&mut ClusterResponse)) -> String {
        let mut cluster = cluster(members.map(Value::clone));
        change(&mut cluster);
        let verdict = judge(&cluster, &cluster.members[0]);
        format!("{} {}", verdict.may_stop, verdict.reason)
    }

    #[test]
    fn judge_needs_a_working_majority_without_the_member() {
        let (well, down) = (json!({}), json!({"reachable": false}));
        let (hung, full) = (
            json!({"sickness": "disk_hangs"}),
            json!({"low_on_space": true}),
        );
        let learner = json!({"voter": false});
        let blocks = |name| json!({"cannot_connect_to": [format!("00000000000{name}")]});
        for (members, may_stop, words) in [
            ([&well, &well, &well], true, "2 of 3 voters work"),
            ([&hung, &well, &well], true, "2 of 3 voters work"),
            ([&learner, &well, &down], true, "learner"),
            ([&well, &well, &down], false, "c does not answer"),
            ([&well, &hung, &well], false, "b has a disk that hangs"),
            ([&well, &well, &learner], false, "two voters"),
            ([&well, &learner, &learner], false, "only voter"),
            ([&well, &full, &full], false, "nearly full"),
            ([&well, &blocks("c"), &well], true, "2 of 3 voters work"),
            ([&well, &blocks("c"), &blocks("b")], false, "each other"),
        ] {
            let answer = answer(members, |_| {});
            assert!(answer.starts_with(&may_stop.to_string()), "{answer}");
            assert!(answer.contains(words), "{answer}");
        }
    }

    #[test]
    fn judge_lets_a_hung_node_stop_during_an_outage() {
        let (hung, down) = (
            json!({"sickness": "disk_hangs"}),
            json!({"reachable": false}),
        );
        let answer = answer([&hung, &json!({}), &down], |it| it.commits = Some(false));
        assert!(answer.starts_with("true"), "{answer}");
    }

    #[test]
    fn judge_says_no_without_commits_or_during_a_change() {
        let well = &json!({});
        assert!(answer([well; 3], |it| it.commits = Some(false)).starts_with("false"));
        assert!(answer([well; 3], |it| it.joint = true).starts_with("false"));
    }
}
