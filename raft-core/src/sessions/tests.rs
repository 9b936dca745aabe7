use std::io::{self, Read};
use std::num::NonZeroU32;

use super::*;
use crate::machine::{EntryContext, MachineError, SnapshotWriter};
use crate::node::tests::Register;

const ENTRY: EntryContext = EntryContext {
    index: 1,
    ordinal: 0,
    term: 1,
    stamp: 0,
};

type Counted = Sessions<Register>;

fn open(machine: &mut Counted, session: u128, limit: u32) {
    let open = Action::Open {
        session: SessionId(session),
        limit: NonZeroU32::new(limit).unwrap(),
    };
    machine.apply(ENTRY, SessionCommand::new(open)).unwrap();
}

fn send(machine: &mut Counted, session: u128, sequence: u64) -> SessionResponse<usize> {
    let session = SessionId(session);
    let command = SessionCommand::in_session(CommandId { session, sequence }, sequence);
    machine.apply(ENTRY, command).unwrap()
}

fn bytes(writer: SnapshotWriter) -> Vec<u8> {
    let mut bytes = Vec::new();
    writer(&mut bytes).unwrap();
    bytes
}

fn restored(machine: &impl StateMachine) -> Counted {
    let snapshot = bytes(machine.freeze());
    Counted::default().restore(&mut &snapshot[..]).unwrap()
}

const EXPIRED: SessionResponse<usize> = SessionResponse::Refused(SessionError::Expired);

#[test]
fn apply_answers_a_retry_with_the_first_response() {
    let mut machine = Counted::default();
    open(&mut machine, 1, 9);
    open(&mut machine, 2, 9);
    assert_eq!(send(&mut machine, 1, 0), SessionResponse::Applied(1));
    assert_eq!(send(&mut machine, 2, 0), SessionResponse::Applied(2));
    assert_eq!(send(&mut machine, 1, 0), SessionResponse::Repeated(1));
    assert_eq!(machine.commands(), [0, 0]);
}

#[test]
fn apply_refuses_a_command_that_was_overtaken() {
    let mut machine = Counted::default();
    open(&mut machine, 1, 9);
    send(&mut machine, 1, 5);
    let superseded = SessionError::Superseded { newest: 5 };
    assert_eq!(
        send(&mut machine, 1, 4),
        SessionResponse::Refused(superseded)
    );
    assert_eq!(machine.commands(), [5]);
}

#[test]
fn apply_refuses_unknown_and_closed_sessions() {
    let mut machine = Counted::default();
    assert_eq!(send(&mut machine, 1, 1), EXPIRED);
    open(&mut machine, 1, 9);
    let close = SessionCommand::new(Action::Close(SessionId(1)));
    machine.apply(ENTRY, close).unwrap();
    assert_eq!(send(&mut machine, 1, 1), EXPIRED);
    assert_eq!((machine.commands().len(), machine.session_count()), (0, 0));
}

#[test]
fn note_skipped_keeps_the_response_of_an_applied_command() {
    let mut machine = Counted::default();
    open(&mut machine, 1, 9);
    send(&mut machine, 1, 5);
    let skip = |machine: &mut Counted, sequence| {
        let session = SessionId(1);
        // No build can read this command as a number.
        let command = SessionCommand::in_session(CommandId { session, sequence }, ());
        machine.note_skipped(&postcard::to_vec(&command).unwrap());
    };
    for sequence in [4, 5] {
        skip(&mut machine, sequence);
        assert_eq!(send(&mut machine, 1, 5), SessionResponse::Repeated(1));
    }
    skip(&mut machine, 6);
    assert_eq!(
        send(&mut machine, 1, 6),
        SessionResponse::Refused(SessionError::Skipped)
    );
}

#[test]
fn open_expires_the_least_recently_used_session() {
    let mut machine = Counted::default();
    for session in [1, 2, 3] {
        open(&mut machine, session, 3);
    }
    send(&mut machine, 1, 1);
    for mut machine in [restored(&machine), machine] {
        open(&mut machine, 4, 3);
        assert_eq!(send(&mut machine, 2, 1), EXPIRED);
        assert_eq!(send(&mut machine, 1, 1), SessionResponse::Repeated(1));
        open(&mut machine, 5, 1);
        assert_eq!(machine.session_count(), 1);
    }
}

#[test]
fn restore_gives_the_same_state_for_comparison() {
    let mut machine = Counted::default();
    open(&mut machine, 1, 9);
    let compared = |machine: &Counted| bytes(machine.freeze_for_comparison().unwrap());
    let before = compared(&machine);
    open(&mut machine, 2, 9);
    assert_ne!(compared(&machine), before);
    send(&mut machine, 1, 1);
    assert_eq!(compared(&restored(&machine)), compared(&machine));
}

#[test]
fn restore_reads_a_snapshot_without_sessions() {
    let mut plain = Register::default();
    for commands in 0..20 {
        assert_eq!(restored(&plain).commands().len(), commands);
        plain.apply(ENTRY, 7).unwrap();
    }
}

#[test]
fn command_without_the_mark_is_unreadable() {
    let plain = postcard::to_vec(&[0u8; 16]).unwrap();
    assert!(postcard::from_bytes::<SessionCommand<u8>>(&plain).is_err());
}

#[test]
fn formats_stay_as_they_are() {
    let id = CommandId {
        session: SessionId(5),
        sequence: 6,
    };
    let command = SessionCommand::in_session(id, 7u64);
    assert_eq!(postcard::to_vec(&command).unwrap(), b"SES1\x01\x05\x06\x07");
    let mut machine = Counted::default();
    open(&mut machine, 5, 9);
    machine.apply(ENTRY, command).unwrap();
    let sessions = b"raft-core sessions 1\x07\0\0\0\0\0\0\0\x01\x05\x01\x06\x00\x01\x01";
    let inner = bytes(Register::freeze(&machine));
    assert_eq!(bytes(machine.freeze()), [&sessions[..], &inner].concat());
}

#[test]
fn apply_reports_a_response_that_cannot_be_read_back() {
    struct Json;
    impl StateMachine for Json {
        type Command = ();
        type Response = serde_json::Value;

        fn apply(&mut self, _: EntryContext, (): ()) -> Result<Self::Response, MachineError> {
            Ok(1.into())
        }

        fn freeze(&self) -> SnapshotWriter {
            Box::new(|_| Ok(()))
        }

        fn restore(&self, _: &mut dyn Read) -> io::Result<Self> {
            Ok(Self)
        }
    }
    let (session, sequence) = (SessionId(1), 1);
    let command = SessionCommand::in_session(CommandId { session, sequence }, ());
    let mut machine = Sessions::new(Json);
    machine.apply(ENTRY, SessionCommand::open(session)).unwrap();
    let first = machine.apply(ENTRY, command.clone()).unwrap();
    assert_eq!(first, SessionResponse::Applied(1.into()));
    let mut machine = machine.restore(&mut &bytes(machine.freeze())[..]).unwrap();
    let retry = machine.apply(ENTRY, command).unwrap();
    assert!(matches!(
        retry,
        SessionResponse::Refused(SessionError::ResponseLost(_))
    ));
}

#[test]
fn retry_does_not_misread_a_response_with_more_fields() {
    let (session, sequence) = (SessionId(1), 1);
    let command = || SessionCommand::in_session(CommandId { session, sequence }, ());
    let mut table = SessionTable::default();
    table.open(session, 1);
    let rows = vec![(1u8, 2u8), (3, 4)];
    table.apply(command(), |()| Ok::<_, ()>(rows)).unwrap();
    let retry = table.apply(command(), |()| Err::<Vec<u8>, _>("applied twice"));
    assert!(
        matches!(
            retry,
            Ok(SessionResponse::Refused(SessionError::ResponseLost(_)))
        ),
        "{retry:?}"
    );
}

#[test]
fn session_id_is_its_text_in_json() {
    let id = SessionId(u128::MAX - 1);
    let json = serde_json::to_value(id).unwrap();
    assert_eq!(json, id.to_string());
    assert_eq!(serde_json::from_value::<SessionId>(json).unwrap(), id);
    assert!("nobody".parse::<SessionId>().is_err());
}
