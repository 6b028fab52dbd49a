//! Runs proofs: for an update, and again and again between updates, where their discrepancies become findings.
//!
//! A proof is a process of its own, because the program that it asks may hang.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use agent_core::Prover;
use agent_core::work::commands::Proof;
use agent_core::{Cause, Discrepancy};
use agent_machine::has_systemd;
use agent_machine::output::shown_output;
use agent_recipes::{FSTAB, ProofProperties, Recipe, name_of, units_of_files};
use ec_daemon::os::process_group;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::{blocking, locked};
use rustix::fs::{MemfdFlags, memfd_create};

use super::command::CREDENTIALS;
use crate::drift::Expectations;
use crate::install::Installer;

/// Longer than a few dialogues with a daemon that does not answer.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A proof with a finding is repeated at this interval, so that an operator soon sees the correction.
const ROUND: Duration = Duration::from_secs(10);
/// Other proofs run once in so many rounds.
const QUIET_ROUNDS: u32 = 6;
/// Reports and conditions have a limited size. Further discrepancies show when these are corrected.
const MOST_DISCREPANCIES: usize = 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProofError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no answer within {TIMEOUT:?}")]
    Late,
    /// The last line of its messages.
    #[error("{0}")]
    Failed(String),
}

/// `variables` say what an update has changed. Without them, the proof is about all files.
pub(crate) async fn run(
    proof: &Proof,
    installer: &Arc<Mutex<Installer>>,
    variables: &[(String, OsString)],
) -> Result<Vec<Discrepancy>, ProofError> {
    let is_of_units = proof.prover == Prover::Units;
    if is_of_units && !has_systemd() {
        return Ok(Vec::new());
    }
    let files = installed_files(proof, installer).await?;
    let edited = if properties(proof).reads_edited_lines {
        locked(installer).edited_lines(&proof.entries)
    } else {
        BTreeMap::new()
    };
    let has_settings = !files.is_empty() || !edited.is_empty();
    let mut units = proof.units.clone();
    if is_of_units {
        units.extend(units_of_files(&files));
    }
    let is_update = !variables.is_empty();
    let has_fstab = files.iter().any(|file| file == FSTAB) || (is_update && changes_fstab(installer));
    let has_subject = if is_of_units { !units.is_empty() || has_fstab } else { is_update || has_settings };
    if !has_subject {
        return Ok(Vec::new());
    }

    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.args(["eccfg", agent_recipes::NAME, name_of(&proof.prover), "prove"]).args(units).current_dir("/");
    for name in CREDENTIALS {
        command.env_remove(name);
    }
    command.envs(proof.entries.first().map(|entry| ("EC_SERVICE", &entry.service)));
    command.envs(variables.iter().cloned()).env("EC_INSTALLED", "/proc/self/fd/0");
    command.env("EC_EDITED", serde_json::to_string(&edited).map_err(io::Error::from)?);
    let answer = output_of(command, &files.join("\n")).await?;
    let mut found: Vec<Discrepancy> = serde_json::from_slice(&answer).map_err(io::Error::from)?;
    if !has_settings && !is_of_units {
        // No committed setting is left to be overridden, but the program may refuse what remains.
        found.retain(|one| one.cause == Cause::Refused);
    }
    Ok(for_reports(found))
}

fn properties(proof: &Proof) -> ProofProperties {
    agent_recipes::find(name_of(&proof.prover)).map(Recipe::proof_properties).unwrap_or_default()
}

/// The proof before an update has none of the services' files, and has to note the mounts.
fn changes_fstab(installer: &Mutex<Installer>) -> bool {
    locked(installer).changed_paths().values().flatten().any(|path| path.as_str() == FSTAB)
}

async fn installed_files(proof: &Proof, installer: &Arc<Mutex<Installer>>) -> io::Result<Vec<String>> {
    let shared = if proof.includes_others { properties(proof).shared_directory } else { None };
    let installer = Arc::clone(installer);
    let entries = proof.entries.clone();
    let paths = blocking(move || locked(&installer).files_of(&entries, shared)).await.map_err(io::Error::other)?;
    Ok(paths.iter().map(ToString::to_string).collect())
}

async fn output_of(mut command: tokio::process::Command, input: &str) -> Result<Vec<u8>, ProofError> {
    let mut stdin = memory_file()?;
    stdin.write_all(input.as_bytes())?;
    let stdout = memory_file()?;
    let stderr = memory_file()?;
    command.stdin(stdin).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let status =
        tokio::time::timeout(TIMEOUT, process_group::status(command)).await.map_err(|_| ProofError::Late)??;
    if status.success() {
        return Ok(content(stdout)?);
    }
    let messages = shown_output(&content(stderr)?);
    Err(ProofError::Failed(messages.lines().next_back().map_or_else(|| status.to_string(), str::to_owned)))
}

/// It works on a full disk, and leaves no secret there.
fn memory_file() -> io::Result<File> {
    Ok(memfd_create("proof", MemfdFlags::CLOEXEC)?.into())
}

fn content(mut file: File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Masks secrets, and limits the number of those that decide nothing.
fn for_reports(found: Vec<Discrepancy>) -> Vec<Discrepancy> {
    let mut kept = Vec::new();
    for mut one in found {
        if kept.len() < MOST_DISCREPANCIES || matches!(one.cause, Cause::Refused | Cause::NeedsRestart) {
            one.message = shown_output(one.message.as_bytes());
            one.remedy = shown_output(one.remedy.as_bytes());
            kept.push(one);
        }
    }
    kept
}

/// Keeps `found` up to date, until it is dropped. While an update runs, the last results stay.
pub(crate) async fn observe(
    mut expectations: Expectations,
    installer: Arc<Mutex<Installer>>,
    found: Arc<Mutex<Vec<Symptom>>>,
) {
    loop {
        let watched = expectations.borrow_and_update().clone().unwrap_or_default();
        tokio::select! {
            biased;
            changed = expectations.changed() => if changed.is_err() { return },
            () = repeat(&watched.expected.proofs, &installer, &found), if !watched.is_updating => {}
        }
    }
}

async fn repeat(proofs: &[Proof], installer: &Arc<Mutex<Installer>>, found: &Mutex<Vec<Symptom>>) {
    // The update's report and first probes come first.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut results = vec![Vec::new(); proofs.len()];
    for round in (0..QUIET_ROUNDS).cycle() {
        for (proof, symptoms) in proofs.iter().zip(&mut results) {
            if round == 0 || properties(proof).is_cheap || !symptoms.is_empty() {
                *symptoms = symptoms_of(proof, installer).await;
            }
        }
        *locked(found) = results.concat();
        tokio::time::sleep(ROUND).await;
    }
}

/// A program that does not answer has no symptom here. Its probes report that.
async fn symptoms_of(proof: &Proof, installer: &Arc<Mutex<Installer>>) -> Vec<Symptom> {
    let found = run(proof, installer, &[]).await;
    let found = found
        .inspect_err(|error| tracing::debug!(%error, proof.recipe = name_of(&proof.prover), "a proof has no result"));
    let mut symptoms: Vec<Symptom> = Vec::new();
    for discrepancy in found.unwrap_or_default().into_iter().take(MOST_DISCREPANCIES) {
        let code = match discrepancy.cause {
            Cause::Overridden => properties(proof).overridden_code.unwrap_or("setting-overridden"),
            Cause::Refused | Cause::NotLoaded | Cause::NeedsRestart => "not-in-force",
        };
        let subject = shown_output(discrepancy.subject.as_bytes());
        // The code and the subject identify a finding.
        if !symptoms.iter().any(|known| known.code == code && known.subject == subject) {
            symptoms.push(Symptom::new(code, subject, discrepancy.to_string()));
        }
    }
    symptoms
}
