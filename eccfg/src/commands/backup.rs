//! `eccfg backup`.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use ec_daemon::backup::{self, BackupError, Decryption, Encryption, Verified};
use ec_daemon::client::Reply;
use ec_wire::error::Chain;
use ec_wire::units::HumanSize;
use ec_wire::{BackupInfo, BackupRequest, X_BACKUP, missing_entries};
use serde_json::json;

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::prompt::Terminal;
use crate::settings::Secret;

/// Take a backup of the whole cluster
///
/// Writes one file with a consistent snapshot of all repositories and the replicated state (users, tokens, nodes, the
/// certificate authority), while the cluster keeps running. `ecconfigd restore` creates a new cluster from that file.
///
/// The file is always encrypted, either with a passphrase or to the public key of --recipient. You need the private key
/// only to restore. `eccfg backup --new-key FILE` creates a key. Keys from the tool age also work.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg backup --passphrase-file passphrase.txt cluster.age
  eccfg backup --verify --passphrase-file passphrase.txt cluster.age")]
pub struct Args {
    /// The backup; - writes it to standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    protection: Protection,
    /// Read FILE to its end and check that it is complete, instead of writing it
    #[arg(long, conflicts_with = "recipient")]
    verify: bool,
    /// With --verify: the file with the private key
    #[arg(long, value_name = "FILE", requires = "verify", conflicts_with = "passphrase_file")]
    key: Option<PathBuf>,
    /// Write a new private key to FILE, and print its public key
    #[arg(long, conflicts_with_all = ["verify", "recipient", "passphrase_file"])]
    new_key: bool,
    /// Back up the first server that answers, even if the servers have no majority
    ///
    /// Use this when too few servers are left. The backup lacks any changes that only the other servers have. If
    /// several servers remain, use --server to choose the one with the highest log index.
    #[arg(long, conflicts_with_all = ["verify", "new_key"])]
    without_quorum: bool,
}

/// What a backup is encrypted to.
#[derive(clap::Args, Debug)]
pub struct Protection {
    /// Encrypt to this public key, age1…; may be repeated, and any of the keys opens the backup
    #[arg(long, value_name = "KEY", conflicts_with = "passphrase_file")]
    recipient: Vec<String>,
    /// Read the passphrase from the first line of this file
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let file = cx.environment.absolute(&args.file);
    match (args.new_key, args.verify) {
        (true, _) => new_key(&file, cx),
        (_, true) => verify(args, file, cx).await,
        _ => take(args, cx).await,
    }
}

fn new_key(file: &Path, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let (key, public) = backup::new_key();
    let mut options = std::fs::OpenOptions::new();
    std::os::unix::fs::OpenOptionsExt::mode(options.write(true).create_new(true), 0o600);
    let written = options.open(file).and_then(|mut out| out.write_all(key.as_bytes()).and_then(|()| out.sync_all()));
    written.map_err(|error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => {
            CommandError::failed(format!("{} exists, and may be the only key of older backups", file.display()))
                .or_hint("choose another name")
        }
        _ => CommandError::io("write", file, error),
    })?;
    if cx.ui.json() {
        cx.ui.json_document(&json!({ "recipient": public }))?;
    } else {
        cx.ui.line(public)?;
    }
    cx.ui.note(format!("keep {} away from the servers: without it no backup can be restored", file.display()));
    Ok(0)
}

async fn take(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let request = BackupRequest { without_quorum: args.without_quorum, ..request(&args.protection, cx)? };
    let client = cx.connect_as(Access::User).await?;
    if args.file.as_os_str() == "-" {
        let mut reply = client.backup(&request).await?;
        let info = info(&reply);
        while let Some(piece) = reply.chunk().await? {
            cx.ui.bytes(&piece)?;
        }
        cx.ui.flush()?;
        client.acknowledge_backup(&request).await;
        return complete(info.as_ref(), cx);
    }
    let (bytes, info) = save(&client, &request, &args.file, cx).await?;
    if cx.ui.json() {
        let mut shown = json!({ "file": args.file, "bytes": bytes });
        if let (Some(shown), Ok(serde_json::Value::Object(info))) = (shown.as_object_mut(), serde_json::to_value(&info))
        {
            shown.extend(info);
        }
        cx.ui.json_document(&shown)?;
    }
    complete(info.as_ref(), cx)
}

/// What the server says about the backup; `None` for a server that does not.
fn info(reply: &Reply) -> Option<BackupInfo> {
    reply.header(X_BACKUP).and_then(|info| serde_json::from_str(info).ok())
}

/// Reports what a backup lacks that was taken. A part that should be there makes the command fail, although the rest
/// can be restored: a script must not take it for a usual one.
fn complete(info: Option<&BackupInfo>, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if let Some(note) = info.and_then(BackupInfo::quorum_note) {
        cx.ui.warning(note);
    }
    match info.and_then(|info| missing_entries(&info.gaps.missing_audit)) {
        None => Ok(0),
        Some(missing) => Err(CommandError::failed(format!("the backup is not complete: {missing}"))
            .or_hint("everything else is in it and can be restored")),
    }
}

/// The request for a backup. Its keys are checked here as well, so that a mistake needs no server; on a
/// terminal the passphrase is asked for if there are none.
pub fn request(protection: &Protection, cx: &mut Context<'_>) -> Result<BackupRequest, CommandError> {
    let passphrase = match &protection.passphrase_file {
        Some(path) => Some(first_line(path, cx)?),
        None if protection.recipient.is_empty() => Some(ask_twice(cx)?),
        None => None,
    };
    let passphrase = passphrase.as_ref().map(Secret::expose);
    Encryption::new(&protection.recipient, passphrase)
        .map_err(|error| CommandError::usage(error.to_string(), "`eccfg backup --new-key FILE` creates a key"))?;
    let (recipients, passphrase) = (protection.recipient.clone(), passphrase.map(str::to_owned));
    Ok(BackupRequest { recipients, passphrase, without_quorum: false })
}

/// Takes a backup and writes it to a file, which is replaced only by one that was received whole. Returns its size.
pub async fn save(
    client: &ConfigClient,
    request: &BackupRequest,
    file: &Path,
    cx: &mut Context<'_>,
) -> Result<(u64, Option<BackupInfo>), CommandError> {
    let path = cx.environment.absolute(file);
    let io = |error| CommandError::io("write", &path, error);
    if std::fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
        // The backup would take the place of a device such as /dev/null.
        return Err(CommandError::failed(format!("{} exists and is no regular file", file.display()))
            .or_hint("name the file for the backup, or - for standard output"));
    }
    if holds_key(&path) {
        return Err(CommandError::failed(format!(
            "{} has a private key, which the backup would replace",
            file.display()
        ))
        .or_hint("choose another name for the backup"));
    }
    let directory = path.parent().unwrap_or(Path::new("/"));
    // Created first, so that a wrong path costs no backup. Removed again unless the backup is complete.
    let mut out = tempfile::NamedTempFile::new_in(directory).map_err(io)?;
    let mut reply = client.backup(request).await?;
    let info = info(&reply);
    let mut bytes = 0;
    while let Some(piece) = reply.chunk().await? {
        bytes += piece.len() as u64;
        out.write_all(&piece).map_err(io)?;
    }
    out.as_file().sync_all().map_err(io)?;
    out.persist(&path).map_err(|error| io(error.error))?;
    std::fs::File::open(directory).and_then(|directory| directory.sync_all()).map_err(io)?;
    client.acknowledge_backup(request).await;
    cx.ui.progress(format!("Wrote a backup of {} to {}", size(bytes), file.display()))?;
    Ok((bytes, info))
}

async fn verify(args: &Args, file: PathBuf, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let decryption = match (&args.key, &args.protection.passphrase_file) {
        (Some(key), _) => Decryption::from_key_file(&cx.environment.absolute(key))
            .map_err(|error| CommandError::caused_by("the key cannot be used", error))?,
        (None, Some(path)) => Decryption::passphrase(first_line(path, cx)?.expose()),
        (None, None) => match cx.ui.terminal() {
            Some(terminal) => Decryption::passphrase(&ask(terminal, "Passphrase: ")?),
            None => return Err(CommandError::usage("no key was given", "name its file with --key")),
        },
    };
    let opened = std::fs::File::open(&file).map_err(|error| CommandError::io("read", &file, error))?;
    let verified = blocking(move || backup::verify(opened, &decryption).map_err(|error| failure(&file, error)));
    let Verified { about, packs, bytes } = verified.await?;
    if cx.ui.json() {
        let mut shown = json!({ "packs": packs, "bytes": bytes });
        shown["about"] = serde_json::to_value(&about).expect("names and numbers are JSON");
        cx.ui.json_document(&shown)?;
        return Ok(0);
    }
    let revisions: Vec<String> = about.repos.iter().map(|(repo, head)| format!("{repo} r{}", head.revision)).collect();
    let state = if about.gaps.missing_audit.is_empty() { "is complete" } else { "can be restored" };
    cx.ui.line(format!("{} {state}: cluster {} of {}", args.file.display(), about.cluster, about.time))?;
    cx.ui.line(format!("{}, {} in {packs} packs", revisions.join(", "), size(bytes)))?;
    about.notes().into_iter().for_each(|note| cx.ui.note(note));
    Ok(0)
}

fn failure(file: &Path, error: BackupError) -> CommandError {
    let hint = match &error {
        BackupError::NeedsPassphrase => Some("name its file with --passphrase-file"),
        BackupError::NeedsKey => Some("name the file of the key with --key"),
        _ => None,
    };
    let message = format!("{} cannot be restored: {}", file.display(), Chain(&error));
    match hint {
        Some(hint) => CommandError::failed(message).or_hint(hint),
        None => CommandError::failed(message),
    }
}

fn first_line(path: &Path, cx: &Context<'_>) -> Result<Secret, CommandError> {
    let path = cx.environment.absolute(path);
    let text = ec_daemon::os::files::read_text(&path).map_err(|error| CommandError::io("read", &path, error))?;
    match text.lines().next().unwrap_or_default() {
        "" => Err(CommandError::failed(format!("{} has no passphrase in its first line", path.display()))),
        line => Ok(Secret::new(line.to_owned())),
    }
}

fn ask_twice(cx: &mut Context<'_>) -> Result<Secret, CommandError> {
    let Some(terminal) = cx.ui.terminal() else {
        return Err(CommandError::usage(
            "a backup is always encrypted, and neither a key nor a passphrase was given",
            "use --recipient with a public key; `eccfg backup --new-key FILE` creates one",
        ));
    };
    let passphrase = ask(terminal, "Passphrase for the backup: ")?;
    if ask(terminal, "The same again: ")? != passphrase {
        return Err(CommandError::failed("the two passphrases differ; there is no backup"));
    }
    Ok(Secret::new(passphrase))
}

fn ask(terminal: &mut dyn Terminal, question: &str) -> Result<String, CommandError> {
    terminal.ask_secret(question).map_err(|error| CommandError::caused_by("no passphrase was given", error))
}

/// A size rounded to one unit.
fn size(bytes: u64) -> HumanSize {
    match bytes {
        0..10_240 => HumanSize::from_bytes(bytes),
        10_240..10_485_760 => HumanSize::from_kib(bytes >> 10),
        _ => HumanSize::from_mib(bytes >> 20),
    }
}

/// Whether a file has a key that opens backups. Without it, they could not be restored.
fn holds_key(file: &Path) -> bool {
    // A former backup may have gigabytes, and is not read.
    const LARGEST_KEY_FILE_BYTES: u64 = 64 << 10;
    let is_small = std::fs::metadata(file).is_ok_and(|found| found.len() <= LARGEST_KEY_FILE_BYTES);
    is_small && Decryption::from_key_file(file).is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_a_key_is_protected_from_replacement() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        assert!(!holds_key(&file));
        let (key, public) = backup::new_key();
        for (content, expected) in
            [(key.as_str(), true), (&public, false), ("", false), ("age-encryption.org/v1\n", false)]
        {
            std::fs::write(&file, content).unwrap();
            assert_eq!(holds_key(&file), expected, "{content:.15}");
        }
    }
}
