//! Makes a log like that of a real cluster, and records what the reference makes of each entry.

use std::fmt::Debug;
use std::{io, slice};

use bytes::Bytes;
use openraft::EntryPayload;

use super::NODE;
use crate::disk::DiskStateMachine;
use crate::disk::opened::Opened;
use crate::node::encode;
use crate::sessions::{Action, CommandId, SessionCommand, SessionId, SessionResponse};
use crate::simulation::Random;
use crate::storage::erased_store::Responses;
use crate::types::{Entry, LogId, Proposal, ProposalId};

/// How many sessions are in use at a time.
const SESSIONS: usize = 4;
/// So many that storing their parts of the checkpoint takes a while.
const MANY_SESSIONS: u128 = 500;
/// A Unix time in milliseconds.
const FIRST_STAMP: u64 = 1_800_000_000_000;
/// How far the clocks of two leaders differ at most.
const MAX_SKEW: u64 = 5_000;

/// The probabilities for each entry.
const NEW_LEADER: f64 = 0.08;
const SEVERAL_COMMANDS: f64 = 0.15;
const LONG_PAUSE: f64 = 0.05;
/// The probabilities for each command.
const CLOSE: f64 = 0.03;
const RETRY: f64 = 0.05;
const WITHOUT_SESSION: f64 = 0.3;

/// One entry of the log, and what the reference has made of it.
pub(super) struct Step<M: DiskStateMachine, V> {
    pub entry: Entry,
    /// Each command as text, with its response.
    pub commands: Vec<(String, Option<SessionResponse<M::Response>>)>,
    pub view: V,
}

#[derive(Clone)]
struct Command {
    text: String,
    encoded: Bytes,
}

pub(super) struct History<'a, M: DiskStateMachine, V> {
    /// By log index.
    pub steps: Vec<Step<M, V>>,
    /// The state before the first entry.
    pub first_view: V,
    pub reference: Opened<M>,
    generate: &'a mut dyn FnMut(&mut Random, &M) -> M::Command,
    view: &'a dyn Fn(&M) -> V,
    random: Random,
    term: u64,
    stamp: u64,
    /// The sessions in use, each with its newest id and command.
    sessions: Vec<(CommandId, Option<Command>)>,
}

impl<'a, M: DiskStateMachine<Command: Debug>, V: PartialEq> History<'a, M, V> {
    pub fn new(
        seed: u64,
        reference: Opened<M>,
        generate: &'a mut dyn FnMut(&mut Random, &M) -> M::Command,
        view: &'a dyn Fn(&M) -> V,
    ) -> Self {
        Self {
            steps: Vec::new(),
            first_view: view(&reference.machine),
            reference,
            generate,
            view,
            random: Random::new(seed),
            term: 1,
            stamp: FIRST_STAMP,
            sessions: Vec::new(),
        }
    }

    /// Appends from 1 to `most` entries with commands.
    pub fn extend(&mut self, most: u64) -> io::Result<()> {
        for _ in 0..=self.random.below(most) {
            let last_stamp = self.stamp;
            self.pass_time()?;
            let is_one = !self.random.chance(SEVERAL_COMMANDS);
            let count = if is_one { 1 } else { 2 + self.random.below(3) };
            let commands = (0..count).map(|_| self.next_command());
            let commands = commands.collect::<io::Result<_>>()?;
            match self.append(commands) {
                Err(error) if self.stamp < last_stamp => {
                    return Err(io::Error::other(format!(
                        "{error}. The stamp has just fallen from {last_stamp} to {}, as it does if a new leader's clock is \
                         behind. Keep the highest stamp in your state",
                        self.stamp
                    )));
                }
                appended => appended?,
            }
        }
        Ok(())
    }

    /// Appends entries that change the state, if the generator finds any, and very many parts of the checkpoint.
    pub fn extend_with_many_sessions(&mut self) -> io::Result<()> {
        let before = (self.view)(&self.reference.machine);
        for _ in 0..50 {
            self.extend(1)?;
            if self.steps.last().is_some_and(|last| last.view != before) {
                break;
            }
        }
        let commands = (0..MANY_SESSIONS).map(|id| Self::open(SessionId(id)));
        self.append(commands.collect::<io::Result<_>>()?)
    }

    /// The unit of the machine's timeouts is unknown, so the pauses have all magnitudes, from none to weeks.
    fn pass_time(&mut self) -> io::Result<()> {
        let most_bits = if self.random.chance(LONG_PAUSE) {
            32
        } else {
            12
        };
        let bits = self.random.below(most_bits);
        self.stamp += self.random.below(1 << bits);
        if self.random.chance(NEW_LEADER) {
            self.term += 1 + self.random.below(2);
            self.stamp = self.stamp + self.random.below(2 * MAX_SKEW) - MAX_SKEW;
            self.append(Vec::new())?;
        }
        Ok(())
    }

    fn next_command(&mut self) -> io::Result<Command> {
        if self.sessions.len() < SESSIONS.min(M::SESSION_LIMIT.get() as usize) {
            let (session, sequence) = (SessionId(self.random.number().into()), 0);
            self.sessions.push((CommandId { session, sequence }, None));
            return Self::open(session);
        }
        let chosen = self.random.below(self.sessions.len() as u64) as usize;
        if self.random.chance(CLOSE) {
            let (id, _) = self.sessions.remove(chosen);
            return Self::encode(Action::Close(id.session));
        }
        let (id, newest) = &mut self.sessions[chosen];
        if let Some(newest) = newest.as_ref().filter(|_| self.random.chance(RETRY)) {
            return Ok(newest.clone());
        }
        let command = (self.generate)(&mut self.random, &self.reference.machine);
        if self.random.chance(WITHOUT_SESSION) {
            return Self::encode(Action::WithoutSession(command));
        }
        id.sequence += 1;
        let command = Self::encode(Action::InSession(*id, command))?;
        Ok(newest.insert(command).clone())
    }

    fn open(session: SessionId) -> io::Result<Command> {
        let limit = M::SESSION_LIMIT;
        Self::encode(Action::Open { session, limit })
    }

    fn encode(action: Action<M::Command>) -> io::Result<Command> {
        let command = SessionCommand::new(action);
        let text = match command.command() {
            Some(command) => format!("{command:?}"),
            None => "opening or closing a session".to_owned(),
        };
        match encode(&command) {
            Ok(encoded) => Ok(Command { text, encoded }),
            Err(error) => Err(io::Error::other(format!("{text}: {error}"))),
        }
    }

    /// Without commands, this is the first entry of a leader.
    fn append(&mut self, commands: Vec<Command>) -> io::Result<()> {
        let index = self.steps.len() as u64;
        let id = ProposalId {
            node: NODE,
            sequence: index,
        };
        let (texts, encoded): (Vec<_>, Vec<_>) = commands
            .into_iter()
            .map(|command| (command.text, (id, command.encoded)))
            .unzip();
        let entry = Entry {
            log_id: LogId::new(self.term.into(), index),
            payload: if encoded.is_empty() {
                EntryPayload::Blank
            } else {
                EntryPayload::Normal(Proposal::new(self.stamp, encoded))
            },
        };
        let responses = self.reference.apply(slice::from_ref(&entry))?;
        self.steps.push(Step {
            entry,
            commands: texts.into_iter().zip(typed::<M>(responses)).collect(),
            view: (self.view)(&self.reference.machine),
        });
        Ok(())
    }
}

pub(super) fn typed<M: DiskStateMachine>(
    responses: Responses,
) -> impl Iterator<Item = Option<SessionResponse<M::Response>>> {
    let responses = responses.into_iter();
    responses.map(|response| Some(*response?.downcast().ok()?))
}
