//! Local edits that an update could not merge are saved outside the tree until the user drops them.

use crate::eccfg::session::{Server, Session};

/// In `b`, the file `default/note` has a local edit, and `a` has committed its deletion.
fn edited_and_deleted_note(server: &Server) -> Session<'_> {
    let mut session = Session::new(server);
    session.checkout("a");
    session.edit("a/default/note", "a note\n");
    session.run("a", &["commit", "--add-all", "-m", "a note"]);
    session.checkout("b");
    session.run("a", &["delete", "default/note"]);
    session.run("a", &["commit", "-m", "no note"]);
    session.edit("b/default/note", "mine\n");
    session
}

#[test]
fn saved_edit_is_kept_until_dropped() {
    let server = Server::start();
    let mut session = edited_and_deleted_note(&server);
    session.run("b", &["pull"]);
    session.run("b", &["pull", "--theirs"]);
    assert!(!session.dir().join("b/default/note").exists());
    session.run("b", &["status"]);
    assert_eq!(session.read(".b.eccfg/saved/1/file"), "mine\n");
    session.run("b", &["resolve", "--put-aside", "default/other"]);
    session.run("b", &["--json", "resolve", "--put-aside", "."]);
    session.run("b", &["status"]);
    session.run("b", &["resolve", "--put-aside", "--revert", "."]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn saved_edit_survives_removal_of_the_tree() {
    let server = Server::start();
    let mut session = edited_and_deleted_note(&server);
    session.run("b", &["pull", "--theirs"]);
    std::fs::remove_dir_all(session.dir().join("b")).expect("the tree can be removed");
    session.comment("b is removed and created again");
    session.run("", &["status", "--wc", "b"]);
    session.run("", &["bootstrap", "--clustername", "default", "--wc", "b"]);
    session.run("b", &["status"]);
    assert_eq!(session.read(".b.eccfg/saved/1/file"), "mine\n");
    insta::assert_snapshot!(session.transcript());
}
