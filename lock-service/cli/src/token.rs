//! `palisade token`: the access tokens of the cluster.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use data_encoding::HEXLOWER;
use itertools::Itertools;
use lock_api::{
    AddTokenRequest, Principal, RemoveTokenRequest, RotateTokenRequest, TokenHash,
    TokensChangedResponse, TokensResponse,
};
use lock_client::Client;
use serde::Serialize;
use tempfile::NamedTempFile;

use crate::admin::confirm;
use crate::arguments::TokenCommand;
use crate::exit::{self, Failure, Outcome, say};
use crate::output::{Output, or_dash, time};
use crate::private_file::protect_stdout;

/// An access token that nobody else knows.
#[derive(Serialize)]
struct NewToken {
    name: Principal,
    token: String,
    /// Its file, which does not have its name yet, and the name.
    #[serde(skip)]
    file: Option<(NamedTempFile, PathBuf)>,
}

impl NewToken {
    /// Makes an access token and writes it into the file, if there is one. The cluster must not get an access token that
    /// nobody has.
    fn new(name: &Principal, out: Option<PathBuf>) -> Result<Self, Failure> {
        let token = HEXLOWER.encode(&rand::random::<[u8; 32]>());
        let write = |path| write(&token, path).map_err(Failure::cannot_write(path));
        let file = out.as_deref().map(write).transpose()?;
        Ok(Self {
            name: name.clone(),
            token,
            file: file.zip(out),
        })
    }

    /// Gives the file its name, or prints the access token alone.
    fn show(mut self, output: Output) -> Outcome {
        let Some((file, path)) = self.file.take() else {
            return output.show(&self, |new| format!("{}\n", new.token));
        };
        file.persist(path).map_err(|error| {
            let message = format_args!(
                "the token was made, but its file cannot be written: {error}. Rotate it"
            );
            Failure::new(exit::UNAVAILABLE, message)
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Writes an access token into a new file beside `path`, which only this user can read.
fn write(token: &str, path: &Path) -> io::Result<NamedTempFile> {
    if path.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(path))?;
    writeln!(file, "{token}")?;
    file.as_file().sync_all()?;
    Ok(file)
}

pub(crate) async fn run(client: &Client, command: TokenCommand, output: Output) -> Outcome {
    if let TokenCommand::Add { out: None, .. } | TokenCommand::Rotate { out: None, .. } = &command {
        protect_stdout();
    }
    match command {
        TokenCommand::List => {
            let tokens = client.tokens().await?;
            output.show(&tokens, |tokens| table(tokens, output))
        }
        TokenCommand::Add {
            name,
            role,
            prefixes,
            out,
            yes,
        } => {
            if !client.tokens().await?.required {
                say(
                    "this cluster serves everybody. From its first access token on, every request needs one, and \
                     programs without one lose their locks.",
                );
                confirm(yes, "Require access tokens?")?;
            }
            let new = NewToken::new(&name, out)?;
            let request = AddTokenRequest {
                name,
                sha256: TokenHash::of(&new.token),
                role,
                prefixes: Some(prefixes).filter(|prefixes| !prefixes.is_empty()),
            };
            report(&client.add_token(&request).await?);
            new.show(output)
        }
        TokenCommand::Rotate { name, overlap, out } => {
            let new = NewToken::new(&name, out)?;
            let request = RotateTokenRequest {
                name,
                sha256: TokenHash::of(&new.token),
                overlap_ms: u64::try_from(overlap.as_millis()).unwrap_or(u64::MAX),
            };
            report(&client.rotate_token(&request).await?);
            new.show(output)
        }
        TokenCommand::Remove { name, yes } => {
            let tokens = client.tokens().await?.tokens;
            if !tokens.iter().any(|token| token.name == name) {
                return Err(no_such_token(&name));
            }
            say(format_args!(
                "requests with the token of `{name}` will fail, and its programs lose their locks."
            ));
            confirm(yes, "Remove it?")?;
            let request = RemoveTokenRequest { name };
            let changed = client.remove_token(&request).await?;
            let name = &request.name;
            report(&changed);
            if changed.repeated {
                return Err(no_such_token(name));
            }
            output.show(&changed, |_| format!("removed `{name}`\n"))
        }
    }
}

fn no_such_token(name: &Principal) -> Failure {
    let message = format_args!(
        "the cluster has no token `{name}`. Nodes can have others in their --auth-file"
    );
    Failure::new(exit::NOT_ACQUIRED, message)
}

/// Names the members that may not know the change.
fn report(changed: &TokensChangedResponse) {
    if !changed.unconfirmed.is_empty() {
        say(format_args!(
            "{} did not confirm the change. Until they are connected to the cluster again, they can answer reads as before",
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
        ]
    });
    output.table("NAME  ROLE  LOCKS  OLD TOKEN", rows)
}
