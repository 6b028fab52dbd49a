//! Teams whose commits share a rollout, and the operator who pauses it.

use super::super::model::{REPOS, at};
use super::super::rings::Paused;
use super::{Checked, Promise, USERS, World, repo};

/// Three of four seeds with rings have these events.
pub(super) fn share_rollouts(seed: u64) -> bool {
    seed % 2 == 1 && seed % 8 != 5
}

impl World {
    /// Plays one of these events, or none.
    pub(super) fn step_of_teams(&mut self) -> Checked {
        match self.teams_random.usize(..24) {
            0..2 => self.share_a_rollout(),
            2 => {
                self.pause();
                Ok(())
            }
            3..6 if self.paused.is_some() => {
                self.resume();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Two teams commit before the leader's next step. Their rollout gets as far as it can in a minute, and one team reverts.
    fn share_a_rollout(&mut self) -> Checked {
        USERS.into_iter().for_each(|user| self.commit(user));
        (0..self.nodes.len()).try_for_each(|node| self.deliver(node))?;
        if self.teams_random.bool() {
            self.pass(70_000);
            self.lead()?;
            self.pass(70_000);
            self.deliver(self.nodes.len() - 1)?;
        }
        self.revert(USERS[1])
    }

    pub(super) fn pause(&mut self) {
        if self.rollout().is_none() {
            return;
        }
        assert!(self.leader.pause("admin", &repo(0)).unwrap(), "a running rollout can be paused");
        if self.broken == Some(Promise::Pause) {
            self.leader.resume(&repo(0)).unwrap();
        }
        let target = |name: &str| at(&self.leader.target(&name.parse().unwrap()).unwrap().target.repos);
        let targets = self.nodes.iter().map(|node| target(&node.name)).collect();
        self.paused = Some(Paused { targets });
        self.tell("admin pauses".to_owned());
    }

    pub(super) fn resume(&mut self) {
        (0..REPOS.len()).for_each(|index| self.leader.resume(&repo(index)).unwrap());
        self.paused = None;
        self.tell("admin resumes".to_owned());
    }

    pub(super) fn check_pause(&self, index: usize) -> Checked {
        let Some(paused) = &self.paused else { return Ok(()) };
        let assignment = self.leader.target(&self.nodes[index].name.parse().unwrap()).unwrap();
        paused.check(index, at(&assignment.target.repos))
    }
}
