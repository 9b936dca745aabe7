//! Simulates clients that use [`Sessions`].

use std::fmt::Debug;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::builder::Simulation;
use super::random::Random;
use crate::machine::StateMachine;
use crate::sessions::{
    CommandId, SessionCommand, SessionError, SessionId, SessionResponse, Sessions,
};

/// How many sessions are in use at a time.
const SESSIONS: usize = 4;
/// The probability that a new session replaces one in use.
const OPEN: f64 = 0.03;
/// The probability that a session sends its newest command again.
const RETRY: f64 = 0.25;

/// The sessions in use, each with its newest id and command.
#[derive(Clone)]
struct OpenSessions<C>(Vec<(CommandId, Option<C>)>);

impl<C: Clone> OpenSessions<C> {
    fn next_command(
        &mut self,
        random: &mut Random,
        generate: impl FnOnce(&mut Random) -> C,
    ) -> SessionCommand<C> {
        if self.0.len() < SESSIONS || random.chance(OPEN) {
            let session = SessionId(random.number().into());
            let sequence = 0;
            self.0.insert(0, (CommandId { session, sequence }, None));
            self.0.truncate(SESSIONS);
            return SessionCommand::open(session);
        }
        let (id, newest) = &mut self.0[random.below(SESSIONS as u64) as usize];
        let command = match newest {
            Some(command) if random.chance(RETRY) => command,
            _ => {
                id.sequence += 1;
                newest.insert(generate(random))
            }
        };
        SessionCommand::in_session(*id, command.clone())
    }
}

impl<M> Simulation<Sessions<M>>
where
    M: StateMachine<
            Command: Clone + Debug,
            Response: Debug + PartialEq + Serialize + DeserializeOwned,
        >,
{
    /// Like [`new`](Self::new), for a machine that runs inside [`Sessions`]. The clients open sessions, send the
    /// commands in them, and often send a command twice. It is a failure if a session cannot repeat a response.
    pub fn with_sessions(
        empty: impl Fn() -> M + Send + Sync + 'static,
        mut command: impl FnMut(&mut Random, &M) -> M::Command + Clone + Send + 'static,
    ) -> Self {
        let mut sessions = OpenSessions(Vec::new());
        let mut simulation = Self::new(
            move || Sessions::new(empty()),
            move |random, state| sessions.next_command(random, |random| command(random, state)),
        );
        simulation.machines.stores_responses = true;
        simulation.judge((), |(), _, _, response| match response {
            SessionResponse::Refused(lost @ SessionError::ResponseLost(_)) => Err(lost.to_string()),
            _ => Ok(()),
        })
    }
}
