//! Answers the [questions](super::questions) of other members.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use tokio::task::JoinSet;

use super::questions::Question;
use super::verdicts::Verdicts;
use crate::connections::clients::Clients;
use crate::record::{Record, Search};
use crate::service::Service;

pub struct Answers {
    pub service: Arc<Service>,
    pub verdicts: Arc<Verdicts>,
    pub clients: Arc<Clients>,
    pub record: Option<Arc<Record>>,
}

impl Answers {
    /// Runs for the life of the node.
    pub async fn run(self: Arc<Self>) {
        let mut questions = self.service.node().receive_questions();
        // The port for peers limits the open questions.
        let mut answering = JoinSet::new();
        while let Some((question, asker)) = questions.recv().await {
            while answering.try_join_next().is_some() {}
            let answers = self.clone();
            answering.spawn(async move {
                match answers.answer(&question).await {
                    // Sending fails only if the connection has ended.
                    Ok(answer) => drop(asker.send(answer.into())),
                    Err(error) => tracing::debug!("cannot respond to a member: {error:#}"),
                }
            });
        }
    }

    async fn answer(&self, question: &[u8]) -> anyhow::Result<Vec<u8>> {
        let (service, verdicts) = (&self.service, &self.verdicts);
        Ok(match serde_json::from_slice(question)? {
            Question::Facts => serde_json::to_vec(&verdicts.members.gather_own(service).await)?,
            Question::Verdict { asking, timeout_ms } => {
                let limit = Duration::from_millis(timeout_ms.into());
                serde_json::to_vec(&verdicts.answer(service, asking, limit).await?)?
            }
            Question::Clients => serde_json::to_vec(&self.clients.list().await?)?,
            Question::RecordNotes => serde_json::to_vec(&self.record()?.notes())?,
            Question::Spans { search, timeout_ms } => self.search(search, timeout_ms).await?,
            Question::Top { search, timeout_ms } => self.search(search, timeout_ms).await?,
        })
    }

    fn record(&self) -> anyhow::Result<&Arc<Record>> {
        self.record.as_ref().context("this node has no record")
    }

    async fn search(&self, search: impl Search, timeout_ms: u32) -> anyhow::Result<Vec<u8>> {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms.into());
        let searched = self.record()?.search(search, None, deadline).await;
        let searched = searched.map_err(|failure| anyhow!(failure.0.detail))?;
        Ok(serde_json::to_vec(&searched)?)
    }
}
