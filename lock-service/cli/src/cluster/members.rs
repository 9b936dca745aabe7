//! `palisade members`: shows the cluster's members and changes them.

use std::time::Duration;

use clap::Subcommand;
use futures::future::try_join_all;
use itertools::Itertools;
use lock_api::{
    FinishChangeRequest, MemberRequest, MemberSickness, MemberView, MembershipResponse,
    ModelVersionRequest, NodeId, ReplaceRequest, TransferRequest, majority_of,
};
use lock_client::Client;

use super::member_names::resolve;
use super::{comparison, health, may_stop, status, versions};
use crate::access::connection::Connection;
use crate::confirmation::{confirm, is_interactive};
use crate::duration;
use crate::exit::{self, Failure, Outcome};
use crate::output::{self, Output, or_dash};

/// A change has to reach every member, and a new voter may have to catch up first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// Check whether it is safe to stop a member now
    ///
    /// Tests that the cluster commits, and that a quorum of voters is healthy without this member. The exit status is 0
    /// for yes, 75 for no, and 69 if no node is reachable. Stop only one member after each yes.
    #[command(
        after_help = "Example: palisade members may-stop a --wait 2m && systemctl restart palisaded"
    )]
    MayStop {
        /// Name or id of the member
        member: String,
        /// How long to wait until it is safe to stop the member
        #[arg(long, value_name = "DURATION", default_value = "0", value_parser = duration::parse)]
        wait: Duration,
    },
    /// Promote a learner to a voter, once it has caught up
    Promote {
        /// Name or id of the learner
        member: String,
    },
    /// Remove a member permanently
    Remove {
        /// Name or id of the member
        member: String,
        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
    /// Replace a voter with a learner, in one change
    Replace {
        /// Name or id of the voter to remove
        old: String,
        /// Name or id of the learner, which must have caught up
        new: String,
    },
    /// Transfer the leadership to another voter
    Transfer {
        /// Name or id of the new leader [default: the voter with the most complete log]
        to: Option<String>,
    },
    /// Finish an interrupted change of voters
    FinishChange,
    /// Enable new features after all members have been upgraded, by increasing the model version. This cannot be undone
    #[command(
        after_help = "Exit status: 0 finished, 75 some members still need the upgrade, 69 a member is unreachable."
    )]
    FinishUpgrade,
    /// Check that all members have the same lock table. Exits with 1 if they differ, and 69 if one is unreachable
    Compare,
}

pub(crate) async fn run(
    client: &Client,
    connection: &Connection,
    command: Option<MembersCommand>,
    output: Output,
) -> Outcome {
    if let Some(command @ MembersCommand::MayStop { .. }) = command {
        // It changes nothing, and has its own time limit.
        return change(client, connection, command, output).await;
    }
    let client = client.with_timeout(CHANGE_TIMEOUT);
    let waiting = output::explain_wait(async {
        let longest = duration::show(CHANGE_TIMEOUT);
        format!("waiting for the members, for at most {longest}")
    });
    let work = async {
        match command {
            Some(command) => change(&client, connection, command, output).await,
            None => list(&client, output).await,
        }
    };
    tokio::select! {
        outcome = work => outcome,
        never = waiting => match never {},
    }
}

async fn list(client: &Client, output: Output) -> Outcome {
    let cluster = client.cluster().await?;
    let verdict = health::verdict(&cluster)?;
    output.show(&cluster, |cluster| {
        let version = or_dash(cluster.membership_version);
        let members = status::members(cluster, verdict, output);
        format!("membership version {version}\n\n{members}")
    })
}

async fn change(
    client: &Client,
    connection: &Connection,
    command: MembersCommand,
    output: Output,
) -> Outcome {
    let membership = match command {
        MembersCommand::Compare => return comparison::compare(client, output).await,
        MembersCommand::MayStop { member, wait } => {
            return may_stop::run(client, connection, &member, wait, output).await;
        }
        MembersCommand::FinishUpgrade => return finish_upgrade(client, connection, output).await,
        MembersCommand::Transfer { to } => {
            let to_node_id = match to {
                Some(member) => Some(find_ids(client, [member]).await?[0]),
                None => None,
            };
            let request = TransferRequest { to_node_id };
            let answer = client.transfer_leadership(&request).await?;
            return output.show(&answer, |answer| {
                format!(
                    "{} ({}) is the leader\n",
                    answer.leader.name, answer.leader.node_id
                )
            });
        }
        MembersCommand::Promote { member } => {
            let request = member_request(client, member).await?;
            client.promote_member(&request).await?
        }
        MembersCommand::Remove { member, yes } => {
            let request = member_request(client, member).await?;
            if !yes && is_interactive() {
                confirm_removal(client, request.node_id).await?;
            }
            client.remove_member(&request).await?
        }
        MembersCommand::Replace { old, new } => {
            let [old_node_id, new_node_id] = find_ids(client, [old, new]).await?;
            let request = ReplaceRequest {
                old_node_id,
                new_node_id,
                if_membership: None,
            };
            client.replace_member(&request).await?
        }
        MembersCommand::FinishChange => {
            let request = FinishChangeRequest {
                if_membership: None,
            };
            client.finish_change(&request).await?
        }
    };
    output.show(&membership, |membership| describe(membership, output))
}

/// Raises the model version to the newest version that all members support. A member would stop at a newer version.
/// Fails afterwards if the members run different versions.
async fn finish_upgrade(client: &Client, connection: &Connection, output: Output) -> Outcome {
    let members = client.cluster().await?.members;
    let versions = try_join_all(members.iter().map(async |member| {
        let name = member.name.as_str();
        let ask = async {
            anyhow::Ok(connection.client_of_member(member)?.version().await?)
        };
        let version = ask.await.map_err(|why| {
            let message = format_args!(
                "cannot ask {name} for its version: {why:#}. Nothing was changed, because a member that has \
                 not been upgraded would stop"
            );
            Failure::new(exit::UNAVAILABLE, message)
        })?;
        Ok::<_, Failure>((version, name))
    }));
    let versions = versions.await?;
    let supported = || versions.iter().map(|(it, _)| it.model_version_max);
    let model_version = supported().min().unwrap_or_default();
    let newest = supported().max().unwrap_or_default();
    let old: Vec<&str> = versions
        .iter()
        .filter(|(it, _)| it.model_version_max < newest)
        .map(|(_, name)| *name)
        .collect();
    let request = ModelVersionRequest { model_version };
    let answer = client.raise_model_version(&request).await?;
    let shown = output.show(&answer, |answer| {
        let version = answer.model_version;
        if answer.repeated {
            format!("model version {version}, as before\n")
        } else {
            format!("model version {version}: all features of this version can be used\n")
        }
    });
    let running = Vec::from_iter(versions.into_iter().map(|(it, name)| (it.version, name)));
    let why = if !old.is_empty() {
        let old = old.join(", ");
        format!(
            "these members do not support model version {newest}: {old}. Upgrade or remove them"
        )
    } else if running.iter().map(|(version, _)| version).all_equal() {
        return shown;
    } else {
        "the members run different versions. Upgrade or remove the old ones".to_owned()
    };
    let message = format!(
        "the upgrade is not finished, because {why}, and run this command again. Versions: {}",
        versions::describe(&running)
    );
    Err(Failure::new(exit::NOT_ACQUIRED, message))
}

/// Asks for confirmation if the member is a working voter. That is unusual: most members are removed after a failure.
async fn confirm_removal(client: &Client, id: NodeId) -> Result<(), Failure> {
    let cluster = client.cluster().await?;
    let verdict = health::verdict(&cluster)?;
    let (voters, healthy) = (verdict.voters, verdict.working_voters);
    let mut members = cluster.members.iter();
    // A member with a broken certificate still votes, and has its data.
    let is_intact = |it: &MemberView| {
        it.is_working() || it.sickness == Some(MemberSickness::CertificateInvalid)
    };
    let Some(member) = members.find(|it| it.node_id == id && it.voter && is_intact(it)) else {
        return Ok(());
    };
    let left = voters - 1;
    exit::say(format_args!(
        "{} is healthy, and is one of {voters} voters. {left} voters remain, of which {} are healthy (quorum is {}). \
         The removed node can only return as a new one, without its data.",
        member.name,
        healthy - u32::from(member.is_working()),
        majority_of(left as usize),
    ));
    confirm(false, "Remove it?")
}

async fn member_request(client: &Client, member: String) -> Result<MemberRequest, Failure> {
    let [node_id] = find_ids(client, [member]).await?;
    Ok(MemberRequest {
        node_id,
        if_membership: None,
    })
}

async fn find_ids<const N: usize>(
    client: &Client,
    wanted: [String; N],
) -> Result<[NodeId; N], Failure> {
    let members = client.cluster().await?.members;
    let mut found = [NodeId(0); N];
    for (id, text) in found.iter_mut().zip(&wanted) {
        *id = resolve(text, &members).map_err(Failure::usage)?;
    }
    Ok(found)
}

fn describe(membership: &MembershipResponse, output: Output) -> String {
    let rows = membership.members.iter().map(|member| {
        [
            member.name.clone(),
            member.node_id.to_string(),
            if member.voter { "yes" } else { "no" }.to_owned(),
            member.http_address.clone(),
            member.peer_address.clone(),
        ]
    });
    let version = or_dash(membership.membership_version);
    let table = output.table("NAME  ID  VOTER  HTTP  PEER", rows);
    let unfinished = if membership.joint {
        "the change of voters is not finished\n"
    } else {
        ""
    };
    format!("membership version {version}\n{unfinished}\n{table}")
}
