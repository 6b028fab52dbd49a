//! `eccfg secret set`.

use std::io::{self, IsTerminal as _, Read};
use std::path::Path;

use config_documents::secrets::Reference;
use ec_wire::SecretBytes;

use super::grant::{EXAMPLE, GrantOptions};
use super::list::shown_time;
use super::repository::{CommitOptions, Repository};
use crate::client::random_key;
use crate::context::Context;
use crate::error::CommandError;

/// More than any server takes.
const READ_LIMIT_BYTES: u64 = 1 << 20;

/// Store new values of secrets, and commit their versions
///
/// All named secrets change in one commit, so a key and its certificate arrive together. A new secret needs a grant:
/// --service with --group or --node. Without these options, a secret keeps the grant that it has.
///
/// A value can contain any bytes. It comes from FILE, or else from standard input. If the value is a single line of
/// text, its line ending is removed, unless you give --exact.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg secret set db --generate --service nginx --group all
  eccfg secret set tls-key=mail.key tls-cert=mail.pem --service postfix --group relays")]
pub struct Args {
    /// A secret, and the file that has its value
    #[arg(value_name = "NAME[=FILE]", required = true)]
    secrets: Vec<String>,
    /// Give each secret without FILE a random value of 32 hex digits, which is never shown
    #[arg(long)]
    generate: bool,
    /// Store text byte for byte, with its line ending and its byte order mark
    #[arg(long)]
    exact: bool,
    #[command(flatten)]
    grant: GrantOptions,
    #[command(flatten)]
    commit: CommitOptions,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let sources = sources(args)?;
    let grant = args.grant.resolve()?;
    let repo = Repository::open(args.commit.repo.as_deref(), cx).await?;
    // Everything that can be wrong here is found before the first value is stored.
    let mut values = Vec::new();
    for (name, file) in sources {
        let kept = repo.reference(name).await?.map(|reference| reference.grant);
        let grant = grant.clone().or(kept).ok_or_else(|| {
            let message = format!("{} has no secret {name} that you may read, and a new one needs a grant", repo.name);
            CommandError::usage(message, EXAMPLE)
        })?;
        let value = if file.is_none() && args.generate {
            SecretBytes(random_key().into_bytes())
        } else {
            value_of(name, read(name, file, cx)?, args.exact)?
        };
        values.push((name, grant, value));
    }
    let mut secrets = Vec::new();
    for (name, grant, value) in values {
        let stored = repo.store(name, &value).await?;
        if stored.expires_ms.is_some_and(|expires_ms| expires_ms <= stored.time_ms) {
            cx.ui.warning(format!("a certificate in {name} expired at {}", shown_time(stored.expires_ms)));
        }
        let version = stored.id;
        secrets.push((name, Some(Reference { name: name.to_owned(), is_global: false, version, grant })));
    }
    let committed = repo.commit("Set", &secrets, &args.commit, cx).await;
    if matches!(committed, Err(CommandError::Refused { .. } | CommandError::Conflict { .. })) {
        for secret in secrets.iter().filter_map(|(_, secret)| secret.as_ref()) {
            // Otherwise it stays as a version that nothing uses.
            let _ = repo.destroy(&secret.name, &secret.version).await;
        }
    }
    committed
}

/// Each name with its file.
fn sources(args: &Args) -> Result<Vec<(&str, Option<&str>)>, CommandError> {
    let mut sources = Vec::new();
    for word in &args.secrets {
        let (name, file) = word.split_once('=').unwrap_or((word, "-"));
        if name.contains('/') {
            return Err(CommandError::usage("a secret's name cannot be a path", "write NAME=FILE, without a space"));
        }
        sources.push((name, (file != "-").then_some(file)));
    }
    super::check_names(sources.iter().map(|(name, _)| *name))?;
    match (sources.iter().filter(|(_, file)| file.is_none()).count(), args.generate) {
        (0, true) => Err(CommandError::usage("--generate needs a NAME without FILE", "leave out one of them")),
        (2.., false) => Err(CommandError::usage(
            "only one value can come from standard input",
            "write NAME=FILE; a value itself never stands on the command line",
        )),
        _ => Ok(sources),
    }
}

fn read(name: &str, file: Option<&str>, cx: &mut Context<'_>) -> Result<Vec<u8>, CommandError> {
    let data = match (file, cx.ui.terminal().filter(|_| io::stdin().is_terminal())) {
        (Some(file), _) => std::fs::File::open(cx.environment.absolute(Path::new(file))).and_then(read_limited),
        (None, Some(terminal)) => terminal.ask_secret(&format!("Value of {name} (one line): ")).map(String::into_bytes),
        (None, None) => read_limited(io::stdin().lock()),
    };
    // The message has no path: what was typed as FILE may be the value.
    data.map_err(|error| {
        CommandError::caused_by(format!("cannot read the value of {name}"), error)
            .or_hint("what follows the `=` is the name of a file; without it, the value is read from standard input")
    })
}

fn value_of(name: &str, data: Vec<u8>, is_exact: bool) -> Result<SecretBytes, CommandError> {
    let value = match std::str::from_utf8(&data) {
        Ok(text) if !is_exact => as_typed(text).as_bytes().to_vec(),
        _ => data,
    };
    if value.is_empty() {
        return Err(CommandError::failed(format!("the value of {name} is empty")));
    }
    Ok(SecretBytes(value))
}

/// Removes what an editor adds. That would become part of a password, where no command can show it.
fn as_typed(text: &str) -> &str {
    let text = text.trim_prefix('\u{feff}');
    match text.trim_end_matches(['\r', '\n']) {
        line if line.trim().is_empty() => "",
        line if line.contains('\n') => text,
        line => line,
    }
}

fn read_limited(input: impl Read) -> io::Result<Vec<u8>> {
    let mut data = Vec::new();
    input.take(READ_LIMIT_BYTES + 1).read_to_end(&mut data)?;
    if data.len() as u64 > READ_LIMIT_BYTES { Err(io::Error::other("it is larger than 1MiB")) } else { Ok(data) }
}
