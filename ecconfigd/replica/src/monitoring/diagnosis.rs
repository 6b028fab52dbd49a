//! What the diagnosis keeps in the replicated state. The API decides what it means.

use crate::actor::Actor;
use crate::core::Core;
use crate::core::replicated::Replicated;
use crate::entry::{
    DiagnosisChange, FindingEpisode, FindingRecord, Moment, NodeName, Op, ReportRecord, SilenceLifetime, SilenceRecord,
};
use crate::error::Result;

/// The records of findings, silences and the nodes' conditions. Reading them blocks.
#[derive(Clone, Copy)]
pub struct DiagnosisRecords<'a> {
    replicated: Replicated<'a>,
}

impl Core {
    pub fn diagnosis(&self) -> DiagnosisRecords<'_> {
        DiagnosisRecords { replicated: self.replicated() }
    }
}

impl DiagnosisRecords<'_> {
    pub fn findings(self) -> Result<Vec<FindingRecord>> {
        Ok(self.replicated.state().findings()?)
    }

    /// The same as [`Self::findings`], with their descriptions.
    pub fn lasting_findings(self) -> Result<Vec<FindingEpisode>> {
        Ok(self.replicated.state().lasting_findings()?)
    }

    /// The latest findings that have ended, in that order.
    pub fn ended_findings(self) -> Result<Vec<FindingEpisode>> {
        Ok(self.replicated.state().ended_findings()?)
    }

    /// The silences that hold now.
    pub fn silences(self) -> Result<Vec<SilenceRecord>> {
        let state = self.replicated.state();
        let now = self.replicated.now();
        let mut holding = Vec::new();
        for silence in state.silences()? {
            if silence.holds(state.silence_lifetime(&silence.selector)?, now) {
                holding.push(silence);
            }
        }
        Ok(holding)
    }

    /// Sets a silence that was made at the moment `set`. It replaces the one with the same selector.
    pub async fn silence(self, actor: &Actor, silence: SilenceRecord, set: Moment) -> Result<()> {
        let until_clock_ms = set.clock_ms + silence.until_ms.saturating_sub(set.time_ms);
        let lifetime = SilenceLifetime { set_time_ms: set.time_ms, until_clock_ms };
        self.change(actor, DiagnosisChange::TimedSilence { silence, lifetime }).await
    }

    /// When a client last received a backup.
    pub fn backup_taken_ms(self) -> Result<Option<u64>> {
        Ok(self.replicated.state().backup_taken_ms()?)
    }

    /// A report that [is a condition](ReportRecord::is_condition).
    pub fn condition(self, node: &NodeName, program: &str) -> Result<Option<ReportRecord>> {
        Ok(self.replicated.state().report(node, program)?)
    }

    pub async fn change(self, actor: &Actor, change: DiagnosisChange) -> Result<()> {
        // No other change can fail.
        let name = match &change {
            DiagnosisChange::EndSilence(selector) => selector.to_string(),
            _ => String::new(),
        };
        self.replicated.propose_simple(actor, Op::Diagnosis(change), "silence", &name).await
    }
}
