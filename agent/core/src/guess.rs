//! What a managed node does when its record is lost: it takes the working copy's revisions for the accepted ones. Otherwise its
//! next update would be a first installation, whose rollback stops the services and removes their secrets.
//!
//! Invariant: the guess only gives the services their declarations. Each has to load its files, and until it has, no report says
//! that it runs the guessed revisions.

use ec_wire::report::Partial;

use crate::{Heads, Ledger, NodeRevisions};

impl Ledger {
    /// Returns what the reports say about held services.
    pub fn reported_partial(&self) -> Option<Partial> {
        let mut partial = self.accepted().partial()?;
        for (_, held) in partial.held.iter_mut().filter(|(name, _)| self.is_guessed(name)) {
            held.runs.clear();
        }
        Some(partial)
    }

    /// Notes the guess, if the record is lost. `tree` is where the working copy is.
    pub(crate) fn guess_lost_record(&mut self, tree: &Heads) {
        let is_lost = self.accepted().is_empty() && self.is_between_updates();
        if is_lost && !tree.is_empty() && self.footprint.may_have_accepted(tree) {
            tracing::warn!("the agent's state is lost, so it takes the accepted revisions from the working copy");
            self.footprint.guessed.clone_from(tree);
        }
    }

    /// A step of its own, because the footprint has to be stored before the record.
    pub(crate) fn accept_guess(&mut self) {
        if self.accepted().is_empty() && self.has_guess() {
            self.record.applied.clone_from(&self.footprint.guessed);
        }
    }

    /// Ends the guess after an update, unless a service is held at it.
    pub(crate) fn review_guess(&mut self) {
        if !self.accepted().held.values().any(|held| held.runs == self.footprint.guessed) {
            self.footprint.guessed.clear();
        }
    }

    pub(crate) fn has_guess(&self) -> bool {
        !self.footprint.guessed.is_empty()
    }

    /// Whether a service may never have loaded the revisions that the record has for it.
    pub(crate) fn is_guessed(&self, service: &str) -> bool {
        let is_held_at_guess =
            |partial: &NodeRevisions| partial.held.get(service).is_some_and(|held| held.runs == self.footprint.guessed);
        self.has_guess() && self.record.partial.as_ref().is_none_or(is_held_at_guess)
    }
}
