//! What the machine says about the result of a reload: the proofs, and the journals of failed units.

use std::time::{Duration, Instant};

use agent_core::Cause;
use agent_core::work::commands::Proof;
use agent_machine::has_systemd;
use agent_machine::journal::{last_lines, own_lines};
use agent_machine::output::shown_output;
use agent_machine::processes::from_ticks;
use agent_recipes::{failed_units, units_of_files};
use ec_wire::sync::{blocking, locked};

use super::commands::{CommandRunner, Interrupted};
use crate::services::command::{Role, is_complaint};
use crate::services::proofs;

/// A refusal counts once it has lasted so long. Without `verify`, nothing else waits for the end of a reload.
const REFUSAL_PATIENCE: Duration = Duration::from_secs(5);
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);
/// When many units fail at once, they have one cause.
const MOST_JOURNALS: usize = 3;
/// A longer line is cut off in the reason of a failure.
const COMPLAINT_CHARS: usize = 200;

/// What the failed units of a service have logged since its reload, without secrets.
#[derive(Default)]
pub(super) struct Journals {
    /// Each unit's part begins with a line break.
    pub(super) text: String,
    /// The first line in which one of their programs reports an error.
    pub(super) complaint: Option<String>,
}

impl CommandRunner<'_> {
    pub(super) async fn prove(&mut self, proof: &Proof, is_loaded: bool) -> Result<(), Interrupted> {
        let variables = if is_loaded { self.verify().env } else { self.line(Role::Check, &[]).env };
        let begun = Instant::now();
        loop {
            let result = tokio::select! {
                biased;
                result = proofs::run(proof, &self.effects.installer, &variables) => result,
                () = self.stop.expired() => return Err(Interrupted),
            };
            let is_refused = result.iter().flatten().any(|found| found.cause == Cause::Refused);
            if (is_refused || result.is_err()) && self.stop.is_interrupted().await {
                return Err(Interrupted);
            }
            if is_refused && is_loaded && begun.elapsed() < REFUSAL_PATIENCE {
                tokio::time::sleep(REFUSAL_PAUSE).await;
                continue;
            }
            match result {
                Ok(found) => self.ran.discrepancies = found,
                Err(error) => self.ran.failure = Some(error.to_string()),
            }
            return Ok(());
        }
    }

    pub(super) async fn journals(&self) -> Journals {
        let service = &self.service;
        let since = self.effects.reloaded.get(&service.name).and_then(|ticks| from_ticks(ticks));
        let Some(since) = since.filter(|_| has_systemd()) else { return Journals::default() };
        let files = locked(&self.effects.installer).files_of(&service.install, None);
        let mut names = units_of_files(&files.iter().map(ToString::to_string).collect::<Vec<_>>());
        names.extend(service.units.iter().chain(&service.reloaded_units).chain(&self.touched).cloned());
        let read = move || {
            let mut text = String::new();
            let mut complaint = None;
            for unit in failed_units(&Vec::from_iter(names)).iter().take(MOST_JOURNALS) {
                let lines = last_lines(unit, since);
                if !lines.is_empty() {
                    text.push('\n');
                    text.push_str(&lines);
                }
                complaint = complaint.or_else(|| complaint_of(unit, since));
            }
            Journals { text: shown_output(text.as_bytes()), complaint }
        };
        blocking(read).await.unwrap_or_default()
    }
}

fn complaint_of(unit: &str, since: Duration) -> Option<String> {
    // Secrets are masked before a line is chosen and cut, because a part of a value would not be recognised.
    let lines = shown_output(own_lines(unit, since).as_bytes());
    let line = lines.lines().find(|line| is_complaint(line))?;
    Some(line.trim().chars().take(COMPLAINT_CHARS).collect())
}
