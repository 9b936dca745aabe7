//! `palisade token`: manages the access tokens of the cluster.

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

/// A newly generated access token.
#[derive(Serialize)]
struct NewToken {
    name: Principal,
    token: String,
    /// With `--out`: the temporary file that holds the access token, and the path that this file will get.
    #[serde(skip)]
    file: Option<(NamedTempFile, PathBuf)>,
}

impl NewToken {
    /// Generates an access token and, with `out`, writes it into a temporary file. This happens before the request, so
    /// that the cluster never gets an access token that could not be saved.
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

    /// Renames the temporary file to its final path. Without a file, prints only the access token.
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

/// Writes an access token into a temporary file beside `path`. Only this user can read the file.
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
            warn_of_unconfirmed_members(&client.add_token(&request).await?);
            new.show(output)
        }
        TokenCommand::Rotate { name, overlap, out } => {
            let new = NewToken::new(&name, out)?;
            let request = RotateTokenRequest {
                name,
                sha256: TokenHash::of(&new.token),
                overlap_ms: u64::try_from(overlap.as_millis()).unwrap_or(u64::MAX),
            };
            warn_of_unconfirmed_members(&client.rotate_token(&request).await?);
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
            warn_of_unconfirmed_members(&changed);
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

fn warn_of_unconfirmed_members(changed: &TokensChangedResponse) {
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
