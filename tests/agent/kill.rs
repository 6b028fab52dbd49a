//! SIGKILL of the agent at every fault point of an update.
//!
//! Invariants: the working copy is always the whole old or the whole new tree, no local edit is lost, and the
//! next agent ends at the target, with services that have loaded it. `eccfg/crash.rs` does the same with the
//! commands.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;

use ec_agent::fault as agent;
use ec_wire::{ChangeRequest, MultiCommitRequest, MultiCommitResponse, RepoChanges, ReportState};
use lab::node::Node;
use lab::{eventually, ok};
use repos::worktree::fault as worktree;

/// The fault points of an update that changes files. `flip.*` are those of one that only moves the base.
fn exchange_points() -> impl Iterator<Item = &'static str> {
    worktree::POINTS.iter().copied().filter(|point| !point.starts_with("flip."))
}

/// Every commit here changes all of these files, which are in several directories and in both repositories.
const FILES: &[&str] = &["default/web/conf", "default/web/deep/er/file", "n1/file", "global/file"];

/// Commits `content` to all [`FILES`] atomically. Returns the revision of `default`.
fn commit(node: &Node, content: &str) -> u64 {
    let changes = |repo: &str, path_in_repo: &dyn Fn(&str) -> Option<String>| RepoChanges {
        base: node.server.head(repo).revision.into(),
        changes: FILES
            .iter()
            .filter_map(|path| Some(ChangeRequest::put(path_in_repo(path)?, content.as_bytes().to_vec())))
            .collect(),
    };
    let in_global = |path: &str| path.strip_prefix("global/").map(str::to_owned);
    let in_default = |path: &str| (!path.starts_with("global/")).then(|| path.to_owned());
    let repos =
        [("default".to_owned(), changes("default", &in_default)), ("global".to_owned(), changes("global", &in_global))];
    let request = MultiCommitRequest { message: content.to_owned(), repos: repos.into() };
    let response: MultiCommitResponse =
        node.server.runtime.block_on(node.server.client().post_json("/api/v1/commits", &request)).unwrap();
    response.repos["default"].revision
}

/// The content of all [`FILES`], which must be the same.
#[track_caller]
fn tree_content(node: &Node, context: &str) -> String {
    let contents: BTreeSet<String> = FILES.iter().map(|path| node.read(path)).collect();
    assert_eq!(contents.len(), 1, "{context}: a mixture of trees: {contents:?}");
    contents.into_iter().next().unwrap()
}

const EDITED: &str = "default/edited";
const UNTRACKED: &str = "default/untracked";

/// A node whose agent has checked out content `0` and was killed, with a local edit and an untracked file.
fn node_with_local_edits() -> Node {
    let mut node = Node::new(&["web"]).with_checks();
    commit(&node, "0");
    node.server.commit("default", "Edited", &[(EDITED, "one\ntwo\nthree\n")]).unwrap();
    node.start();
    node.write(EDITED, "one\ntwo\nthree, as edited here\n");
    node.write(UNTRACKED, "mine\n");
    node.agent.kill();
    node
}

#[track_caller]
fn assert_edits_kept(node: &Node, context: &str) {
    assert_eq!(node.read(EDITED), "one\ntwo\nthree, as edited here\n", "{context}");
    assert_eq!(node.read(UNTRACKED), "mine\n", "{context}");
}

/// Runs an agent until it kills itself at the fault point.
#[track_caller]
fn die_at(node: &mut Node, point: &str) {
    node.agent.spawn_with_fault(point);
    eventually(&format!("the agent dies at {point}"), || node.agent.has_exited().then_some(()));
    assert_eq!(node.agent.wait().signal(), Some(9), "{point}: {}", node.agent.log());
}

/// The last two steps: `reload` and `verify`, once an update has ended.
fn last_steps(node: &Node) -> Vec<String> {
    let steps = node.steps();
    steps[steps.len().saturating_sub(2)..].to_vec()
}

fn activation(revision: u64, content: &str) -> [String; 2] {
    ["reload", "verify"].map(|step| format!("web {step} r{revision} {content}"))
}

#[test]
#[ignore = "system tier"]
fn agent_killed_during_update_reaches_the_target() {
    let mut node = node_with_local_edits();
    for (number, point) in exchange_points().chain(agent::POINTS.iter().copied()).enumerate() {
        let (old, new) = (number.to_string(), (number + 1).to_string());
        let revision = commit(&node, &new);
        node.take_steps();
        die_at(&mut node, point);
        let content = tree_content(&node, point);
        assert!(content == old || content == new, "{point}: {content}");
        // Services reload the new content only after the exchange.
        let exchanged = content == new;
        let activated = |steps: &[String]| steps.iter().any(|line| !line.contains(" check ") && line.ends_with(&new));
        assert!(exchanged || !activated(&node.steps()), "{point}: {:?}", node.steps());
        assert_edits_kept(&node, point);
        node.agent.spawn();
        node.wait_healthy(revision);
        node.wait_idle();
        assert_eq!(tree_content(&node, point), new, "{point}");
        assert_edits_kept(&node, point);
        assert_eq!(last_steps(&node), activation(revision, &new), "{point}");
        let record = node.record();
        assert_eq!(record["applied"]["default"]["revision"], revision, "{point}");
        assert!(record["given_up"].is_null(), "{point}: {record:#}");
        node.agent.kill();
    }
    ok(lab::git(&node.agent.wc).args(["fsck", "--strict", "--no-dangling"]));
}

#[test]
#[ignore = "release tier"]
fn agent_killed_during_rollback_completes_it() {
    let mut node = node_with_local_edits();
    let mut applied = node.server.head("default").revision;
    let mut content = "0".to_owned();
    // The rollback passes a point after the update has passed it for the last time. A third of the points
    // suffices: the working copy recovers as in the test above, and has tests of its own.
    let rollback = exchange_points().step_by(3).map(|point| {
        let passes_of_update = match point {
            "stage.locked" | "stage.planned" => 1,
            // Each of the two exchanges passes these for both repositories.
            "stage.patched" | "stage.refs-written" | "settle.git-carried" => 4,
            _ => 2,
        };
        format!("{point}#{}", passes_of_update + 1)
    });
    for (number, point) in rollback.chain(agent::ROLLBACK_POINTS.iter().map(|point| (*point).to_owned())).enumerate() {
        let bad = format!("{number} bad-verify");
        let revision = commit(&node, &bad);
        node.take_steps();
        die_at(&mut node, &point);
        let found = tree_content(&node, &point);
        assert!(found == content || found == bad, "{point}: {found}");
        assert_edits_kept(&node, &point);
        node.agent.spawn();
        let report = node.wait_for(revision, ReportState::Failed);
        // An agent that starts after the end of a rollback tries the rejected target once more.
        let expected_tries = if point == "agent.given-up" { 2 } else { 1 };
        let tries =
            || node.steps().iter().filter(|line| line.starts_with("web verify ") && line.ends_with(&bad)).count();
        eventually(&format!("{point}: the services have loaded the old content again"), || {
            (tries() == expected_tries && last_steps(&node) == activation(applied, &content)).then_some(())
        });
        node.wait_idle();
        assert!(report.detail.contains("verify of web failed"), "{point}: {report:#?}");
        assert!(report.detail.contains("rolled back to the previous revision"), "{point}: {report:#?}");
        assert_eq!(tree_content(&node, &point), content, "{point}");
        assert_edits_kept(&node, &point);
        assert_eq!(last_steps(&node), activation(applied, &content), "{point}");
        assert_eq!(tries(), expected_tries, "{point}: {:#?}", node.steps());
        assert_eq!(node.record()["applied"]["default"]["revision"], applied, "{point}");
        // A good revision from time to time, so that not all rollbacks have the same destination.
        if number % 4 == 3 {
            content = format!("good {number}");
            applied = commit(&node, &content);
            node.wait_healthy(applied);
        }
        node.agent.kill();
    }
}

#[test]
#[ignore = "release tier"]
fn agent_killed_at_first_start_completes_the_checkout() {
    let mut node = Node::new(&["web"]);
    commit(&node, "0");
    let points = worktree::CREATE_POINTS.iter().chain(agent::CREATE_POINTS);
    for (number, point) in
        points.copied().chain(["stage.patched-first", "exchange.before", "exchange.after"]).enumerate()
    {
        let context = format!("{point} at the first start");
        node.agent.wc = node.agent.dir().join(number.to_string()).join("conf");
        // An empty directory at the working copy's path is replaced.
        std::fs::create_dir_all(&node.agent.wc).unwrap();
        for record in ["agent/state.json", "agent/state.spare.json"] {
            let _ = std::fs::remove_file(node.agent.dir().join(record));
        }
        node.take_steps();
        die_at(&mut node, point);
        node.agent.spawn();
        let revision = node.server.head("default").revision;
        // The record may not exist yet.
        eventually(&context, || {
            let path = node.agent.dir().join("agent/state.json");
            let record: serde_json::Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
            (record["applied"]["default"]["revision"] == revision && record["underway"].is_null()).then_some(())
        });
        assert_eq!(tree_content(&node, &context), "0");
        assert_eq!(last_steps(&node), activation(revision, "0"), "{context}");
        assert_eq!(ok(lab::git(&node.agent.wc).args(["status", "--porcelain"])), "", "{context}");
        // eccfg finds servers and CA in the working copy.
        let mut pull = lab::eccluster(node.server.dir.path());
        pull.arg("eccfg").args(["--username", "admin", "--password-file"]).arg(node.server.password_file());
        ok(pull.current_dir(&node.agent.wc).args(["pull"]));
        node.agent.kill();
    }
}

/// Lets the service `web` install its files. Returns their directory.
fn install_web(node: &Node) -> PathBuf {
    let to = node.dir.join("etc-web");
    let agent_toml = node.agent.config.join("agent.toml");
    let text = std::fs::read_to_string(&agent_toml).unwrap();
    let install = format!("install = [{{ from = \"web\", to = \"{}\" }}]\n", to.display());
    std::fs::write(&agent_toml, text + &install).unwrap();
    to
}

/// Three files of a service, which must be those of one revision once the next agent has ended the update.
#[test]
fn agent_killed_during_installation_ends_it() {
    let mut node = Node::new(&["web"]);
    let to = install_web(&node);
    let names = ["conf", "deep/er/file", "other"];
    let commit = |node: &Node, content: &str| {
        let paths = names.map(|name| format!("default/web/{name}"));
        let files: Vec<(&str, &str)> = paths.iter().map(|path| (path.as_str(), content)).collect();
        node.server.commit("default", content, &files).unwrap().revision
    };
    let installed = || names.map(|name| std::fs::read_to_string(to.join(name)).unwrap_or_default());
    let mut content = "0".to_owned();
    commit(&node, &content);
    node.start();
    node.agent.kill();

    // Each file has two points. The restored ones follow those of the installation.
    let good = ["agent.install-begun", "agent.exchanged", "agent.installing", "agent.installing#4", "agent.installed"];
    for (number, point) in good.into_iter().chain(["agent.install-recorded"]).enumerate() {
        content = format!("good {number}");
        let revision = commit(&node, &content);
        die_at(&mut node, point);
        node.agent.spawn();
        node.wait_healthy(revision);
        node.wait_idle();
        assert_eq!(installed(), [content.as_str(); 3], "{point}");
        node.agent.kill();
    }
    for (number, point) in
        ["agent.failed", "agent.installing#8", "agent.installing#11", "agent.back-activated"].into_iter().enumerate()
    {
        let revision = commit(&node, &format!("{number} bad-verify"));
        die_at(&mut node, point);
        node.agent.spawn();
        node.wait_for(revision, ReportState::Failed);
        node.wait_idle();
        assert_eq!(installed(), [content.as_str(); 3], "{point}");
        node.agent.kill();
    }
}

#[test]
#[ignore = "release tier"]
fn spare_journal_leaves_scarce_space_free() {
    let mut node = Node::new(&["web"]);
    let data = node.agent.dir().join("agent");
    let _disk = lab::Tmpfs::mount(&data, 1 << 20);
    install_web(&node);
    node.server.commit("default", "Small", &[("default/web/conf", "one")]).unwrap();
    node.start();
    for (bytes, has_spare) in [(3_000, true), (300_000, false)] {
        node.agent.kill();
        let commit = node.server.commit("default", "Grow", &[("default/web/list", &"x".repeat(bytes))]).unwrap();
        die_at(&mut node, "agent.installed");
        assert_eq!(data.join("install.spare.journal").exists(), has_spare, "{bytes} bytes");
        node.agent.spawn();
        node.wait_healthy(commit.revision);
    }
    node.agent.kill();
}
