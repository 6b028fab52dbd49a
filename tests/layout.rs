//! Rules for the tests themselves. A file that no test program includes would pass without running.

use std::path::{Path, PathBuf};

/// The directories of the workspace's crates.
pub fn crates() -> Vec<PathBuf> {
    let mut all = listed_crates("members");
    all.push(tiers::checkout().join(""));
    all
}

/// The directories that this key of `[workspace]` lists.
fn listed_crates(key: &str) -> Vec<PathBuf> {
    let manifest: toml::Table = read(&tiers::checkout().join("Cargo.toml")).parse().unwrap();
    let members = manifest["workspace"][key].as_array().unwrap();
    members.iter().map(|member| tiers::checkout().join(member.as_str().unwrap())).collect()
}

pub fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The Rust files below a directory, without those of other crates.
pub fn sources(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()) {
        if path.extension() == Some("rs".as_ref()) {
            found.push(path);
        } else if path.is_dir() && !path.join("Cargo.toml").exists() {
            found.extend(sources(&path));
        }
    }
    found
}

/// Whether the module above a file declares it.
fn is_declared(file: &Path) -> bool {
    let module = if file.ends_with("mod.rs") { file.parent().unwrap().to_owned() } else { file.with_extension("") };
    let (dir, name) = (module.parent().unwrap(), module.file_name().unwrap().display());
    let parents = [dir.join("main.rs"), dir.join("mod.rs"), dir.with_extension("rs")];
    parents.iter().any(|parent| read(parent).contains(&format!("mod {name};")))
}

#[test]
fn each_crate_has_one_program_with_all_tests() {
    let mut checked = 0;
    for dir in crates() {
        let (main, manifest) = (dir.join("tests/main.rs"), read(&dir.join("Cargo.toml")));
        for file in sources(&dir.join("tests")).iter().filter(|file| **file != main) {
            assert!(is_declared(file), "{} is not a module of {}", file.display(), main.display());
            let has_one_program = manifest.contains("autotests = false") && manifest.matches("[[test]]").count() == 1;
            assert!(has_one_program, "{} has to name tests/main.rs as its only test program", dir.display());
            checked += 1;
        }
    }
    assert!(checked > 100, "only {checked} files");
}

#[test]
fn plain_cargo_test_selects_every_crate() {
    let selected = listed_crates("default-members");
    for dir in crates() {
        assert!(selected.contains(&dir), "add {} to default-members in Cargo.toml", dir.display());
    }
}

#[test]
fn no_file_is_included_by_its_path() {
    let attribute = concat!("#[", "path =");
    for dir in crates() {
        for file in ["src", "tests", "benches"].into_iter().flat_map(|part| sources(&dir.join(part))) {
            assert!(!read(&file).contains(attribute), "{}: what tests share belongs into tests/lab", file.display());
        }
    }
}
