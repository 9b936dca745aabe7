//! Reads the access tokens of --auth-file, and makes new entries for it.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use itertools::Itertools;
use lock_api::{Principal, TokenHash};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use user_input::{Contents, decode_text};

use super::Owners;
use super::roles::{FileRole, TokenOwner};
use crate::files::toml_file;
use crate::telemetry::metrics::auth_file_loaded;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    token: Vec<Record>,
}

/// One entry of the file. The same access token can have several entries.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    name: String,
    sha256: String,
    role: FileRole,
    prefixes: Option<Vec<String>>,
}

#[derive(Debug)]
pub(super) struct FileTokens {
    /// If an access token has several entries, its owner gets the name in the first entry and the grants of all
    /// entries.
    pub owners: Owners,
    pub entries: usize,
    /// A hash of the entries.
    pub fingerprint: [u8; 32],
}

pub(super) fn read_file(path: &Path) -> Result<Contents<1>, String> {
    let content = user_input::read_file(path);
    Ok([content.map_err(|error| format!("{}: {error}", path.display()))?])
}

/// `may_be_empty` allows a file without entries. It is `true` if --initial-admin provides an access token.
pub(super) fn load_file(
    path: &Path,
    [content]: &Contents<1>,
    may_be_empty: bool,
) -> anyhow::Result<FileTokens> {
    let load = || check_file(toml_file::parse(&decode_text(content)?)?, may_be_empty);
    let file = load().with_context(|| path.display().to_string())?;
    auth_file_loaded(file.fingerprint);
    Ok(file)
}

fn check_file(file: File, may_be_empty: bool) -> anyhow::Result<FileTokens> {
    if file.token.is_empty() && !may_be_empty {
        bail!("it has no [[token]]; `palisaded token` creates one");
    }
    let entries: Vec<TokenOwner> = file
        .token
        .into_iter()
        .map(read_entry)
        .collect::<Result<_, _>>()?;
    let (count, fingerprint) = (entries.len(), fingerprint(&entries));
    let mut owners = Owners::new();
    for entry in entries {
        match owners.get_mut(&entry.hash).and_then(Arc::get_mut) {
            Some(owner) => {
                owner.grants.extend(entry.grants);
                owner.reads_backups |= entry.reads_backups;
            }
            None => drop(owners.insert(entry.hash, Arc::new(entry))),
        }
    }
    Ok(FileTokens {
        owners,
        entries: count,
        fingerprint,
    })
}

/// Hashes the entries. Their order does not change the result.
fn fingerprint(entries: &[TokenOwner]) -> [u8; 32] {
    let entries = entries.iter().map(|entry| {
        // The grant of the role `backup` is left out, so that the hash is the same as on nodes of 0.8.0.
        let grants = entry.grants.iter().filter(|_| !entry.reads_backups);
        let prefixes = Vec::from_iter(grants.clone().map(|grant| grant.prefix.as_str()));
        let role = grants.map(|grant| grant.role.into()).next();
        let role = role.unwrap_or(FileRole::Backup).as_str();
        (entry.name.as_str(), entry.hash.to_string(), role, prefixes)
    });
    let mut hasher = Sha256::new();
    for (name, hash, role, prefixes) in entries.sorted_unstable() {
        for part in [name, &hash, role].into_iter().chain(prefixes) {
            hasher.update(part.len().to_be_bytes());
            hasher.update(part);
        }
        // Ends the entry. This marker cannot be mistaken for a length, because no part is this long.
        hasher.update([0xff; 8]);
    }
    hasher.finalize().into()
}

fn read_entry(record: Record) -> anyhow::Result<TokenOwner> {
    let name = Principal::new(record.name).context("a [[token]] has no valid `name`")?;
    if record.prefixes.as_ref().is_some_and(Vec::is_empty) {
        bail!(
            "[[token]] `{name}`: `prefixes` is empty, which allows no lock; omit it to allow all"
        );
    }
    let prefixes = record.prefixes.unwrap_or_default();
    for prefix in &prefixes {
        check_prefix(prefix).with_context(|| format!("[[token]] `{name}`"))?;
    }
    for prefix in prefixes.iter().filter(|prefix| prefix.ends_with('*')) {
        tracing::warn!(
            "[[token]] `{name}`: the prefix `{prefix}` allows only lock names that contain the `*` itself; omit \
             it to allow all locks with that prefix"
        );
    }
    let hash: TokenHash = record.sha256.to_ascii_lowercase().parse().map_err(|_| { anyhow!(
            "[[token]] `{name}`: `sha256` must be the 64 hexadecimal digits of the access token's SHA-256; \
             `palisaded token` creates both"
        )
    })?;
    if record.role == FileRole::Backup && !prefixes.is_empty() {
        bail!(
            "[[token]] `{name}`: a backup has all locks, so the role `backup` takes no `prefixes`; omit them"
        );
    }
    Ok(TokenOwner::new(name, hash, record.role, prefixes))
}

/// Rejects prefixes that are probably typing mistakes.
fn check_prefix(prefix: &str) -> anyhow::Result<()> {
    ensure!(
        !prefix.trim().is_empty(),
        "a prefix is empty, which would allow every lock; omit `prefixes` to allow all"
    );
    ensure!(
        prefix.trim() == prefix,
        "the prefix `{prefix}` begins or ends with a space; remove it"
    );
    if let Some((one, other)) = prefix.split_once(',') {
        bail!(
            "the prefix `{prefix}` has a comma; write [\"{}\", \"{}\"]",
            one.trim(),
            other.trim()
        );
    }
    Ok(())
}

/// Creates a random access token. Returns the access token and its entry for the file.
pub fn make_token(name: &str, role: impl Into<FileRole>, prefixes: &[String]) -> (String, String) {
    // 256 random bits: enough that the hash cannot be reversed by trying all access tokens.
    let [high, low]: [u128; 2] = rand::random();
    let token = format!("{high:032x}{low:032x}");
    let role: FileRole = role.into();
    let quoted = |text: &str| toml::Value::String(text.to_owned()).to_string();
    let mut entry = format!(
        "[[token]]\nname = {}\nsha256 = \"{}\"\nrole = \"{}\"\n",
        quoted(name),
        TokenHash::of(&token),
        role.as_str()
    );
    if !prefixes.is_empty() {
        let prefixes = prefixes.iter().map(|prefix| quoted(prefix)).join(", ");
        let _ = writeln!(entry, "prefixes = [{prefixes}]");
    }
    (token, entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Auth, Role};

    fn parse(text: &str) -> anyhow::Result<FileTokens> {
        toml_file::parse(text).and_then(|file| check_file(file, false))
    }

    #[test]
    fn poll_uses_a_file_only_when_it_has_stopped_changing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let [(old, old_entry), (new, new_entry)] =
            ["old", "new"].map(|name| make_token(name, Role::Lock, &[]));
        std::fs::write(&file, &old_entry).unwrap();
        let auth = Auth::open(Some(file.path()), Some(TokenHash::of("admin"))).unwrap();
        let poll = |content: &str| {
            std::fs::write(&file, content).unwrap();
            auth.reload(crate::files::Trigger::Poll);
            [&old, &new].map(|token| auth.caller(Some(token)).is_some())
        };
        for content in ["", "", &new_entry, "# more to come", &new_entry] {
            assert_eq!(poll(content), [true, false], "{content}");
        }
        assert_eq!(poll(&new_entry), [false, true]);
    }

    fn auth(text: &str) -> Auth {
        let auth = Auth::default();
        let file = parse(text).unwrap();
        auth.tokens.send_modify(|tokens| tokens.file = Some(file));
        auth
    }

    #[test]
    fn check_file_joins_the_entries_of_an_access_token() {
        let (token, entry) = make_token("a", Role::Read, &[]);
        let hash = TokenHash::of(&token);
        let more = format!(
            "{entry}\n[[token]]\nname = \"a\"\nsha256 = \"{hash}\"\nrole = \"lock\"\n\
             prefixes = [\"x/\"]\n"
        );
        let caller = auth(&more).caller(Some(&token)).unwrap();
        assert!(caller.may(Role::Read, "anything"));
        assert!(caller.may(Role::Lock, "x/1"));
        assert!(!caller.may(Role::Lock, "y/1"));
    }

    #[test]
    fn fingerprint_ignores_the_order_of_entries() {
        let (one, other) = (
            make_token("a", Role::Lock, &["x".to_owned(), "y".to_owned()]).1,
            make_token("b", Role::Lock, &[]).1,
        );
        let of = |text: String| parse(&text).unwrap().fingerprint;
        let both = of(format!("{one}{other}"));
        assert_eq!(both, of(format!("# A comment.\n{other}\n{one}")));
        for different in [
            one.clone(),
            format!("{one}{other}").replace("lock", "read"),
            format!("{one}{other}").replace("\"x\", \"y\"", "\"xy\""),
            format!("{one}{other}").replace("\"b\"", "\"c\""),
        ] {
            assert_ne!(both, of(different));
        }
    }

    #[test]
    fn check_file_shows_no_values_in_errors() {
        let hash = format!("sha256 = \"{}\"", "00".repeat(32));
        let cases = r#"
            # nothing | no [[token]]
            [[token]]; name = "n" | sha256
            [[token]]; name = "n"; HASH; role = "root" | line 4: expected `read`, `lock`
            [[token]]; name = "n"; sha256 = "hunter2"; role = "read" | `sha256`
            [[token]]; name = ""; HASH; role = "read" | `name`
            [[token]]; name = "n"; HASH; role = "read"; prefixes = [] | `prefixes`
            [[token]]; name = "n"; HASH; role = "read"; prefixes = [""] | every lock
            [[token]]; name = "n"; HASH; role = "read"; prefixes = ["a/", " b/"] | space
            [[token]]; name = "n"; HASH; role = "read"; prefixes = ["a/,b/"] | ["a/", "b/"]
            [[token]]; name = "n"; HASH; role = "backup"; prefixes = ["a"] | takes no `prefixes`
            [[token]]; token = "hunter2"; name = "n" | token"#;
        for case in cases.trim().lines() {
            let (lines, expected) = case.trim().split_once(" | ").unwrap();
            let text = lines.replace("; ", "\n").replace("HASH", &hash);
            let error = format!("{:#}", parse(&text).unwrap_err());
            assert!(error.contains(expected), "{case}: {error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
