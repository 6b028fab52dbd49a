//! The records of findings and silences.

use super::Applying;
use crate::entry::{DiagnosisChange, FindingRecord, Outcome, Selector, SilenceLifetime, SilenceRecord};
use crate::state::db::StateError;
use crate::state::keys;

impl Applying<'_, '_> {
    pub(super) fn change_diagnosis(&mut self, change: &DiagnosisChange) -> Result<Outcome, StateError> {
        match change {
            DiagnosisChange::Findings { begun, ended } => {
                for finding in begun {
                    let key = keys::finding(&finding.id);
                    if self.table.get::<FindingRecord>(&key)?.is_none() {
                        self.table.put_record(&key, finding)?;
                    }
                }
                for id in ended {
                    self.table.remove(&keys::finding(id))?;
                }
            }
            DiagnosisChange::Timeline { begun, ended, repeated } => {
                self.begin_findings(begun)?;
                self.end_findings(ended)?;
                repeated.iter().try_for_each(|id| self.remove_finding(id))?;
            }
            DiagnosisChange::Silence(silence) => self.put_silence(silence, None)?,
            DiagnosisChange::TimedSilence { silence, lifetime } => self.put_silence(silence, Some(lifetime))?,
            DiagnosisChange::EndSilence(selector) => {
                if !self.remove_silence(selector)? {
                    return Ok(Outcome::NotFound);
                }
            }
            DiagnosisChange::Vetted { repo, commit, record } => {
                self.table.put_record(&keys::vetting(repo, *commit), record)?
            }
            DiagnosisChange::BackupTaken => self.table.put_record(keys::BACKUP_TAKEN, &self.proposal.time_ms)?,
        }
        Ok(Outcome::Done)
    }

    fn put_silence(&mut self, silence: &SilenceRecord, lifetime: Option<&SilenceLifetime>) -> Result<(), StateError> {
        self.remove_expired_silences()?;
        self.table.put_record(&keys::silence(&silence.selector), silence)?;
        match lifetime {
            Some(lifetime) => self.table.put_record(&keys::silence_lifetime(&silence.selector), lifetime),
            None => self.remove_silence_lifetime(&silence.selector),
        }
    }

    /// Returns whether the silence existed.
    fn remove_silence(&mut self, selector: &Selector) -> Result<bool, StateError> {
        self.remove_silence_lifetime(selector)?;
        self.table.remove(&keys::silence(selector))
    }

    /// Writes nothing if there is no lifetime, because former releases must get the same hash.
    fn remove_silence_lifetime(&mut self, selector: &Selector) -> Result<(), StateError> {
        let key = keys::silence_lifetime(selector);
        if self.table.get::<SilenceLifetime>(&key)?.is_some() {
            self.table.remove(&key)?;
        }
        Ok(())
    }

    fn remove_expired_silences(&mut self) -> Result<(), StateError> {
        for (_, silence) in self.table.scan::<SilenceRecord>(keys::SILENCES)? {
            let has_expired = match self.table.get::<SilenceLifetime>(&keys::silence_lifetime(&silence.selector))? {
                Some(lifetime) => lifetime.until_clock_ms <= self.view.clock_ms,
                None => silence.until_ms <= self.proposal.time_ms,
            };
            if has_expired {
                self.remove_silence(&silence.selector)?;
            }
        }
        Ok(())
    }
}
