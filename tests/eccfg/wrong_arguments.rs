//! A command with a wrong argument does what was meant, or fails.

use crate::eccfg::session::{Server, Session};

fn with_two_commits(server: &Server) -> Session<'_> {
    let mut session = Session::new(server);
    session.checkout("a");
    session.edit("a/global/cluster.toml", "[node.n1]\naddress = \"127.0.0.1\"\n[node.web1]\naddress = \"127.0.0.2\"\n");
    for text in ["a = 1\n", "a = 2\n"] {
        session.edit("a/default/x.toml", text);
        expect(&mut session, "a", "commit --add-all -m change", 0, "Committed");
    }
    session
}

#[track_caller]
fn expect(session: &mut Session<'_>, below: &str, line: &str, status: i32, words: &str) {
    let output = session.run(below, &line.split(' ').collect::<Vec<_>>());
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(status) && text.contains(words), "{line}: {}\n{text}", output.status);
}

#[test]
fn revisions_count_unless_files_have_their_names() {
    let server = Server::start();
    let mut session = with_two_commits(&server);
    for below in ["a", "a/default", ""] {
        for line in ["diff r2 r3", "diff 2..3", "diff r2", "diff r2 r3 --repo default"] {
            expect(&mut session, below, line, 0, "-a = 1\n+a = 2\n");
        }
        expect(&mut session, below, "revert r3", 2, "`eccfg revert --commit r3`");
        expect(&mut session, below, "log r3", 2, "`eccfg show r3`");
    }

    session.checkout("behind");
    session.edit("a/r3/file", "of the node r3\n");
    expect(&mut session, "a", "commit --add-all -m layer", 0, "Committed");
    std::fs::remove_dir_all(session.dir().join("a/r3")).unwrap();
    expect(&mut session, "a", "diff r2 r3", 2, "no file or directory r2");
    expect(&mut session, "a", "diff r3 --repo default", 2, "need revisions");
    expect(&mut session, "a", "revert r3", 0, "Reverted r3/file");
    session.edit("a/r3/file", "edited\n");
    expect(&mut session, "a", "diff r3", 0, "+edited");
    expect(&mut session, "behind", "revert r3", 0, "nothing to revert");
}

#[test]
fn enrolled_node_needs_no_entry() {
    let server = Server::start();
    let mut session = with_two_commits(&server);
    session.edit("a/global/cluster.toml", "[node.web1]\naddress = \"127.0.0.2\"\n");
    expect(&mut session, "a", "effective x.toml --node n1", 0, "a = 2");
}

#[test]
fn misspelt_names_are_errors() {
    let server = Server::start();
    let mut session = with_two_commits(&server);
    for command in ["diff", "revert", "revert --commit 3"] {
        expect(&mut session, "a", &format!("{command} default/y.toml"), 2, "no file or directory default/y.toml");
    }
    for command in ["status", "try"] {
        expect(&mut session, "a", &format!("{command} --node nowhere"), 1, "no such node: nowhere");
    }
    for command in ["render x.toml", "effective x.toml"] {
        expect(&mut session, "a", &format!("{command} --node nowhere"), 1, "there is no node nowhere");
        expect(&mut session, "a", &format!("{command} --node wbe1"), 1, "did you mean web1?");
        expect(&mut session, "a", &format!("{command} --node web1"), 0, "a = 2");
        expect(&mut session, "a", &format!("{command} --node web2"), 0, "warning: there is no node web2");
    }
    expect(&mut session, "a", "status r3", 2, "`eccfg rollout r3`");
}

#[test]
fn filters_without_a_match_still_succeed() {
    let server = Server::start();
    let mut session = with_two_commits(&server);
    for line in ["status default/y.toml", "status --local default/y.toml"] {
        expect(&mut session, "a", line, 0, "warning: there is no file or directory default/y.toml");
    }
    expect(&mut session, "a", "resolve default/y.toml", 0, "no conflict there");
    for line in ["node list --subcluster defualt", "secret list --repo defualt"] {
        expect(&mut session, "a", line, 0, "warning: there is no repository defualt");
    }
}
