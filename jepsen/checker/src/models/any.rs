//! Lets callers choose a model by its name at run time.

use itertools::Itertools;
use strum::VariantArray;

use super::{Data, DataType, Locks};
use crate::witness::{LogDump, WitnessReport, witness};
use crate::{Budget, History, Malformed, Model, Report, UnknownReason, Value, check};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnyModel {
    Data(Data),
    Locks(Locks),
}

impl AnyModel {
    /// Lists all models. The semaphore in this list has one permit.
    pub fn all() -> impl Iterator<Item = AnyModel> {
        let data = DataType::VARIANTS.iter().copied().map(Data::new);
        let locks = [
            Locks::Mutex,
            Locks::OwnerMutex,
            Locks::FencedMutex,
            Locks::ReadWriteLock,
            Locks::Semaphore(1),
            Locks::MultiLock,
            Locks::LeaseLock,
        ];
        data.map(AnyModel::Data).chain(locks.map(AnyModel::Locks))
    }

    pub fn name(&self) -> &'static str {
        match self {
            AnyModel::Data(model) => model.name(),
            AnyModel::Locks(model) => model.name(),
        }
    }

    pub fn check(&self, history: &History, budget: &Budget<'_>) -> Result<Report, Malformed> {
        match self {
            AnyModel::Data(model) => check(model, history, budget),
            AnyModel::Locks(model) => check(model, history, budget),
        }
    }

    /// Says why a linearizable history shows nothing about its system: no response depends on the state. Even a system
    /// that loses every write, or grants no lock, produces such a history.
    pub fn find_missing_observation(
        &self,
        history: &History,
    ) -> Result<Option<UnknownReason>, Malformed> {
        let missing = match self {
            _ if !history.has_success() => Some("operation"),
            AnyModel::Data(model) => model.find_missing_observation(history),
            AnyModel::Locks(_) => (!Locks::has_grant(history)?).then_some("acquire"),
        };
        Ok(missing.map(|missing| UnknownReason::NothingObserved { missing }))
    }

    pub fn witness(&self, history: &History, log: &LogDump) -> Result<WitnessReport, Malformed> {
        match self {
            AnyModel::Data(model) => witness(model, history, log),
            AnyModel::Locks(model) => witness(model, history, log),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "there is no model {0:?}; use one of {names}. semaphore:N has N permits; register:V and cas-register:V initially \
     hold the number V",
    names = AnyModel::all().map(|model| model.name()).join(", ")
)]
pub struct UnknownModel(String);

impl std::str::FromStr for AnyModel {
    type Err = UnknownModel;

    /// Parses a model name. `semaphore:N` has N permits. `register:V` and `cas-register:V` start with V, a whole number
    /// or `nil`.
    fn from_str(text: &str) -> Result<Self, UnknownModel> {
        let (name, argument) = text.split_once(':').unzip();
        let name = name.unwrap_or(text);
        let unknown = || UnknownModel(text.to_owned());
        let model = AnyModel::all()
            .find(|model| model.name() == name)
            .ok_or_else(unknown)?;
        let Some(argument) = argument else {
            return Ok(model);
        };
        match model {
            AnyModel::Data(register) if name.ends_with("register") => {
                let initial = match argument {
                    "nil" => Value::Nil,
                    number => Value::Integer(number.parse().map_err(|_| unknown())?),
                };
                Ok(AnyModel::Data(register.with_initial(initial)))
            }
            AnyModel::Locks(Locks::Semaphore(_)) => {
                let limit = argument.parse().map_err(|_| unknown())?;
                Ok(AnyModel::Locks(Locks::Semaphore(limit)))
            }
            _ => Err(unknown()),
        }
    }
}
