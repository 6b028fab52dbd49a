//! Removes packages. A removal changes no package that the order does not allow it to remove.

use std::collections::BTreeSet;

use super::run::Ran;
use super::{Mode, Obstacle, Simulation, Transaction, manager};

impl Transaction {
    /// Returns all packages that the removal would take, unless it must not happen.
    pub fn simulate_removal(&self) -> Result<BTreeSet<String>, Obstacle> {
        let manager = manager();
        let ran = self.run(&manager.removing(&self.order.packages, Mode::Simulate))?;
        let Some(simulation) = manager.read_simulation(&ran) else { return Err(self.explain_removal(&ran)) };
        self.refuse_side_effects(&simulation)?;
        Ok(simulation.removed)
    }

    pub fn remove(&self) -> Result<(), Obstacle> {
        let manager = manager();
        // A check may have taken minutes since the last simulation.
        let mut order = self.order.clone();
        order.removable.extend(order.packages.clone());
        Self { order, timeout: self.timeout }.simulate_removal()?;

        let ran = self.run(&manager.removing(&self.order.packages, Mode::Replace))?;
        let after = manager.database();
        let is_left = |name: &String| after.versions.contains_key(name) || after.unfinished.contains(name);
        if self.order.packages.iter().any(is_left) { Err(self.explain_removal(&ran)) } else { Ok(()) }
    }

    fn refuse_side_effects(&self, simulation: &Simulation) -> Result<(), Obstacle> {
        let mut harms = Vec::new();
        for name in simulation.removed.difference(&self.order.removable) {
            let reason = if self.order.fixed.contains(name) { "a service needs" } else { "`removes` does not list" };
            harms.push(format!("remove {name}, which {reason}"));
        }
        // apt satisfies a dependency with an alternative.
        harms.extend(simulation.added.union(&simulation.changed).map(|name| format!("install {name}")));
        if harms.is_empty() {
            return Ok(());
        }
        Err(Obstacle::refused(format!("removing {} would {}", self.order.packages.join(" "), harms.join(", and "))))
    }

    fn explain_removal(&self, ran: &Ran) -> Obstacle {
        let why = format!("{} cannot be removed: {}", self.order.packages.join(" "), self.reason(ran));
        Obstacle::Refused { why, output: ran.tail() }
    }
}
