//! Remembers the finished requests for which their leases have no more room. Like a tombstone, such an answer lasts for
//! `tombstone_ttl_ms`, and counts against `tombstones_max`.
//!
//! A busy lease can have hundreds of thousands. They are not in the lease, because a changed lease is often copied.

use std::sync::Arc;

use crate::decided_requests::{AnswerKey, Decided, OlderAnswer};
use crate::state::{Due, LockTable};
use crate::{LeaseId, RequestId};

impl LockTable {
    /// The answer to a repeat of a finished request, unless only a tombstone has it.
    pub(crate) fn decided(&self, id: LeaseId, request: RequestId) -> Option<&Decided> {
        let recent = self
            .leases
            .get(&id)
            .and_then(|lease| lease.decided.get(&request));
        recent.or_else(|| Some(&self.older_answers.by_request.get(&(id, request))?.decided))
    }

    /// Takes over the requests that a lease has just dropped.
    pub(crate) fn keep_answers(&mut self, lease: LeaseId, dropped: Vec<Decided>) {
        if !self.rules().remembers_by_time() {
            return;
        }
        for mut decided in dropped {
            let key = Arc::new((lease, decided.request));
            // A request for several locks comes here again if it releases them far apart.
            if let Some(earlier) = self.remove_answer(&key) {
                let later = std::mem::replace(&mut decided, earlier.decided.clone());
                later.tokens().for_each(|token| decided.add_token(token));
            }
            let answer = OlderAnswer {
                deadline: self.clock.plus_ms(self.settings.tombstone_ttl_ms),
                decided,
                principal: self.leases.get(&lease).and_then(|it| it.principal.clone()),
            };
            self.index_answer(&key, &answer);
            self.older_answers.by_request.insert(key, Arc::new(answer));
        }
    }

    /// Adds the answer to `by_token`, to `deadlines` and to the usage of its principal.
    pub(crate) fn index_answer(&mut self, key: &AnswerKey, answer: &OlderAnswer) {
        for token in answer.decided.tokens() {
            *self
                .older_answers
                .by_token
                .entry((token, key.0))
                .or_default() += 1;
        }
        self.deadlines
            .insert((answer.deadline, Due::Answer(key.clone())));
        self.change_usage(answer.principal.as_ref(), |usage| usage.tombstones += 1);
        self.memory.add(answer.principal.as_ref(), answer.bytes());
    }

    pub(crate) fn remove_answer(&mut self, key: &AnswerKey) -> Option<Arc<OlderAnswer>> {
        let answer = self.older_answers.by_request.remove(key)?;
        for token in answer.decided.tokens() {
            let by_token = &mut self.older_answers.by_token;
            if let Some(count @ 2..) = by_token.remove(&(token, key.0)) {
                by_token.insert((token, key.0), count - 1);
            }
        }
        self.deadlines
            .remove(&(answer.deadline, Due::Answer(key.clone())));
        self.change_usage(answer.principal.as_ref(), |usage| usage.tombstones -= 1);
        self.memory
            .remove(answer.principal.as_ref(), answer.bytes());
        Some(answer)
    }

    /// How many tombstones and older answers there are.
    pub(crate) fn tombstone_count(&self) -> u64 {
        (self.tombstones.len() + self.older_answers.by_request.len()) as u64
    }
}
