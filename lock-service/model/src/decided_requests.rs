//! Remembers the last *decided* requests of a lease: requests that were refused, cancelled, timed out or released. A
//! repeat of such a request gets a refusal that says how the request ended, and has no second effect.

use std::collections::VecDeque;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize, Serializer};

use crate::{BodyHash, FencingToken, LeaseId, Principal, Refusal, RequestId, Timestamp};

/// A request that is over, and the response to a repeat of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Decided {
    pub(crate) request: RequestId,
    /// `None` if the request was cancelled before it arrived.
    pub(crate) body: Option<BodyHash>,
    pub(crate) end: RequestEnd,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RequestEnd {
    /// The request was granted, and has since released or lost locks.
    GrantEnded {
        /// The fencing token of the lock that was released first. The response to a repeat names this fencing token.
        first: FencingToken,
        /// The fencing tokens of the locks that were released later, if the request was for several locks.
        more: Vec<FencingToken>,
    },
    /// The request was refused. This is rare, so the refusal is in a box to keep the enum small.
    Refused(Box<Refusal>),
}

impl Decided {
    /// The response to a repeat.
    pub(crate) fn refusal(&self) -> Refusal {
        match &self.end {
            RequestEnd::GrantEnded { first, .. } => Refusal::GrantEnded { token: *first },
            RequestEnd::Refused(refusal) => Refusal::clone(refusal),
        }
    }

    /// Records that a granted request has released one more lock.
    pub(crate) fn add_token(&mut self, token: FencingToken) {
        if let RequestEnd::GrantEnded { more, .. } = &mut self.end {
            more.push(token);
        }
    }

    /// The fencing tokens of the locks that the request no longer holds.
    pub(crate) fn tokens(&self) -> impl Iterator<Item = FencingToken> {
        let (first, more) = match &self.end {
            RequestEnd::GrantEnded { first, more } => (Some(*first), more.as_slice()),
            RequestEnd::Refused(_) => (None, &[][..]),
        };
        first.into_iter().chain(more.iter().copied())
    }
}

/// The last decided requests, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "VecDeque<Decided>")]
pub(crate) struct RecentAnswers {
    all: VecDeque<Decided>,
    /// The fingerprint of each request in `all`, so that a search reads little memory.
    fingerprints: VecDeque<u32>,
    /// How much memory the requests take. Derived from `all`.
    bytes: u64,
}

impl RecentAnswers {
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Decided> {
        self.all.iter()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn find_index(&self, request: &RequestId) -> Option<usize> {
        let fingerprint = request.fingerprint();
        // Most requests are new, and `contains` finds that out quickly: it compares many fingerprints at a time.
        let (first, second) = self.fingerprints.as_slices();
        if !first.contains(&fingerprint) && !second.contains(&fingerprint) {
            return None;
        }
        self.fingerprints
            .iter()
            .enumerate()
            .filter(|(_, print)| **print == fingerprint)
            .map(|(at, _)| at)
            .find(|at| self.all.get(*at).is_some_and(|it| it.request == *request))
    }

    pub(crate) fn get(&self, request: &RequestId) -> Option<&Decided> {
        self.all.get(self.find_index(request)?)
    }

    pub(crate) fn is_full(&self, max: u64) -> bool {
        self.all.len() as u64 >= max
    }

    /// Adds a request. If there are then more than `max` requests, removes the oldest and returns them.
    pub(crate) fn push(&mut self, decided: Decided, max: u64) -> Vec<Decided> {
        self.fingerprints.push_back(decided.request.fingerprint());
        self.bytes += decided.bytes();
        self.all.push_back(decided);
        let surplus = (self.all.len() as u64).saturating_sub(max) as usize;
        self.fingerprints.drain(..surplus);
        let removed: Vec<Decided> = self.all.drain(..surplus).collect();
        self.bytes -= removed.iter().map(Decided::bytes).sum::<u64>();
        removed
    }

    /// Records that `request` no longer holds the lock with this fencing token. Returns what [`Self::push`] returns.
    pub(crate) fn push_ended(
        &mut self,
        request: RequestId,
        body: BodyHash,
        token: FencingToken,
        max: u64,
    ) -> Vec<Decided> {
        let known = self
            .find_index(&request)
            .and_then(|at| self.all.get_mut(at));
        if let Some(known) =
            known.filter(|known| matches!(known.end, RequestEnd::GrantEnded { .. }))
        {
            self.bytes -= known.bytes();
            known.add_token(token);
            self.bytes += known.bytes();
            return Vec::new();
        }
        let (first, more) = (token, Vec::new());
        let (body, end) = (Some(body), RequestEnd::GrantEnded { first, more });
        self.push(Decided { request, body, end }, max)
    }
}

impl From<VecDeque<Decided>> for RecentAnswers {
    fn from(all: VecDeque<Decided>) -> Self {
        let fingerprints = all
            .iter()
            .map(|decided| decided.request.fingerprint())
            .collect();
        let bytes = all.iter().map(Decided::bytes).sum();
        Self {
            all,
            fingerprints,
            bytes,
        }
    }
}

impl Serialize for RecentAnswers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.all.serialize(serializer)
    }
}

/// A request id is large, so the indexes share it.
pub(crate) type AnswerKey = Arc<(LeaseId, RequestId)>;

/// A decided request for which its lease has no more room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OlderAnswer {
    pub(crate) deadline: Timestamp,
    pub(crate) decided: Decided,
    /// The principal of the lease.
    pub(crate) principal: Option<Principal>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct OlderAnswers {
    pub(crate) by_request: OrdMap<AnswerKey, Arc<OlderAnswer>>,
    /// How many of these requests have released a fencing token. Derived from `by_request`.
    pub(crate) by_token: OrdMap<(FencingToken, LeaseId), u64>,
}

impl OlderAnswers {
    pub(crate) fn has_released(&self, lease: LeaseId, token: FencingToken) -> bool {
        self.by_token.contains_key(&(token, lease))
    }
}
