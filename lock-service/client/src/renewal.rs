//! Sends the request that renews one lease or many, and checks that the answer belongs to it.

use std::sync::Arc;
use std::time::Duration;

use lock_api::{
    ErrorCode, LeaseId, LeaseSecret, Position, Problem, RenewManyResponse, RenewRequest,
    RenewResponse, ResponseBody, TraceParent, path,
};
use parking_lot::Mutex;

use crate::diagnosis::{Diagnosis, RenewalFailure};
use crate::retry::{Call, Effect, Ids};
use crate::transport::{Transport, WireRequest};
use crate::{AttemptFailure, BootTime, Error};

/// A renewal that the cluster has confirmed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Renewed {
    /// The cluster's answer.
    pub response: RenewResponse,
    /// The start time of the attempt that the cluster answered. The client counts its deadlines from this time.
    pub sent: BootTime,
}

/// What a request has achieved for one of its leases.
#[derive(Debug, Clone)]
pub(crate) enum RenewalResult {
    Renewed(Renewed),
    Ended(Box<Problem>),
    /// It is worth trying again.
    Failed(RenewalFailure),
    /// The same, if no node has given a final response. See [`RenewalCall::diagnoses`].
    Unanswered,
}

impl RenewalResult {
    fn of_problem(problem: Box<Problem>) -> Self {
        if has_ended(&problem) {
            Self::Ended(problem)
        } else {
            Self::Failed(RenewalFailure::of_problem(&problem))
        }
    }
}

/// The way to the cluster, and the time limits of a renewal.
pub(crate) struct RenewalCall {
    pub(crate) transport: Arc<Transport>,
    pub(crate) request_timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    /// See [`Call::shortest_attempt`].
    pub(crate) shortest_attempt: Duration,
    /// See [`Call::urgent`].
    pub(crate) urgent: Option<BootTime>,
    pub(crate) trace_parent: Option<TraceParent>,
    /// These learn of each failed attempt, because a call that the local deadline cuts off returns no error.
    pub(crate) diagnoses: Vec<Arc<Mutex<Diagnosis>>>,
}

impl RenewalCall {
    /// Renews a lease. Only its position tells an answer from that of an earlier renewal, so `is_new` must accept it.
    pub(crate) async fn renew_one(
        &self,
        lease: &LeaseSecret,
        is_new: impl Fn(Position) -> bool,
    ) -> Result<Renewed, Error> {
        let body = RenewRequest {
            lease: Some(lease.clone()),
            leases: None,
        };
        let ids = Ids {
            lease: Some(lease.clone()),
            request_id: None,
        };
        let belongs =
            |renewed: &RenewResponse| renewed.lease_id == lease.id() && is_new(renewed.position);
        let (response, sent) = self.send(&body, ids, belongs).await?;
        Ok(Renewed { response, sent })
    }

    /// Renews leases, each given with the position of its last answer. Returns a result for each, in their order.
    pub(crate) async fn renew_all(
        &self,
        leases: &[(LeaseSecret, LeaseId, Arc<Mutex<Position>>)],
    ) -> Result<Vec<RenewalResult>, Error> {
        if let [(secret, _, last)] = leases {
            return match self.renew_one(secret, |it| it > *last.lock()).await {
                Ok(renewed) => Ok(vec![RenewalResult::Renewed(renewed)]),
                Err(Error::Refused { problem }) => Ok(vec![RenewalResult::of_problem(problem)]),
                Err(error) => Err(error),
            };
        }
        let body = RenewRequest {
            lease: None,
            leases: Some(leases.iter().map(|(secret, ..)| secret.clone()).collect()),
        };
        // After a restore, some leases have positions that the cluster has not reached. They must not harm the others.
        let belongs = |answer: &RenewManyResponse| {
            let ids = answer.leases.iter().map(|result| result.lease_id);
            let mut results = answer.leases.iter().zip(leases);
            ids.eq(leases.iter().map(|(_, id, _)| *id))
                && results.any(|(result, (.., last))| {
                    result.problem.is_some() || answer.position > *last.lock()
                })
        };
        let (answer, sent) = self.send(&body, Ids::default(), belongs).await?;
        let position = answer.position;
        let results = answer.leases.into_iter().zip(leases);
        let results = results.map(
            |(result, (.., last))| match (result.problem, result.renewal) {
                (Some(problem), _) => RenewalResult::of_problem(Box::new(problem)),
                (None, Some(renewal)) if position > *last.lock() => {
                    let response = RenewResponse {
                        lease_id: result.lease_id,
                        renewal,
                        position,
                    };
                    RenewalResult::Renewed(Renewed { response, sent })
                }
                (None, _) => RenewalResult::Failed(RenewalFailure::other(
                    "the response belongs to another request".to_owned(),
                )),
            },
        );
        Ok(results.collect())
    }

    async fn send<T: ResponseBody>(
        &self,
        body: &RenewRequest,
        ids: Ids,
        belongs: impl Fn(&T) -> bool,
    ) -> Result<(T, BootTime), Error> {
        let request = WireRequest {
            trace_parent: self.trace_parent,
            ..WireRequest::post(path::RENEW, body)?
        };
        let on_failure = |failures: &[AttemptFailure]| {
            for diagnosis in &self.diagnoses {
                diagnosis.lock().record_failed_attempt(failures);
            }
        };
        let mut call = Call::new(
            &self.transport,
            request,
            Effect::Renewal,
            ids,
            self.request_timeout,
        );
        (call.shortest_attempt, call.urgent) = (self.shortest_attempt, self.urgent);
        call.on_failure = Some(&on_failure);
        call.finish(self.attempt_timeout, &[], belongs).await
    }
}

pub(crate) fn has_ended(problem: &Problem) -> bool {
    matches!(
        problem.code,
        ErrorCode::LeaseEnded | ErrorCode::LeaseNotFound
    )
}
