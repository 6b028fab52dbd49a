//! Collects the [`Condition`] of this machine from its control sockets, its disks and its records of panics.
//!
//! Every change of a condition becomes an entry of the replicated log. So a symptom's beginning and end count at once,
//! but a change of its text only from time to time.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::{ControlError, call, disks, free_space, run_dir};
use crate::os::panics::{self, Panic};
use ec_wire::diagnosis::{Condition, DaemonState};
use ec_wire::symptoms::{self, Symptom};
use ec_wire::sync::blocking;

/// On a busy machine, a daemon takes seconds to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
const TEXT_INTERVAL: Duration = Duration::from_secs(30);
/// Thousands of addresses may have the same symptom. The others are counted.
const MAX_PER_CODE: usize = 20;

/// Observes one machine.
#[derive(Debug)]
pub struct Probe {
    dirs: Vec<PathBuf>,
    watches_free_space: bool,
    symptoms: Vec<Symptom>,
    changed: Instant,
}

impl Probe {
    /// `dirs` have to be writable.
    pub fn new(dirs: Vec<PathBuf>) -> Self {
        Self { dirs, watches_free_space: false, symptoms: Vec::new(), changed: Instant::now() }
    }

    /// Also reports every file system that is nearly full. For the agent, which no sandbox keeps from seeing them all.
    pub fn with_free_space(self) -> Self {
        Self { watches_free_space: true, ..self }
    }

    /// Asks these programs, and adds their symptoms to those that the caller knows.
    pub async fn observe(&mut self, programs: &[&str], mut symptoms: Vec<Symptom>) -> Condition {
        let mut daemons = BTreeMap::new();
        for (program, answer) in programs.iter().zip(join_all(programs.iter().copied().map(ask)).await) {
            daemons.insert((*program).to_owned(), *answer.as_ref().err().unwrap_or(&DaemonState::Running));
            symptoms.extend(answer.unwrap_or_default());
        }
        let dirs = self.dirs.clone();
        let programs: Vec<String> = daemons.keys().cloned().collect();
        symptoms.extend(blocking(move || of_machine(&dirs, &programs)).await.unwrap_or_default());
        if self.watches_free_space {
            symptoms.extend(self.low_disks(&symptoms).await);
        }
        self.update(bounded(symptoms), Instant::now());
        Condition { daemons, symptoms: self.symptoms.clone(), ..Condition::default() }
    }

    async fn low_disks(&self, known: &[Symptom]) -> Vec<Symptom> {
        let full = known.iter().filter(|symptom| symptom.code == disks::FULL);
        let full: Vec<String> = full.map(|symptom| symptom.subject.clone()).collect();
        let former = self.symptoms.clone();
        blocking(move || free_space::symptoms(&full, &former)).await.unwrap_or_default()
    }

    fn update(&mut self, symptoms: Vec<Symptom>, now: Instant) {
        fn identity(symptom: &Symptom) -> (&str, &str) {
            (&symptom.code, &symptom.subject)
        }
        let are_same = symptoms.iter().map(identity).eq(self.symptoms.iter().map(identity));
        if !are_same || now >= self.changed + TEXT_INTERVAL {
            self.symptoms = symptoms;
            self.changed = now;
        }
    }
}

async fn ask(program: &str) -> Result<Vec<Symptom>, DaemonState> {
    let answer = match timeout(ANSWER_TIMEOUT, call(program, symptoms::COMMAND, ())).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(ControlError::NotRunning { .. })) => return Err(DaemonState::Stopped),
        // The queue of its socket has filled up.
        Ok(Err(ControlError::Io { source, .. })) if source.kind() == std::io::ErrorKind::WouldBlock => {
            return Err(DaemonState::Hanging);
        }
        Ok(Err(_)) => return Err(DaemonState::Unknown),
        Err(_) => return Err(DaemonState::Hanging),
    };
    let mut symptoms: Vec<Symptom> = serde_json::from_value(answer).map_err(|_| DaemonState::Unknown)?;
    for symptom in symptoms.iter_mut().filter(|symptom| symptom.subject.is_empty()) {
        program.clone_into(&mut symptom.subject);
    }
    Ok(symptoms)
}

/// Returns the symptoms that no running program reports. Blocks.
fn of_machine(dirs: &[PathBuf], programs: &[String]) -> Vec<Symptom> {
    let mut symptoms: Vec<Symptom> = dirs.iter().filter_map(|dir| disks::symptom_of(dir)).collect();
    symptoms.extend(programs.iter().filter_map(|program| disks::recorded(program)));
    for Panic { program, place } in panics::recent(&run_dir()) {
        let message = format!("{program} has panicked at {place}");
        symptoms.push(Symptom::new("program-panicked", program, message));
    }
    symptoms
}

fn bounded(mut symptoms: Vec<Symptom>) -> Vec<Symptom> {
    symptoms.sort();
    let mut kept = Vec::new();
    for kind in symptoms.chunk_by(|one, other| one.code == other.code) {
        kept.extend(kind.iter().take(MAX_PER_CODE).cloned());
        if let Some(next) = kind.get(MAX_PER_CODE) {
            let message = format!("{} ({} of this kind in all)", next.message, kind.len());
            kept.push(Symptom { message, ..next.clone() });
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changing_text_waits_and_an_end_does_not() {
        let lag = |message| vec![Symptom::new("log-lags", "mail", message)];
        let (mut probe, start) = (Probe::new(Vec::new()), Instant::now());
        probe.update(lag("300 s"), start);
        probe.update(lag("302 s"), start + Duration::from_secs(2));
        assert_eq!(probe.symptoms, lag("300 s"));
        probe.update(lag("330 s"), start + TEXT_INTERVAL);
        assert_eq!(probe.symptoms, lag("330 s"));
        probe.update(Vec::new(), start + TEXT_INTERVAL);
        assert_eq!(probe.symptoms, []);
    }

    #[test]
    fn flood_of_one_code_hides_no_other() {
        let flood = (0..5000).map(|number| Symptom::new("address-unowned", number.to_string(), "no owner"));
        let kept = bounded(flood.chain([Symptom::new("log-lags", "mail", "late")]).collect());
        assert_eq!(kept[MAX_PER_CODE].message, "no owner (5000 of this kind in all)");
        assert_eq!(kept[MAX_PER_CODE + 1].code, "log-lags");
    }
}
