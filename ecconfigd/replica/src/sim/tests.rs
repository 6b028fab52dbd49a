#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::time::Instant;

use tiers::setting;

use super::damage::Damage;
use super::faults::{Counts, Fault};
use super::mutants::Mutant;
use super::net::NetworkConditions;
use super::plan::Plan;
use super::progress;
use super::run::{Report, run};

/// The number of seeds of one long test. Four tests share the work, so that several cores are used.
const SEEDS: u64 = 500;

fn describe(report: &Report) -> String {
    let what = report.failure.as_deref().unwrap_or("nothing");
    format!(
        "\n{}\n\nseed {}: {what}\nreplay it with ECC_SIM_SEED={} cargo test -p ecconfigd-replica --lib sim::tests::one_seed -- --ignored --nocapture\n",
        report.lines.join("\n"),
        report.seed,
        report.seed
    )
}

fn passes(seed: u64) -> Report {
    let report = run(Plan::new(seed), None);
    assert!(report.failure.is_none(), "{}", describe(&report));
    report
}

/// Runs every fourth seed from `first` on.
fn seeds(first: u64) {
    let start = setting::<u64>("ECC_SIM_START").unwrap_or(0);
    let count = setting::<u64>("ECC_SIM_SEEDS").map_or(SEEDS, |all| all.div_ceil(4));
    let (began, mut acks, mut reads, mut events, mut virtual_ms) = (Instant::now(), 0, 0, 0, 0);
    let mut faults = Counts::new();
    for seed in (0..count).map(|at| start + at * 4 + first) {
        let report = passes(seed);
        acks += report.acks;
        reads += report.reads;
        events += report.events;
        virtual_ms += report.virtual_ms;
        report.faults.into_iter().for_each(|(fault, times)| *faults.entry(fault).or_default() += times);
    }
    println!(
        "{count} seeds in {:.1} s: {} s of cluster time, {acks} commits acknowledged, {reads} fresh reads, {events} events",
        began.elapsed().as_secs_f64(),
        virtual_ms / 1000
    );
    println!("{faults:?}");
    let never: Vec<_> = Fault::COMMON.into_iter().filter(|fault| !faults.contains_key(fault)).collect();
    assert!(never.is_empty() || count < SEEDS, "these faults never happened: {never:?}");
}

#[test]
fn first_seeds_pass() {
    for seed in 0..36 {
        passes(seed);
    }
}

/// Other seeds than those of the four tests below.
#[test]
#[ignore = "release tier"]
fn further_seeds_pass() {
    for seed in 4 * SEEDS..6 * SEEDS {
        passes(seed);
    }
}

#[test]
#[ignore = "release tier"]
fn seeds_0() {
    seeds(0);
}

#[test]
#[ignore = "release tier"]
fn seeds_1() {
    seeds(1);
}

#[test]
#[ignore = "release tier"]
fn seeds_2() {
    seeds(2);
}

#[test]
#[ignore = "release tier"]
fn seeds_3() {
    seeds(3);
}

/// `ECC_SIM_SEED` selects one seed, with its whole trace.
fn progresses(seeds: std::ops::Range<u64>) {
    let only = setting::<u64>("ECC_SIM_SEED");
    for seed in only.map_or(seeds, |seed| seed..seed + 1) {
        let Report { failure, lines, .. } = run(Plan { verbose: only.is_some(), ..progress::plan(seed) }, None);
        assert_eq!(failure, None, "{}\nreplay it by running this test with ECC_SIM_SEED={seed}", lines.join("\n"));
    }
}

#[test]
fn slow_hardware_makes_progress() {
    progresses(0..3);
}

#[test]
#[ignore = "release tier"]
fn slow_hardware_makes_progress_with_more_seeds() {
    progresses(3..30);
}

#[test]
#[ignore = "release tier"]
fn slow_hardware_makes_progress_with_further_seeds() {
    progresses(30..setting("ECC_SIM_SEEDS").unwrap_or(150));
}

#[test]
fn every_damage_is_survived() {
    for damage in Damage::ALL {
        let plan =
            |seed| Plan { damage: Some(damage), objects: damage == Damage::Pack, load_ms: 900, ..Plan::new(seed) };
        let struck = (0..20).find(|seed| {
            let report = run(plan(*seed), None);
            assert!(report.failure.is_none(), "{damage:?}: {}", describe(&report));
            report.faults.contains_key(&damage.fault())
        });
        println!("{damage:?} strikes with seed {struck:?}");
        assert!(struck.is_some(), "{damage:?} never struck");
    }
}

/// Runs one seed, chosen by hand, with its whole trace.
#[test]
#[ignore = "by hand: replays the seed ECC_SIM_SEED"]
fn one_seed() {
    let seed = setting("ECC_SIM_SEED").expect("ECC_SIM_SEED names a seed");
    let mutant = std::env::var("ECC_SIM_MUTANT").ok();
    let mutant = mutant.map(|name| Mutant::ALL.into_iter().find(|m| format!("{m:?}") == name).unwrap());
    let plan = mutant.map_or_else(|| Plan::new(seed), |mutant| with_a_bug(seed, mutant));
    let report = run(Plan { verbose: true, ..plan }, mutant);
    println!("digest {:016x}", report.digest);
    assert!(report.failure.is_none(), "{}", describe(&report));
}

#[test]
#[ignore = "system tier"]
fn a_seed_replays() {
    for seed in 0..16 {
        let (first, second) = (run(Plan::new(seed), None), run(Plan::new(seed), None));
        let differs = first.lines.iter().zip(&second.lines).find(|(a, b)| a != b);
        assert_eq!(first.digest, second.digest, "seed {seed} differs, first in {differs:?}");
    }
}

/// A longer run with the fault that the mutant needs, so that the first seeds find it.
fn with_a_bug(seed: u64, mutant: Mutant) -> Plan {
    let plan = Plan { load_ms: 1500, ..Plan::new(seed) };
    match mutant {
        Mutant::UnsyncedPacks | Mutant::UnsyncedMerges | Mutant::RemovesPacksFirst => Plan { objects: true, ..plan },
        Mutant::TrustsPacks => Plan { objects: true, damage: Some(Damage::Pack), ..plan },
        Mutant::TrustsPages => Plan { damage: Some(Damage::Database), ..plan },
        Mutant::TrustsSnapshots => Plan { damage: Some(Damage::Snapshot), ..plan },
        // These need lost responses.
        Mutant::RetriesNonIdempotent | Mutant::UnknownAsNotExecuted => {
            Plan { network: NetworkConditions { loss_permille: 150, ..plan.network.clone() }, ..plan }
        }
        Mutant::IgnoresDivergence => Plan { damage: Some(Damage::Row), ..plan },
        _ => plan,
    }
}

#[test]
#[ignore = "release tier"]
fn every_mutant_is_caught() {
    let only = std::env::var("ECC_SIM_MUTANT").ok();
    for mutant in Mutant::ALL {
        if only.as_ref().is_some_and(|only| *only != format!("{mutant:?}")) {
            continue;
        }
        let began = Instant::now();
        let caught = (0..4 * SEEDS).find_map(|seed| {
            let report = run(with_a_bug(seed, mutant), Some(mutant));
            report.failure.map(|what| (seed, what))
        });
        let (seed, what) = caught.unwrap_or_else(|| panic!("{mutant:?} was not caught by any seed"));
        println!("{mutant:?} caught by seed {seed} in {:.1} s: {what}", began.elapsed().as_secs_f64());
    }
}
