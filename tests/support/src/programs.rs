//! Gives tests the programs of other packages, built from the current source.
//!
//! Cargo builds only a test's own package, so these functions run `cargo build` with the test's profile and target
//! directory. If `PALISADE_BIN_DIR` is set, they return the programs in that directory instead, and build nothing.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use serde_json::Value;

/// Each test of a process gets the result of the same build.
type Build = OnceLock<Result<PathBuf, String>>;

/// Returns the directory of `palisaded`, `palisade` and `palisade-jepsen`. Panics if they do not compile.
pub fn bin_dir() -> PathBuf {
    static BUILD: Build = Build::new();
    given_dir().unwrap_or_else(|| build_once(&BUILD, "--bins"))
}

/// Returns the directory of the examples of all packages. Panics if they do not compile.
pub fn examples_dir() -> PathBuf {
    static BUILD: Build = Build::new();
    given_dir().map_or_else(
        || build_once(&BUILD, "--examples"),
        |programs| programs.join("examples"),
    )
}

/// Returns the path of `palisaded`. Unlike [`bin_dir`], it replaces no program that a test has from `CARGO_BIN_EXE_*`.
pub fn palisaded() -> PathBuf {
    static BUILD: Build = Build::new();
    let programs = given_dir().unwrap_or_else(|| build_once(&BUILD, "--bin=palisaded"));
    programs.join("palisaded")
}

fn given_dir() -> Option<PathBuf> {
    let programs = PathBuf::from(env::var_os("PALISADE_BIN_DIR")?);
    assert!(
        programs.join("palisaded").is_file(),
        "PALISADE_BIN_DIR has no palisaded: {programs:?}"
    );
    Some(programs)
}

fn build_once(result: &Build, targets: &str) -> PathBuf {
    let built = result.get_or_init(|| build(targets)).clone();
    built.unwrap_or_else(|error| panic!("`cargo build --workspace {targets}` has failed: {error}"))
}

/// Returns the directory of the executables. Cargo prints its progress and the compiler's errors.
fn build(targets: &str) -> Result<PathBuf, String> {
    // This process is below TARGET/PROFILE/build, or in TARGET/PROFILE/examples.
    let own = env::current_exe().expect("this executable has a path");
    let profile_dir = own.ancestors().find(|it| it.join("build").is_dir());
    let profile_dir = profile_dir.expect("cargo has built this test");
    let (target_dir, profile) = (profile_dir.parent(), profile_dir.file_name());
    let (target_dir, profile) = target_dir.zip(profile).expect("cargo has built this test");

    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .args(["build", "--workspace", targets])
        .args(["--message-format=json-render-diagnostics", "--profile"])
        .arg(if profile == "debug" {
            "dev".as_ref()
        } else {
            profile
        })
        .arg("--target-dir")
        .arg(target_dir)
        .stderr(Stdio::inherit());
    // Cargo has set these for the test. ring's build script watches them, so ring and its dependents would be rebuilt.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    let output = cargo.output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(format!("{}. Its errors are above", output.status));
    }
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let mut directories = messages
        .map_while(Result::ok)
        .filter_map(|message| Some(Path::new(message["executable"].as_str()?).parent()?.into()));
    directories.next().ok_or("it names no executable".into())
}
