//! Certificates, keys and the other settings of TLS. If a reload cannot use them, the server keeps the former ones, and
//! fails at its next start.
//!
//! No view shows that, and the log may be anywhere and in any language. A wrong key does not even change the served
//! certificate. So the server's program loads the settings once more, in a scratch directory.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::Result;
use agent_machine::program::attempt;
use agent_machine::{files, sockets};
use tempfile::TempDir;

use super::cluster::{Server, as_postgres};
use super::settings::{Running, Settings};

/// From this release on, `postgres -C shared_memory_size` sets up TLS. It exits before it allocates or listens.
const FIRST_WITH_DRY_RUN: u32 = 15;

pub(super) fn prove(server: &Server<'_>, settings: &Settings, committed: &BTreeSet<PathBuf>) -> Option<Discrepancy> {
    let sources = tls_settings(settings).flat_map(|setting| [setting.file.clone(), setting.path(server)]).flatten();
    let mut concerned = files::leading_to(committed, sources);
    // A removed file may have hidden the machine's settings. Nothing shows that any more, so it fails no update.
    let refused = if concerned.is_empty() { Cause::NotLoaded } else { Cause::Refused };
    concerned.extend(committed.iter().filter(|file| !file.exists()).cloned());
    if concerned.is_empty() || settings.value("ssl") != "on" {
        return None;
    }
    let cluster = server.cluster;
    let cause;
    let problem;
    let remedy;
    if let Some(refusal) = refusal(server, settings) {
        cause = refused;
        problem = format!("refuses its TLS files or settings, and would not start again: {refusal}");
        remedy = format!("correct that, and run `systemctl reload {}`", cluster.unit);
    } else {
        let file = server.data.join(settings.value("ssl_cert_file"));
        if Some(served_certificate(server)?) == first_certificate(&files::text(&file)) {
            return None;
        }
        // Without a dry run, the served certificate is the only evidence of a refusal.
        let is_refused = settings.major_version() < FIRST_WITH_DRY_RUN && !has_passphrase(settings);
        let verb = if has_passphrase(settings) { "restart" } else { "reload" };
        cause = if is_refused { refused } else { Cause::NotLoaded };
        problem = format!("serves another certificate than {}", file.display());
        remedy = format!("check the key, and run `systemctl {verb} {}`", cluster.unit);
    }
    let values = tls_settings(settings).map(|setting| setting.value.clone());
    let named = files::leading_to(committed, tls_settings(settings).filter_map(|setting| setting.path(server)));
    Some(Discrepancy {
        cause,
        subject: format!("{} ssl", cluster.name),
        committed: files::digest(values.chain(named.iter().map(files::text))),
        files: concerned,
        message: format!("the cluster {} {problem}", cluster.name),
        remedy,
    })
}

/// Returns why the server cannot set up TLS, in its own words. `None` if it can, or if that is unknown.
pub(super) fn refusal(server: &Server<'_>, settings: &Settings) -> Option<String> {
    if settings.value("ssl") != "on" || settings.major_version() < FIRST_WITH_DRY_RUN || has_passphrase(settings) {
        return None;
    }
    let scratch = scratch_directory(server)?;
    let mut options = Vec::new();
    for setting in tls_settings(settings) {
        match setting.path(server) {
            Some(path) => options.push(format!("--{}={}", setting.name, path.display())),
            None if setting.is_default => {}
            None => options.push(format!("--{}={}", setting.name, setting.value)),
        }
    }
    let failure = dry_run(server, scratch.path(), &options).err()?.to_string();
    // A run that also fails without TLS is no evidence.
    dry_run(server, scratch.path(), &[]).ok()?;
    let reasons = failure.lines().filter_map(|line| line.strip_prefix("FATAL:").or(line.strip_prefix("DETAIL:")));
    let reasons: Vec<&str> = reasons.map(|reason| reason.trim().trim_end_matches('.')).collect();
    (!reasons.is_empty()).then(|| reasons.join(". "))
}

fn tls_settings(settings: &Settings) -> impl Iterator<Item = &Running> {
    settings.running.values().filter(|setting| setting.name == "ssl" || setting.name.starts_with("ssl_"))
}

/// The command may ask a person, so a proof does not run it.
fn has_passphrase(settings: &Settings) -> bool {
    !settings.value("ssl_passphrase_command").is_empty()
}

/// Makes the least that passes for a data directory. The running server has locked the real one.
fn scratch_directory(server: &Server<'_>) -> Option<TempDir> {
    let scratch = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir().ok()?;
    chown(scratch.path(), Some(server.data.metadata().ok()?.uid()), None).ok()?;
    let script = r#"cd "$1" && cp --parents PG_VERSION global/pg_control "$2" && : > "$2/postgresql.conf""#;
    as_postgres(&["sh", "-c", script, "sh", server.data.to_str()?, scratch.path().to_str()?]).ok()?;
    Some(scratch)
}

fn dry_run(server: &Server<'_>, scratch: &Path, options: &[String]) -> Result {
    let program = server.cluster.program("postgres");
    let scratch = scratch.to_string_lossy();
    let mut argv = vec![&*program, "-D", &scratch, "-C", "shared_memory_size", "--log_line_prefix="];
    // OpenSSL would otherwise prompt for the passphrase of an encrypted key.
    argv.push("--ssl_passphrase_command=echo");
    argv.extend(options.iter().map(String::as_str));
    as_postgres(&argv).map(drop)
}

/// Returns `None` without a TCP port, a handshake, or `openssl`.
fn served_certificate(server: &Server<'_>) -> Option<String> {
    let listeners = sockets::tcp(std::slice::from_ref(&server.process));
    let address = listeners.iter().find_map(sockets::Listener::reachable)?.to_string();
    let output =
        attempt(&["timeout", "5", "openssl", "s_client", "-starttls", "postgres", "-connect", &address]).ok()?;
    first_certificate(&output.stdout)
}

/// Returns its Base64, without line breaks.
fn first_certificate(pem: &str) -> Option<String> {
    let (_, rest) = pem.split_once("CERTIFICATE-----")?;
    let (encoded, _) = rest.split_once("-----END")?;
    Some(encoded.split_whitespace().collect())
}
