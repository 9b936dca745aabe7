use std::fs;
use std::os::unix::fs::PermissionsExt;

use clap::Parser;

use super::*;
use crate::settings::config::ServeArgs;

#[derive(Parser)]
struct Cli<A: Args> {
    #[command(flatten)]
    args: A,
}

fn parse<A: Args>(out: &Path, words: &str) -> anyhow::Result<A> {
    let out = ["setup", "--out", out.to_str().unwrap()];
    let words = out.into_iter().chain(words.split_whitespace());
    Ok(Cli::<A>::try_parse_from(words)?.args)
}

/// The error of a command, as `palisaded` prints it.
fn message(result: anyhow::Result<String>) -> String {
    format!("{:#}", result.unwrap_err())
}

fn setup(out: &Path, words: &str) -> anyhow::Result<String> {
    // No nodes run at the addresses in these tests.
    let words = words.replace("--add", "--add --offline");
    run(&parse(out, &words.replace("--move", "--move --offline"))?)
}

/// Sets up a cluster in a temporary folder. Returns the temporary folder and the path of the cluster's folder.
fn new_cluster(words: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("cluster");
    setup(&out, words).unwrap();
    (folder, out)
}

/// All files below a folder, with their permissions and text.
fn files(folder: &Path) -> BTreeMap<PathBuf, (u32, String)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            let mode = path.metadata().unwrap().permissions().mode() & 0o777;
            found.insert(path.clone(), (mode, fs::read_to_string(path).unwrap()));
        }
    }
    found
}

#[test]
fn setup_writes_settings_that_a_node_accepts() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("cluster");
    let config_dir = out.join("b").display().to_string();
    let nodes = "a=10.0.0.1,a.example b=db2.example c=fd00::3";
    let printed = setup(&out, &format!("{nodes} --config-dir {config_dir}")).unwrap();
    let names_target = printed.contains("scp -r") && printed.contains("'root@[fd00::3]':");
    assert!(names_target, "{printed}");
    let settings = ServeArgs::with_config_file(&out.join("b/palisaded.toml"))
        .resolve()
        .unwrap();
    assert_eq!(settings.node.member.name, "b");
    assert_eq!(settings.node.member.peer_address, "db2.example:7201");
    assert_eq!(settings.listen_peer.to_string(), "[::]:7201");
    let (chain, key) = settings.http_certificate.unwrap();
    crate::connections::certificate::Certificate::open(&chain, &key, "db2.example:7101").unwrap();
    auth::Auth::open(settings.auth_file.as_deref(), settings.initial_admin).unwrap();
    for (path, (mode, text)) in files(&out) {
        let is_private = text.contains("PRIVATE KEY") || path.ends_with(ADMIN_TOKEN);
        let is_operators = path.starts_with(out.join(OPERATOR));
        let allowed = if is_operators { 0o600 } else { 0o640 };
        assert!(!is_private || mode == allowed, "{path:?}: {mode:o}");
        assert!(is_operators || !path.to_string_lossy().contains("ca.key"));
    }
    assert_eq!(out.metadata().unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn printed_commands_pass_paths_to_their_programs_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("Ada's $HOME;*");
    let printed = setup(&out, "a=fd00::3 --single --config-dir /etc/$x").unwrap();
    let is_command = |line: &&str| {
        line.starts_with("    ") && line.contains("/etc/") || line.starts_with("    palisade login")
    };
    let commands = printed.lines().filter(is_command).join("\n");
    let functions =
        ["scp", "palisade", "palisaded"].map(|it| format!("{it}() {{ printf '<%s>' \"$@\"; }}\n"));
    let script = functions.concat() + &commands;
    let ran = std::process::Command::new("sh")
        .args(["-ec", &script])
        .output()
        .unwrap();
    let expected = format!(
        "<-r><{0}/a/.><root@[fd00::3]:/etc/$x><init><--config></etc/$x/palisaded.toml>\
         <login><https://[fd00::3]:7101><--ca><{0}/operator/http-ca.crt>",
        out.display()
    );
    assert_eq!(String::from_utf8_lossy(&ran.stdout), expected, "{script}");
}

#[test]
fn add_node_uses_the_same_cas() {
    let (_folder, out) = new_cluster("a=10.0.0.1 --single");
    let before = files(&out);
    setup(&out, "--add b=10.0.0.2 c=10.0.0.3").unwrap();
    let printed = setup(&out, "--add d=10.0.0.4").unwrap();
    for words in [
        "the old nodes (a, b, c)",
        r#"join = ["10.0.0.1:7201", "10.0.0.2:7201", "10.0.0.3:7201", "10.0.0.4:7201"]"#,
        "PALISADE_ENDPOINTS=https://10.0.0.1:7101,",
        ",https://10.0.0.4:7101 ",
    ] {
        assert!(printed.contains(words), "{printed}");
    }
    let after = files(&out);
    for (path, text) in before {
        let is_as_before = path.ends_with("cluster.toml") || after[&path] == text;
        assert!(is_as_before, "{path:?}");
    }
    let (_, settings) = &after[&out.join("d/palisaded.toml")];
    let join = r#"join = ["10.0.0.1:7201", "10.0.0.2:7201", "10.0.0.3:7201"]"#;
    assert!(settings.contains(join), "{settings}");
    let (_, settings) = &after[&out.join("b/palisaded.toml")];
    let join = r#"join = ["10.0.0.1:7201", "10.0.0.3:7201"]"#;
    assert!(settings.contains(join), "{settings}");
}

/// Earlier builds wrote the administrator's access token into the file for the nodes.
#[test]
fn add_node_copies_the_tokens_of_an_older_folder() {
    let (_folder, out) = new_cluster("a=10.0.0.1 --single");
    let operator = out.join(OPERATOR);
    let cluster = fs::read_to_string(operator.join("cluster.toml")).unwrap();
    let lines: Vec<&str> = cluster
        .lines()
        .filter(|it| !it.contains("initial_admin"))
        .collect();
    fs::write(operator.join("cluster.toml"), lines.join("\n")).unwrap();
    let (_, entry) = auth::make_token("operator", Role::Admin, &[]);
    fs::write(operator.join(TOKENS), &entry).unwrap();
    setup(&out, "--add b=10.0.0.2").unwrap();
    let files = files(&out);
    assert_eq!(files[&out.join("b").join(TOKENS)].1, entry);
    let settings = &files[&out.join("b").join(SETTINGS)].1;
    let is_older = settings.contains("auth_file") && !settings.contains("initial_admin");
    assert!(is_older, "{settings}");
}

#[test]
fn setup_names_mistakes_and_changes_nothing() {
    let (folder, _) = new_cluster("a=10.0.0.1 b=10.0.0.2 c=10.0.0.3");
    let before = files(folder.path());
    let cases = "
        new     a=10.0.0.1 a=10.0.0.2             | two nodes with the name `a`
        new     a=10.0.0.1 b=10.0.0.1             | same address 10.0.0.1
        new     a=localhost b=10.0.0.2            | cannot reach `localhost`
        new     a=10.0.0.1                        | --single
        new     a=10.0.0.1 b=10.0.0.2 --single    | --single is for one node
        new     a b=10.0.0.2                      | NAME=HOST
        new     a= b=10.0.0.2                     | `a` has no host
        new     ../a=10.0.0.1 b=10.0.0.2          | `../a`
        new     operator=10.0.0.1 b=10.0.0.2      | another name
        new     a=0.0.0.0 b=10.0.0.2              | cannot connect to 0.0.0.0
        new     a=10.0.0.1:7201 b=10.0.0.2        | only the host
        new     a=10.0.0 b=10.0.0.2               | `10.0.0` is neither
        new     a=10.0.0.256 b=10.0.0.2           | `10.0.0.256` is neither
        new     a=x_/y b=10.0.0.2                 | `x_/y` is neither
        new     --add d=10.0.0.4                  | --out
        cluster a=10.0.0.1 b=10.0.0.2 c=10.0.0.3  | exists already
        cluster --add c=10.0.0.4                  | two nodes with the name `c`
        cluster --add d=10.0.0.4 e=10.0.0.3       | same address 10.0.0.3
        cluster --move d=10.0.0.4                 | no node `d`, only a, b, c
        cluster --move a=10.0.0.2 b=10.0.0.1      | Move `b` first
        cluster --move a=10.0.0.4 b=10.0.0.4      | same address 10.0.0.4
        new     --restore none a=a b=b            | --out
        cluster --restore none a=a b=b            | backup none: No such file
        cluster --restore Cargo.toml a=a b=b      | wrong file type
        cluster --restore none a=a                | --single
        cluster --restore none a=a b=a            | same address a
        cluster --restore none --add a=a b=b      | cannot be used with
        no/such a=10.0.0.1 b=10.0.0.2             | cannot create";
    for case in cases.trim().lines() {
        let (typed, expected) = case.trim().split_once(" | ").unwrap();
        let (out, words) = typed.split_once(' ').unwrap();
        let error = message(setup(&folder.path().join(out), words));
        assert!(error.contains(expected), "{case}: {error}");
        assert_eq!(files(folder.path()), before, "{case}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1, "{case}");
    }
}

#[test]
fn keys_use_the_curve_with_fast_handshakes() {
    let (_folder, out) = new_cluster("a=10.0.0.1 --single");
    for name in ["operator/peer-ca", "operator/http-ca", "a/peer", "a/http"] {
        let key = fs::read_to_string(out.join(format!("{name}.key"))).unwrap();
        let algorithm = rcgen::KeyPair::from_pem(&key).unwrap().algorithm();
        assert_eq!(algorithm, &rcgen::PKCS_ECDSA_P256_SHA256, "{name}");
    }
}

#[test]
fn issue_refuses_an_expired_or_mixed_up_ca() {
    let (_folder, out) = new_cluster("a=10.0.0.1 --single");
    let certificate = out.join("operator/http-ca.crt");
    let key =
        rcgen::KeyPair::from_pem(&fs::read_to_string(out.join("operator/http-ca.key")).unwrap());
    let mut params = rcgen::CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let expired = params.self_signed(&key.unwrap()).unwrap().pem();
    let of_others = fs::read_to_string(out.join("operator/peer-ca.crt")).unwrap();
    for (text, expected) in [
        (expired, "expired at 2001-01-01"),
        (of_others, "http-ca.key"),
    ] {
        fs::write(&certificate, text).unwrap();
        let before = files(&out);
        let error = message(setup(&out, "--add b=10.0.0.2"));
        assert!(error.contains(expected), "{error}");
        assert_eq!(files(&out), before);
    }
}

#[test]
fn grant_read_changes_only_copied_files() {
    use std::os::unix::fs::{MetadataExt, chown, symlink};
    let folder = tempfile::tempdir().unwrap();
    if !rustix::process::geteuid().is_root() {
        return;
    }
    let (out, data) = (folder.path().join("cluster"), folder.path().join("data"));
    let config_dir = out.join("a");
    let (config, data_dir) = (config_dir.display(), data.display());
    let dirs = format!("--config-dir {config} --data-dir {data_dir}");
    setup(&out, &format!("a=10.0.0.1 --single {dirs}")).unwrap();
    fs::create_dir(&data).unwrap();
    chown(&data, Some(65_534), Some(65_533)).unwrap();
    let secret = folder.path().join("secret");
    fs::write(&secret, "").unwrap();
    let private = fs::Permissions::from_mode(0o600);
    fs::set_permissions(&secret, private.clone()).unwrap();
    fs::copy(&secret, config_dir.join("of others")).unwrap();
    fs::remove_file(config_dir.join("http.key")).unwrap();
    symlink(&secret, config_dir.join("http.key")).unwrap();
    fs::set_permissions(config_dir.join("peer.key"), private).unwrap();

    grant_read(&config_dir.join("palisaded.toml")).unwrap();
    let state = |name: &str| {
        let metadata = config_dir.join(name).metadata().unwrap();
        (metadata.gid(), metadata.mode() & 0o777)
    };
    assert_eq!(state(""), (65_533, 0o750));
    assert_eq!(state("palisaded.toml"), (65_533, 0o640));
    assert_eq!(state("peer.key"), (65_533, 0o640));
    for name in ["of others", "http.key"] {
        assert_eq!(state(name), (0, 0o600), "{name}");
    }
    assert_eq!(state("peer.crt"), (0, 0o644), "everybody can read it");
}

#[test]
fn renew_writes_a_new_folder() {
    let (_folder, out) = new_cluster("a=10.0.0.1 --single");
    let renew = |node: &str| super::renew(&parse(&out, &format!("{node} --offline")).unwrap());
    assert!(message(renew("b")).contains("no node `b`, only a"));
    let before = files(&out);
    let next = renew("a").unwrap();
    assert!(next.contains("renew a --confirm --out"), "{next}");
    let after = files(&out);
    for name in ["http.crt", "http.key", "peer.crt", "peer.key"] {
        let (mode, text) = &after[&out.join("a.renewed").join(name)];
        let (old_mode, old) = &before[&out.join("a").join(name)];
        assert!(mode == old_mode && text != old, "{name}");
    }
    assert!(before.iter().all(|(path, file)| after[path] == *file));
    assert!(message(renew("a")).contains("exists already"));
}

#[test]
fn move_issues_certificates_for_the_new_host_from_then_on() {
    let (_folder, out) = new_cluster("a=10.0.0.1 b=10.0.0.2");
    let printed = setup(&out, "--move b=db2.example").unwrap();
    for line in [
        r#"advertise_peer = "db2.example:7201""#,
        r#"join = ["10.0.0.1:7201", "db2.example:7201"]"#,
    ] {
        assert!(printed.contains(line), "{printed}");
    }
    renew(&parse(&out, "b --offline").unwrap()).unwrap();
    for file in ["b.moved/peer.crt", "b.moved/http.crt", "b.renewed/peer.crt"] {
        let issued = certificates::read_certificates(&out.join(file)).unwrap();
        crate::connections::certificate::check_host(&issued[0], "db2.example:1").unwrap();
    }
}

#[test]
fn rotate_ca_lets_new_nodes_trust_both_cas() {
    let (_folder, out) = new_cluster("a=10.0.0.1 --single");
    let read = |file| certificates::read_certificates(&out.join(file)).unwrap();
    let old = read("a/peer-ca.crt");
    let rotate = || rotate_ca(&parse(&out, "peer --offline").unwrap());
    rotate().unwrap();
    setup(&out, "--add b=10.0.0.2").unwrap();
    let trusted = read("b/peer-ca.crt");
    assert_eq!(trusted[1..], old);
    // A second rotation would lose the key of the first.
    let before = files(&out);
    assert!(message(rotate()).contains("has begun already"));
    assert_eq!(files(&out), before);
}
