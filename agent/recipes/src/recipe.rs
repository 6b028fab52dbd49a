//! What the agent can ask of a recipe.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::{Discrepancy, RecipeProperties};
use agent_machine::error::{Error, Result};

use crate::step::Step;

/// All that the agent knows about one program. A recipe implements only what differs from the defaults.
///
/// A method with a [`Step`] runs in a process of its own. The others run in the agent, and may block.
pub trait Recipe {
    fn properties(&self) -> RecipeProperties {
        RecipeProperties::default()
    }

    /// Judges the staged files, which it sees under their final paths.
    fn check(&self, _step: &Step) -> Result {
        Err(Error::Usage)
    }

    /// Downloads what the staged files name.
    fn fetch(&self, _step: &Step) -> Result {
        Err(Error::Usage)
    }

    /// Makes the running program load the installed files.
    fn reload(&self, _step: &Step) -> Result {
        Err(Error::Usage)
    }

    /// Instead of a reload, if the units have failed or never ran.
    fn restart(&self, step: &Step) -> Result {
        step.load(true)
    }

    /// Instead of a reload, if the units stay stopped. Generates the files that they need at their next start.
    fn build(&self, _step: &Step) -> Result {
        Ok(())
    }

    /// The steps `verify` and `health`.
    fn probe(&self, _step: &Step) -> Result {
        Err(Error::Usage)
    }

    /// Asks the program whether the installed files are in effect.
    ///
    /// Invariants: a proof writes only notes. It reports only what it has evidence of, and fails if it cannot ask the
    /// program. It need not know what an update has changed, because the agent's core judges the discrepancies.
    fn prove(&self, _step: &Step) -> Result<Vec<Discrepancy>> {
        Ok(Vec::new())
    }

    /// If this is false, the step `prove` does not exist, and the agent starts no process for it.
    fn has_proof(&self) -> bool {
        true
    }

    fn proof_properties(&self) -> ProofProperties {
        ProofProperties::default()
    }

    /// Runs a step with any other name.
    fn own_step(&self, _step: &Step) -> Result {
        Err(Error::Usage)
    }

    /// Before a takeover: returns those of `paths` that the reload would bring into effect by a restart. `planned` are
    /// the files that the service is about to get. `None` if the recipe has no way to ask its program.
    fn unloaded(&self, _planned: &[String], _paths: &BTreeSet<String>) -> Option<BTreeSet<String>> {
        None
    }

    /// Whether its files are lists of people, which can [displace keys](Self::displaced_keys).
    fn lists_people(&self) -> bool {
        false
    }

    /// Returns the public keys that a list of people would remove from the machine, by the file that has them.
    fn displaced_keys(&self, _list: &[u8]) -> BTreeMap<String, Vec<String>> {
        BTreeMap::new()
    }

    /// Describes what the program's spool lacks, if the program refuses work for that reason.
    fn spool_shortage(&self) -> Result<Option<String>> {
        Ok(None)
    }
}

/// How the agent runs a proof, and reports its result.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProofProperties {
    /// The proof can include the files that other services have installed in this directory.
    pub shared_directory: Option<&'static str>,
    /// It needs the lines that the service's `edits` own, in `EC_EDITED`.
    pub reads_edited_lines: bool,
    /// It only reads a few files, so it can run often between updates.
    pub is_cheap: bool,
    /// The code of the finding about an overridden setting, if it has its own.
    pub overridden_code: Option<&'static str>,
}
