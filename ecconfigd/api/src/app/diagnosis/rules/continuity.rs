//! Nodes that are ahead of the servers, commits that only they have, and copies of servers.

use config_plan::gate::GLOBAL;
use ec_wire::Head;

use crate::app::diagnosis::facts::{Facts, NodeFacts};
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

/// A secret that the lost commits have set, and that was set again since, is a conflict for git. Only the present version
/// has a value.
const KEEPING_SECRETS: &str = "`git config merge.secret.driver 'git merge-file --ours %A %O %B' && echo '.secrets/* \
    merge=secret' >> .git/info/attributes` keeps the secrets that you have set again, ";

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    for (node, address) in &facts.clones {
        let message = format!("a copy of it, which announces the address {address}, is refused");
        verdicts.add(Found::new(&codes::SERVER_CLONED, message).on(node));
    }
    facts.nodes.iter().for_each(|node| past(facts, node, verdicts));
}

fn past(facts: &Facts, node: &NodeFacts, verdicts: &mut Verdicts) {
    let past = &node.past;
    for program in &past.held {
        let message = format!("{program} is ahead of the servers, which went back in time; it keeps what it runs");
        verdicts.add(Found::new(&codes::SERVERS_WENT_BACK, message).on(node.name()).about(program));
    }
    // A server's agent has the same commits as its quarantine, or fewer.
    for (repo, head) in past.in_working_copy.iter().filter(|(repo, head)| past.in_quarantine.get(*repo) != Some(head)) {
        let path = if repo == GLOBAL { "/etc/eccluster/conf/global" } else { "/etc/eccluster/conf" };
        verdicts.add(lost(facts, node.name(), repo, head, "its working copy", path));
    }
    for (repo, head) in &past.in_quarantine {
        let place = format!("damaged/rebuilt-{} in its data directory", past.rebuilt_as);
        let path = format!("/var/lib/eccluster/ecconfigd/damaged/rebuilt-{}/repos/{repo}.git", past.rebuilt_as);
        verdicts.add(lost(facts, node.name(), repo, head, &place, &path));
    }
}

/// `path` is where the repository is with the default directories.
fn lost(facts: &Facts, node: &str, repo: &str, Head { revision, commit }: &Head, place: &str, path: &str) -> Found {
    let message =
        format!("{place} has commits of {repo} that the servers lack, up to the old r{revision} ({commit:.10})");
    let has_secrets = facts.secrets.iter().flatten().any(|secret| secret.repo == repo);
    let keeping_secrets = if has_secrets { KEEPING_SECRETS } else { "" };
    let remedy = format!(
        "In a clone of {repo}, `git fetch {node}:{path} {commit}` gets them, `git log ..FETCH_HEAD` lists them, \
         {keeping_secrets}and \
         `git merge FETCH_HEAD && git push` commits them again."
    );
    let found = Found::new(&codes::COMMITS_LOST, message).on(node).about(format!("{repo}:{commit:.10}"));
    Found { own_remedy: Some(remedy), ..found }
}
