//! Checks the layers: a package uses only the packages below it, and the imports between its modules form no ring
//! (cycle). So each package and module can be read without the layers above it.
//!
//! The tests search the source text, except test code, for `crate::`. To run them without building anything else:
//! `rustc --edition 2024 --test tests/layers.rs -o /tmp/layers && (cd tests && /tmp/layers)`.

#![cfg(test)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{read_dir, read_to_string};
use std::path::{Path, PathBuf};

/// Each package, and the Palisade packages that it may use outside of its tests. A package that checks the lock service
/// may use the specification and the types, but not the code that it checks.
const PACKAGES: &[(&str, &str)] = &[
    ("raft-core/shared", ""),
    ("lock-service/user-input", "raft-core-shared"),
    ("raft-core", "raft-core-shared"),
    ("lock-service/api", ""),
    ("lock-service/model", "lock-api"),
    ("lock-service/specification", "lock-model"),
    (
        "lock-service/server",
        "lock-api lock-model raft-core user-input",
    ),
    (
        "lock-service/client",
        "lock-api raft-core-shared user-input",
    ),
    ("lock-service/load", ""),
    (
        "lock-service/cli",
        "lock-api lock-client lock-load user-input",
    ),
    ("jepsen/checker", ""),
    ("jepsen/faults/power-cut", ""),
    ("jepsen/faults", "power-cut"),
    (
        "jepsen/harness",
        "jepsen-checker faults power-cut lock-specification user-input",
    ),
];

/// The layers of `raft-core`, from the top. A module may import the modules that follow it in this list.
const RAFT_CORE: &str = "testbed released retry disk sessions node cluster liveness consensus network inspection storage config \
                         status timing metrics failure machine membership types trace runtime simulated_host error";

/// This module supports tests and may import every other module, so it is not checked.
const SIMULATION: &str = "simulation";

/// The source text of each module of a package, without tests, by module name. The crate root has the empty name.
type Sources = BTreeMap<String, String>;

#[test]
fn packages_use_only_those_below_them() {
    let manifest = |package: &str| read_to_string(format!("../{package}/Cargo.toml")).unwrap();
    let name = |package| manifest(package).split('"').nth(1).unwrap().to_owned();
    let ours: Vec<String> = PACKAGES.iter().map(|(package, _)| name(package)).collect();
    for (package, allowed) in PACKAGES {
        let manifest = manifest(package);
        let (_, dependencies) = manifest.split_once("\n[dependencies]\n").unwrap();
        let dependencies = dependencies.split("\n[").next().unwrap();
        for line in dependencies.lines() {
            let used = line.split(['.', ' ']).next().unwrap();
            let is_allowed = !ours.iter().any(|name| name == used)
                || allowed.split(' ').any(|name| name == used);
            assert!(is_allowed, "{package} uses {used}, which is not below it");
        }
    }
}

#[test]
fn specification_shares_only_types_with_the_model() {
    for (module, text) in read("lock-service/specification") {
        for rule in ["LockTable", "invariants", "WAIT_WITHOUT_CLIENT_MS"] {
            assert!(!text.contains(rule), "{module} uses {rule}");
        }
    }
}

#[test]
fn raft_core_imports_only_downwards() {
    let layer = |name: &str| RAFT_CORE.split(' ').position(|layer| layer == name);
    for (from, to) in imports(&read("raft-core")) {
        let is_down = layer(&from).is_some() && layer(&from) < layer(&to);
        assert!(is_down, "{from} imports {to}, which is not below it");
    }
}

/// rustdoc checks no links in the comments of private items.
#[test]
fn tour_links_to_modules_that_exist() {
    let root = read_to_string("../raft-core/src/lib.rs").unwrap();
    let links = root.split("[`").filter_map(|it| it.split_once("`]"));
    let modules = links.filter(|(it, _)| it.contains("::") && !it.contains(char::is_uppercase));
    let paths = Vec::from_iter(modules.map(|(it, _)| it.replace("::", "/")));
    assert!(paths.len() > 20, "only {paths:?}");
    for path in paths {
        let path = Path::new("../raft-core/src").join(path);
        let exists = path.is_dir() || path.with_extension("rs").exists();
        assert!(exists, "the tour links to {}", path.display());
    }
}

/// Without this feature, the tests of power cuts and of the parsers would silently be left out.
#[test]
fn tests_turn_on_all_tests_of_raft_core() {
    let manifest = read_to_string("../raft-core/Cargo.toml").unwrap();
    let line = manifest
        .lines()
        .find(|line| line.starts_with("raft-core ="));
    assert!(line.unwrap().contains("\"repository-tests\""));
}

#[test]
fn programs_are_built_without_test_support() {
    let packages = PACKAGES.iter().map(|(package, _)| *package);
    for package in packages.chain(["."]) {
        let manifest = read_to_string(format!("../{package}/Cargo.toml")).unwrap();
        let before_tests = manifest.split("\n[dev-dependencies]\n").next().unwrap();
        for feature in [
            "\"test-util\"",
            "\"simulation\"",
            "\"repository-tests\"",
            "\"testing\"",
        ] {
            assert!(
                !before_tests.contains(feature),
                "{package} turns on {feature}"
            );
        }
    }
}

/// Cargo turns a feature on for the whole build, so one that replaces code would change programs that have not asked for it.
#[test]
fn features_only_add_code() {
    for (package, _) in PACKAGES {
        for (module, text) in read(package) {
            for choice in [
                "not(feature",
                "not(any(feature",
                "not(all(feature",
                "cfg!(feature",
            ] {
                assert!(!text.contains(choice), "{package}: {module} has {choice}");
            }
        }
    }
}

/// So either can be replaced. `tests/compatibility/check-interfaces` keeps the list of public items complete.
#[test]
fn raft_core_shows_no_type_of_openraft_or_rocksdb() {
    let public = read_to_string("compatibility/interfaces/rust.txt").unwrap();
    let ours: Vec<&str> = public
        .lines()
        .filter(|line| line.contains("raft_core::"))
        .collect();
    assert!(ours.len() > 100, "only {} public items", ours.len());
    for line in ours {
        assert!(
            !line.contains("openraft") && !line.contains("rocksdb"),
            "{line}"
        );
    }
}

/// The messages and comments of the library are also for people who have never heard of the lock service.
#[test]
fn raft_core_does_not_speak_of_the_lock_service() {
    let mut found = Vec::new();
    let mut paths = Vec::from(["../raft-core/src", "../raft-core/shared/src"].map(PathBuf::from));
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            let terms = terms_of_the_service(&read_to_string(&path).unwrap());
            found.extend(
                terms
                    .iter()
                    .map(|term| format!("{}: {term}", path.display())),
            );
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn terms_of_the_service_finds_flags_in_broken_lines() {
    let text = "\"start it with \\\n    --join, or --\\\n    learner\" // the same\n// locks\n// `cargo run --release`";
    assert_eq!(
        terms_of_the_service(text),
        ["--join", "--learner", "same locks"]
    );
}

/// Finds options of programs other than cargo and its tests, and other words that only the lock service should use.
fn terms_of_the_service(source: &str) -> Vec<String> {
    const CARGO_OPTIONS: &str =
        "--release --example --features --test --exact --ignored --nocapture";
    const TERMS: &str = "palisaded,`palisade ,`palisade`,lock-service,lock service,handbook,docs/operating,\
                         grant locks,same locks,a lock may,a lock or,lock cycle,fencing";
    let mut text = String::new();
    for line in source.lines() {
        let line = line
            .trim_start()
            .trim_start_matches(['/', '!'])
            .trim_start();
        text += &line
            .strip_suffix('\\')
            .map_or(format!("{line} "), str::to_owned);
    }
    let is_option = |word: &&str| {
        word.strip_prefix("--")
            .is_some_and(|name| name.starts_with(char::is_lowercase))
    };
    text.split(|letter| is_end_of_name(letter) && letter != '-')
        .filter(is_option)
        .filter(|option| !CARGO_OPTIONS.split(' ').any(|allowed| allowed == *option))
        .chain(TERMS.split(',').filter(|term| text.contains(term)))
        .map(str::to_owned)
        .collect()
}

#[test]
fn modules_form_no_rings() {
    for (package, _) in PACKAGES {
        let ring = ring(imports(&read(package)));
        assert!(ring.is_empty(), "{package}: {ring:?}");
    }
}

#[test]
fn ring_finds_a_ring_of_modules() {
    let module = |(name, text): (&str, &str)| (name.to_owned(), text.to_owned());
    let root = ("", "mod a; mod b; mod c; pub use b::{B, E};");
    let a = ("a", "use crate::{b::{self, D}, c};");
    let c = ("c", "fn f() { crate::E::new() }");
    let without = Sources::from([root, a, ("b", ""), c].map(module));
    assert_eq!(ring(imports(&without)), BTreeSet::new());
    let with = Sources::from([root, a, ("b", "use crate::c::C;"), c].map(module));
    let expected = [("b", "c"), ("c", "b")].map(module);
    assert_eq!(ring(imports(&with)), BTreeSet::from(expected));
}

fn read(package: &str) -> Sources {
    let mut sources = Sources::new();
    let folder = Path::new("..").join(package).join("src");
    read_folder(&folder, None, &mut sources);
    assert!(!sources.is_empty(), "{package} has no modules");
    sources
}

/// Adds the files below `folder` to the text of `module`. With `None`, each entry of `folder` is a module.
fn read_folder(folder: &Path, module: Option<&str>, sources: &mut Sources) {
    for entry in read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let own = match name {
            "lib" | "main" => "",
            name => name,
        };
        let module = module.unwrap_or(own);
        if [name, module].contains(&"tests") || module == SIMULATION {
            continue;
        }
        if path.is_dir() {
            read_folder(&path, Some(module), sources);
        } else {
            let whole = read_to_string(&path).unwrap();
            let text = whole.split("#[cfg(test)]\nmod ").next().unwrap().lines();
            let code = text.filter(|line| !line.trim_start().starts_with("//"));
            let source = sources.entry(module.to_owned()).or_default();
            source.extend(code.flat_map(|line| [line, "\n"]));
        }
    }
}

/// Returns all imports between modules, as pairs of the importing and the imported module.
fn imports(sources: &Sources) -> BTreeSet<(String, String)> {
    let mut imports = BTreeSet::new();
    for (module, text) in sources.iter().filter(|(module, _)| !module.is_empty()) {
        for name in text.split("crate::").skip(1).flat_map(first_names) {
            if let Some(imported) = owner(name, sources).filter(|imported| imported != module) {
                imports.insert((module.clone(), imported));
            }
        }
    }
    imports
}

fn is_end_of_name(letter: char) -> bool {
    !letter.is_alphanumeric() && letter != '_'
}

fn first_name(text: &str) -> &str {
    let text = text.trim_start();
    text.split(is_end_of_name).next().unwrap_or_default()
}

/// The first name of a path, or of each path in a group.
fn first_names(import: &str) -> Vec<&str> {
    if !import.starts_with('{') {
        return vec![first_name(import)];
    }
    let (mut names, mut depth) = (Vec::new(), 0);
    for (at, letter) in import.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        match (depth, letter) {
            (0, _) => break,
            (1, '{' | ',') => names.push(first_name(&import[at + 1..])),
            _ => {}
        }
    }
    names
}

/// Returns the module that has this name, or else the module from which the crate root re-exports this name.
fn owner(name: &str, sources: &Sources) -> Option<String> {
    if sources.contains_key(name) {
        return Some(name.to_owned());
    }
    let export = sources[""]
        .split("use ")
        .skip(1)
        .filter_map(|export| export.split(';').next())
        .find(|export| export.split(is_end_of_name).any(|word| word == name))?;
    let module = first_name(export);
    sources.contains_key(module).then(|| module.to_owned())
}

fn ring(mut imports: BTreeSet<(String, String)>) -> BTreeSet<(String, String)> {
    loop {
        // A module cannot be in a ring if it imports no remaining module, or if no remaining module imports it.
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = imports.iter().cloned().unzip();
        let before = imports.len();
        imports.retain(|(from, to)| importers.contains(to) && imported.contains(from));
        if imports.len() == before {
            return imports;
        }
    }
}
