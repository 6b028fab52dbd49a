//! The records of findings and silences.

use super::Applying;
use crate::entry::{DiagnosisChange, FindingRecord, Outcome, SilenceRecord};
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
            DiagnosisChange::Silence(silence) => {
                self.remove_expired_silences()?;
                self.table.put_record(&keys::silence(&silence.selector), silence)?;
            }
            DiagnosisChange::EndSilence(selector) => {
                if !self.table.remove(&keys::silence(selector))? {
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

    fn remove_expired_silences(&mut self) -> Result<(), StateError> {
        for (key, silence) in self.table.scan::<SilenceRecord>(keys::SILENCES)? {
            if silence.until_ms <= self.proposal.time_ms {
                self.table.remove(&key)?;
            }
        }
        Ok(())
    }
}
