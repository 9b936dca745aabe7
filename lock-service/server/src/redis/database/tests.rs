use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use lock_model::{
    ClusterId, FencingToken, LockChange, ModelVersion, ONLY_BEFORE_VERSION_8, Operation, Value,
};
use tempfile::TempDir;

use super::*;
use crate::auth::Auth;
use crate::redis::tests::{replies, serve_on};
use crate::redis_lease::new_redis_lease;
use crate::replica::model_raise::raise_old_model;
use crate::service::tests::{PATIENCE, cluster};
use crate::service::{Decision, Service, Taker};

/// A node with the data of a release that had only one database.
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

    /// Acquires a key as an old release did for a client in any database.
    async fn acquire_old(&self, name: &str, ttl_ms: Option<u64>) {
        let keys = BTreeSet::from([Key::new(Database::FIRST, name.as_bytes()).unwrap()]);
        let see = |table: &LockTable| SeenKeys::read(table, &keys);
        let acquire = |_: &SeenKeys| {
            let mut decision = Decision::only(());
            decision.changes = vec![Some(LockChange::Grant {
                lease: new_redis_lease(),
                ttl_ms,
                value: Value::new("me").unwrap(),
            })];
            decision
        };
        let (taker, deadline) = (Taker::default(), Instant::now() + PATIENCE);
        let acquired = self.service.change_locks(see, &taker, deadline, acquire);
        acquired.await.unwrap();
    }

    async fn raise(&self) {
        raise_old_model(self.service.node().clone()).await;
    }

    /// Does what `palisaded restore` does, without the wait.
    async fn restore(&self) {
        let model_version = ModelVersion::LATEST;
        self.propose(Operation::RaiseModelVersion { model_version })
            .await;
        self.propose(Operation::Restore {
            cluster_id: ClusterId([2; 16]),
            token_floor: FencingToken(0),
            hold_ms: 0,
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
    node.acquire_old("job", Some(600_000)).await;
    node.raise().await;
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
async fn forced_old_lock_stays_blocked_in_all_databases() {
    let node = Upgrading::start().await;
    node.acquire_old("before", Some(600_000)).await;
    node.acquire_old("after", Some(700_000)).await;
    node.force_release("before").await;
    node.raise().await;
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
async fn restore_blocks_only_an_old_endless_lock_in_all_databases() {
    for (is_old, reply) in [(true, "+OK $-1"), (false, "+OK +OK")] {
        let node = Upgrading::start().await;
        if is_old {
            node.acquire_old("job", None).await;
        } else {
            node.raise().await;
            node.expect("SET job me NX", "+OK").await;
        }
        node.restore().await;
        node.expect("SET job you NX", "$-1").await;
        node.expect("SELECT 3; SET job you NX", reply).await;
        node.stop().await;
    }
}

#[tokio::test]
async fn script_finds_a_force_released_lock_taken() {
    let acquire = r#"EVAL "return redis.call('get', KEYS[1]) and 0 or redis.call('set', KEYS[1], 'me', 'ex', 600)" 1 job"#;
    let node = Upgrading::start().await;
    node.raise().await;
    node.expect(acquire, "+OK").await;
    node.force_release("job").await;
    node.expect(acquire, ":0").await;
    node.stop().await;
}
