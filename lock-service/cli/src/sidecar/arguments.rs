//! The options of `palisade sidecar`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use lock_client::{LockName, LockValue, Owner};

use crate::duration;

/// Take part in an election on behalf of an app, and report the leader over HTTP
///
/// GET / returns {"name": ID}, like the Kubernetes leader-elector sidecar. GET /leader adds fencing token, value and
/// age. GET /is-leader returns 200 with this candidate's fencing token, or 503. GET /events streams changes. The
/// leader's own sidecar responds without asking the cluster, until its local deadline. The other sidecars ask the
/// cluster, and return 503 if the cluster is unreachable or a credential is rejected. GET /metrics is for Prometheus.
#[derive(Debug, Args)]
#[command(after_help = "\
On SIGUSR1 the sidecar resigns, and joins the end of the queue. On SIGTERM and SIGINT it resigns and
exits with status 0. If the process of --pid exits, it resigns and exits with status 70. The status
is also 70 if the last --on-lost has not succeeded.

Commands run with `sh -c`. They get PALISADE_ELECTION, PALISADE_ID and PALISADE_FENCING_TOKEN.")]
pub(crate) struct SidecarArguments {
    /// Name of the election, which is also the name of its lock
    #[arg(long, value_name = "NAME", env = "PALISADE_ELECTION")]
    pub(crate) election: LockName,

    /// Name of this candidate. Every sidecar needs its own, such as the pod's name
    #[arg(long, value_name = "ID", env = "PALISADE_ID")]
    pub(crate) id: Owner,

    /// Address to serve HTTP on. It has no authentication, so keep it local. :PORT means 0.0.0.0:PORT
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:4040", value_parser = parse_address)]
    pub(crate) http: SocketAddr,

    /// Text to publish while leading, such as the app's address
    #[arg(long, value_name = "TEXT")]
    pub(crate) value: Option<LockValue>,

    /// How long the leadership lasts after its last renewal. If a leader is killed, the next one is elected after at
    /// most this time
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration::parse)]
    pub(crate) ttl: Duration,

    /// How long the app needs to stop leading. The sidecar reports a loss this much earlier, and waits this long before
    /// it resigns
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration::parse)]
    pub(crate) stop_time: Duration,

    /// Resign after this time, so that another candidate can become the leader
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) maximum_hold: Option<Duration>,

    /// Shell command to start when this candidate is elected. If it fails, the sidecar runs --on-lost, resigns and backs
    /// off. Its processes are stopped when the leadership ends, except for daemons (setsid) that it left when it exited
    #[arg(long, value_name = "CMD")]
    pub(crate) on_elected: Option<String>,

    /// Shell command to start when this candidate loses or gives up the leadership, also if the sidecar is killed or
    /// hangs. It starts after --on-elected has exited
    ///
    /// It must exit with 0 if there is nothing to stop. If it fails, the sidecar keeps the lock and retries, as long as
    /// --pid or --health-url shows that the app is alive. With neither option, or after SIGTERM, it retries for one TTL,
    /// resigns, and exits with 70.
    #[arg(long, value_name = "CMD")]
    pub(crate) on_lost: Option<String>,

    /// For hooks that own a resource, such as a floating IP. Report this candidate as the leader only after --on-elected
    /// has succeeded. Also run --on-lost at start-up, and retry it until it succeeds. Both hooks time out after --ttl
    #[arg(long)]
    pub(crate) strict_hooks: bool,

    /// Shell command to start whenever the leader changes, or there is no longer a leader. It gets PALISADE_LEADER
    /// (empty if there is no leader), PALISADE_LEADER_VALUE and the leader's PALISADE_FENCING_TOKEN
    #[arg(long, value_name = "CMD")]
    pub(crate) on_leader: Option<String>,

    /// File that contains the leader as JSON while the leader is known. The file may be out of date. It is removed
    /// when this candidate stops leading, but stays until the next start if the sidecar's container or machine is killed
    #[arg(long, value_name = "PATH")]
    pub(crate) leader_file: Option<PathBuf>,

    /// The app's health check (http). While it fails, this candidate resigns and does not run for election. As in
    /// Kubernetes, any status from 200 to 399 is healthy
    #[arg(long, value_name = "URL", conflicts_with = "pid")]
    pub(crate) health_url: Option<String>,

    /// Interval of the health check [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) health_interval: Option<Duration>,

    /// Timeout of the health check [default: --health-interval if that is given, else 3s]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    pub(crate) health_timeout: Option<Duration>,

    /// The app's process. When it exits, the sidecar resigns and exits
    #[arg(long, value_name = "PID")]
    pub(crate) pid: Option<i32>,

    /// Resign, and do not run for election, while the app has not sent GET /is-leader?poll for this long. Requests without
    /// ?poll, such as those of a load balancer, do not count
    #[arg(long, value_name = "DURATION", value_parser = parse_poll_timeout)]
    pub(crate) poll_timeout: Option<Duration>,

    /// Let POST /resign do what SIGUSR1 does. It is accepted only from a loopback address, and not from web pages. Do not
    /// set this if a proxy, such as that of a service mesh, forwards other machines' requests to --http
    #[arg(long)]
    pub(crate) allow_resign: bool,
}

fn parse_poll_timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = duration::parse(text)?;
    if timeout < Duration::from_millis(100) {
        return Err("expected at least 100ms");
    }
    Ok(timeout)
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    let host = if text.starts_with(':') { "0.0.0.0" } else { "" };
    format!("{host}{text}")
        .replace("localhost:", "127.0.0.1:")
        .parse()
        .map_err(|_| "expected an IP address and a port, such as 127.0.0.1:4040")
}
