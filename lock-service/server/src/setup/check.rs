//! `palisaded check`: finds problems that would prevent a node from starting, or from reaching its peers.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{anyhow, ensure};
use humantime::format_rfc3339_seconds;
use raft_core::{Start, StartError};
use rustix::fs::{Access, access, statvfs};
use rustix::process::geteuid;
use user_input::bind;

use super::grant_read::grant_read;
use crate::cluster_clock::unix_ms;
use crate::files::file_owner::existing_part;
use crate::replica::advice::{AGAINST_NEW_CLUSTER, explain_error};
use crate::settings::config::{ServeArgs, ServeConfig};
use crate::status::file_checks::{Finding, check_named_files, dry_run};
use crate::telemetry::logging::log_filter;

/// How long a peer's machine may take to answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The rates of two clocks may differ by 1%, so each rate may be changed by 0.5%. The unit is parts per million.
const MAX_SLEW_RATE: f64 = 5000.0;

/// How far in the future a file's time may be, because file systems and clocks are not exact.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// Prints one line for each check.
struct Report<'a> {
    out: &'a mut dyn Write,
    has_failures: bool,
}

impl Report<'_> {
    fn add(&mut self, what: &str, finding: Finding) -> io::Result<()> {
        self.has_failures |= finding.is_err();
        match finding {
            Ok(None) => writeln!(self.out, "ok       {what}"),
            Ok(Some(why)) => writeln!(self.out, "WARNING  {what}: {why}"),
            Err(why) => writeln!(self.out, "FAILED   {what}: {why:#}"),
        }
    }
}

/// Checks the settings, and the files and addresses in them. Returns whether all checks pass. If root runs the
/// command, the checks run as the owner of the data directory, as the service does. Blocking.
pub fn check(args: &ServeArgs, out: &mut dyn Write) -> io::Result<bool> {
    let mut report = Report {
        out,
        has_failures: false,
    };
    let config = match args.clone().resolve() {
        Ok(config) => config,
        Err(error) => return report.add("settings", Err(error)).map(|()| false),
    };
    let owner = fs::metadata(&config.node.data_directory).ok();
    if let Some(owner) = owner.filter(|owner| geteuid().is_root() && owner.uid() != 0) {
        if let Some(path) = &args.config {
            grant_read(path)?;
        }
        // Run this command again with the same arguments, as the owner.
        let mut again = Command::new(std::env::current_exe()?);
        again.args(std::env::args_os().skip(1));
        let status = again.uid(owner.uid()).gid(owner.gid()).status()?;
        return Ok(status.success());
    }
    report.add("settings", log_filter(config.log_level()).map(|_| None))?;
    let runs = check_first_start(&config, &mut report)?;
    check_files(&config, &mut report)?;
    if !runs {
        check_ports(&config, &mut report)?;
    }
    check_addresses(&config, &mut report)?;
    report.add("clock", Ok(check_clock_rate(Path::new("/etc"))))?;
    report.add("system time", Ok(check_system_time(args, &config)))?;
    Ok(!report.has_failures)
}

/// Checks whether the node can start with its data directory and its list of peers. Returns whether the node is already
/// running. That is no failure, because people also check whether a running node can restart.
fn check_first_start(config: &ServeConfig, report: &mut Report<'_>) -> io::Result<bool> {
    let started = config.node.check();
    let runs = matches!(started, Err(StartError::InUse(_)));
    if runs {
        report.add(
            "the node is running, so its ports are not checked",
            Ok(None),
        )?;
    } else {
        let found = started
            .map(|refusal| refusal.map(|why| format!("{why}. {AGAINST_NEW_CLUSTER}")))
            .map_err(|error| anyhow!(explain_error(&error)));
        report.add("start", config.check_new_peers().and(found))?;
    }
    let can_always_begin = matches!(config.node.start, Start::InitialPeers(_))
        && config.node.bootstrap_until.is_none();
    if can_always_begin {
        // A single node that remembers its cluster prevents a second cluster, but new machines remember nothing.
        let why = "if all machines are replaced and get these settings, they bootstrap a new cluster, which grants \
                   locks that are still held. Set `bootstrap_until` to a time in the near future";
        report.add("new cluster", Ok(Some(why.to_owned())))?;
    }
    Ok(runs)
}

/// Warns if a file's time is in the future. Certificates and `bootstrap_until` need a correct system time.
fn check_system_time(args: &ServeArgs, config: &ServeConfig) -> Option<String> {
    let now = UNIX_EPOCH + Duration::from_millis(unix_ms());
    let changed = args
        .config
        .iter()
        .chain([&config.node.data_directory])
        .filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file)));
    let (changed, file) = changed.max()?;
    (changed > now + CLOCK_TOLERANCE).then(|| {
        format!(
            "it is {}, but {} was changed at {}. Set the clock",
            format_rfc3339_seconds(now),
            file.display(),
            format_rfc3339_seconds(changed)
        )
    })
}

fn check_files(config: &ServeConfig, report: &mut Report<'_>) -> io::Result<()> {
    let directory = &config.node.data_directory;
    let absolute = std::path::absolute(directory)?;
    let existing = existing_part(&absolute).unwrap_or(Path::new("/"));
    let writable = access(existing, Access::WRITE_OK | Access::EXEC_OK)
        .map(|()| None)
        .map_err(anyhow::Error::from);
    report.add(&format!("data directory {}", directory.display()), writable)?;
    report.add("disk space", check_disk_space(existing, config))?;
    for (what, finding) in dry_run(|| check_named_files(config)) {
        report.add(what, finding)?;
    }
    Ok(())
}

fn check_disk_space(directory: &Path, config: &ServeConfig) -> Finding {
    let disk = statvfs(directory)?;
    let free = disk.f_bavail * disk.f_frsize;
    let floor = config.node.free_space_floor_bytes;
    Ok((free < floor).then(|| {
        format!(
            "{} MiB are free. With less than {} MiB (--free-space-floor), the node transfers leadership, and rejects \
             new locks if the others have no more",
            free >> 20,
            floor >> 20
        )
    }))
}

fn check_ports(config: &ServeConfig, report: &mut Report<'_>) -> io::Result<()> {
    let addresses = [config.listen_http, config.listen_peer];
    for address in addresses.into_iter().chain(config.listen_redis) {
        let free = bind(address)
            .map(|_| None)
            .map_err(|error| match error.kind() {
                ErrorKind::AddrInUse => {
                    anyhow!("another process uses this port. Is the node already running?")
                }
                ErrorKind::AddrNotAvailable => anyhow!("this machine does not have this address"),
                _ => error.into(),
            });
        report.add(&format!("listen on {address}"), free)?;
    }
    Ok(())
}

fn check_addresses(config: &ServeConfig, report: &mut Report<'_>) -> io::Result<()> {
    let member = &config.node.member;
    for (address, listen) in [
        (&member.service_address, config.listen_http),
        (&member.peer_address, config.listen_peer),
    ] {
        let own = resolve(address).and_then(|found| {
            ensure!(
                found.iter().any(|address| is_local(address.ip())),
                "this machine does not have this address. Is the directory that of another node? Ignore this if a \
                 router forwards the address here"
            );
            check_ip_version(listen, &found)
        });
        report.add(&format!("advertise {address}"), own)?;
    }
    // A member needs the other members, and not the nodes that there were when its settings were written.
    let (peers, needs_all) = match (config.node.remembered_peers(), &config.node.start) {
        (Some(members), _) => (members, false),
        (None, Start::InitialPeers(peers) | Start::Join(peers)) => (peers.clone(), true),
        (None, Start::Existing | Start::Alone) => return Ok(()),
    };
    for peer in peers.iter().filter(|peer| **peer != member.peer_address) {
        let reached = match resolve(peer) {
            Ok(found) => Ok(connect(&found)),
            Err(error) if needs_all => Err(error),
            Err(error) => Ok(Some(error.to_string())),
        };
        report.add(&format!("reach {peer}"), reached)?;
    }
    Ok(())
}

/// Fails if the node listens only on IPv4 and advertises only IPv6, or the reverse.
fn check_ip_version(listen: SocketAddr, advertised: &[SocketAddr]) -> Finding {
    let is_ipv4 = |address: &SocketAddr| address.ip().to_canonical().is_ipv4();
    let serves_both = listen.is_ipv6() && listen.ip().is_unspecified();
    let (served, other) = if is_ipv4(&listen) { (4, 6) } else { (6, 4) };
    ensure!(
        serves_both || advertised.iter().any(|it| is_ipv4(it) == is_ipv4(&listen)),
        "this is an address of IPv{other}, but the node listens on {listen}, which is only IPv{served}. Listen on \
         [::]:{}, which serves both. Ignore this if a proxy forwards the address",
        listen.port()
    );
    Ok(None)
}

fn resolve(address: &str) -> anyhow::Result<Vec<SocketAddr>> {
    Ok(address.to_socket_addrs()?.collect())
}

/// Tries each address of a peer. Returns `None` if an address accepts the connection, and otherwise the problem.
fn connect(addresses: &[SocketAddr]) -> Option<String> {
    let mut problem = "its name does not resolve";
    for address in addresses {
        problem = match TcpStream::connect_timeout(address, CONNECT_TIMEOUT) {
            Ok(_) => return None,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => {
                "its machine refuses the connection. Ignore this if the node there was not started yet"
            }
            Err(_) => "no response. Is its machine running, and is the port open?",
        };
    }
    Some(problem.to_owned())
}

/// Whether an interface of this machine has the address.
fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Warns if chrony may change the rate of this machine's clock too much. chrony's default allows 8%.
fn check_clock_rate(etc: &Path) -> Option<String> {
    // Missing files are no problem, because many systems use another time daemon.
    let files = ["chrony/chrony.conf", "chrony.conf"].map(|file| etc.join(file));
    let mut settings = files
        .iter()
        .filter_map(|file| Some((file, fs::read_to_string(file).ok()?)));
    let (file, _) = settings.find(|(_, settings)| {
        settings
            .lines()
            .map(str::trim)
            .filter_map(|line| line.strip_prefix("maxslewrate")?.trim().parse().ok())
            .next_back()
            .is_none_or(|rate: f64| rate > MAX_SLEW_RATE)
    })?;
    Some(format!(
        "chrony may change its rate by more than 0.5%. Add `maxslewrate 4000` to {}",
        file.display()
    ))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn run_check<T>(check: impl FnOnce(&mut Report<'_>) -> io::Result<T>) -> String {
        let mut out = Vec::new();
        let mut report = Report {
            out: &mut out,
            has_failures: false,
        };
        check(&mut report).unwrap();
        String::from_utf8(out).unwrap()
    }

    fn config(lines: &[&str]) -> ServeConfig {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("palisaded.toml");
        fs::write(&path, lines.join("\n")).unwrap();
        ServeArgs::with_config_file(&path).resolve().unwrap()
    }

    #[test]
    fn check_names_busy_ports_and_foreign_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = listener.local_addr().unwrap();
        // An address for documentation, which no machine has.
        let settings = format!("listen_http = '{taken}'\nlisten_peer = '127.0.0.1:0'");
        let config = config(&[&settings, "advertise_peer = '192.0.2.1:7201'"]);
        let ports = run_check(|report| check_ports(&config, report));
        let expected = format!("FAILED   listen on {taken}: another process");
        assert!(ports.contains(&expected), "{ports}");
        let names = run_check(|report| check_addresses(&config, report));
        let expected = "FAILED   advertise 192.0.2.1:7201: this machine";
        assert!(names.contains(expected), "{names}");
        let expected = format!("ok       advertise {taken}");
        assert!(names.contains(&expected), "{names}");
    }

    #[test]
    fn check_fails_if_the_node_advertises_another_ip_version_than_it_listens_on() {
        for (listen, advertised, is_served) in [
            ("0.0.0.0:1", "[::1]:1", false),
            ("0.0.0.0:1", "[::1]:1 127.0.0.1:1", true),
            ("[::1]:1", "127.0.0.1:1", false),
            ("[::]:1", "127.0.0.1:1", true),
            ("[::]:1", "[::1]:1", true),
        ] {
            let found: Vec<_> = advertised
                .split(' ')
                .map(|it| it.parse().unwrap())
                .collect();
            let finding = check_ip_version(listen.parse().unwrap(), &found);
            assert_eq!(finding.is_ok(), is_served, "{listen} {advertised}");
        }
    }

    #[test]
    fn check_warns_of_settings_that_can_begin_a_second_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let data = format!("data_dir = {:?}", folder.path().join("data"));
        let peers = "initial_peers = ['127.0.0.1:7201', '127.0.0.2:7201']";
        for (more, is_warned) in [("", true), ("bootstrap_until = '9999-01-01'", false)] {
            let config = config(&[&data, peers, more]);
            let printed = run_check(|report| check_first_start(&config, report));
            assert!(printed.starts_with("ok       start"), "{printed}");
            let warns = printed.contains("WARNING  new cluster");
            assert_eq!(warns, is_warned, "{printed}");
        }
    }

    #[test]
    fn check_warns_of_clocks_that_chrony_may_change_quickly() {
        for (settings, is_warned) in [
            ("pool a iburst\n", true),
            ("maxslewrate 83333.333\n", true),
            ("maxslewrate 4000\n", false),
        ] {
            let etc = tempfile::tempdir().unwrap();
            fs::write(etc.path().join("chrony.conf"), settings).unwrap();
            let warns = check_clock_rate(etc.path()).is_some();
            assert_eq!(warns, is_warned, "{settings}");
        }
    }
}
