//! `palisade-jepsen new`: writes an adapter to start from, and the files that it needs.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};

use crate::arguments::{Language, NewArguments};
use crate::command;

struct Template {
    adapter: &'static str,
    /// The name, description and text of the file next to the adapter.
    companion: [&'static str; 3],
    next_steps: &'static str,
}

const PLUMBING: &str = "starts Redis and implements the adapter protocol";
const SERVER: Template = Template {
    adapter: include_str!("../templates/python/adapter.py"),
    companion: [
        "kv_server.py",
        "a replicated key-value server, with a bug",
        include_str!("../templates/python/kv_server.py"),
    ],
    next_steps: "Find the bug:",
};
const PYTHON_LOCK: Template = Template {
    adapter: include_str!("../templates/python/lock.py"),
    companion: [
        "lock_adapter.py",
        PLUMBING,
        include_str!("../templates/python/lock_adapter.py"),
    ],
    next_steps: "Replace the adapter's calls with your library's, or try it as it is:\n  pip install redis",
};
const NODE_LOCK: Template = Template {
    adapter: include_str!("../templates/node/lock.cjs"),
    companion: [
        "lock-adapter.cjs",
        PLUMBING,
        include_str!("../templates/node/lock-adapter.cjs"),
    ],
    next_steps: "Replace the adapter's calls with your library's, or try it as it is:\n  npm install ioredis redis-semaphore",
};

/// The names and texts of a project's files, starting with the one to edit.
const GO_LOCK: &[[&str; 2]] = &[
    ["main.go", include_str!("../templates/go/main.go")],
    [
        "lock_adapter.go",
        include_str!("../templates/go/lock_adapter.go"),
    ],
];
const GO_BUILD: &str = "go mod init adapter\n  go mod tidy && go build";
const JAVA_LOCK: &[[&str; 2]] = &[
    [
        "Adapter.java",
        include_str!("../templates/java/Adapter.java"),
    ],
    [
        "LockAdapter.java",
        include_str!("../templates/java/LockAdapter.java"),
    ],
    ["pom.xml", include_str!("../templates/java/pom.xml")],
    ["adapter", include_str!("../templates/java/adapter")],
];

pub(crate) fn run(arguments: &NewArguments) -> Result<u8> {
    let template = match (arguments.language, arguments.lock) {
        (Language::Python, false) => SERVER,
        (Language::Python, true) => PYTHON_LOCK,
        (Language::Node, _) => NODE_LOCK,
        (Language::Go, _) => return create_project(&arguments.path, GO_LOCK, GO_BUILD),
        (Language::Java, _) => return create_project(&arguments.path, JAVA_LOCK, "mvn -q package"),
    };
    let ([name, description, text], next_steps) = (template.companion, template.next_steps);
    let adapter = &arguments.path;
    let companion = adapter.with_file_name(name);
    if adapter.exists() {
        bail!("{} exists; choose another name", adapter.display());
    }
    if *adapter == companion {
        bail!("the adapter needs a second file named {name}; choose another name");
    }
    // Several adapters can share an unchanged companion.
    if !std::fs::read_to_string(&companion).is_ok_and(|existing| existing == text) {
        create_file(&companion, 0o644, text)?;
    }
    create_file(adapter, 0o755, template.adapter)?;
    let (adapter, companion) = (adapter.display(), companion.display());
    // Show a bare file name as `./NAME`, so that it is not mistaken for the name of a system.
    let is_name = arguments.path.components().count() == 1;
    let folder = if is_name { "./" } else { "" };
    let text = format!(
        "{adapter}  the adapter\n{companion}  {description}\n\n\
         {next_steps}\n  palisade-jepsen run --system {folder}{adapter} --time 10s\n"
    );
    let printed = io::stdout().lock().write_all(text.as_bytes());
    printed.context("cannot print")?;
    Ok(command::VALID)
}

/// Writes a new directory, because compilers take every source file that they find in it.
fn create_project(path: &Path, files: &[[&str; 2]], build: &str) -> Result<u8> {
    let directory = path.display();
    std::fs::create_dir(path).with_context(|| format!("cannot create {directory}"))?;
    for [name, text] in files {
        let mode = if text.starts_with("#!") { 0o755 } else { 0o644 };
        create_file(&path.join(name), mode, text)?;
    }
    let source = path.join(files.first().map_or("", |[name, _]| *name));
    let printed = writeln!(
        io::stdout(),
        "Replace the calls in {} with your library's, or try it as it is. Build after each change:\n  \
         cd {directory}\n  {build}\n  palisade-jepsen run --system ./adapter --time 10s",
        source.display()
    );
    printed.context("cannot print")?;
    Ok(command::VALID)
}

/// Writes a file that does not exist yet.
fn create_file(path: &Path, mode: u32, text: &str) -> Result<()> {
    let mut options = OpenOptions::new();
    let created = options.write(true).create_new(true).mode(mode).open(path);
    let written = created.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            anyhow!("{} exists; choose another directory", path.display())
        }
        _ => anyhow!("{} cannot be written: {error}", path.display()),
    })
}
