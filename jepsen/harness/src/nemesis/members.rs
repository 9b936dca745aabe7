//! Replaces a member of an adapter's system: announces a new node, starts it, and has it remove an old member.
//!
//! Other faults can keep a replacement from finishing. The next `replace-member` then continues it. So at most one
//! member of the system is not running, and a majority is left when everything is healed.

use std::time::Duration;

use anyhow::{Result, bail};
use faults::ProcessState;
use tokio::time::Instant;

use super::injector::{Heal, Injected, Injector};
use crate::cluster::Replacement;
use crate::command::error_text;
use crate::system::AdminRequest;

/// How long one `replace-member` repeats its requests.
const REPLACE_LIMIT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Injector<'_> {
    pub(super) async fn replace_member_of_adapter(&mut self) -> Result<Injected> {
        let mut replacement = match self.cluster.unfinished_replacement.take() {
            Some(unfinished) => unfinished,
            None => Replacement {
                leaving: self.members()[0],
                spare: self.cluster.find_unused_node()?,
                is_announced: false,
            },
        };
        let Replacement { spare, leaving, .. } = replacement;
        let (new, old) = (self.cluster.name(spare), self.cluster.name(leaving));
        let target = format!("{new} replaces {old}");
        let deadline = Instant::now() + REPLACE_LIMIT;
        let doubt = loop {
            match self.continue_replacement(&mut replacement).await {
                Ok(()) => break None,
                Err(why) if Instant::now() >= deadline || self.cluster.is_out_of_patience() => {
                    self.cluster.unfinished_replacement = Some(replacement);
                    break Some(error_text(why));
                }
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        };
        Ok(Injected::new(target, vec![spare, leaving], Heal::Nothing).with_doubt(doubt))
    }

    async fn continue_replacement(&mut self, replacement: &mut Replacement) -> Result<()> {
        let Replacement { spare, leaving, .. } = *replacement;
        if !replacement.is_announced {
            let asked = self.running_members()?[0];
            self.cluster.announce_member(asked, spare).await?;
            replacement.is_announced = true;
        }
        // A new node may give up if it cannot reach the others.
        self.cluster.nodes[spare].may_exit = true;
        self.cluster.record_exits();
        if self.cluster.state(spare) == ProcessState::Down {
            self.cluster.start(spare)?;
        }
        if !self.cluster.is_serving(spare).await {
            bail!("{} does not serve", self.cluster.name(spare));
        }
        // Even a request without an answer may remove the member, which may then exit or refuse clients.
        self.cluster.nodes[leaving].may_exit = true;
        self.cluster.members.retain(|node| *node != leaving);
        self.shared.set_members(&self.cluster.members);
        let request = AdminRequest::RemoveMember(self.cluster.name(leaving).to_owned());
        self.cluster.send_admin_request(spare, &request).await?;
        self.cluster.nodes[spare].may_exit = false;
        self.cluster.members.push(spare);
        self.shared.set_members(&self.cluster.members);
        self.ensure_down(leaving)
    }
}
