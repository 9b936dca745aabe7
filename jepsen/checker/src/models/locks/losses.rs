//! Finds the failed releases that are evidence under [`FailMeaning::ObservationOfLoss`].

use rustc_hash::FxHashMap;

use super::Locks;
use crate::lock_operation::{Holder, LockAnswer, LockFunction, LockOperation};
use crate::value::is_same_name;
use crate::{FailMeaning, History, OperationId};

const CODES: [&str; 3] = ["not_held", "lease_ended", "lease_not_found"];

pub(super) struct Losses<'h> {
    model: Locks,
    history: &'h History,
    /// For a [`Locks::Mutex`]: each holder's grant, until a release may have freed it.
    grants: FxHashMap<Holder, OperationId>,
}

impl<'h> Losses<'h> {
    pub(super) fn new(model: Locks, history: &'h History) -> Self {
        Losses {
            model,
            history,
            grants: FxHashMap::default(),
        }
    }

    /// Takes the operations of one partition in order. If a release says that its lock was not held, returns its
    /// response with the model's spelling of the error.
    pub(super) fn find(&mut self, operation: &LockOperation) -> Option<LockAnswer> {
        if self.history.fail_meaning() != FailMeaning::ObservationOfLoss {
            return None;
        }
        // A plain mutex does not know its holder. It would reject anybody's `not_held` while another client holds it.
        let is_checkable = self.model != Locks::Mutex || self.follow_holder(operation);
        let (true, LockFunction::Release, LockAnswer::Failed { code, .. }) =
            (is_checkable, operation.function, &operation.answer)
        else {
            return None;
        };
        let code = CODES.into_iter().find(|known| is_same_name(known, code))?;
        Some(LockAnswer::Failed {
            code: code.to_owned(),
            reason: None,
        })
    }

    /// Returns whether the operation has failed, and its holder had been granted the lock and had not released it.
    fn follow_holder(&mut self, operation: &LockOperation) -> bool {
        let (history, holder) = (self.history, &operation.holder);
        match (operation.function, &operation.answer) {
            (_, LockAnswer::Failed { .. }) => {
                return self.grants.get(holder).is_some_and(|grant| {
                    history.precedes(history.operation(*grant), history.operation(operation.id))
                });
            }
            (LockFunction::Acquire, LockAnswer::Ok { .. }) => {
                self.grants.insert(holder.clone(), operation.id);
            }
            (LockFunction::Release, _) => {
                self.grants.remove(holder);
            }
            _ => {}
        }
        false
    }
}
