//! Commands that write a file follow a symbolic link of root or of the caller, and reject another user's.

use std::fs;
use std::os::unix::fs::{lchown, symlink};
use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use nix::unistd::geteuid;
use tests::{Cluster, run_palisaded, run_to_end, send_signal, until};

const REJECTED: &str = "is a symbolic link of another user";

/// A link to a file in another directory.
struct Link {
    path: PathBuf,
    target: PathBuf,
}

impl Link {
    /// If there is a file at `path`, it becomes the target.
    fn create(path: &Path) -> Self {
        let relative = Path::new("elsewhere").join(path.file_name().unwrap());
        let target = path.parent().unwrap().join(&relative);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        if path.exists() {
            fs::rename(path, &target).unwrap();
        }
        symlink(relative, path).unwrap();
        let path = path.to_owned();
        Self { path, target }
    }

    #[track_caller]
    fn read_target(&self) -> Option<String> {
        assert!(self.path.is_symlink(), "the link is gone");
        fs::read_to_string(&self.target).ok()
    }

    /// Runs a command while another user owns the link. `run` returns its messages. Only root can set this up.
    async fn assert_rejected_if_foreign(&self, run: impl AsyncFnOnce() -> (String, String)) {
        if !geteuid().is_root() {
            return;
        }
        let before = self.read_target();
        lchown(&self.path, Some(65_534), None).unwrap();
        let (_, said) = run().await;
        assert!(said.contains(REJECTED), "{said}");
        assert_eq!(self.read_target(), before);
        lchown(&self.path, Some(0), None).unwrap();
    }
}

#[tokio::test]
async fn token_commands_write_the_target() {
    let cluster = Cluster::builder(1).start().await;
    let link = Link::create(&cluster.folder().join("token"));
    let path = link.path.display();
    let add = format!("token add admin --role admin --yes --out {path}");
    link.assert_rejected_if_foreign(async || cluster.run_palisade(&add, 2).await)
        .await;
    cluster.run_palisade(&add, 0).await;
    let old = link.read_target().unwrap();
    // If the rejected rotation reached the cluster, the next one would lack a valid access token.
    let rotate = format!("token rotate admin --overlap 0 --token-file {path} --out {path}");
    link.assert_rejected_if_foreign(async || cluster.run_palisade(&rotate, 2).await)
        .await;
    cluster.run_palisade(&rotate, 0).await;
    assert_ne!(link.read_target().unwrap(), old);
    let list = format!("token list --token-file {}", link.target.display());
    cluster.run_palisade(&list, 0).await;
}

#[tokio::test]
async fn acquire_writes_the_target_and_release_removes_it() {
    let cluster = Cluster::builder(1).start().await;
    let link = Link::create(&cluster.folder().join("hold"));
    let acquire = format!("acquire a --try --file {}", link.path.display());
    link.assert_rejected_if_foreign(async || cluster.run_palisade(&acquire, 2).await)
        .await;
    cluster.run_palisade(&acquire, 0).await;
    assert!(link.read_target().is_some());
    let release = format!("release --file {}", link.path.display());
    cluster.run_palisade(&release, 0).await;
    assert_eq!(link.read_target(), None);
}

#[tokio::test]
async fn login_writes_the_target() {
    let cluster = Cluster::builder(1).start().await;
    let link = Link::create(&cluster.folder().join("palisade/clusters.json"));
    let login = async |status| {
        let mut login = cluster.palisade(&format!("login {}", cluster.endpoints()[0]));
        login.env("XDG_CONFIG_HOME", cluster.folder());
        run_to_end(login.env("PALISADE_TOKEN", "any"), status).await
    };
    link.assert_rejected_if_foreign(async || login(2).await)
        .await;
    login(0).await;
    assert!(link.read_target().is_some());
}

#[tokio::test]
async fn sidecar_writes_and_removes_the_target() {
    let cluster = Cluster::builder(1).start().await;
    let link = Link::create(&cluster.folder().join("leader"));
    let options = "--election e --id a --ttl 10m --http 127.0.0.1:0";
    let line = format!("sidecar {options} --leader-file {}", link.path.display());
    let mut sidecar = cluster.palisade(&line).spawn().unwrap();
    until("it names the leader", async || link.read_target().is_some()).await;
    send_signal(sidecar.id().unwrap(), Signal::SIGTERM);
    until("it exits", async || sidecar.try_wait().unwrap().is_some()).await;
    assert_eq!(link.read_target(), None);
    link.assert_rejected_if_foreign(async || cluster.run_palisade(&line, 2).await)
        .await;
}

#[tokio::test]
async fn palisaded_token_writes_the_target() {
    let folder = tempfile::tempdir().unwrap();
    let link = Link::create(&folder.path().join("token"));
    let line = format!(
        "token --name a --role lock --token-file {}",
        link.path.display()
    );
    link.assert_rejected_if_foreign(async || run_palisaded(&line, 2).await)
        .await;
    run_palisaded(&line, 0).await;
    assert!(link.read_target().is_some());
}

#[tokio::test]
async fn rotate_ca_writes_the_target_or_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("cluster");
    run_palisaded(
        &format!("setup a=127.0.0.1 --single --out {}", out.display()),
        0,
    )
    .await;
    let key = Link::create(&out.join("operator/peer-ca.key"));
    let old = key.read_target();
    // If the rejected command wrote the certificate, the next one would find that a rotation has begun.
    let line = format!("rotate-ca peer --offline --out {}", out.display());
    key.assert_rejected_if_foreign(async || run_palisaded(&line, 2).await)
        .await;
    run_palisaded(&line, 0).await;
    assert_ne!(key.read_target(), old);
}
