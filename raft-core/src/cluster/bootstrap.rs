//! Brings a node into a cluster for the first time: with its initial peers, alone, or by joining.
//!
//! The first of the initial peers collects the node ids of all initial peers, and chooses a cluster id. It proposes
//! these ids to the other peers. Each node writes its agreement to disk before it answers, and agrees only once in its
//! life. When all nodes have agreed, the first node initialises the group. Starting a node again is harmless.
//!
//! If an empty node finds that its initial peers already have a cluster, the node asks to join as a new member. It may
//! have been a member before it lost its data, and it must not vote as that member. If the peers are empty too, they
//! begin a cluster only if each of them has [permission](super::bootstrap_permission). It asks all its
//! [`contacts`], because the members may have changed since the settings were written.

mod contacts;
mod newcomer;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use futures::future::{BoxFuture, join_all};
use openraft::Raft;
use parking_lot::Mutex;
use rand::RngExt;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use self::contacts::Awaited;
use super::bootstrap_permission::BootstrapPermission;
use crate::config::{Config, Start};
use crate::consensus::admission::Admission;
use crate::consensus::apply::Applier;
use crate::error::with_context;
use crate::failure::{SecondCluster, StartError, run_blocking};
use crate::network::{
    Acceptor, BootstrapHandler, CallError, Channel, Dialer, LogThrottle, Reply, Request,
    serve_bootstrap,
};
use crate::runtime::blocking;
use crate::simulated_host::random;
use crate::storage::data_directory::DataDirectory;
use crate::storage::identity::{Bootstrap, Identity, InitialMember, Joined};
use crate::types::{ClusterId, Member, NodeId, TypeConfig};

const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Enough for a new connection, a question and its two syncs, if each round trip and each sync takes a second.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// New machines cannot tell a first start from a restore on a node that they do not know. So they all wait this long for
/// its invitation, before they begin a cluster.
const INVITATION_TIME: Duration = Duration::from_secs(3);
/// The same without [`Config::bootstrap_until`], as in tests and on a developer's machine.
const SHORT_INVITATION_TIME: Duration = Duration::from_secs(1);

/// Why a question to a peer has no useful answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("{peer}: {error}")]
    NoAnswer { peer: String, error: CallError },
    #[error("{peer}: {why}")]
    Refused { peer: String, why: String },
    #[error("{peer}: unexpected reply type")]
    UnexpectedReply { peer: String },
}

/// This node's part in the bootstrap. It answers questions of its peers as long as the node runs.
pub(crate) struct BootstrapState {
    /// Locked during writes, so only blocking threads may lock it.
    directory: Mutex<DataDirectory>,
    /// A copy of what `directory` has written last.
    identity: Mutex<Identity>,
    permission: BootstrapPermission,
    me: InitialMember,
    config: Config,
    /// The bootstrap that this node has agreed to. If the node joined later, the list of initial members is empty.
    agreed: watch::Sender<Option<Bootstrap>>,
    /// Whether this node waits to be added and has stored nothing: see [`newcomer`].
    is_newcomer: AtomicBool,
    /// The other members that this node has recorded last since its start.
    remembered: Mutex<Option<BTreeSet<String>>>,
    /// Set from a restore on this node until the new cluster has its members.
    awaited: Mutex<Option<Awaited>>,
    /// The tasks that invite other nodes, by their peer addresses.
    invitations: Mutex<BTreeMap<String, AbortOnDropHandle<()>>>,
    /// The peer address of a restored node that has invited this one.
    inviter: Mutex<Option<String>>,
    started_at: Instant,
    dialer: Dialer,
    waits: LogThrottle,
}

impl BootstrapState {
    pub fn new(
        directory: DataDirectory,
        permission: BootstrapPermission,
        config: &Config,
        channel: Channel,
    ) -> Self {
        let identity = directory.identity();
        let joined = identity
            .joined
            .as_ref()
            .map(|joined| joined_bootstrap(joined.cluster));
        let awaited = directory.backup_members.as_ref().map(|members| {
            let remembered = permission.members().unwrap_or_default();
            Awaited::new(&config.member.peer_address, members, remembered)
        });
        Self {
            dialer: Dialer::new(identity.node, None, channel),
            me: InitialMember::new(identity.node, config.member.clone()),
            agreed: watch::Sender::new(identity.bootstrap.clone().or(joined)),
            is_newcomer: AtomicBool::new(false),
            remembered: Mutex::default(),
            awaited: Mutex::new(awaited),
            invitations: Mutex::default(),
            inviter: Mutex::default(),
            started_at: Instant::now(),
            config: config.clone(),
            waits: LogThrottle::default(),
            permission,
            identity: Mutex::new(identity.clone()),
            directory: Mutex::new(directory),
        }
    }

    pub fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// Changes the identity file on a blocking thread.
    pub async fn change_identity(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Identity) + Send + 'static,
    ) -> Result<(), StartError> {
        let state = self.clone();
        run_blocking(move || Ok(state.write_identity(&mut state.directory.lock(), change)?)).await
    }

    fn write_identity(
        &self,
        directory: &mut DataDirectory,
        change: impl FnOnce(&mut Identity),
    ) -> std::io::Result<()> {
        directory.change(change)?;
        self.identity.lock().clone_from(directory.identity());
        Ok(())
    }

    /// Call this when the node has stopped. It then invites nobody any more.
    pub async fn release_directory(self: &Arc<Self>) -> std::io::Result<()> {
        self.invitations.lock().clear();
        let state = self.clone();
        blocking(move || {
            state.directory.lock().release_lock();
            Ok(())
        })
        .await
    }

    /// Returns the cluster that this node belongs to. A node without a cluster first begins or joins one, as
    /// [`Config::start`] says. For this, it may have to wait until its peers have started.
    pub async fn run(self: &Arc<Self>, acceptor: &Acceptor) -> Result<ClusterId, StartError> {
        let identity = self.identity();
        refuse_removed(&identity)?;
        if identity.cluster().is_none() {
            let mut agreed = self.agreed.subscribe();
            tokio::select! {
                biased;
                found = self.find_cluster() => found?,
                () = serve_bootstrap(acceptor, &self.dialer, self.clone()) => {}
                // A peer has proposed the bootstrap.
                _ = agreed.wait_for(Option::is_some) => {}
            }
        }
        let cluster = self.identity().cluster();
        let cluster = cluster
            .ok_or_else(|| StartError::Raft("the bootstrap ended without a cluster".to_owned()))?;
        // The rest of the start can be slow, and new machines do not wait for long.
        let is_restored = self.awaited.lock().is_some();
        if is_restored {
            self.invite_missing(cluster, &BTreeSet::new());
        }
        Ok(cluster)
    }

    /// Fails if this node is the only member of a new cluster, and a peer that should join it is in a different cluster.
    /// This happens if a backup is restored on every node, or while other nodes still have the old data.
    pub async fn refuse_second_cluster(
        self: &Arc<Self>,
        acceptor: &Acceptor,
    ) -> Result<(), StartError> {
        let found = tokio::select! {
            biased;
            found = self.find_second_cluster() => found,
            // Answer questions meanwhile, so that peers that start at the same time find each other.
            () = serve_bootstrap(acceptor, &self.dialer, self.clone()) => None,
        };
        found.map_or(Ok(()), |found| Err(StartError::SecondCluster(found)))
    }

    /// Checks whether a peer from the settings, or from the cluster before a restore, is in a different cluster. Call
    /// this only if this node is the only member of its cluster. Returns `None` without a check if this node joined its
    /// cluster, or began it together with other nodes.
    pub async fn find_second_cluster(&self) -> Option<Box<SecondCluster>> {
        let began = self.identity().bootstrap?;
        if began.members.len() > 1 {
            return None;
        }
        let others = self.expected_peers();
        let answers = join_all(others.iter().map(|peer| self.identity_of(peer))).await;
        // Peers that are stopped, empty or newcomers can join later.
        let (peer, theirs) = answers.into_iter().flatten().find_map(|(peer, agreed)| {
            let theirs = agreed?.cluster;
            (theirs != began.cluster).then_some((peer, theirs))
        })?;
        Some(Box::new(SecondCluster {
            own_cluster: began.cluster,
            peer: peer.into_member(),
            peer_cluster: theirs,
        }))
    }

    async fn find_cluster(self: &Arc<Self>) -> Result<(), StartError> {
        let own_address = &self.me.peer_address;
        match &self.config.start {
            Start::Existing if self.contacts().is_empty() => Err(StartError::EmptyDirectory),
            Start::Existing => {
                tracing::warn!(
                    "the data directory is new or was erased, or its disk is not mounted; this node asks the members \
                     recorded in {} to add it as a new member",
                    self.permission.folder().display()
                );
                self.join().await
            }
            Start::Alone => {
                self.permission.check_alone(now())?;
                self.agree(with_random_cluster_id(vec![self.me.clone()]))
                    .await
            }
            Start::InitialPeers(peers) => {
                check_initial_peers(peers, own_address)?;
                self.bootstrap(peers).await
            }
            Start::Join(via) => {
                check_members_to_join(via, own_address)?;
                self.join().await
            }
        }
    }

    /// Waits until all initial peers answer. Then the first of them proposes the bootstrap. If a peer already has a
    /// cluster, this node joins that cluster instead.
    async fn bootstrap(self: &Arc<Self>, peers: &[String]) -> Result<(), StartError> {
        let own_address = &self.me.peer_address;
        let invitation_time = match self.config.bootstrap_until {
            Some(_) => INVITATION_TIME,
            None => SHORT_INVITATION_TIME,
        };
        let mut all_empty_since = None;
        loop {
            // Ask all other nodes who they are, and whether they have a cluster.
            let contacts = self.contacts();
            let answers = join_all(contacts.iter().map(|peer| self.identity_of(peer))).await;
            let refusal = self.permission.refusal(now());
            let mut members = vec![self.me.clone()];
            let mut silent = Vec::new();
            for (peer, answer) in contacts.iter().zip(answers) {
                match answer {
                    Ok((_, Some(bootstrap))) => return self.accept(bootstrap).await,
                    Ok((member, None)) => members.push(member),
                    // Somebody has allowed a new cluster without this former member.
                    Err(_) if refusal.is_none() && !peers.contains(peer) => {}
                    Err(error) => silent.push(error.to_string()),
                }
            }
            // No peer has a cluster. Begin a cluster if this is allowed, all peers have answered, and this node is the
            // first.
            let silent = silent.join("; ");
            let inviter = self.inviter.lock().clone();
            let empty_since = all_empty_since.take().unwrap_or_else(Instant::now);
            if let Some(inviter) = inviter {
                self.wait_for(&format!("{inviter}, which has a restored backup"))
                    .await;
            } else if let Some(why) = refusal {
                if self.waits.should_log(&silent) {
                    tracing::error!("{why}");
                    if !silent.is_empty() {
                        tracing::info!("waiting for a peer that has data: {silent}");
                    }
                }
                sleep(ROUND_PAUSE).await;
                // Stop if a disk was mounted meanwhile: the node must restart to use that disk.
                self.check_directory().await?;
            } else if !silent.is_empty() {
                self.wait_for(&silent).await;
            } else if peers[0] != *own_address {
                self.wait_for(&format!("{} to bootstrap the cluster", peers[0]))
                    .await;
            } else if empty_since.elapsed() < invitation_time {
                all_empty_since = Some(empty_since);
                self.wait_for("a moment, in case another node has a restored backup")
                    .await;
            } else {
                return self.propose(peers, &members).await;
            }
        }
    }

    /// Logs what this node waits for, but not too often, and pauses before the next round.
    async fn wait_for(&self, what: &str) {
        if self.waits.should_log(what) {
            tracing::info!("waiting for {what}");
        }
        sleep(ROUND_PAUSE).await;
    }

    /// Fails if the path of the data directory now leads to a different directory, for example after a disk was
    /// mounted.
    pub async fn check_directory(self: &Arc<Self>) -> Result<(), StartError> {
        let state = self.clone();
        run_blocking(move || Ok(state.directory.lock().check_in_place()?)).await
    }

    /// Agrees to a peer's bootstrap if it includes the id of this node. Otherwise the data directory is new or was
    /// erased, so this node joins the peer's cluster as a new member.
    async fn accept(self: &Arc<Self>, bootstrap: Bootstrap) -> Result<(), StartError> {
        let mut members = bootstrap.members.iter();
        if members.any(|member| member.node == self.me.node) {
            return self.agree(bootstrap).await;
        }
        tracing::warn!(
            cluster = %bootstrap.cluster,
            "the initial peers already have a cluster, without this data directory, which is new or was erased, \
             or whose disk is not mounted; this node asks to join as a new member"
        );
        self.join().await
    }

    /// Proposes a bootstrap with these members, in the order of the initial peers.
    async fn propose(
        self: &Arc<Self>,
        peers: &[String],
        members: &[InitialMember],
    ) -> Result<(), StartError> {
        let find_member =
            |peer: &String| members.iter().find(|member| member.peer_address == *peer);
        let ordered = peers.iter().map(|peer| find_member(peer).cloned());
        match ordered.collect() {
            Some(ordered) => self.agree(with_random_cluster_id(ordered)).await,
            None => Err(StartError::PeerAddressDiffers),
        }
    }

    /// Agrees to a bootstrap, durably and only once.
    async fn agree(self: &Arc<Self>, bootstrap: Bootstrap) -> Result<(), StartError> {
        let state = self.clone();
        run_blocking(move || {
            let refuse = |why: String| Err(StartError::Configuration(why));
            let mut directory = state.directory.lock();
            match &directory.identity().bootstrap {
                Some(agreed) if *agreed == bootstrap => return Ok(()),
                Some(agreed) => {
                    return refuse(format!(
                        "this node already agreed to bootstrap cluster {}, and cannot join another bootstrap",
                        agreed.cluster
                    ));
                }
                None => {}
            }
            if let Some(joined) = &directory.identity().joined {
                return refuse(format!("this node has asked to join cluster {}", joined.cluster));
            }
            if !bootstrap.members.contains(&state.me) {
                return refuse(format!(
                    "the bootstrap does not include this node as {} ({})",
                    state.me.node,
                    state.me.clone().into_member()
                ));
            }
            let stored = state.write_identity(&mut directory, |identity| identity.bootstrap = Some(bootstrap.clone()));
            stored.map_err(|error| with_context("cannot store the agreement", error))?;
            tracing::info!(cluster = %bootstrap.cluster, "agreed to bootstrap the cluster");
            state.agreed.send_replace(Some(bootstrap));
            Ok(())
        })
        .await
    }

    /// Asks this node's contacts for their cluster id, and records it. Waits until one of them answers.
    async fn join(self: &Arc<Self>) -> Result<(), StartError> {
        loop {
            let via = self.contacts();
            let answers = join_all(via.iter().map(|peer| self.identity_of(peer))).await;
            let mut silent = Vec::new();
            for (peer, answer) in via.iter().zip(answers) {
                match answer {
                    Ok((_, Some(Bootstrap { cluster, .. }))) => {
                        tracing::info!(%cluster, via = peer, "joining");
                        let joined = Joined {
                            cluster,
                            // Ask this peer first, because the others may be gone.
                            via: self.other_peers([peer].into_iter().chain(&via).cloned()),
                            learner: self.config.stay_learner,
                            added: None,
                            promoted: false,
                        };
                        return self.record_joining(joined).await;
                    }
                    Ok((_, None)) => silent.push(format!("{peer}: it is in no cluster yet")),
                    Err(error) => silent.push(error.to_string()),
                }
            }
            let silent = silent.join("; ");
            self.wait_for(&format!("a member to join through: {silent}"))
                .await;
            // Stop if a disk was mounted meanwhile: the node must restart to use that disk.
            self.check_directory().await?;
        }
    }

    /// Does nothing if this node has agreed to a bootstrap meanwhile.
    async fn record_joining(self: &Arc<Self>, joined: Joined) -> Result<(), StartError> {
        let cluster = joined.cluster;
        self.change_identity(|identity| {
            if identity.bootstrap.is_none() {
                identity.joined = Some(joined);
            }
        })
        .await?;
        if self.identity().joined.is_some() {
            self.is_newcomer.store(true, Ordering::SeqCst);
            self.agreed.send_replace(Some(joined_bootstrap(cluster)));
        }
        Ok(())
    }

    /// Waits until the other initial members have agreed too, and writes the first membership. Does nothing unless this
    /// node is the first initial member and the cluster is not initialised yet.
    pub async fn initialise(&self, raft: &Raft<TypeConfig, Applier>) -> Result<(), StartError> {
        let stopped = |error: &dyn std::fmt::Display| StartError::Raft(error.to_string());
        let initialised = raft
            .is_initialized()
            .await
            .map_err(|error| stopped(&error))?;
        let Some(agreed) = self.identity().bootstrap.filter(|_| !initialised) else {
            return Ok(());
        };
        let first = agreed.members.first();
        if first.is_none_or(|first| first.node != self.me.node) {
            return Ok(());
        }
        self.gather_agreements(&agreed).await;
        let members: BTreeMap<_, _> = agreed
            .members
            .into_iter()
            .map(|member| (member.node, member.into_member()))
            .collect();
        let begun = raft.initialize(members).await;
        begun.map_err(|error| stopped(&error))?;
        tracing::info!(cluster = %agreed.cluster, "the cluster is bootstrapped");
        Ok(())
    }

    async fn gather_agreements(&self, bootstrap: &Bootstrap) {
        let question = Request::Agree(bootstrap.clone());
        loop {
            let others = bootstrap
                .members
                .iter()
                .filter(|member| member.node != self.me.node);
            let answers =
                join_all(others.map(|member| self.ask_peer(&member.peer_address, &question))).await;
            let missing: Vec<String> = answers
                .into_iter()
                .filter_map(|answer| match answer {
                    Ok(Reply::Agreed) => None,
                    Ok(_) => Some("unexpected reply type".to_owned()),
                    Err(error) => Some(error.to_string()),
                })
                .collect();
            if missing.is_empty() {
                return;
            }
            self.wait_for(&format!("agreement of {}", missing.join("; ")))
                .await;
        }
    }

    /// Empty if this node was not started with initial peers.
    fn initial_peers(&self) -> &[String] {
        match &self.config.start {
            Start::InitialPeers(peers) => peers,
            _ => &[],
        }
    }

    /// Returns the identity of the node at this address and what it has agreed to.
    pub async fn identity_of(
        &self,
        peer: &str,
    ) -> Result<(InitialMember, Option<Bootstrap>), PeerError> {
        let question = Request::Identify {
            initial_peers: self.initial_peers().to_vec(),
        };
        match self.ask_peer(peer, &question).await? {
            Reply::Identity { member, agreed } => Ok((member, agreed)),
            _ => Err(PeerError::UnexpectedReply {
                peer: peer.to_owned(),
            }),
        }
    }

    async fn ask_peer(&self, peer: &str, question: &Request) -> Result<Reply, PeerError> {
        match self.dialer.call(peer, None, question, CALL_TIMEOUT).await {
            Ok(Reply::Failed(why)) => Err(PeerError::Refused {
                peer: peer.to_owned(),
                why,
            }),
            Ok(reply) => Ok(reply),
            Err(error) => Err(PeerError::NoAnswer {
                peer: peer.to_owned(),
                error,
            }),
        }
    }

    fn identify(&self, initial_peers: &[String]) -> Reply {
        if self.is_newcomer() {
            return Reply::Failed("it has no data, and waits to be added to a cluster".to_owned());
        }
        let agreed = self.agreed.borrow().clone();
        let is_invited = self.inviter.lock().is_some();
        if agreed.is_none() && (is_invited || self.permission.refusal(now()).is_some()) {
            let why = "it has no data either, and will not bootstrap a new cluster";
            return Reply::Failed(why.to_owned());
        }
        if agreed.is_none() && initial_peers != self.initial_peers() {
            // The node that asked will log this text, so "here" means that node, and "there" means this node.
            return Reply::Failed(format!(
                "the initial peers differ: `{}` there, `{}` here; give every node the same list",
                self.initial_peers().join(","),
                initial_peers.join(",")
            ));
        }
        Reply::Identity {
            member: self.me.clone(),
            agreed,
        }
    }
}

impl BootstrapHandler for BootstrapState {
    fn answer(self: Arc<Self>, question: Request) -> BoxFuture<'static, Reply> {
        Box::pin(async move {
            match question {
                Request::Identify { initial_peers } => self.identify(&initial_peers),
                Request::Agree(bootstrap) => match self.agree(bootstrap).await {
                    Ok(()) => Reply::Agreed,
                    Err(error) => Reply::Failed(error.to_string()),
                },
                Request::Invite {
                    cluster,
                    peer_address,
                } => match self.accept_invitation(cluster, peer_address).await {
                    Ok(()) => Reply::Noted,
                    Err(error) => Reply::Failed(error.to_string()),
                },
                _ => Reply::Failed("only a member of the cluster may ask this".to_owned()),
            }
        })
    }
}

fn with_random_cluster_id(members: Vec<InitialMember>) -> Bootstrap {
    Bootstrap {
        cluster: ClusterId(random(RngExt::random)),
        members,
    }
}

/// A new cluster with one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bootstrapped {
    /// Its only member.
    pub node: NodeId,
    /// The id of the new cluster, which has one member.
    pub cluster: ClusterId,
}

/// Creates a cluster with one node in an empty data directory, but does not start the node. Start the node with
/// [`Node::open`](crate::Node::open) and [`Start::Existing`](crate::Start::Existing). Other nodes can then join.
///
/// # Errors
/// [`StartError::Configuration`] if the directory belongs to a cluster. [`StartError::DataMissing`] if it is empty, but
/// the node has recorded a cluster beside it.
///
/// # Cancellation
/// A dropped call may still create the cluster.
pub async fn bootstrap_alone(
    data_directory: impl Into<PathBuf>,
    member: Member,
) -> Result<Bootstrapped, StartError> {
    let config = Config::new(data_directory, member, Start::Alone);
    run_blocking(move || {
        if !config.has_cluster()? {
            BootstrapPermission::read(&config).check_alone(now())?;
        }
        let path = config.data_directory;
        let mut directory = DataDirectory::open(&path)?;
        if let Some(cluster) = directory.identity().cluster() {
            return Err(StartError::Configuration(format!(
                "the data directory {} belongs to cluster {cluster} already; start the node as it \
                 is, or give another directory",
                path.display()
            )));
        }
        let node = directory.identity().node;
        let bootstrap = with_random_cluster_id(vec![InitialMember::new(node, config.member)]);
        let cluster = bootstrap.cluster;
        directory.change(|identity| identity.bootstrap = Some(bootstrap))?;
        Ok(Bootstrapped { node, cluster })
    })
    .await
}

impl Config {
    /// Whether the data directory belongs to a cluster, so that the node would not bootstrap or join one. Changes
    /// nothing. Blocking.
    ///
    /// # Errors
    /// Fails like [`Node::open`](crate::Node::open) if the directory is in use or unusable.
    pub fn has_cluster(&self) -> Result<bool, StartError> {
        let identity = DataDirectory::check(&self.data_directory)?;
        Ok(identity.is_some_and(|identity| identity.cluster().is_some()))
    }

    /// Checks whether a node could start with these settings, without asking its peers and without changing anything.
    /// Returns `Some(reason)` if the node would wait because it may not begin a new cluster. Blocking. Fails like
    /// [`Node::open`](crate::Node::open).
    pub fn check(&self) -> Result<Option<String>, StartError> {
        Admission::new(self)?;
        self.to_openraft("check")?;
        if let Some(identity) = DataDirectory::check(&self.data_directory)? {
            refuse_removed(&identity)?;
            if identity.cluster().is_some() {
                return Ok(None);
            }
        }
        let own_address = &self.member.peer_address;
        match &self.start {
            Start::Existing if self.remembered_peers().is_none_or(|peers| peers.is_empty()) => {
                Err(StartError::EmptyDirectory)
            }
            Start::Existing => Ok(None),
            Start::Alone => BootstrapPermission::read(self)
                .check_alone(now())
                .map(|()| None),
            Start::InitialPeers(peers) => {
                check_initial_peers(peers, own_address)?;
                Ok(BootstrapPermission::read(self).refusal(now()))
            }
            Start::Join(via) => check_members_to_join(via, own_address).map(|()| None),
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "people decide by the wall clock until when there may be a new cluster"
)]
fn now() -> SystemTime {
    SystemTime::now()
}

fn refuse_removed(identity: &Identity) -> Result<(), StartError> {
    if !identity.removed {
        return Ok(());
    }
    Err(StartError::Removed {
        node: identity.node,
    })
}

/// The bootstrap as a node that joined later reports it. Such a node does not know the initial members.
fn joined_bootstrap(cluster: ClusterId) -> Bootstrap {
    Bootstrap {
        cluster,
        members: Vec::new(),
    }
}

/// Checks the initial peers: this node must be one of them, and none may be listed twice.
fn check_initial_peers(peers: &[String], own: &str) -> Result<(), StartError> {
    if !peers.iter().any(|peer| peer == own) {
        return Err(StartError::OwnAddressNotListed {
            address: own.to_owned(),
            peers: peers.to_vec(),
        });
    }
    for (position, peer) in peers.iter().enumerate() {
        if peers[..position].contains(peer) {
            return Err(StartError::Configuration(format!(
                "the initial peer {peer} is listed twice"
            )));
        }
    }
    if peers.len() == 1 {
        return Err(StartError::OneInitialPeer);
    }
    Ok(())
}

/// Fails unless the given addresses name another node.
fn check_members_to_join(given: &[String], own: &str) -> Result<(), StartError> {
    if given.iter().all(|peer| peer == own) {
        return Err(StartError::Configuration(format!(
            "cannot reach a member to join through ({}): name the peer addresses of members of the running \
             cluster",
            given.join(",")
        )));
    }
    Ok(())
}
