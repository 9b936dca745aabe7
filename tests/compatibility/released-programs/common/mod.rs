//! Uses the part of the library that all released builds have.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_core::{
    Applied, BackupError, BackupInfo, ClusterId, Config, EntryContext, Inspection, LogPosition,
    MAX_COMMAND_BYTES, MAX_MEMBER_TEXT_BYTES, MachineError, Member, MemberField, MemberStatus,
    Membership, MembershipChange, MembershipError, MembershipVersion, MutualTls, Node, NodeId,
    ParseIdError, ParseVersionError, PeerSecurity, Pem, Priority, ProposeError, ReadError, Role,
    SnapshotRecord, SnapshotWriter, Stamper, Start, StartError, StateMachine, Status, SyncPolicy,
    SyncedMark, metrics, verify, verify_backup,
};
use tokio::net::TcpListener;

pub type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

pub struct Sum(pub u64);

impl StateMachine for Sum {
    type Command = Vec<u8>;
    type Response = u64;

    fn apply(&mut self, entry: EntryContext, numbers: Vec<u8>) -> Result<u64, MachineError> {
        let EntryContext {
            index, term, stamp, ..
        } = entry;
        if stamp != STAMP {
            return Err(MachineError(format!(
                "entry {index} of term {term} has the stamp {stamp}"
            )));
        }
        self.0 += numbers.into_iter().map(u64::from).sum::<u64>();
        Ok(self.0)
    }

    fn priority(_: &Vec<u8>) -> Priority {
        Priority::High
    }

    fn before_handover(&self) -> Option<Vec<u8>> {
        Some(Vec::new())
    }

    fn freeze(&self) -> SnapshotWriter {
        let sum = self.0;
        Box::new(move |out| write!(out, "{sum}"))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        io::read_to_string(snapshot)?
            .parse()
            .map(Self)
            .map_err(io::Error::other)
    }
}

const STAMP: u64 = 7;

pub struct FixedStamp;

impl Stamper for FixedStamp {
    fn rebase(&mut self) {}

    fn stamp(&mut self) -> u64 {
        STAMP
    }
}

pub fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

/// Settings for a node at a free port.
pub async fn settings(folder: &Path, name: &str, start: Start) -> Outcome<(Config, TcpListener)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let member = Member::new(name, listener.local_addr()?.to_string());
    let config = Config {
        heartbeat_interval: Duration::from_millis(100),
        // Long, so that a busy machine causes no election.
        election_timeout: (Duration::from_secs(3), Duration::from_secs(5)),
        snapshot_after_entries: 1000,
        snapshot_after_bytes: 1 << 20,
        keep_entries: 10,
        free_space_floor_bytes: 0,
        sync: SyncPolicy::Always,
        max_in_flight_proposals: 100,
        max_in_flight_bytes: 1 << 20,
        security: PeerSecurity::Plaintext,
        stay_learner: true,
        ..Config::new(folder.join(name), member, start)
    };
    Ok((config, listener))
}

pub async fn start((config, listener): (Config, TcpListener)) -> Result<Node<Sum>, StartError> {
    Node::start(config, listener, Sum(0), FixedStamp).await
}

/// Repeats a call that can fail for a moment, such as the promotion of a node that lags.
pub async fn retry<T, E>(mut call: impl AsyncFnMut() -> Result<T, E>) -> Result<T, E> {
    let end = deadline();
    loop {
        match call().await {
            Err(_) if Instant::now() < end => tokio::time::sleep(Duration::from_millis(50)).await,
            result => return result,
        }
    }
}

/// Returns a backup with the sum 3, and leaves the data directory of a stopped node in `folder/a`.
pub async fn run(folder: &Path) -> Outcome<PathBuf> {
    use_values()?;
    let empty = start(settings(folder, "empty", Start::Existing).await?).await;
    assert!(matches!(empty, Err(StartError::Configuration(_))));
    let unlisted =
        start(settings(folder, "unlisted", Start::InitialPeers(Vec::new())).await?).await;
    assert!(matches!(unlisted, Err(StartError::Configuration(_))));

    let (config, listener) = settings(folder, "a", Start::Alone).await?;
    let join = Start::Join(vec![config.member.peer_address.clone()]);
    let a = start((config, listener)).await?;
    let Applied { index, response } = a.propose(&vec![1, 2], deadline()).await?;
    assert_eq!(response, 3);
    let large = a.propose(&vec![0; MAX_COMMAND_BYTES + 1], deadline()).await;
    assert!(matches!(large, Err(ProposeError::TooLarge { bytes, limit }) if bytes > limit));
    assert!(matches!(
        verify(&folder.join("a"), &Sum(0)),
        Err(StartError::InUse(_))
    ));

    let b = start(settings(folder, "b", join.clone()).await?).await?;
    let same_name = start(settings(&folder.join("other"), "b", join).await?).await;
    assert!(matches!(same_name, Err(StartError::NotAMember(_))));
    b.wait_applied(index, deadline()).await?;
    b.read_barrier(deadline()).await?;
    assert_eq!((b.read(|sum| sum.0), b.cluster_id()), (3, a.cluster_id()));
    let promote = MembershipChange::Promote { node: b.id() };
    let promoted =
        retry(async || a.change_membership(promote.clone(), None, deadline()).await).await?;
    assert!(promoted.is_voter(b.id()) && promoted.contains(a.id()) && !promoted.is_joint());
    let progress = a
        .progress_of(b.id(), Duration::from_secs(60))
        .await
        .ok_or("no progress")?;
    assert!(
        progress.applied_index >= Some(index)
            && progress.last_log_index >= progress.committed_index
    );
    assert!(progress.term > 0 && progress.snapshot_index >= progress.purged_index);
    retry(async || b.transfer_leadership(Some(a.id()), deadline()).await).await?;

    let backup = folder.join("backup");
    let info = b.backup(File::create(&backup)?, 5, deadline()).await?;
    assert_eq!(verify_backup(&backup, &Sum(0))?, info);
    let BackupInfo {
        cluster,
        node,
        term,
        index: _,
        members,
        taken_unix_ms,
    } = info;
    assert_eq!(
        (cluster, node, members.len(), taken_unix_ms),
        (a.cluster_id(), b.id(), 2, 5)
    );
    assert!(term > 0);

    let remove = MembershipChange::Remove { node: b.id() };
    retry(async || a.change_membership(remove.clone(), None, deadline()).await).await?;
    let why: String = b.failed().await;
    assert!(why.contains("removed"), "{why}");
    b.stop().await?;
    drop(b);
    let removed = start(settings(folder, "b", Start::Existing).await?).await;
    assert!(matches!(removed, Err(StartError::NotAMember(_))));

    let status = a.status();
    assert!(
        a.is_leader()
            && status.leader() == status.member(a.id())
            && status.progress.role == Role::Leader
    );
    let Status {
        node,
        progress,
        members,
        membership,
        failure,
    } = status;
    let MemberStatus {
        node: _,
        member,
        voter,
        lag_entries: _,
        heard: _,
    } = members[0].clone();
    let Member {
        name,
        peer_address: _,
        service_address: _,
    } = member;
    assert_eq!(
        (progress.leader, &*name, voter, failure),
        (Some(node), "a", true, None)
    );
    assert_eq!(membership, a.membership());
    let Membership {
        version: _,
        committed: _,
        members,
        voters,
    } = membership;
    assert_eq!((members.len(), voters.len()), (1, 1));
    a.trigger_snapshot().await?;
    a.resign().await;
    a.stop().await?;
    drop(a);

    check_inspection(
        retry(async || verify(&folder.join("a"), &Sum(0))).await?,
        node,
    );
    std::fs::write(folder.join("b/identity.json"), "damaged")?;
    let damaged = verify(&folder.join("b"), &Sum(0));
    assert!(
        matches!(damaged, Err(StartError::Storage(error)) if error.kind() == io::ErrorKind::InvalidData)
    );
    Ok(backup)
}

fn check_inspection(seen: Inspection, id: NodeId) {
    let Inspection {
        node,
        cluster,
        vote,
        membership,
        first: _,
        last,
        purged: _,
        committed: _,
        mark,
        snapshot,
        torn_tail,
        problems,
    } = seen;
    assert!(
        node == id
            && cluster.is_some()
            && membership.is_some()
            && !torn_tail
            && problems.is_empty()
    );
    let LogPosition { term, index } = last.unwrap();
    assert!(vote.is_some_and(|vote| (vote.node, vote.term) == (id, term)));
    let SyncedMark {
        vote_term,
        synced_below,
        one_slot_spoiled,
    } = mark.unwrap();
    assert_eq!(
        (vote_term, synced_below, one_slot_spoiled),
        (term, index + 1, false)
    );
    assert!(snapshot.is_none_or(
        |SnapshotRecord {
             path,
             last: _,
             bytes,
         }| path.exists() && bytes > 0
    ));
}

fn use_values() -> Outcome {
    let (node, cluster, version) = (
        NodeId::from(26),
        ClusterId(27),
        MembershipVersion { term: 1, index: 2 },
    );
    assert_eq!(
        node.to_string()
            .parse::<NodeId>()
            .map_err(|error: ParseIdError| error)?
            .0,
        26
    );
    assert_eq!(cluster.to_string().parse::<ClusterId>()?, cluster);
    assert_eq!(
        "1-2"
            .parse::<MembershipVersion>()
            .map_err(|error: ParseVersionError| error)?,
        version
    );
    assert_eq!(
        (MAX_MEMBER_TEXT_BYTES, Role::Leader.as_str()),
        (256, "leader")
    );
    let pem = Pem::File("ca.pem".into());
    assert!(pem.to_string().contains("ca.pem"));
    let _ = PeerSecurity::MutualTls(MutualTls {
        ca: pem.clone(),
        certificate: pem,
        key: Pem::Text(Vec::new()),
    });
    metrics::describe();
    assert!(METRICS.iter().all(|name| name.starts_with("raft_")));
    Ok(())
}

const METRICS: &[&str] = {
    use metrics::*;
    &[
        TERM,
        LEADER_CHANGES,
        IS_LEADER,
        LAST_LOG_INDEX,
        COMMITTED_INDEX,
        APPLIED_INDEX,
        SNAPSHOT_INDEX,
        PURGED_INDEX,
        LOG_SYNC_SECONDS,
        LOG_SYNC_ENTRIES,
        LOG_SYNC_BYTES,
        LOG_QUEUE_JOBS,
        LOG_QUEUE_BYTES,
        FREE_SPACE_BYTES,
        APPLY_SECONDS,
        PROPOSER_QUEUE_PROPOSALS,
        PENDING_PROPOSALS,
        IN_FLIGHT_PROPOSALS,
        IN_FLIGHT_BYTES,
        PROPOSALS,
        ADMISSION_REFUSALS,
        SNAPSHOT_DONE_BYTES,
        SNAPSHOT_TOTAL_BYTES,
        SNAPSHOT_LAST_SECONDS,
        SNAPSHOT_LAST_BYTES,
        PEER_LAG_ENTRIES,
        PEER_ACKNOWLEDGED_SECONDS,
        CONNECTION_FAILURES,
    ]
};

/// These enums could be matched without `_`.
#[allow(dead_code)]
fn match_all(
    all: (
        Role,
        Start,
        Priority,
        SyncPolicy,
        PeerSecurity,
        Pem,
        MemberField,
        MembershipChange,
    ),
) {
    use MembershipChange::*;
    let (Role::Leader | Role::Follower | Role::Candidate | Role::Learner | Role::Stopped) = all.0;
    let (Start::Existing | Start::InitialPeers(_) | Start::Alone | Start::Join(_)) = all.1;
    let (Priority::Normal | Priority::High | Priority::Critical) = all.2;
    let (SyncPolicy::Always | SyncPolicy::Never) = all.3;
    let (PeerSecurity::Plaintext | PeerSecurity::MutualTls(_)) = all.4;
    let (Pem::File(_) | Pem::Text(_)) = all.5;
    let (MemberField::Name | MemberField::PeerAddress | MemberField::ServiceAddress) = all.6;
    let (AddLearner { node: _, member: _ }
    | Promote { node: _ }
    | Remove { node: _ }
    | Replace { old: _, new: _ }
    | Update { node: _, member: _ }
    | Finish) = all.7;
}

#[allow(dead_code)]
fn name_errors(
    all: (
        StartError,
        ProposeError,
        ReadError,
        BackupError,
        MembershipError,
    ),
) -> bool {
    use MembershipError::*;
    use ProposeError::{DiskFull, Encoding, NotProposed, Overloaded};
    matches!(all.0, StartError::Raft(_))
        && matches!(
            all.1,
            NotProposed | Overloaded | DiskFull | Encoding(_) | ProposeError::Unknown
        )
        && matches!(all.2, ReadError::NoLeader | ReadError::Behind)
        && matches!(
            all.3,
            BackupError::Read(_) | BackupError::Stopped(_) | BackupError::Io(_)
        )
        && matches!(
            all.4,
            NoLeader
                | Unknown
                | InProgress
                | Interrupted
                | NoSuccessor
                | Raft(_)
                | Changed {
                    expected: _,
                    actual: _
                }
                | UnknownMember { node: _ }
                | NotAVoter { node: _ }
                | NotALearner { node: _ }
                | Lagging {
                    node: _,
                    lag_entries: _,
                    limit: _
                }
                | Silent { node: _ }
                | LastVoter { node: _ }
                | QuorumLost {
                    voters: _,
                    live: _,
                    needed: _
                }
                | Duplicate {
                    field: _,
                    value: _,
                    node: _
                }
                | Invalid { field: _, why: _ }
                | Unreachable {
                    node: _,
                    address: _,
                    why: _
                }
        )
}
