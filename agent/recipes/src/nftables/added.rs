//! Counts the rules that the installed files, and their former versions, have put into each chain.
//!
//! The kernel does not record where a rule comes from. So only this count tells former rules from those of other programs.

use std::collections::BTreeMap;

use agent_machine::error::Result;

use super::Rules;
use crate::note::Note;

const NOTE: &str = "firewall-rules";

/// By chain.
pub(crate) struct AddedRules(BTreeMap<String, usize>);

impl AddedRules {
    pub(super) fn read() -> Self {
        Self(Note::new(NOTE).read().unwrap_or_default())
    }

    /// Before an update replaces the files. A boot may have loaded them, or an operator may have emptied a chain.
    pub(crate) fn note_former(rules: &Rules) -> Result {
        let known = Self::read();
        let loaded = Rules::loaded(&rules.tables)?;
        store(rules, |chain| rules.count(chain).min(loaded.count(chain)) + known.leftover(chain, rules, &loaded));
        Ok(())
    }

    pub(crate) fn note_reload(rules: &Rules) -> Result {
        let known = Self::read();
        let loaded = Rules::loaded(&rules.tables)?;
        store(rules, |chain| {
            let kept = if rules.grows(chain) { known.count(chain) } else { 0 };
            loaded.count(chain).min(kept + rules.count(chain))
        });
        Ok(())
    }

    /// Returns how many rules of former files a chain has. A chain that has lost rules since may have none.
    pub(super) fn leftover(&self, chain: &str, rules: &Rules, loaded: &Rules) -> usize {
        if !rules.grows(chain) || loaded.count(chain) < self.count(chain) {
            return 0;
        }
        self.count(chain).saturating_sub(rules.count(chain))
    }

    fn count(&self, chain: &str) -> usize {
        self.0.get(chain).copied().unwrap_or_default()
    }
}

fn store(rules: &Rules, count: impl Fn(&str) -> usize) {
    let counts: BTreeMap<&String, usize> = rules.chains.keys().map(|chain| (chain, count(chain))).collect();
    Note::new(NOTE).write(&counts);
}
