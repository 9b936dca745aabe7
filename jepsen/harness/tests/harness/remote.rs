//! Tests `run --endpoints` against clusters that these tests start. The handbook tests HTTPS and access tokens.

use std::fs::{File, read_to_string};
use std::net::{SocketAddr, TcpStream};

use faults::Ports;
use itertools::Itertools;

use super::*;

/// Servers on ports of their own. Dropping this kills them.
pub(super) struct Servers {
    children: Vec<Running>,
    folder: tempfile::TempDir,
    ports: Vec<Ports>,
    addresses: Vec<SocketAddr>,
}

impl Servers {
    fn new(folder: tempfile::TempDir) -> Self {
        Servers {
            folder,
            ports: Vec::new(),
            children: Vec::new(),
            addresses: Vec::new(),
        }
    }

    fn free_addresses<const N: usize>(&mut self) -> [SocketAddr; N] {
        let ports = Ports::free(N).unwrap();
        let addresses = std::array::from_fn(|at| ([127, 0, 0, 1], ports.numbers()[at]).into());
        self.ports.push(ports);
        addresses
    }

    /// Starts a server whose output goes to `nN.log`, and whose process id to `nN.pid`.
    fn start(&mut self, program: impl AsRef<Path>, arguments: &str, address: SocketAddr) {
        let name = format!("n{}", self.children.len() + 1);
        let child = Running::start(
            Command::new(program.as_ref())
                .args(arguments.split_whitespace())
                .current_dir(self.folder.path())
                .stdout(File::create(self.path(&format!("{name}.log"))).unwrap())
                .stderr(Stdio::null()),
        );
        std::fs::write(self.path(&format!("{name}.pid")), child.id().to_string()).unwrap();
        self.children.push(child);
        self.addresses.push(address);
        eventually(|| TcpStream::connect(address).map_err(|error| error.to_string()));
    }

    pub(super) fn of_palisade() -> Self {
        let mut servers = Servers::new(temporary_folder());
        let (listens, peers) = (servers.free_addresses::<3>(), servers.free_addresses::<3>());
        let all = peers.iter().join(",");
        for (listen, peer) in listens.into_iter().zip(peers) {
            let port = listen.port();
            let arguments = format!(
                "serve --data-dir {port} --listen-http {listen} --listen-peer {peer} --initial-peers {all} --free-space-floor 0"
            );
            servers.start(palisaded(), &arguments, listen);
        }
        eventually(|| servers.get("/v1/leases"));
        servers
    }

    /// Puts `wrong_proxy.py` in front of each node.
    pub(super) fn behind_wrong_proxies(mut self, wrong: &str) -> Self {
        std::fs::write(self.path("proxy.py"), include_str!("wrong_proxy.py")).unwrap();
        for (number, node) in (1..).zip(std::mem::take(&mut self.addresses)) {
            let [listen] = self.free_addresses();
            let arguments = format!("proxy.py {} {node} n{number} {wrong}", listen.port());
            self.start("python3", &arguments, listen);
        }
        self
    }

    /// Starts a broken node for each cluster id.
    fn of_broken_palisade(clusters: &[&str]) -> Self {
        let mut servers = Servers::new(temporary_folder());
        std::fs::write(servers.path("node.py"), include_str!("broken_palisade.py")).unwrap();
        for cluster in clusters {
            let [listen] = servers.free_addresses();
            servers.start(
                "python3",
                &format!("node.py {} {cluster}", listen.port()),
                listen,
            );
        }
        servers
    }

    /// Starts the example server in `folder`, and takes `node` and `faults` from its adapter.
    fn of_example(folder: tempfile::TempDir) -> Self {
        let mut servers = Servers::new(folder);
        let pieces = [("== \"node\"", "== \"nothing\""), ("\"faults\": [", "# [")];
        edit(&servers.path("my-adapter"), &pieces);
        let [leader, its_peer, follower, peer] = servers.free_addresses();
        servers.start(
            "python3",
            &format!("kv_server.py d1 {leader} {its_peer}"),
            leader,
        );
        servers.start(
            "python3",
            &format!("kv_server.py d2 {follower} {peer} {its_peer}"),
            follower,
        );
        servers
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn get(&self, path: &str) -> Result<Value, String> {
        let url = format!("http://{}{path}", self.addresses[0]);
        let output = Command::new("curl").args(["-sf", "-m5", &url]).output();
        serde_json::from_slice(&output.unwrap().stdout).map_err(|error| error.to_string())
    }

    /// Starts a run. `commands` are further arguments, which may contain spaces.
    pub(super) fn begin(&self, arguments: &str, commands: &[&str]) -> Watched {
        let folder = temporary_folder();
        let endpoints = self.addresses.iter().join(",");
        let arguments = format!("--endpoints {endpoints} --seed 1 {arguments}");
        let harness = Running::start(
            run_command(&arguments, folder.path())
                .args(commands)
                .current_dir(self.folder.path())
                .process_group(0)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped()),
        );
        Watched { harness, folder }
    }

    fn run(&self, arguments: &str, commands: &[&str]) -> Run {
        self.begin(arguments, commands).finish()
    }
}

fn read(run: &Run, name: &str) -> String {
    read_to_string(run.folder.path().join(name)).unwrap()
}

#[test]
fn run_refuses_endpoints_that_it_cannot_use() {
    let mut servers = Servers::of_broken_palisade(&["a", "b"]);
    servers
        .run("", &[])
        .must_end(3, "belong to different clusters");
    let first = servers.addresses[0];
    servers.addresses.truncate(1);
    for (arguments, words) in [
        (
            &*format!("--endpoints {first}/moved"),
            "redirects are not followed",
        ),
        (&format!("--endpoints http://{first}"), "twice"),
        ("--fault true", "each --fault needs its own --heal"),
        ("--nemesis kill", "cannot be used with"),
        ("--workload events", "needs the nodes' logs"),
        ("--token-file missing", "--token-file cannot be read"),
        ("--ca node.py", "holds no PEM certificate"),
        ("--setup", "has no feature `setup`"),
        ("--within 30s --fault true --heal true", "55s or more"),
    ] {
        servers.run(arguments, &[]).must_end(3, words);
    }
    assert!(
        !read_to_string(servers.path("n1.log"))
            .unwrap()
            .contains("elsewhere")
    );
}

#[test]
fn run_heals_after_ctrl_c() {
    let servers = Servers::of_example(fixed_adapter());
    let commands = [
        "--fault",
        "touch broken",
        "--heal",
        "touch healing; until [ -e pressed ]; do sleep 0.05; done; rm broken",
    ];
    let run = servers.begin(
        "--system ./my-adapter --time 300s --fault-time 200s",
        &commands,
    );
    // The second Ctrl-C comes while the fault is being healed.
    for file in ["broken", "healing"] {
        eventually(|| {
            servers
                .path(file)
                .metadata()
                .map_err(|_| format!("no {file}"))
        });
        run.press_ctrl_c();
    }
    File::create(servers.path("pressed")).unwrap();
    run.must_be_unknown_as("the run was interrupted");
    assert!(!servers.path("broken").exists());
}

mod real_time {
    use super::*;

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_finds_a_shared_palisade_cluster_valid() {
        let servers = Servers::of_palisade();
        let pause = [
            "--fault",
            "kill -STOP $(cat n$FAULT_NODE.pid)",
            "--heal",
            "kill -CONT $(cat n$FAULT_NODE.pid)",
        ];
        // Both runs have the same seed. The second one is over while the first one still uses the cluster.
        let first = servers.begin(
            "--workload mixed --clients 16 --time 10s --fault-time 2s",
            &pause,
        );
        let second = servers.run("--time 9s --clients 5 --rate 40", &[]);
        let first = first.finish();
        assert_eq!(
            servers.get("/v1/leases").unwrap()["leases"],
            Value::Array(Vec::new())
        );
        second.must_end(0, "keys: palisade-jepsen/");
        first.must_end(0, "left out: the checks nodes, specification");
        assert_eq!(first.check("linearizability")["verdict"], "valid");
        assert!(read(&first, "nemesis.jsonl").contains("kill -STOP"));
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_finds_a_broken_palisade_invalid() {
        let servers = Servers::of_broken_palisade(&["a"]);
        let secret = "pal_s3cr3t";
        std::fs::write(servers.path("token"), format!("{secret}\r\n")).unwrap();
        let commands = ["--fault", "cat token", "--heal", &format!("true {secret}")];
        let run = servers.run("--time 3s --token-file token", &commands);
        run.must_end(1, "invalid  linearizability");
        assert!(!run.words().contains(secret), "{}", run.words());
        let clients = run.folder.path().join("clients");
        let files = [run.folder.path(), &clients].map(|it| std::fs::read_dir(it).unwrap());
        let paths = files.into_iter().flatten().map(|it| it.unwrap().path());
        for path in paths.filter(|it| *it != clients) {
            assert!(!read_to_string(&path).unwrap().contains(secret), "{path:?}");
        }
        for name in ["history.jsonl", "commands.log", "run.json"] {
            assert!(read(&run, name).contains("ACCESS_TOKEN"), "{name}");
        }
        let allowed =
            "/version /v1/cluster /v1/acquire /v1/renew /v1/release /v1/cancel /v1/leases/revoke";
        // Threads print at the same time, so a line may have several paths.
        for path in read_to_string(servers.path("n1.log"))
            .unwrap()
            .replace("/v", " /v")
            .split_whitespace()
        {
            let is_own_read = path.starts_with("/v1/locks?&name=palisade-jepsen%2F");
            assert!(is_own_read || allowed.split(' ').contains(&path), "{path}");
        }
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_finds_the_bug_of_a_running_system() {
        let folder = temporary_folder();
        new_adapter(folder.path());
        let run = Servers::of_example(folder).run("--system ./my-adapter --time 1s", &[]);
        run.must_end(1, "no order explains read");
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_does_not_see_the_data_of_an_earlier_run() {
        let servers = Servers::of_example(fixed_adapter());
        let earlier = servers.begin("--system ./my-adapter --time 60s", &[]);
        eventually(|| {
            match read_to_string(servers.path("d1/log"))
                .unwrap()
                .lines()
                .count()
            {
                20.. => Ok(()),
                few => Err(format!("{few} writes")),
            }
        });
        drop(earlier);
        let run = servers.run("--system ./my-adapter --workload register --time 2s", &[]);
        run.must_end(0, "other workloads of my-adapter (cas-register)");
        assert_eq!(
            run.json("run.json")["workloads_left_out"][0],
            "cas-register"
        );
        assert!(read(&run, "report.html").contains("Left out: other workloads"));
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_kills_a_command_that_hangs() {
        let servers = Servers::of_example(fixed_adapter());
        let commands = [
            "--fault",
            "sleep 300 & echo $! >pid; wait",
            "--heal",
            "echo no way; false",
        ];
        let run = servers.run(
            "--system ./my-adapter --time 300s --command-timeout 2s",
            &commands,
        );
        run.must_end(2, "was killed after 2s");
        run.must_end(
            2,
            "may still be broken: --heal `echo no way; false` exited with exit status: 1: no way",
        );
        let sleep: u32 = read_to_string(servers.path("pid"))
            .unwrap()
            .trim()
            .parse()
            .unwrap();
        eventually(
            || match processes().iter().find(|it| it.0 == sleep && it.2 != 'Z') {
                Some(process) => Err(format!("{process:?}")),
                None => Ok(()),
            },
        );
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_records_faults_by_hand() {
        let servers = Servers::of_example(fixed_adapter());
        let type_in = |run: &mut Watched, text: &str| {
            let input = run.harness.0.as_mut().unwrap().stdin.as_mut().unwrap();
            input.write_all(text.as_bytes()).unwrap();
        };
        let mut marked = servers.begin("--system ./my-adapter --time 4s --by-hand", &[]);
        type_in(&mut marked, "pulled <a> cable\n");
        marked.until_recorded("history.jsonl", 30, |event| event["type"] == "ok");
        type_in(&mut marked, "\n");
        let unmarked = servers.run("--system ./my-adapter --time 2s --by-hand", &[]);
        unmarked.must_end(2, "`by-hand` did not happen");
        let marked = marked.finish();
        marked.must_end(0, "faults: 1 by-hand");
        assert!(read(&marked, "report.html").contains("by-hand: pulled &#60;a&#62; cable"));
    }
}
