//! The public items of `cluster` and `cidr-client` stay as they were released, so users' programs still compile.
//!
//! `items/compare.py` has the rules.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use lab::Need::Tool;
use lab::released::{self, Release};
use lab::{needs, ok};

/// A workspace in the shape of ours. `cluster/src/lib.rs` varies.
const SAMPLE: [(&str, &str); 6] = [
    ("Cargo.toml", "[workspace]\nresolver = '3'\nmembers = ['cluster', 'client', 'base']"),
    ("cluster/Cargo.toml", "package = { name = 'cluster', edition = '2024' }\ndependencies.base.path = '../base'"),
    ("client/Cargo.toml", "package = { name = 'cidr-client', edition = '2024' }"),
    ("client/src/lib.rs", "pub struct Sender;"),
    ("base/Cargo.toml", "package = { name = 'base', edition = '2024' }"),
    ("base/src/lib.rs", "pub mod api { ITEMS }"),
];

const ITEMS: &str = "
    #[derive(Clone)] pub struct CommitRequest { pub author: Author }
    #[derive(Debug, Clone)] pub struct Author { pub name: String }
    pub struct Head { pub revision: u64 }
    pub enum State { Running, Failed(String) }
    pub trait Store { fn head(&self) -> Head; }
    impl Head { pub fn next(&self) -> Option<Head> { None } }
    #[doc(hidden)]
    pub fn commit(_: &CommitRequest) -> Head { loop {} }
";

#[test]
#[ignore = "release tier"]
fn items_of_third_release_are_unchanged() {
    check_items(released::THIRD);
}

#[test]
#[ignore = "release tier"]
fn items_of_fourth_release_are_unchanged() {
    check_items(released::FOURTH);
}

#[test]
#[ignore = "release tier"]
fn items_of_fifth_release_are_unchanged() {
    check_items(released::FIFTH);
}

fn check_items(release: Release) {
    needs(&[Tool("python3")]);
    let dir = tempfile::tempdir().unwrap();
    let archive = dir.path().join("source.tar");
    let source = dir.path().join("source");
    std::fs::create_dir(&source).unwrap();
    let mut git = Command::new("git");
    ok(git.current_dir(checkout()).args(["archive", release.commit, "--output"]).arg(&archive));
    // With the times of the archive, Cargo would reuse the output of a build script that names an earlier directory.
    ok(Command::new("tar").args(["--touch", "-xf"]).arg(&archive).arg("-C").arg(&source));

    document(&source, &dir.path().join("old"));
    document(&checkout(), &dir.path().join("new"));
    let output = compare(&dir.path().join("old"), &dir.path().join("new"));
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

#[test]
#[ignore = "release tier"]
fn moved_items_and_longer_answers_pass() {
    assert_eq!(breaks_after("pub revision: u64", "pub revision: u64, pub time: u64"), "");
}

#[test]
#[ignore = "release tier"]
fn each_kind_of_break_is_named() {
    let cases = [
        ("pub fn commit", "fn commit", "cluster::api::commit is gone"),
        ("pub fn next", "fn next", "cluster::api::Head::next is gone"),
        ("#[derive(Clone)]", "", "cluster::api::CommitRequest: core::clone::Clone is gone"),
        ("revision: u64", "revision: u32", "cluster::api::Head.revision was u64, and is u32"),
        ("Failed(String)", "Failed(u8)", "cluster::api::State::Failed.0 was alloc::string::String, and is u8"),
        ("author: Author", "author: Author, pub id: u8", "cluster::api::CommitRequest has the new field id"),
        ("name: String", "name: String, id: u8", "cluster::api::Author has a new private field"),
        ("-> Head;", "-> Head; fn len(&self);", "cluster::api::Store requires the new item len"),
    ];
    for (from, to, expected) in cases {
        let breaks = breaks_after(from, to);
        assert!(breaks.contains(expected), "{from} became {to}: {breaks}");
    }
}

/// Returns what the comparison says once the items have moved into another crate, and `from` has become `to` in them.
fn breaks_after(from: &str, to: &str) -> String {
    needs(&[Tool("python3")]);
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("old");
    let new = dir.path().join("new");
    document_sample(&format!("pub mod api {{ {ITEMS} }}"), "", &old);
    document_sample("pub mod api { pub use base::api::*; }", &ITEMS.replace(from, to), &new);
    let output = compare(&old, &new);
    let breaks = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.success(), breaks.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    breaks
}

fn document_sample(cluster: &str, base_items: &str, out: &Path) {
    let source = tempfile::tempdir().unwrap();
    for (name, text) in SAMPLE.into_iter().chain([("cluster/src/lib.rs", cluster)]) {
        let path = source.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text.replace("ITEMS", base_items)).unwrap();
    }
    ok(Command::new("cargo").args(["generate-lockfile", "--offline"]).current_dir(source.path()));
    ok(script("document").arg(source.path()).arg(out).env("CARGO_TARGET_DIR", source.path().join("target")));
}

fn document(source: &Path, out: &Path) {
    ok(script("document").arg(source).arg(out));
}

fn compare(old: &Path, new: &Path) -> Output {
    script("compare.py").arg(old).arg(new).output().unwrap()
}

fn script(name: &str) -> Command {
    Command::new(checkout().join("tests/compat/items").join(name))
}

fn checkout() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
