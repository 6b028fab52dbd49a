//! Servers that are not up to date: restored ones, which nodes must follow, and lagging ones, which they must not.

use std::collections::BTreeMap;

use ecconfigd_replica::entry::NodeName;

use super::super::model::require;
use super::{Checked, Promise, World, repo};

pub(super) struct Backup {
    snapshot: Vec<u8>,
    /// What the vault had.
    stored: BTreeMap<String, u64>,
}

impl World {
    pub(super) fn back_up(&mut self) {
        self.backup = Some(Backup { snapshot: self.leader.back_up().unwrap(), stored: self.vault.stored.clone() });
        self.tell("a backup is made".to_owned());
    }

    /// Restores the newest backup in a new epoch. No node knows that yet.
    pub(super) fn restore(&mut self) {
        let lost = [self.head(0), self.head(1)];
        let backup = self.backup.as_ref().expect("a backup comes before the first restore");
        self.leader.restore(&backup.snapshot).unwrap();
        self.vault.stored.clone_from(&backup.stored);
        // Real servers readmit a node that has enrolled since the backup.
        for node in &self.nodes {
            let name: NodeName = node.name.parse().unwrap();
            if self.leader.target(&name).is_none() {
                self.leader.enrol(name, repo(0)).unwrap();
            }
        }
        let kept = [self.head(0), self.head(1)];
        self.model.restore(lost, kept);
        self.is_calm = false;
        self.paused = None;
        self.tell(format!("the cluster is restored from {lost:?} to {kept:?}"));
    }

    /// A restore from beginning to end. The node `index` may have a value that is lost, and may lose its connection before
    /// it can ask about that.
    pub(super) fn lose_cluster(&mut self, user: &'static str, index: usize) -> Checked {
        if self.random.bool() {
            self.rotate(user);
            self.deliver(index)?;
        }
        self.restore();
        if self.random.bool() && self.nodes[index].is_connected {
            self.receive(index);
            self.switch(index);
        }
        (0..self.nodes.len()).try_for_each(|node| self.act(node, None))?;

        self.tell(format!("{user} continues what the restore has paused"));
        self.leader.confirm_all().unwrap();
        self.resume();
        Ok(())
    }

    /// A node takes a commit that it cannot record, as with a full disk. After a restart it hears the former target.
    pub(super) fn restart_beside_a_lagging_server(&mut self, user: &'static str, index: usize) -> Checked {
        self.deliver(index)?;
        self.receive(index);
        let node = &self.nodes[index];
        let Some(former) = node.newest.clone().filter(|_| node.is_connected && node.is_at_rest()) else {
            return Ok(());
        };

        // Only a commit that changes no service arrives without being recorded first.
        let text = format!("v{}", self.story.len());
        self.commit_file(user, 1, "motd", &text);
        self.lead()?;
        self.receive(index);
        self.nodes[index].fill_disk();
        let attempted = self.attempt(index, None);
        self.nodes[index].free_disk();
        let taken = self.nodes[index].driver.effects.tree.base().unwrap();
        self.tell(format!("w{index} has a full disk, and restarts beside a lagging server: {attempted:?}"));

        self.restart(index);
        let stale = (self.broken == Some(Promise::Forward)).then(|| former.target.clone());
        self.nodes[index].newest = Some(former);
        self.attempt(index, stale).unwrap();
        let base = self.nodes[index].driver.effects.tree.base().unwrap();
        require(base == taken, Promise::Forward, || format!("w{index} has gone back from {taken:?} to {base:?}"))?;
        self.act(index, None)
    }
}
