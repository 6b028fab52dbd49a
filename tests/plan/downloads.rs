//! Downloads and migrations in plans: the secret of a download needs a grant, and previews say what stays.

use config_plan::preview::Content;
use config_plan::{Planner, secrets};

use super::commits::{Commit, Texts, deadline, managed};
use super::trees::{CLUSTER, SERVICES};

const TOKEN: &str = ".secrets/token.ref.toml";
const GRANTED: &str = "version = 'aaaaaaaaaaaaaaaa'\nservices = ['app']\ngroups = ['web']";
const NODES: &str = "[node.n1]\ngroups = ['web']\n[node.n2]\ngroups = ['web']\n[node.n3]";

fn document(digit: &str) -> String {
    let sum = digit.repeat(64);
    format!(
        "[service.app]\n\
         setup = [{{ run = ['migrate'], user = 'app', before_reload = true, on_change = true }}]\n\
         fetch = [{{ url = 'https://example.com/app', sha256 = '{sum}', to = '/opt/app', secret = 'token' }}]"
    )
}

fn changing(changes: Texts<'_>) -> Commit {
    Commit::new(&[(CLUSTER, NODES), (TOKEN, GRANTED), (SERVICES, &document("a"))], changes)
}

fn refusal(commit: &Commit) -> String {
    secrets::ungranted(commit.comparison(), deadline()).unwrap().iter().map(ToString::to_string).collect()
}

#[test]
fn secret_of_a_download_must_exist_and_be_granted() {
    let misspelt = document("a").replace("'token'", "'tokem'");
    let other_service = GRANTED.replace("'app'", "'db'");
    for (change, reason) in [
        ((SERVICES, misspelt.as_str()), "there is no secret tokem"),
        ((TOKEN, ""), "there is no secret token"),
        ((TOKEN, other_service.as_str()), "not granted to the service app"),
        ((CLUSTER, "[node.n1]\ngroups = ['web']\n[node.n2]"), "not granted to this node, only to"),
    ] {
        let refusal = refusal(&changing(&[change]));
        assert!(refusal.starts_with("default/services.toml:3:") && refusal.contains(reason), "{change:?}: {refusal}");
    }
    assert_eq!(refusal(&changing(&[(SERVICES, &document("b"))])), "");
}

#[test]
fn secret_that_was_missing_before_refuses_nothing() {
    assert_eq!(refusal(&Commit::new(&[(SERVICES, &document("a"))], &[(SERVICES, &document("b"))])), "");
}

#[test]
fn new_token_counts_and_changes_no_service() {
    let commit = changing(&[(TOKEN, &GRANTED.replace("aaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbb"))]);
    assert!(commit.affected("n1").is_empty());
    let planner = Planner::new(&commit.after).unwrap();
    let version_on = |node| Some(planner.download_secrets(&managed(node)).unwrap().remove(0).granted.ok()?.version);
    assert_eq!(version_on("n1").as_deref(), Some("bbbbbbbbbbbbbbbb"));
    assert_eq!(version_on("n3"), None);
}

#[test]
fn preview_of_an_upgrade_names_its_migration() {
    let preview = changing(&[(SERVICES, &document("b"))]).preview("n1");
    let Some(Content::File { data, .. }) = &preview.items[0].after else { panic!("{preview:?}") };
    let text = String::from_utf8_lossy(data);
    for key in ["sha256 = \"bbbb", "secret = \"token\"", "user = \"app\"", "before_reload = true", "on_change = true"] {
        assert!(text.contains(key), "{key}: {text}");
    }
    assert_eq!(preview.items[0].remarks, ["runs \"migrate\" for app unless this is a revert, and its effects stay"]);

    let mirror = document("a").replace("example.com", "example.org");
    assert!(changing(&[(SERVICES, &mirror)]).preview("n1").items[0].remarks.is_empty());
}
