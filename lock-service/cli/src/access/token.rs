//! `palisade token`: manages the access tokens of the cluster.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use data_encoding::HEXLOWER;
use itertools::Itertools;
use lock_api::{
    NewTokenRequest, Principal, RemoveTokenRequest, ReplaceTokenRequest, TokenHash, TokenRole,
    TokenView, TokensChangedResponse, TokensResponse, Workload, check_key_is_public,
};
use lock_client::{Client, LockName};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use user_input::{Replacement, follow_links};

use crate::confirmation::confirm;
use crate::duration;
use crate::exit::{self, Failure, Outcome, say};
use crate::output::{Output, or_dash, time};
use crate::private_file::{protect_stdout, replacement};
use crate::text::{date, unix_time};

/// How long `add` waits to learn whether a node can fetch an issuer's keys. A node gives up after 10 s.
const FETCH_WAIT: Duration = Duration::from_secs(12);
const FETCH_POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_KEY_FILE_BYTES: u64 = 256 << 10;

/// A change takes effect on all nodes at once. The cluster stores only hashes, so an access token is shown only once.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create an access token and print it, or accept a workload's own tokens
    ///
    /// The first access token of a cluster must be an administrator's. From then on, every request needs an access
    /// token.
    #[command(after_help = "\
Examples:
  palisade token add billing --prefixes billing/ --expires 90d --out billing.token
  palisade token add billing --prefixes billing/ --issuer https://issuer.example \\
      --audience palisade --subject system:serviceaccount:billing:worker")]
    Add {
        /// Name for the access token, which lists, quotas and logs show
        name: Principal,

        /// What the access token allows: `lock` includes `read`, `admin` includes both
        #[arg(long, default_value = "lock", value_parser = role_parser())]
        role: TokenRole,

        /// Restrict the access token to lock names with these prefixes [default: all names]
        #[arg(long, value_delimiter = ',', value_name = "PREFIX,...", value_parser = parse_token_prefix)]
        prefixes: Vec<LockName>,

        /// Write the access token to this file, which only you can read, instead of printing it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,

        /// Let the access token expire after this time, such as 90d, and at most 365d [default: never]
        #[arg(long, value_name = "DURATION", value_parser = duration::parse_lifetime)]
        expires: Option<Duration>,

        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,

        #[command(flatten)]
        workload: WorkloadArguments,
    },
    /// List the access tokens by name
    List,
    /// Replace an access token's secret, and print the new one
    ///
    /// The new access token has the same name, role and prefixes. Leases, quotas and queue positions are kept.
    #[command(after_help = "Example: palisade token rotate billing --out billing.token")]
    Rotate {
        /// Name of the access token
        name: Principal,

        /// How long the old access token stays valid. 0 revokes it immediately, for example if it has leaked
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration::parse)]
        overlap: Duration,

        /// Write the access token to this file, which only you can read, instead of printing it
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,

        /// Let the new access token expire after this time. Required if the old one expires
        #[arg(long, value_name = "DURATION", value_parser = duration::parse_lifetime)]
        expires: Option<Duration>,

        /// For a workload: replace its issuer's public keys at once, by those in this file. Nodes then no longer fetch
        /// them. Can be repeated
        #[arg(long, value_name = "FILE", conflicts_with_all = ["overlap", "out", "expires"])]
        keys: Vec<PathBuf>,
    },
    /// Revoke an access token. Clients that use it lose their locks
    Remove {
        /// Name of the access token
        name: Principal,

        /// Do not ask for confirmation
        #[arg(long, short)]
        yes: bool,
    },
}

/// The workload whose own tokens an access token accepts.
#[derive(Debug, Args)]
#[command(next_help_heading = "For a pod or pipeline that has signed tokens (JWTs) of its own")]
#[group(conflicts_with_all = ["out", "expires"], requires_all = ["issuer", "audience", "subject"])]
pub(crate) struct WorkloadArguments {
    /// The tokens' exact `iss`. Nodes fetch its public keys over HTTPS
    #[arg(long, value_name = "URL")]
    pub(crate) issuer: Option<String>,

    /// The tokens' exact `aud`. Choose one that no other service accepts, such as `palisade`
    #[arg(long)]
    pub(crate) audience: Option<String>,

    /// The tokens' exact `sub`
    #[arg(long)]
    pub(crate) subject: Option<String>,

    /// Store the issuer's public keys from this JSON Web Key Set, instead of fetching them. Can be repeated
    #[arg(long, value_name = "FILE")]
    pub(crate) keys: Vec<PathBuf>,
}

fn role_parser() -> impl TypedValueParser<Value = TokenRole> {
    let names = TokenRole::ALL.iter().map(TokenRole::as_str);
    PossibleValuesParser::new(names).map(|name| TokenRole::from(name.as_str()))
}

fn parse_token_prefix(text: &str) -> anyhow::Result<LockName> {
    let prefix = user_input::prefix(text).map_err(anyhow::Error::msg)?;
    ensure!(
        !prefix.is_empty(),
        "the prefix is empty; omit --prefixes to allow all locks"
    );
    Ok(LockName::new(prefix)?)
}

/// A newly generated access token.
#[derive(Serialize)]
struct NewToken {
    name: Principal,
    token: String,
    /// With `--out`: the temporary file that holds the access token.
    #[serde(skip)]
    file: Option<Replacement>,
}

impl NewToken {
    /// Generates an access token and, with `out`, writes it into a temporary file. This happens before the request, so
    /// that the cluster never gets an access token that could not be saved.
    fn new(name: &Principal, out: Option<PathBuf>) -> Result<Self, Failure> {
        let token = HEXLOWER.encode(&rand::random::<[u8; 32]>());
        let write = |path| write(&token, path).map_err(Failure::cannot_write(path));
        if out.is_none() {
            protect_stdout().map_err(Failure::cannot("write to standard output"))?;
        }
        let file = out.as_deref().map(write).transpose()?;
        Ok(Self {
            name: name.clone(),
            token,
            file,
        })
    }

    /// Renames the temporary file to its final path. Without a file, prints only the access token.
    fn show(mut self, output: Output) -> Outcome {
        let Some(file) = self.file.take() else {
            return output.show(&self, |new| format!("{}\n", new.token));
        };
        file.finish().map_err(|error| {
            let message = format_args!(
                "the token was created, but its file cannot be written: {error}. Rotate it"
            );
            Failure::new(exit::UNAVAILABLE, message)
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Writes an access token into a temporary file. It has the owner and mode of the file at `path`.
/// If there is none, only this user can read it.
fn write(token: &str, path: &Path) -> io::Result<Replacement> {
    let path = follow_links(path)?;
    if path.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let file = replacement(&path, token)?;
    // An application that cannot read the new token loses its locks when the old one expires.
    if !file.keeps_owner() {
        return Err(io::Error::other(
            "the new file cannot keep its owner and group. Run this command as its owner, or name another file",
        ));
    }
    file.synced()
}

pub(crate) async fn run(client: &Client, command: TokenCommand, output: Output) -> Outcome {
    match command {
        TokenCommand::List => {
            let tokens = client.tokens().await?;
            warn_of_missing_keys(&tokens.tokens);
            output.show(&tokens, |tokens| table(tokens, output))
        }
        TokenCommand::Add {
            name,
            role,
            prefixes,
            out,
            expires,
            yes,
            workload,
        } => {
            let keys = read_keys(&workload.keys)?;
            let workload = (workload.issuer.zip(workload.audience).zip(workload.subject)).map(
                |((issuer, audience), subject)| Workload {
                    issuer,
                    audience,
                    subject,
                },
            );
            if !client.tokens().await?.required && workload.is_none() && expires.is_none() {
                say(
                    "authentication is disabled on this cluster. The first access token enables it: every request \
                     then needs one, and clients without one lose their locks.",
                );
                confirm(yes, "Require access tokens?")?;
            }
            let new = workload
                .is_none()
                .then(|| NewToken::new(&name, out))
                .transpose()?;
            let request = NewTokenRequest {
                name,
                role,
                prefixes: Some(prefixes).filter(|prefixes| !prefixes.is_empty()),
                sha256: new.as_ref().map(|new| TokenHash::of(&new.token)),
                expires_unix_ms: expires.map(date_after),
                workload,
                keys,
            };
            let changed = client.create_token(&request).await?;
            warn_of_unconfirmed_members(&changed);
            if let Some(new) = new {
                return new.show(output);
            }
            check_keys(client, &request.name).await;
            output.show(&changed, |_| format!("added `{}`\n", request.name))
        }
        TokenCommand::Rotate {
            name,
            overlap,
            out,
            expires,
            keys,
        } => {
            let keys = read_keys(&keys)?;
            let new = keys
                .is_none()
                .then(|| NewToken::new(&name, out))
                .transpose()?;
            let request = ReplaceTokenRequest {
                name,
                sha256: new.as_ref().map(|new| TokenHash::of(&new.token)),
                overlap_ms: u64::try_from(overlap.as_millis()).unwrap_or(u64::MAX),
                expires_unix_ms: expires.map(date_after),
                keys,
            };
            let old = find_token(client, &request.name).await?;
            if let (Some(_), None, Some(end)) =
                (&new, expires, old.and_then(|old| old.expires_unix_ms))
            {
                let message = format_args!(
                    "`{}` expires at {}; set the new secret's lifetime with --expires, at most 365d",
                    request.name,
                    date(end)
                );
                return Err(Failure::new(exit::USAGE, message));
            }
            let changed = client.replace_token(&request).await?;
            warn_of_unconfirmed_members(&changed);
            match new {
                Some(new) => new.show(output),
                None => output.show(&changed, |_| {
                    format!("replaced the signing keys of `{}`\n", request.name)
                }),
            }
        }
        TokenCommand::Remove { name, yes } => {
            let Some(seen) = find_token(client, &name).await? else {
                return Err(no_such_token(&name));
            };
            say(format_args!(
                "requests with the token of `{name}` will fail, and its clients lose their locks."
            ));
            confirm(yes, "Remove it?")?;
            let grants = |it: TokenView| (it.role, it.prefixes, it.expires_unix_ms, it.workload);
            if find_token(client, &name)
                .await?
                .is_some_and(|it| grants(it) != grants(seen))
            {
                let message =
                    format!("the access token `{name}` has changed meanwhile; nothing was removed");
                return Err(Failure::new(exit::NOT_ACQUIRED, message));
            }
            let request = RemoveTokenRequest { name };
            let changed = client.remove_token(&request).await?;
            let name = &request.name;
            warn_of_unconfirmed_members(&changed);
            if changed.repeated {
                return Err(no_such_token(name));
            }
            output.show(&changed, |_| format!("removed `{name}`\n"))
        }
    }
}

async fn find_token(client: &Client, name: &Principal) -> Result<Option<TokenView>, Failure> {
    let mut tokens = client.tokens().await?.tokens.into_iter();
    Ok(tokens.find(|token| token.name == *name))
}

fn date_after(lifetime: Duration) -> u64 {
    (unix_time() + lifetime).as_millis() as u64
}

/// Joins the keys of JSON Web Key Sets. Returns `None` without files.
fn read_keys(paths: &[PathBuf]) -> Result<Option<Vec<Value>>, Failure> {
    #[derive(Deserialize)]
    struct KeySet {
        keys: Vec<Value>,
    }
    let read = |path: &Path| -> anyhow::Result<_> {
        let mut content = Vec::new();
        user_input::InputFile::open(path)?
            .take(MAX_KEY_FILE_BYTES)
            .read_to_end(&mut content)?;
        let text = user_input::decode_text(&content).ok();
        let set = text.and_then(|text| serde_json::from_str::<KeySet>(&text).ok()).context(
            "expected a JSON Web Key Set, {\"keys\": [...]}, as at the issuer's `jwks_uri`, or from `kubectl get --raw /openid/v1/jwks`",
        )?;
        // The cluster would refuse it, but a private key should not travel there.
        set.keys.iter().try_for_each(check_key_is_public)?;
        Ok(set.keys)
    };
    let sets = paths.iter().map(|path| {
        read(path).map_err(|why| {
            Failure::new(
                exit::USAGE,
                format_args!("--keys {}: {why}", path.display()),
            )
        })
    });
    let keys = sets.flatten_ok().try_collect()?;
    Ok((!paths.is_empty()).then_some(keys))
}

/// Waits until a node has keys for a workload's new access token, and warns if it cannot get them.
async fn check_keys(client: &Client, name: &Principal) {
    let deadline = Instant::now() + FETCH_WAIT;
    while let Ok(Some(token)) = find_token(client, name).await
        && Instant::now() < deadline
    {
        if token.key_problem.is_some() || token.key_count > Some(0) {
            return warn_of_missing_keys(&[token]);
        }
        tokio::time::sleep(FETCH_POLL_INTERVAL).await;
    }
    say(
        "warning: it is not known yet whether the nodes have the issuer's signing keys; see `palisade token list`",
    );
}

fn warn_of_missing_keys(tokens: &[TokenView]) {
    let problems = tokens.iter().filter_map(|token| {
        Some((
            &token.workload.as_ref()?.issuer,
            token.key_problem.as_ref()?,
            token.key_count,
        ))
    });
    for (issuer, problem, count) in problems.unique() {
        let effect = match count {
            Some(1..) => "It uses its cached keys",
            _ => {
                "Until it can, it rejects this issuer's tokens. If the nodes cannot reach the issuer, supply \
                 its signing keys with `palisade token rotate NAME --keys FILE`"
            }
        };
        say(format_args!(
            "warning: a node cannot fetch the signing keys of {issuer}: {problem}. {effect}"
        ));
    }
}

fn no_such_token(name: &Principal) -> Failure {
    let message = format_args!(
        "the cluster has no token `{name}`. Nodes can have others in their --auth-file"
    );
    Failure::new(exit::NOT_ACQUIRED, message)
}

fn warn_of_unconfirmed_members(changed: &TokensChangedResponse) {
    if !changed.unconfirmed.is_empty() {
        say(format_args!(
            "{} did not confirm the change. Until they are connected to the cluster again, they can still authorize \
             reads with the old access tokens",
            changed.unconfirmed.join(", ")
        ));
    }
}

fn table(answer: &TokensResponse, output: Output) -> String {
    let rows = answer.tokens.iter().map(|token| {
        let old = token.old_valid_ms.map(time);
        [
            token.name.to_string(),
            token.role.to_string(),
            match token.prefixes.as_slice() {
                [] => "(all)".to_owned(),
                prefixes => prefixes.iter().join(","),
            },
            or_dash(old.map(|left| format!("valid for {left}"))),
            match (&token.workload, token.expires_unix_ms) {
                (Some(it), _) => format!(
                    "for {} of {}, audience {}",
                    it.subject, it.issuer, it.audience
                ),
                (None, Some(end)) if end <= date_after(Duration::ZERO) => {
                    format!("EXPIRED at {}", date(end))
                }
                (None, Some(end)) => format!("until {}", date(end)),
                (None, None) => "always".to_owned(),
            },
        ]
    });
    output.table("NAME  ROLE  LOCKS  OLD TOKEN  VALID", rows)
}
