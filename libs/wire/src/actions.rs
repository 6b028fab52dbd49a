//! What an update does to the services of a node. It has names and counts, and no contents.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::text::printable;

/// Begins a line in which a step of a recipe says what it has done to a unit. A [`Verb`] follows.
const MARK: &str = "action: ";
/// The removed files that are named for one service. The others are counted.
const NAMED_FILES: usize = 3;
/// The most services that a report lists.
pub const MAX_ACTIONS: usize = 32;

/// The last update that has changed a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Update {
    /// The oldest revisions that its services ran before, by repository.
    pub from: BTreeMap<String, u64>,
    /// The revisions that it has reached.
    pub to: BTreeMap<String, u64>,
    pub actions: Vec<Action>,
}

/// What happens to one service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Action {
    pub service: String,
    pub verb: Verb,
    /// The first of the files that it loses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<String>,
    /// The number of the others.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub more_removed: u64,
}

/// In the order of how much the users of a service notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    /// Only its files change.
    Update,
    Reload,
    /// In a preview: its recipe decides between a reload and a restart.
    ReloadOrRestart,
    Start,
    Stop,
    Restart,
}

impl Update {
    pub fn brings(&self, repo: &str, revision: u64) -> bool {
        self.from.get(repo).is_none_or(|from| *from < revision) && self.to.get(repo).is_some_and(|to| revision <= *to)
    }
}

impl Action {
    pub fn new(service: &str, verb: Verb, mut removed: Vec<String>) -> Self {
        let more = removed.split_off(removed.len().min(NAMED_FILES));
        Self { service: service.to_owned(), verb, removed, more_removed: more.len() as u64 }
    }

    /// Such as `restarted postgresql, removed /etc/cron.d/old`.
    pub fn done(&self) -> String {
        self.words(self.verb.past(), "removed")
    }

    /// Such as `would restart postgresql, would remove /etc/cron.d/old`.
    pub fn planned(&self) -> String {
        self.words(&format!("would {}", self.verb.infinitive()), "would remove")
    }

    fn words(&self, verb: &str, remove: &str) -> String {
        let mut text = format!("{verb} {}", self.service);
        if !self.removed.is_empty() {
            let named = &self.removed[..self.removed.len().min(NAMED_FILES)];
            text.push_str(&format!(", {remove} {}", named.join(", ")));
        }
        if self.more_removed > 0 {
            text.push_str(&format!(" and {} more", self.more_removed));
        }
        printable(&text)
    }
}

impl Verb {
    /// Returns what a verb of `systemctl` does to a unit that runs. `None` if it is none of these.
    pub fn of_systemctl(verb: &str) -> Option<Self> {
        match verb {
            "reload" => Some(Self::Reload),
            "start" => Some(Self::Start),
            "stop" => Some(Self::Stop),
            "restart" | "try-restart" => Some(Self::Restart),
            "reload-or-restart" | "try-reload-or-restart" => Some(Self::ReloadOrRestart),
            _ => None,
        }
    }

    /// Returns what the two amount to, if `later` follows this one.
    pub fn then(self, later: Self) -> Self {
        if (self, later) == (Self::Stop, Self::Start) { Self::Restart } else { self.max(later) }
    }

    /// Returns the line with which a step of a recipe reports it.
    pub fn marked(self) -> String {
        format!("{MARK}{}", self.infinitive())
    }

    /// Removes those lines from the output of a step, and returns what they amount to.
    pub fn take_marked(output: &mut String) -> Option<Self> {
        let of_line = |line: &str| Self::of_systemctl(line.strip_prefix(MARK)?);
        let verb = output.lines().filter_map(of_line).reduce(Self::then)?;
        *output = output.split_inclusive('\n').filter(|line| of_line(line.trim_end()).is_none()).collect();
        Some(verb)
    }

    fn infinitive(self) -> &'static str {
        match self {
            Self::Update => "update",
            Self::Reload => "reload",
            Self::ReloadOrRestart => "reload or restart",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
        }
    }

    fn past(self) -> &'static str {
        match self {
            Self::Update => "updated",
            Self::Reload => "reloaded",
            Self::ReloadOrRestart => "reloaded or restarted",
            Self::Start => "started",
            Self::Stop => "stopped",
            Self::Restart => "restarted",
        }
    }
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_removed_files_are_counted() {
        let action = Action::new("cron", Verb::Restart, ["/a", "/b", "/c", "/d", "/e"].map(str::to_owned).into());
        assert_eq!(action.done(), "restarted cron, removed /a, /b, /c and 2 more");
        assert_eq!(Action::new("db", Verb::Restart, Vec::new()).planned(), "would restart db");
    }

    #[test]
    fn stop_and_start_are_a_restart() {
        let mut output = format!("{}\nwarning: slow\n{}\naction: none\n", Verb::Stop.marked(), Verb::Start.marked());
        assert_eq!(Verb::take_marked(&mut output), Some(Verb::Restart));
        assert_eq!(output, "warning: slow\naction: none\n");
    }
}
