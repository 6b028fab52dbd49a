//! The texts that are both written and read for a remedy. A finding has no field for the revision that it blames, and
//! a failure has none for the kind of takeover that waits.

use super::{BlamedRevision, FailureCause, NodeFailure};
use crate::text::shell_word;

/// In an agent's reason: the update replaces a file of the machine.
pub const WOULD_REPLACE: &str = "it would replace this machine's own";
/// In an agent's reason: the update changes a service that runs with files of the machine.
pub const WOULD_RECONFIGURE: &str = "it runs with this machine's own files, and would get the repository's";
/// In an agent's reason: the update restarts a service with a file that is not in effect.
pub const WOULD_LOAD: &str = "a restart would load this machine's own";
/// In an agent's reason: the update starts a disabled service.
pub const WOULD_START: &str = "it is disabled here, and would start with this machine's own";
/// In an agent's reason: the update replaces the password of a role of PostgreSQL.
pub const WOULD_SET_PASSWORD: &str = "it would replace the password of the existing role";

/// Returns what to do about a failure that a node has reported with this reason.
pub fn remedy_for(failure: &NodeFailure, node: &str, reason: Option<&str>) -> String {
    takeover_remedy(failure, node, reason.unwrap_or_default()).unwrap_or_else(|| failure.remedy(node))
}

/// Returns the command that undoes a revision, between backticks.
pub fn revert_command(BlamedRevision { repo, revision }: &BlamedRevision) -> String {
    format!("`eccfg revert --commit r{revision} --repo {repo}`")
}

/// Returns the revision of the [`revert_command`] in a remedy.
pub fn offered_revert(remedy: &str) -> Option<BlamedRevision> {
    let (_, rest) = remedy.split_once("`eccfg revert --commit r")?;
    let (arguments, _) = rest.split_once('`')?;
    let (revision, repo) = arguments.split_once(" --repo ")?;
    Some(BlamedRevision { repo: repo.to_owned(), revision: revision.parse().ok()? })
}

/// Returns `None` if all that `eccfg node discard` would do is to drop files.
fn takeover_remedy(failure: &NodeFailure, node: &str, reason: &str) -> Option<String> {
    let service = failure.service.as_deref().filter(|_| failure.cause == FailureCause::Edits)?;
    let why = why_waiting(service, reason)?;
    let service = shell_word(service);
    let discard = format!("`eccfg node discard {node} {service}`");
    // `eccfg adopt` commits no such file.
    if why.contains("/.ssh/authorized_keys") {
        return Some(format!(
            "add the keys that should stay to the person's list, and `sudo = true` if the person has sudo; or save and \
             replace the keys with {discard}"
        ));
    }
    let adopt = format!(
        "`eccfg node diff {node} {service}` shows the differences; to keep the version of {node}, run \
         `eccfg adopt {service} --node {node}`"
    );
    if why.contains(WOULD_SET_PASSWORD) {
        return Some(format!(
            "store the role's present password with `eccfg secret set`; or agree with {discard}, which locks out the \
             clients that use it, and agrees to all else that {service} waits for"
        ));
    }
    let verb = if why.contains(WOULD_START) {
        "start"
    } else if why.contains(WOULD_LOAD) {
        "restart"
    } else if why.contains(WOULD_RECONFIGURE) {
        return Some(format!("{adopt}; to agree to the update, run {discard}, which saves what it replaces"));
    } else {
        return None;
    };
    let by_hand = format!(
        "on {node}, check the files, run `systemctl daemon-reload` and {verb} {service} yourself, then run \
         `eccfg node retry {node}`"
    );
    let risk = format!("{verb}s {service} with this machine's own files, which no rollback can undo");
    if why.contains(WOULD_REPLACE) || why.contains(WOULD_RECONFIGURE) {
        return Some(format!("{adopt}; {by_hand}; or agree with {discard}: it saves what it replaces, and {risk}"));
    }
    Some(format!("{by_hand}; or agree with {discard}: it keeps the files, and {risk}"))
}

/// Returns the part of a node's reason that is about this service.
fn why_waiting<'r>(service: &str, reason: &'r str) -> Option<&'r str> {
    let mut parts = reason.split("; ").filter_map(|part| part.split_once(" waits, because "));
    let (_, why) = parts.find(|(before, _)| before.split(' ').next_back() == Some(service))?;
    Some(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remedy_of_blog(why: &str) -> String {
        let failure = NodeFailure { service: Some("blog".into()), ..FailureCause::Edits.into() };
        let reason = format!("weblog waits, because {WOULD_START} file /a; blog waits, because {why} file /b");
        remedy_for(&failure, "n1", Some(&reason))
    }

    #[test]
    fn remedy_says_what_discard_would_do() {
        assert_eq!(
            remedy_of_blog(WOULD_LOAD),
            "on n1, check the files, run `systemctl daemon-reload` and restart blog yourself, then run \
             `eccfg node retry n1`; or agree with \
             `eccfg node discard n1 blog`: it keeps the files, and restarts blog with this machine's own files, which \
             no rollback can undo"
        );
        assert!(remedy_of_blog(WOULD_START).contains("it keeps the files, and starts blog"));
        assert!(remedy_of_blog(WOULD_RECONFIGURE).contains("agree to the update"));
        assert!(remedy_of_blog(WOULD_REPLACE).contains("to save and replace it"));
        let both = format!("{WOULD_REPLACE} file /c, and {WOULD_LOAD}");
        assert!(remedy_of_blog(&both).contains("it saves what it replaces, and restarts blog"));
    }
}
