//! Plays a guide section by section, so that a test can check the world in between.

use std::collections::VecDeque;
use std::time::Instant;

use lab::machines::Machines;

use crate::first_steps::manual::{blocks, page};

/// The sections of a page that are still to be played.
pub struct Guide {
    sections: VecDeque<String>,
}

impl Guide {
    pub fn open(name: &str) -> Guide {
        let text = page(name);
        let sections = text.split("\n## ").filter(|section| !blocks(section).is_empty());
        Guide { sections: sections.map(str::to_owned).collect() }
    }

    /// Plays the next sections, up to and including the one with this title.
    pub fn play_through(&mut self, machines: &Machines, title: &str) {
        loop {
            let section = self.sections.pop_front().unwrap_or_else(|| panic!("no further section \"{title}\""));
            play(machines, &section);
            if section.lines().next() == Some(title) {
                return;
            }
        }
    }

    /// Drops the next sections, up to and including the one with this title. Another test plays them.
    pub fn skip_through(&mut self, title: &str) {
        let found = self.sections.iter().position(|section| section.lines().next() == Some(title));
        self.sections.drain(..=found.unwrap_or_else(|| panic!("no further section \"{title}\"")));
    }

    pub fn assert_finished(&self) {
        assert!(self.sections.is_empty(), "not played: {:?}", self.sections);
    }
}

/// Runs a script with the functions of `helpers.sh`. Returns its standard output.
pub fn session(machines: &Machines, machine: &str, script: &str) -> String {
    machines.copy(machine, &tiers::checkout().join("tests/first_steps/helpers.sh"), "/run/helpers.sh");
    // In braces, so that no command reads the rest of the script as its input.
    machines.run(machine, &format!("set -E; . /run/helpers.sh; {{\n{script}\n}} < /dev/null"))
}

/// Runs the commands of a section. Only `admin` takes commands once it belongs to the cluster.
fn play(machines: &Machines, section: &str) {
    let begun = Instant::now();
    let mut printed = String::new();
    for block in blocks(section) {
        let is_enrolled = machines.root(&block.machine).join("etc/eccluster/boot.toml").exists();
        assert!(block.machine == "admin" || !is_enrolled, "a command on {} after its enrolment", block.machine);
        let token = printed.split_whitespace().rfind(|word| word.starts_with("ecjoin_"));
        let commands = block.commands.replace("TOKEN", token.unwrap_or_default());
        printed = session(machines, &block.machine, &format!("cd /root/eccluster\n{commands}"));
    }
    println!("## {} ({} s)\n{printed}", section.lines().next().unwrap(), begun.elapsed().as_secs());
}
