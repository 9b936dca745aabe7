//! The campaign `newcomer`: a reader types what the pages print, each time on a new machine from `new-machine`. No
//! `before:` script runs. The reader only fills in `URL` and `RELEASE`, and saves the blocks that have a file name.
//! Then the reader installs each client's first program as a production build does: from a lock file, and without
//! development dependencies.
//!
//! The machines share this machine's network, for its package registries. So the tests must run one at a time.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use itertools::Itertools;
use regex_lite::Regex;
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

const POM: &str = "<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId><artifactId>first</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>palisade</groupId><artifactId>palisade-client</artifactId><version>VERSION</version></dependency>
  </dependencies>
</project>";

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

fn go(mut reader: Reader) {
    use_client(&mut reader, "docs/reference/go.md");
    reader.deploy("go clean -modcache; CGO_ENABLED=0 go build -mod=readonly; ./first");
    reader.enter("go mod vendor");
    reader.deploy("go clean -modcache; GOPROXY=off go run -mod=vendor .");
}

fn java(mut reader: Reader) {
    use_client(&mut reader, "docs/reference/java.md");
    let version = env!("CARGO_PKG_VERSION");
    let client = format!("palisade-client-{version}");
    reader.enter(&match reader.source {
        "git" => "(cd palisade/lock-service/client-java && mvn install -DskipTests)".to_owned(),
        _ => format!(
            "mvn install:install-file -Dfile={RELEASE}/{client}.jar -DpomFile={RELEASE}/{client}.pom"
        ),
    });
    reader.save("pom.xml", &POM.replace("VERSION", version));
    reader.deploy(&format!(
        r#"mvn org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies -DincludeScope=runtime
        test "$(ls target/dependency)" = {client}.jar
        java -cp 'target/dependency/*' First.java"#
    ));
}

fn python(mut reader: Reader) {
    use_client(&mut reader, "docs/reference/python.md");
    let install = |option| {
        format!(
            "python3 -m venv --clear production
            production/bin/pip install --no-cache-dir {option} --requirement requirements.txt
            production/bin/pip check
            production/bin/python first.py"
        )
    };
    reader.enter("pip freeze >requirements.txt");
    reader.deploy(&install("--no-deps"));

    reader.enter(&match reader.source {
        "git" => format!("pip wheel --no-deps 'git+{URL}#subdirectory=lock-service/client-python'"),
        _ => format!("cp {RELEASE}/*.whl ."),
    });
    reader.enter(
        "pip install pip-tools==7.7.0
        rm requirements.txt
        ls ./*.whl >requirements.in
        pip-compile --generate-hashes",
    );
    reader.deploy(&install("--require-hashes"));
}

/// The profile has no effect on what Cargo downloads, so these builds use the quicker one.
fn rust(mut reader: Reader) {
    use_client(&mut reader, "docs/reference/rust-client.md");
    let clear_cache = "rm -rf ~/.cargo/{git,registry}";
    reader.deploy(&format!("{clear_cache}; cargo run --locked"));
    reader.enter("mkdir .cargo; cargo vendor --locked >.cargo/config.toml");
    reader.deploy(&format!("{clear_cache}; cargo run --frozen"));
}

fn typescript(mut reader: Reader) {
    use_client(&mut reader, "docs/reference/typescript.md");
    let install = |command| {
        format!(
            "rm -rf node_modules ~/.npm
            {command}
            test ! -e node_modules/typescript
            node first.mjs"
        )
    };
    reader.deploy(&install("npm ci --omit=dev"));
    reader.deploy(&install("NODE_ENV=production npm ci"));
    reader.enter("rm package-lock.json");
    reader.deploy(&install("npm install --omit=dev"));

    reader.enter("npm config set ignore-scripts true");
    reader.enter(&match reader.source {
        "git" => format!("npm pack --ignore-scripts=false git+{URL}"),
        _ => format!("cp {RELEASE}/*.tgz ."),
    });
    reader.enter("npm install ./*.tgz");
    reader.deploy(&install("npm ci --omit=dev --ignore-scripts"));
    reader.enter(
        "npm config delete ignore-scripts
        npm install --global --prefix ~/pnpm pnpm@12.31.0
        PATH=~/pnpm/bin:$PATH
        rm -r node_modules package-lock.json
        pnpm add ./*.tgz",
    );
    reader.deploy(&install("pnpm install --prod --frozen-lockfile"));
}

fn use_client(reader: &mut Reader, page: &str) {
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

    /// Returns what the script has printed.
    fn enter(&mut self, script: &str) -> String {
        let done = self.shell.run(script, true);
        assert_eq!(done.status, 0, "{script}\nprinted\n{}", done.output);
        done.output
    }

    fn save(&mut self, file: &str, text: &str) {
        self.enter(&format!("cat >{file} <<'END'\n{text}\nEND"));
    }

    /// Enters a script that ends with the page's first program, which must acquire its lock.
    fn deploy(&mut self, script: &str) {
        let began = Instant::now();
        let output = self.enter(script);
        let has_token = Regex::new(r"token \d+\n$").unwrap().is_match(&output);
        assert!(has_token, "{script}\nprinted\n{output}");
        let commands = script.lines().map(str::trim).join("; ");
        println!("{commands}: {} s", began.elapsed().as_secs());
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
                self.save(file, &block.text);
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
