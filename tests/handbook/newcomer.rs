//! The campaign `newcomer`: a reader types what the pages print, each time on a new machine from `new-machine`. No
//! `before:` script runs. The reader only fills in `URL` and `RELEASE`, and saves the blocks that have a file name.
//!
//! The machines share this machine's network, for its package registries. So the tests must run one at a time.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::page::{self, Block, Step};
use crate::shell::{SCRIPTS, Shell};
use crate::shown::Bindings;
use crate::{root, run_block};

/// Where `new-machine` puts the repository, and the files of the release.
const URL: &str = "https://git.example.com/team/palisade.git";
const RELEASE: &str = "/srv/release";

const DEBIAN_13: &str = "trixie";

/// `make package` compiles everything twice.
const LONGEST_COMMAND: Duration = Duration::from_secs(2 * 3_600);

/// The commands that stay in the foreground, so that the reader goes on in a second terminal.
const CLUSTERS: [&str; 2] = ["make run", "palisaded dev"];

const FIRST_TERMINAL: &str = r#"
in_first_terminal() {  # COMMAND: waits until it is ready, and shows what it has printed
    local screen
    screen=$(mktemp)
    set -m
    eval "$1" >"$screen" 2>&1 &
    first_terminal=$!
    set +m
    until grep -Eq '^(not )?ready' "$screen" || ! kill -0 $first_terminal; do sleep 0.2; done
    cat "$screen"
    grep -q ^ready "$screen"
}
press_ctrl_c() {
    kill -INT -- -$first_terminal
    while kill -0 $first_terminal 2>/dev/null; do sleep 0.2; done
}
"#;

#[test]
#[ignore = "the campaign `newcomer` runs it"]
fn readme_works_in_a_clone() {
    follow_readme(&mut Reader::new("git"));
}

/// The package of this machine may need libraries that Debian 13 lacks, so the first reader builds one for the others.
#[test]
#[ignore = "the campaign `newcomer` runs it"]
fn readme_package_and_first_steps_work_on_debian_13() {
    let release = TempDir::new().unwrap();
    std::fs::set_permissions(&release, Permissions::from_mode(0o755)).unwrap();
    let new_reader = |source| Reader::on_debian(DEBIAN_13, release.path(), source);

    let mut builder = new_reader("git");
    follow_readme(&mut builder);
    builder.enter("make package");
    let package = "home/newcomer/palisade/target/dist/palisade.deb";
    let copy = release.path().join("palisade_debian13.deb");
    std::fs::copy(builder.system.join(package), copy).unwrap();
    drop(builder);

    tutorial(new_reader("release"));
    for first_steps in [library, go, java, python, rust, typescript] {
        first_steps(new_reader("git"));
    }
}

/// For each function, a test that installs from the Git URL, and one that installs from the files of a release.
macro_rules! from_git_and_release {
    ($($name:ident),*) => {$(
        mod $name {
            use super::*;

            #[test]
            #[ignore = "the campaign `newcomer` runs it"]
            fn works_from_git() { $name(Reader::new("git")) }

            #[test]
            #[ignore = "the campaign `newcomer` runs it"]
            fn works_from_a_release() { $name(Reader::new("release")) }
        }
    )*};
}

from_git_and_release!(tutorial, library, go, java, python, rust, typescript);

fn follow_readme(reader: &mut Reader) {
    reader.enter(&format!("git clone {URL} && cd palisade"));
    reader.follow_whole_page("README.md");
}

fn tutorial(mut reader: Reader) {
    reader.follow_first_steps("docs/start/install.md");
    reader.follow_whole_page("docs/start/tutorial.md");
}

fn library(mut reader: Reader) {
    reader.follow_first_steps("docs/library/overview.md");
}

fn go(reader: Reader) {
    use_client(reader, "docs/reference/go.md");
}

fn java(reader: Reader) {
    use_client(reader, "docs/reference/java.md");
}

fn python(reader: Reader) {
    use_client(reader, "docs/reference/python.md");
}

fn rust(reader: Reader) {
    use_client(reader, "docs/reference/rust-client.md");
}

fn typescript(mut reader: Reader) {
    // The page asks for a later Node.js than Debian 12 has.
    reader.enter(". /opt/use-node");
    use_client(reader, "docs/reference/typescript.md");
}

fn use_client(mut reader: Reader, page: &str) {
    reader.enter("sudo apt-get update");
    reader.enter(&format!("sudo apt-get install -y {RELEASE}/*.deb"));
    reader.enter("in_first_terminal 'palisaded dev'");
    reader.follow_first_steps(page);
}

struct Reader {
    shell: Shell,
    /// `git` or `release`.
    source: &'static str,
    /// The root directory of the reader's machine.
    system: PathBuf,
}

impl Reader {
    /// Uses this machine's distribution, and the files in `PALISADE_RELEASE`.
    fn new(source: &'static str) -> Self {
        Self::start(source, |_| {})
    }

    fn on_debian(codename: &str, release: &Path, source: &'static str) -> Self {
        Self::start(source, |machine| {
            machine.arg(codename).env("PALISADE_RELEASE", release);
        })
    }

    fn start(source: &'static str, configure: impl FnOnce(&mut Command)) -> Self {
        let folder = TempDir::with_prefix("palisade-newcomer-").unwrap();
        let system = folder.path().join("root");
        let mut machine = Command::new(root().join("tests/handbook/new-machine"));
        machine.arg(&system).arg(folder.path().join(SCRIPTS));
        configure(&mut machine);
        let shell = Shell::spawn(machine, folder, LONGEST_COMMAND);
        let mut reader = Self {
            shell,
            source,
            system,
        };
        reader.enter(FIRST_TERMINAL);
        reader
    }

    fn enter(&mut self, script: &str) {
        let done = self.shell.run(script, true);
        assert_eq!(done.status, 0, "{script}\nprinted\n{}", done.output);
    }

    fn follow_whole_page(&mut self, path: &str) {
        self.follow(path, |block| block.has_commands() || block.is_for_newcomer);
    }

    fn follow_first_steps(&mut self, path: &str) {
        self.follow(path, |block| block.is_for_newcomer);
    }

    fn follow(&mut self, path: &str, is_chosen: fn(&Block) -> bool) {
        let text = std::fs::read_to_string(root().join(path)).unwrap();
        let mut blocks = page::blocks(&text);
        let names_source = |block: &Block| block.source.as_deref() == Some(self.source);
        let has_sources = blocks.iter().any(|block| block.source.is_some());
        assert!(
            !has_sources || blocks.iter().any(names_source),
            "{path} does not install from {}",
            self.source
        );
        blocks.retain(|block| is_chosen(block) && (block.source.is_none() || names_source(block)));
        assert!(!blocks.is_empty(), "{path} has nothing for a newcomer");
        let mut bindings = Bindings::default();
        // What follows a cluster in its block runs last. So what `make test` installs hides no gap.
        let mut last = Vec::new();
        for mut block in blocks {
            if let Some(file) = &block.file {
                assert!(text.contains(&format!("`{file}`")), "{path} lacks `{file}`");
                self.enter(&format!("cat >{file} <<'END'\n{}\nEND", block.text));
                continue;
            }
            for step in &mut block.steps {
                last.extend(prepare_for_typing(step));
            }
            let began = Instant::now();
            let edits = run_block(path, &block, &mut self.shell, &mut bindings);
            assert!(edits.is_empty(), "{path}:{}: other output", block.line);
            println!("{path}:{}: {} s", block.line, began.elapsed().as_secs());
        }
        for script in last {
            self.enter("press_ctrl_c");
            let began = Instant::now();
            self.enter(&script);
            println!("{script}: {} s", began.elapsed().as_secs());
        }
    }
}

/// Fills in the placeholders, and moves a cluster to the first terminal. Returns the lines after a cluster's command.
fn prepare_for_typing(step: &mut Step) -> Option<String> {
    step.command = step.command.replace("URL", URL).replace("RELEASE", RELEASE);
    if !CLUSTERS.iter().any(|it| step.command.starts_with(it)) {
        return None;
    }
    let typed = std::mem::take(&mut step.command);
    let (cluster, rest) = typed.split_once('\n').unwrap_or((&typed, ""));
    step.command = format!("in_first_terminal '{}'", cluster.replace('\'', r"'\''"));
    (!rest.is_empty()).then(|| rest.to_owned())
}
