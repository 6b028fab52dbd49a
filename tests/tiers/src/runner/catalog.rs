//! Finds all tests that Cargo has built, with the tier and the turn of each.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use serde::Deserialize;

/// Crates that read no clock: all of their tests only compute.
const SIMULATED_CRATES: [&str; 3] = ["cidr/engine", "duravip/core", "logd/journal"];
/// Modules whose tests only compute, in any crate.
const SIMULATED_MODULES: [&str; 4] = ["sim", "simulation", "model", "fuzzing"];
/// The longest tests start first, so that none of them runs alone at the end.
const LONGEST_MODULES: [&str; 8] =
    ["sim", "first_steps", "long_runs", "external_witness", "kernels", "secrets", "undo", "up"];

/// Which tests run together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Tier {
    Quick,
    System,
    Release,
}

impl Tier {
    pub fn name(self) -> &'static str {
        match self {
            Tier::Quick => "quick",
            Tier::System => "system",
            Tier::Release => "release",
        }
    }
}

/// A turn begins when all tests of the previous one have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Tests that keep a processor busy, and would delay real timers.
    Simulations,
    /// Tests that mostly wait for real programs.
    RealTime,
    /// Tests whose timers are so short that no other test may run.
    Alone,
}

#[derive(Debug)]
pub struct Test {
    pub program: PathBuf,
    /// The directory of its crate.
    pub dir: PathBuf,
    /// Its path in the program.
    pub name: String,
    /// The directory of its crate in the checkout, and its path.
    pub title: String,
    /// `None` for a tool that a developer runs by hand.
    pub tier: Option<Tier>,
    pub turn: Turn,
}

/// A line of `cargo test --no-run --message-format=json`. Only those of artifacts have these fields.
#[derive(Deserialize)]
struct Message {
    executable: Option<PathBuf>,
    manifest_path: Option<PathBuf>,
    profile: Option<Profile>,
    target: Option<Target>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// The tests of all programs that Cargo's messages name, the longest first. The unit tests of the `late` crates are in the
/// system tier, unless they name another.
pub fn find(messages: &str, late: &[String]) -> anyhow::Result<Vec<Test>> {
    let mut tests = Vec::new();
    let mut programs = BTreeSet::new();
    for line in messages.lines() {
        let message = serde_json::from_str(line).with_context(|| format!("not a message of Cargo: {line}"))?;
        let Message { executable: Some(program), manifest_path: Some(manifest), profile: Some(profile), target } =
            message
        else {
            continue;
        };
        // The messages may be those of several builds.
        if profile.test && programs.insert(program.clone()) {
            let is_late = target.is_some_and(|target| late.contains(&target.name.replace('_', "-")));
            let usual = if is_late { Tier::System } else { Tier::Quick };
            tests.extend(tests_of(&program, manifest.parent().context("a manifest has a directory")?, usual)?);
        }
    }
    tests.sort_by_key(|test| (!is_in(&test.name, &LONGEST_MODULES), test.title.clone()));
    Ok(tests)
}

/// `usual` is the tier of the tests that name none.
fn tests_of(program: &Path, dir: &Path, usual: Tier) -> anyhow::Result<Vec<Test>> {
    let reasons = reasons_to_ignore(program)?;
    let krate = dir.trim_prefix(tiers::checkout()).to_string_lossy();
    let mut tests = Vec::new();
    for name in list(program, &[])? {
        let title = format!("{krate} {name}").trim_start().to_owned();
        let is_simulation = SIMULATED_CRATES.contains(&&*krate) || is_in(&name, &SIMULATED_MODULES);
        let turn = if is_simulation { Turn::Simulations } else { Turn::RealTime };
        let (tier, turn) = match reasons.get(&name).map(String::as_str) {
            None => (Some(usual), turn),
            Some("system tier") => (Some(Tier::System), turn),
            Some("system tier, alone") => (Some(Tier::System), Turn::Alone),
            Some("release tier") => (Some(Tier::Release), turn),
            Some("release tier, alone") => (Some(Tier::Release), Turn::Alone),
            Some("child process") => continue,
            Some(reason) if reason.starts_with("by hand: ") => (None, turn),
            Some(reason) => bail!(
                "{title} is ignored for the reason {reason:?}, so no tier runs it\n\
                 hint: the reasons are \"system tier\", \"release tier\", \"child process\" and \"by hand: WHY\""
            ),
        };
        tests.push(Test { program: program.into(), dir: dir.into(), name, title, tier, turn });
    }
    Ok(tests)
}

fn is_in(test: &str, modules: &[&str]) -> bool {
    test.split("::").any(|module| modules.contains(&module))
}

/// The ignored tests with their reasons. A test program prints a reason only when it is asked to run the test.
fn reasons_to_ignore(program: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let names = list(program, &["--ignored"])?;
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let printed = output(Command::new(program).args(["--color=never", "--exact"]).args(&names))?;
    let reason = |name: &str| {
        let line = printed.lines().find(|line| line.starts_with(&format!("test {name} ")))?;
        Some(line.split_once("... ignored, ")?.1.to_owned())
    };
    Ok(names.iter().map(|name| (name.clone(), reason(name).unwrap_or_default())).collect())
}

fn list(program: &Path, options: &[&str]) -> anyhow::Result<Vec<String>> {
    let printed = output(Command::new(program).args(["--list", "--format=terse"]).args(options))?;
    Ok(printed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
