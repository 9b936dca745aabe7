use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use lock_model::{LockChange, Operation, Value};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::*;
use crate::auth::Auth;
use crate::redis::tests::{receive, replies, serve_on};
use crate::redis_lease::new_redis_lease;
use crate::service::tests::{PATIENCE, cluster};
use crate::service::{Decision, Service, Taker};

/// A node whose cluster has not finished its upgrade.
struct Upgrading {
    _folder: TempDir,
    service: Arc<Service>,
    address: SocketAddr,
}

impl Upgrading {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let service = cluster(folder.path(), ModelVersion::V7).await;
        let auth = Arc::new(Auth::default());
        service.read(|table| auth.update_from(table));
        Self {
            _folder: folder,
            address: serve_on(&service, auth).await,
            service,
        }
    }

    async fn propose(&self, operation: Operation) {
        self.service
            .propose(operation, Instant::now() + PATIENCE)
            .await
            .unwrap();
    }

    async fn finish_upgrade(&self) {
        self.propose(Operation::RaiseModelVersion {
            model_version: ModelVersion::V8,
        })
        .await;
    }

    async fn force_release(&self, name: &str) {
        let lock = LockName::new(name).unwrap();
        let holder = self
            .service
            .read(|table| SeenLock::read(table, &lock))
            .holder
            .unwrap();
        let (token, lease) = (holder.seen.token, holder.lease);
        self.propose(Operation::ForceRelease {
            lock,
            token,
            lease,
            release_immediately: false,
        })
        .await;
    }

    /// Sends commands on a new connection, and checks how their replies end.
    async fn expect(&self, commands: &str, end: &str) {
        let replies = replies(self.address, &format!("{commands}\r\n")).await;
        assert!(replies.ends_with(end), "{commands}: {replies}");
    }

    async fn stop(self) {
        self.service.node().stop().await.unwrap();
    }
}

#[test]
fn new_gives_each_key_its_own_lock() {
    for (database, key, lock) in [
        (0, "a", "a"),
        (12, "a", "a@redis-db12"),
        (1, "a@redis-db01", "a@redis-db01@redis-db1"),
    ] {
        let own_lock = Key::new(Database(database), key.as_bytes())
            .unwrap()
            .own_lock;
        assert_eq!(own_lock.as_str(), lock);
        assert_eq!(Database::of_lock(&own_lock), (Database(database), key));
    }
    for key in ["a@redis-db12", ONLY_BEFORE_VERSION_8] {
        let refused = Key::new(Database::FIRST, key.as_bytes());
        assert!(
            matches!(refused, Err(CommandError::KeyWithDatabase { .. })),
            "{key}"
        );
    }
}

#[tokio::test]
async fn old_lock_is_in_all_databases_until_it_is_free() {
    let node = Upgrading::start().await;
    node.expect("SELECT 1; SET job me NX", "finish-upgrade` +OK")
        .await;
    node.expect("SELECT 1; SCAN 0", "*1 $3 job").await;
    node.expect("MULTI; SELECT 1; EXEC", "previous errors.")
        .await;
    node.expect("GET job", "$2 me").await;
    node.finish_upgrade().await;
    node.expect("SELECT 1; SET job you NX", "+OK $-1").await;
    node.expect("SELECT 1; GET job; PEXPIRE job 600000", "+OK $2 me :1")
        .await;
    node.expect("SELECT 2; SET job you NX; SCAN 0", "+OK $-1 *2 $1 0 *0")
        .await;
    node.expect("SCAN 0", "*2 $1 0 *0").await;
    node.expect("SELECT 1; DELIFEQ job me; SET job next NX", "+OK :1 +OK")
        .await;
    node.expect(
        "SET job first NX; SELECT 2; SET job second NX",
        "+OK +OK +OK",
    )
    .await;
    node.expect("DEL job; SELECT 1; GET job", ":1 +OK $4 next")
        .await;
    node.stop().await;
}

#[tokio::test]
async fn refused_select_takes_effect_after_the_upgrade() {
    let node = Upgrading::start().await;
    let mut early = TcpStream::connect(node.address).await.unwrap();
    early.write_all(b"SELECT 1\r\n").await.unwrap();
    assert!(receive(&mut early, "\r\n").await.starts_with("-ERR"));
    node.finish_upgrade().await;
    early.write_all(b"SET job early NX\r\n").await.unwrap();
    assert_eq!(receive(&mut early, "\r\n").await, "+OK ");
    node.expect("SELECT 1; SET job late NX", "+OK $-1").await;
    node.stop().await;
}

#[tokio::test]
async fn grant_from_a_stale_state_makes_no_second_holder() {
    let node = Upgrading::start().await;
    let stale = Cell::new(Some(node.service.table()));
    node.finish_upgrade().await;
    node.expect("SELECT 1; SET job first NX", "+OK +OK").await;
    let key = Key::new(Database(1), b"job").unwrap();
    let keys = BTreeSet::from([key.clone()]);
    let see = |table: &LockTable| SeenKeys::read(stale.take().as_ref().unwrap_or(table), &keys);
    let acquire = |seen: &SeenKeys| {
        let (at, mut decision) = (seen.index_of(&key).unwrap(), Decision::only(false));
        if seen.locks[at].holder.is_none() {
            decision.answer = true;
            decision.changes = vec![None; seen.locks.len()];
            decision.changes[at] = Some(LockChange::Grant {
                lease: new_redis_lease(),
                ttl_ms: None,
                value: Value::new("second").unwrap(),
            });
        }
        decision
    };
    let (taker, deadline) = (Taker::default(), Instant::now() + PATIENCE);
    let is_granted = node
        .service
        .change_locks(see, &taker, deadline, acquire)
        .await
        .unwrap();
    assert!(!is_granted);
    node.stop().await;
}

#[tokio::test]
async fn forced_old_lock_stays_blocked_in_all_databases() {
    let node = Upgrading::start().await;
    node.expect(
        "SELECT 1; SET before me EX 600; SET after me EX 700",
        "+OK +OK",
    )
    .await;
    node.force_release("before").await;
    node.finish_upgrade().await;
    node.expect("SELECT 1; SET before you NX", "+OK $-1").await;
    node.force_release("after").await;
    node.expect("SELECT 1; SET after you NX", "+OK $-1").await;
    node.expect("SET new me EX 800", "+OK").await;
    node.force_release("new").await;
    node.expect("SET new you NX; SELECT 1; SET new you NX", "$-1 +OK +OK")
        .await;
    node.stop().await;
}

#[tokio::test]
async fn script_finds_a_force_released_lock_taken() {
    let acquire = r#"EVAL "return redis.call('get', KEYS[1]) and 0 or redis.call('set', KEYS[1], 'me', 'ex', 600)" 1 job"#;
    let node = Upgrading::start().await;
    node.expect(acquire, "+OK").await;
    node.force_release("job").await;
    node.expect(acquire, ":0").await;
    node.stop().await;
}
