//! Texts that servers send without a code, and what they mean. No other code reads a server's wording.
//!
//! These texts are part of the protocol: clients depend on them, so a server builds its messages from the constants
//! here and never rewords them. Git's report of a push has no field for a code.
//!
//! Servers depend on such texts, too. They send them to each other, and store them in records and in the messages of
//! commits, which no later release can rewrite.
//!
//! Non-goals: new entries. A new condition gets a [code](super::Problem::code).

use std::fmt;

/// The reason for a reference that is unchanged only because another one of an atomic push was refused.
pub const ATOMIC_PUSH_FAILED: &str = "atomic push failed";
/// The reason for a reference whose client lacks a permission. The details are lines of their own.
pub const NO_PERMISSION: &str = "not allowed";
/// Begins a message of a push that is no reason for a refusal.
pub const NOTE: &str = "note: ";
/// Begins the note about pushed branches other than `main`.
pub const UNFOLLOWED_BRANCH: &str = "no node follows the branch";
/// Begins the message about a pack over the limit. The limit and a semicolon follow.
pub const PUSH_OVER_LIMIT: &str = "the push has more than ";

/// The machine of a node's agent, as the servers store it with the node's condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
#[display("{host} at {address}")]
pub struct ReportingMachine<'a> {
    pub host: &'a str,
    pub address: &'a str,
}

impl<'a> ReportingMachine<'a> {
    pub fn of(text: &'a str) -> Option<Self> {
        text.rsplit_once(" at ").map(|(host, address)| Self { host, address })
    }
}

/// A line that the server sends with the report of a push.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PushMessage<'a> {
    /// The push has branches that no node follows.
    UnfollowedBranches,
    /// Any other note, without [`NOTE`].
    Note(&'a str),
    /// The pack is larger than the limit, which is a size such as `1GiB`.
    OverLimit { limit: &'a str },
    /// Any other reason for a refusal, such as a mistake that the gate has found.
    Finding,
}

impl<'a> PushMessage<'a> {
    pub fn of(line: &'a str) -> Self {
        if let Some(note) = line.strip_prefix(NOTE) {
            return if note.starts_with(UNFOLLOWED_BRANCH) { Self::UnfollowedBranches } else { Self::Note(note) };
        }
        match line.split_once(PUSH_OVER_LIMIT) {
            Some((_, rest)) => Self::OverLimit { limit: rest.split_once(';').map_or(rest, |(limit, _)| limit) },
            None => Self::Finding,
        }
    }

    /// True if the line is no reason for a refusal.
    pub fn is_note(self) -> bool {
        matches!(self, Self::UnfollowedBranches | Self::Note(_))
    }
}

/// True if a reference was refused only because another one of the same push was.
pub fn is_refused_with_others(reason: &str) -> bool {
    reason == ATOMIC_PUSH_FAILED
}

/// True if a reference was refused because the client lacks a permission.
pub fn is_refused_for_permissions(reason: &str) -> bool {
    reason == NO_PERMISSION
}

/// A leader's refusal of a write that has a code or a hint of its own. Servers send it to each other as the end of an
/// error's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteRefusal {
    KeyReused,
    /// A deployment of an ancestor of the deployed commit.
    OlderCommit,
    /// The same, if the cluster has reverted the deployed commit.
    OlderThanReverted,
    /// A direct commit to a repository with a source.
    UseTheSource,
}

impl WriteRefusal {
    /// The text of this refusal after the facts that lead to it.
    pub fn after(self, facts: &str) -> String {
        format!("{facts}; {}", self.text())
    }

    /// The refusal that a text names, and the facts before it.
    pub fn of(text: &str) -> Option<(Self, &str)> {
        if text == Self::KeyReused.text() {
            return Some((Self::KeyReused, ""));
        }
        let with_facts = [Self::OlderCommit, Self::OlderThanReverted, Self::UseTheSource];
        with_facts
            .into_iter()
            .find_map(|refusal| Some((refusal, text.strip_suffix(refusal.text())?.strip_suffix("; ")?)))
    }

    pub fn text(self) -> &'static str {
        match self {
            Self::KeyReused => "this idempotency key was used for another request",
            Self::OlderCommit => "it is older, so nothing was changed",
            Self::OlderThanReverted => "the cluster has reverted that commit, and this older one has changed nothing",
            Self::UseTheSource => "make the change there, or use `eccfg commit --emergency REASON`",
        }
    }
}

/// Why the cluster reverts revisions. The text is in the record of an owed revert, and then in the revert's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevertReason<'a> {
    RolloutStopped {
        subcluster: &'a str,
        why: &'a str,
    },
    /// A confirmation has expired after a time such as `10m`.
    Unconfirmed {
        within: &'a str,
    },
    Other(&'a str),
}

impl<'a> RevertReason<'a> {
    const ROLLOUT_STOPPED: &'static str = "The rollout stopped in ";
    const UNCONFIRMED: &'static str = "It was not confirmed within ";

    pub fn of(text: &'a str) -> Self {
        if let Some((subcluster, why)) = text.strip_prefix(Self::ROLLOUT_STOPPED).and_then(|rest| rest.split_once(": "))
        {
            return Self::RolloutStopped { subcluster, why };
        }
        match text.strip_prefix(Self::UNCONFIRMED) {
            Some(rest) => Self::Unconfirmed { within: rest.trim_end_matches('.') },
            None => Self::Other(text),
        }
    }
}

impl fmt::Display for RevertReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RolloutStopped { subcluster, why } => write!(f, "{}{subcluster}: {why}", Self::ROLLOUT_STOPPED),
            Self::Unconfirmed { within } => write!(f, "{}{within}.", Self::UNCONFIRMED),
            Self::Other(text) => f.write_str(text),
        }
    }
}

/// The message of the alert about a stopped rollout. Every replica computes it, so all releases must word it alike.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedRollout<'a> {
    /// The newest revision of each repository that the rollout has brought.
    pub revisions: Vec<(&'a str, u64)>,
    pub subcluster: &'a str,
    pub why: &'a str,
}

impl<'a> StoppedRollout<'a> {
    /// `None` for the message of another alert.
    pub fn of(message: &'a str) -> Option<Self> {
        let (revisions, rest) = message.strip_prefix("the rollout of ")?.split_once(" in ")?;
        let (subcluster, why) = rest.split_once(" has stopped: ")?;
        Some(Self { revisions: revisions.split(", ").filter_map(Self::revision).collect(), subcluster, why })
    }

    /// Reads `r47 of default`.
    fn revision(text: &str) -> Option<(&str, u64)> {
        let (number, repo) = text.strip_prefix('r')?.split_once(" of ")?;
        Some((repo, number.parse().ok()?))
    }
}

impl fmt::Display for StoppedRollout<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revisions: Vec<String> =
            self.revisions.iter().map(|(repo, number)| format!("r{number} of {repo}")).collect();
        write!(f, "the rollout of {} in {} has stopped: {}", revisions.join(", "), self.subcluster, self.why)
    }
}

/// Why a server does not do everything that a member does. Servers send it to each other, and in
/// [`MemberState::trouble`](super::MemberState::trouble), as the beginning of a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerTrouble {
    Silent,
    ReadOnly,
    Starting,
    NotReady,
    Stopping,
    Failed,
    OutOfService,
    Other,
}

impl ServerTrouble {
    /// The text for this trouble with its cause.
    pub fn text(self, cause: impl std::fmt::Display) -> String {
        format!("{}{cause}", self.prefix())
    }

    /// The trouble that a text names, and its cause.
    pub fn of(text: &str) -> (Self, &str) {
        let known = [
            Self::Silent,
            Self::ReadOnly,
            Self::Starting,
            Self::NotReady,
            Self::Stopping,
            Self::Failed,
            Self::OutOfService,
        ];
        let found = known.into_iter().find_map(|trouble| Some((trouble, text.strip_prefix(trouble.prefix())?)));
        found.unwrap_or((Self::Other, text))
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Silent => "does not answer: ",
            Self::ReadOnly => "read-only: ",
            Self::Starting => "starting: ",
            Self::NotReady => "not ready: ",
            Self::Stopping => "stopping",
            Self::Failed => "failed: ",
            Self::OutOfService => "this node is out of service: ",
            Self::Other => "",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_of_reverts_keep_their_released_text() {
        for (text, reason) in [
            (
                "The rollout stopped in web: n1: reload failed",
                RevertReason::RolloutStopped { subcluster: "web", why: "n1: reload failed" },
            ),
            ("It was not confirmed within 10m.", RevertReason::Unconfirmed { within: "10m" }),
            ("alice: The rollout stopped in web: no", RevertReason::Other("alice: The rollout stopped in web: no")),
        ] {
            assert_eq!(RevertReason::of(text), reason);
            assert_eq!(reason.to_string(), text);
        }
    }

    #[test]
    fn stopped_rollout_keeps_its_released_text() {
        let text = "the rollout of r47 of default, r3 of global in default has stopped: n1 failed in ring 1";
        let revisions = vec![("default", 47), ("global", 3)];
        let stopped = StoppedRollout { revisions, subcluster: "default", why: "n1 failed in ring 1" };
        assert_eq!(stopped.to_string(), text);
        assert_eq!(StoppedRollout::of(text), Some(stopped));
        assert_eq!(StoppedRollout::of("n1 is silent"), None);
    }

    #[test]
    fn messages_of_a_push_are_classified() {
        for (line, expected) in [
            ("note: no node follows the branches a, b; nodes follow main", PushMessage::UnfollowedBranches),
            ("note: no node reads a.toml", PushMessage::Note("no node reads a.toml")),
            ("the push has more than 1GiB; push an older commit first", PushMessage::OverLimit { limit: "1GiB" }),
            ("a.toml:1: duplicate key", PushMessage::Finding),
        ] {
            assert_eq!(PushMessage::of(line), expected, "{line}");
        }
    }
}
