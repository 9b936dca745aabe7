//! Runs the scripts of one page in one bash process, which has its own namespaces. The scripts run one after the other,
//! each with a deadline. Later scripts see the variables and functions of earlier scripts.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use tempfile::TempDir;
use tests::{ELECTION_TIMEOUT, PATIENCE, bin_dir, examples_dir};

/// Shell functions that pages may use in their `before:` comments.
const PRELUDE: &str = r#"
wait_for() {  # COMMAND: until it succeeds
    until eval "$*" >/dev/null 2>&1; do sleep 0.1; done
}
start_cluster() {  # as `make run` does
    palisaded dev >dev.out 2>&1 &
    wait_for grep -q ^ready dev.out
}
"#;

/// The subfolder for the scripts and their output.
pub const SCRIPTS: &str = "scripts";

pub struct Done {
    pub status: i32,
    /// Standard output and standard error.
    pub output: String,
}

/// A shell; dropping it ends everything that was started in it.
pub struct Shell {
    process: Child,
    input: ChildStdin,
    statuses: Receiver<String>,
    /// Has the scripts and their output in [`SCRIPTS`], and the files that the scripts make.
    folder: TempDir,
    scripts: usize,
    patience: Duration,
}

impl Shell {
    /// Starts a shell in an empty folder, with the built programs, and with the repository in `~/palisade`. Returns
    /// `None` if the system allows no namespaces.
    pub fn start(repository: &Path) -> Option<Self> {
        let tried = unshare().arg("true").status();
        if !tried.is_ok_and(|status| status.success()) {
            return None;
        }
        let folder = TempDir::with_prefix("palisade-handbook-").unwrap();
        let home = folder.path().join("home");
        std::fs::create_dir_all(home.join("empty")).unwrap();
        std::os::unix::fs::symlink(repository, home.join("palisade")).unwrap();
        let (programs, examples) = (bin_dir(), examples_dir());
        let path = std::env::var("PATH").unwrap();
        let path = format!("{}:{}:{path}", programs.display(), examples.display());
        let mut command = unshare();
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("PALISADE_") {
                command.env_remove(name);
            }
        }
        command
            .args(["bash", "-c"])
            .arg("ip link set lo up && exec bash --noprofile --norc")
            .current_dir(home.join("empty"))
            .env("PATH", path)
            .env("HOME", home)
            .env("LC_ALL", "C.UTF-8")
            .envs([ELECTION_TIMEOUT]);
        let mut shell = Self::spawn(command, folder, PATIENCE);
        assert_eq!(shell.run(PRELUDE, true).status, 0);
        Some(shell)
    }

    /// Starts `bash`, a command that ends up as a shell that reads its standard input, and that can write to
    /// [`SCRIPTS`] in `folder`. Each script must end within `patience`.
    pub fn spawn(mut bash: Command, folder: TempDir, patience: Duration) -> Self {
        std::fs::create_dir(folder.path().join(SCRIPTS)).unwrap();
        let mut process = bash
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (say, statuses) = sync_channel(1);
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                let _ = say.send(line);
            }
        });
        Self {
            input: process.stdin.take().unwrap(),
            process,
            statuses,
            folder,
            scripts: 0,
            patience,
        }
    }

    /// Runs a script in this shell. With `every_status`, the status is that of the first command that fails. Otherwise,
    /// it is the status of the last command.
    pub fn run(&mut self, script: &str, every_status: bool) -> Done {
        self.scripts += 1;
        let scripts = self.folder.path().join(SCRIPTS);
        let file = |kind: &str| scripts.join(format!("{}.{kind}", self.scripts));
        let (script_file, output) = (file("sh"), file("out"));
        std::fs::write(&script_file, format!("{script}\n")).unwrap();
        let trap = if every_status {
            "__failed=${__failed:-$?}"
        } else {
            ""
        };
        writeln!(
            self.input,
            "set -E; unset __failed; trap '{trap}' ERR; source {} >{} 2>&1 </dev/null; \
             __status=$?; trap - ERR; echo ${{__failed:-$__status}}",
            script_file.display(),
            output.display()
        )
        .unwrap();
        let status = self
            .statuses
            .recv_timeout(self.patience)
            .map(|status| status.parse().unwrap());
        let output = std::fs::read(&output).unwrap_or_default();
        let output = String::from_utf8_lossy(&output).into_owned();
        let status = status.unwrap_or_else(|_| {
            panic!(
                "no end within {:?}, or the shell ended, in {}:\n{script}\nwhich printed\n{output}",
                self.patience,
                self.folder.path().display()
            )
        });
        Done { status, output }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The first process of the namespace dies with the shell. That ends all other processes in the namespace.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn unshare() -> Command {
    let mut command = Command::new("unshare");
    if !nix::unistd::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command.args("--net --pid --mount --fork --kill-child --mount-proc".split(' '));
    command
}
