//! The campaign `newcomer`: a reader types what the pages print, each time on a new machine from `new-machine`. No
//! `before:` script runs. The reader only fills in `URL` and `RELEASE`, and saves the blocks that have a file name.
//!
//! The machines share this machine's network, for its package registries. So the tests must run one at a time.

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

/// `make test` compiles everything, and then runs all tests.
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
    let mut reader = Reader::new("git");
    reader.enter(&format!("git clone {URL} && cd palisade"));
    reader.follow_whole_page("README.md");
}

/// For each name, a test that installs from the Git URL, and one that installs from the files of a release.
macro_rules! from_git_and_release {
    ($($name:ident: $test:expr;)*) => {$(
        mod $name {
            use super::*;

            #[test]
            #[ignore = "the campaign `newcomer` runs it"]
            fn works_from_git() { $test(Reader::new("git")) }

            #[test]
            #[ignore = "the campaign `newcomer` runs it"]
            fn works_from_a_release() { $test(Reader::new("release")) }
        }
    )*};
}

from_git_and_release! {
    tutorial: install_and_follow_tutorial;
    library: |mut reader: Reader| reader.follow_first_steps("docs/reference/library.md");
    go: |reader| use_client(reader, "docs/reference/go.md");
    java: |reader| use_client(reader, "docs/reference/java.md");
    python: |reader| use_client(reader, "docs/reference/python.md");
    rust: |reader| use_client(reader, "docs/reference/rust-client.md");
    typescript: |mut reader: Reader| {
        // The page asks for a later Node.js than Debian 12 has.
        reader.enter(". /opt/use-node");
        use_client(reader, "docs/reference/typescript.md");
    };
}

fn install_and_follow_tutorial(mut reader: Reader) {
    reader.follow_first_steps("docs/start/install.md");
    reader.follow_whole_page("docs/start/tutorial.md");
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
}

impl Reader {
    fn new(source: &'static str) -> Self {
        let folder = TempDir::with_prefix("palisade-newcomer-").unwrap();
        let mut machine = Command::new(root().join("tests/handbook/new-machine"));
        machine.args([folder.path().join("root"), folder.path().join(SCRIPTS)]);
        let shell = Shell::spawn(machine, folder, LONGEST_COMMAND);
        let mut reader = Self { shell, source };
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
