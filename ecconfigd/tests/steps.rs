//! A revision is the step from the revision before it, whatever commits a push has brought.

use serde_json::{Value, json};

use crate::access::{clone_as_admin, git};
use crate::support::{PASSWORD, TestServer};

/// How a push brings its files. Each file has a commit of its own.
#[derive(Debug, Clone, Copy)]
pub enum Shape {
    /// The commits follow the head.
    SeveralCommits,
    /// `git pull` has merged the colleague's revision into them.
    Pulled,
    /// The last commit comes after that merge.
    PulledBetween,
}

pub const SHAPES: [Shape; 3] = [Shape::SeveralCommits, Shape::Pulled, Shape::PulledBetween];

/// The file of the colleague's revision.
pub const THEIRS: &str = "default/theirs/conf";

/// Makes two revisions: a colleague commits [`THEIRS`], and `files` are pushed. Returns the second one.
pub async fn push(server: &TestServer, shape: Shape, files: &[&str]) -> u64 {
    let (_home, clone) = clone_as_admin(server);
    let must = |args: &[&str]| {
        let (ok, text) = tokio::task::block_in_place(|| git(&clone, server, args));
        assert!(ok, "git {args:?}: {text}");
    };
    let text = format!("[Unit]\n# {shape:?}\n");
    let commit = |file: &str| {
        std::fs::create_dir_all(clone.join(file).parent().unwrap()).unwrap();
        std::fs::write(clone.join(file), &text).unwrap();
        must(&["add", file]);
        must(&["commit", "-q", "-m", "test"]);
    };
    let theirs = server.commit("default", &[(THEIRS, &text)]).await;
    let (before_pull, after_pull) = files.split_at(match shape {
        Shape::SeveralCommits => 0,
        Shape::Pulled => files.len(),
        Shape::PulledBetween => files.len() - 1,
    });
    for file in before_pull {
        commit(file);
    }
    must(&["pull", "-q", "--no-rebase", "--no-edit"]);
    for file in after_pull {
        commit(file);
    }
    must(&["tag", &format!("{shape:?}")]);
    must(&["push", "-q", "--tags", "origin", "main"]);
    assert_eq!(server.head("default").await, theirs + 1);
    theirs + 1
}

const FILES: [&str; 2] = ["default/web/one", "default/zone/two"];

/// This field of each element that has it.
fn fields(list: &Value, name: &str) -> Vec<Value> {
    list.as_array().unwrap().iter().filter_map(|item| item.get(name).cloned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_shows_the_step() {
    let server = TestServer::start().await;
    let get = async |path: String| server.json(&format!("/api/v1/repos/default/{path}")).await;
    for shape in SHAPES {
        let revision = push(&server, shape, &FILES).await;
        let detail = get(format!("commits/{revision}")).await;
        let before = get(format!("commits/{}", revision - 1)).await;
        assert_eq!(fields(&detail["diff"]["changes"], "path"), FILES, "{shape:?}");
        assert_eq!(detail["diff"]["from"], before["commit"], "{shape:?}");
        assert_eq!(get(format!("commits/{}", detail["commit"].as_str().unwrap())).await, detail, "{shape:?}");
        assert_eq!(get("diff".into()).await, detail["diff"], "{shape:?}");

        let all: Vec<u64> = (1..=revision).rev().collect();
        let log = get("log?only_revisions=true".into()).await;
        assert_eq!(log.as_array().unwrap().len(), all.len(), "{shape:?}: {log}");
        assert_eq!(fields(&log, "revision"), all, "{shape:?}");

        let last = get("last-commits?path=default".into()).await;
        for (file, expected) in [(FILES[0], revision), (FILES[1], revision), (THEIRS, revision - 1)] {
            let log = get(format!("log?limit=1&path={file}")).await;
            assert_eq!(log[0]["revision"], expected, "{shape:?}: log of {file}");
            let index = last["entries"][file.rsplit_once('/').unwrap().0].as_u64().unwrap() as usize;
            assert_eq!(last["commits"][index]["revision"], expected, "{shape:?}: last commit of {file}");
        }
        let blame = get(format!("blame/{THEIRS}")).await;
        assert_eq!(blame["commits"].as_array().unwrap().last().unwrap()["revision"], revision - 1, "{shape:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_accounts_see_revisions_by_their_step() {
    let server = TestServer::start().await;
    server.add_account("web", json!({"role": "reader", "paths": ["default:default/web"]})).await;
    server.add_account("colleague", json!({"role": "reader", "paths": ["default:default/theirs"]})).await;
    let get = async |name: &str, path: String| {
        let request = server.anonymous(reqwest::Method::GET, &format!("/api/v1/repos/default/{path}"));
        request.basic_auth(name, Some(PASSWORD)).send().await.unwrap()
    };
    for shape in SHAPES {
        let revision = push(&server, shape, &FILES).await;
        for (name, seen, hidden) in [("web", revision, revision - 1), ("colleague", revision - 1, revision)] {
            assert_eq!(get(name, format!("commits/{seen}")).await.status(), 200, "{shape:?}: {name}");
            assert_eq!(get(name, format!("commits/{hidden}")).await.status(), 404, "{shape:?}: {name}");
            let log: Value = get(name, "log".into()).await.json().await.unwrap();
            assert_eq!(log[0]["revision"], seen, "{shape:?}: {name}: {log}");
            assert!(!fields(&log, "revision").contains(&json!(hidden)), "{shape:?}: {name}: {log}");
            // The tag names a revision with files that neither may read.
            let refs: Value = get(name, "refs".into()).await.json().await.unwrap();
            assert_eq!(fields(&refs, "name"), ["refs/heads/main"], "{shape:?}: {name}");
        }
    }
}
