//! The descriptions of findings, and the latest findings that have ended.
//!
//! A description is stored at the beginning, because the server that leads at the end may never have seen the finding.

use super::Applying;
use crate::entry::{FindingDescription, FindingEpisode, FindingRecord, MAX_ENDED_FINDINGS};
use crate::state::db::StateError;
use crate::state::keys;
use crate::state::records::damaged;

impl Applying<'_, '_> {
    /// Idempotent: a former leader may have proposed the same.
    pub(super) fn begin_findings(&mut self, begun: &[(FindingRecord, FindingDescription)]) -> Result<(), StateError> {
        for (record, description) in begun {
            let key = keys::finding(&record.id);
            if self.table.get::<FindingRecord>(&key)?.is_none() {
                self.table.put_record(&key, record)?;
            }
            let key = keys::finding_description(&record.id);
            if self.table.get::<FindingDescription>(&key)?.is_none() {
                self.table.put_record(&key, description)?;
            }
        }
        Ok(())
    }

    /// Idempotent, too. Forgets the oldest ended findings beyond the limit.
    pub(super) fn end_findings(&mut self, ended: &[(String, u64)]) -> Result<(), StateError> {
        let mut kept = self.table.keys(keys::ENDED_FINDINGS)?;
        let mut number = kept.last().map(|key| number_in(key)).transpose()?.unwrap_or(0);
        for (id, until_ms) in ended {
            let Some(record) = self.table.get::<FindingRecord>(&keys::finding(id))? else { continue };
            let description = self.table.get(&keys::finding_description(id))?;
            self.remove_finding(id)?;
            number += 1;
            let key = keys::ended_finding(number);
            self.table.put_record(&key, &FindingEpisode { record, description, until_ms: Some(*until_ms) })?;
            kept.push(key);
        }
        for key in &kept[..kept.len().saturating_sub(MAX_ENDED_FINDINGS)] {
            self.table.remove(key)?;
        }
        Ok(())
    }

    pub(super) fn remove_finding(&mut self, id: &str) -> Result<(), StateError> {
        self.table.remove(&keys::finding(id))?;
        self.table.remove(&keys::finding_description(id))?;
        Ok(())
    }
}

fn number_in(key: &[u8]) -> Result<u64, StateError> {
    let bytes = key[keys::ENDED_FINDINGS.len()..].try_into().map_err(|_| damaged(key, "not a number"))?;
    Ok(u64::from_be_bytes(bytes))
}
