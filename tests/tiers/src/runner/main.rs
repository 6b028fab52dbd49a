//! Runs the tests of one tier. `tests/run` builds them and calls this program.
//!
//! Invariants: every test runs once, in a process of its own. No simulation runs beside a test with real timers.
//! A test that exceeds its time is killed and named. A run without a test fails.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the report is this program's result")]

mod catalog;
mod execute;
mod parts;
mod processors;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use catalog::{Test, Tier, Turn};
use clap::Parser;
use execute::Verdict;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parts::Part;
use processors::Ticks;
use tokio::signal::unix::{SignalKind, signal};

/// Each test with real timers starts several programs. More of them at once exhaust the kernel's limits for inotify.
const MOST_REAL_TIME_TESTS: usize = 8;
/// For so long the processors have to be half idle before a further test begins.
const IDLE_TIME: Duration = Duration::from_secs(1);

#[derive(Parser)]
#[command(name = "tests/run")]
struct Options {
    #[arg(long)]
    tier: Tier,
    /// Runs only this part of the release tier
    #[arg(long)]
    part: Option<Part>,
    /// The file with the output of `cargo test --no-run --message-format=json`
    #[arg(long)]
    built: PathBuf,
    /// A crate whose unit tests are in the system tier
    #[arg(long, value_name = "CRATE")]
    late: Vec<String>,
    /// After how many seconds a test counts as hung
    #[arg(long)]
    timeout: Option<u64>,
    /// Runs only the tests whose names contain one of these
    words: Vec<String>,
}

impl Options {
    fn selects(&self, test: &Test) -> bool {
        let is_named = self.words.is_empty() || self.words.iter().any(|word| test.title.contains(word));
        is_named && self.part.is_none_or(|part| part == Part::of(&test.title))
    }

    /// Longer than the deadlines of the labs, so that a test which waits in vain says for what.
    fn timeout(&self) -> Duration {
        let minutes = match self.tier {
            Tier::Quick => 5,
            Tier::System => 15,
            Tier::Release => 45,
        };
        Duration::from_secs(self.timeout.unwrap_or(minutes * 60))
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let options = Options::parse();
    // Dropping the run kills the tests that are running.
    let result = tokio::select! {
        result = run(&options) => result,
        result = interruption() => result,
    };
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::FAILURE
    })
}

async fn interruption() -> anyhow::Result<ExitCode> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {}, _ = hangup.recv() => {} }
    bail!("the run was interrupted")
}

async fn run(options: &Options) -> anyhow::Result<ExitCode> {
    let messages = std::fs::read_to_string(&options.built).context("cannot read the messages of Cargo")?;
    let mut all = catalog::find(&messages, &options.late)?;
    all.retain(|test| options.selects(test));
    let (chosen, others): (Vec<&Test>, Vec<&Test>) = all.iter().partition(|test| test.tier == Some(options.tier));
    ensure!(!chosen.is_empty(), "the {} tier has no such test{}", options.tier.name(), how_to_run(&others));

    // The quick tier is the first that a newcomer sees, so it shows what it leaves out.
    if options.tier == Tier::Quick {
        for test in &others {
            let place = test.tier.map_or("by hand".to_owned(), |tier| format!("{} tier", tier.name()));
            println!("ignored          {} ({place})", test.title);
        }
    }
    let begun = Instant::now();
    let mut failed = Vec::new();
    for turn in [Turn::Simulations, Turn::RealTime, Turn::Alone] {
        let tests = chosen.iter().copied().filter(|test| test.turn == turn);
        failed.extend(run_concurrently(tests, concurrency(turn), options).await?);
    }

    println!();
    failed.iter().for_each(|title| println!("failed: {title}"));
    println!(
        "test result: {}. {} passed; {} failed; {} ignored; {} tier in {} s{}",
        if failed.is_empty() { "ok" } else { "FAILED" },
        chosen.len() - failed.len(),
        failed.len(),
        others.len(),
        options.tier.name(),
        begun.elapsed().as_secs(),
        how_to_run(&others)
    );
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// How many tests run concurrently.
struct Concurrency {
    usual: usize,
    /// While the running tests leave the processors idle.
    most: usize,
}

fn concurrency(turn: Turn) -> Concurrency {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    match turn {
        Turn::Simulations => Concurrency { usual: processors, most: processors },
        Turn::RealTime => Concurrency {
            usual: (processors + 1).min(MOST_REAL_TIME_TESTS),
            most: (processors * 3).min(MOST_REAL_TIME_TESTS),
        },
        Turn::Alone => Concurrency { usual: 1, most: 1 },
    }
}

/// Prints each result when it is known. Returns the titles of the tests that did not pass.
async fn run_concurrently<'a>(
    mut tests: impl Iterator<Item = &'a Test>,
    concurrency: Concurrency,
    options: &Options,
) -> anyhow::Result<Vec<&'a str>> {
    let run = async |test: &'a Test| (test, execute::run(test, options.tier, options.timeout()).await);
    let mut running = FuturesUnordered::new();
    let mut failed = Vec::new();
    loop {
        let free = concurrency.usual.saturating_sub(running.len());
        running.extend(tests.by_ref().take(free).map(&run));
        let before = Ticks::now();
        let Ok(ended) = tokio::time::timeout(IDLE_TIME, running.next()).await else {
            if running.len() < concurrency.most && Ticks::now().was_half_idle_since(before) {
                running.extend(tests.next().map(&run));
            }
            continue;
        };
        let Some((test, outcome)) = ended else { return Ok(failed) };
        let outcome = outcome?;
        let word = match outcome.verdict {
            Verdict::Passed => "ok",
            Verdict::Failed => "FAILED",
            Verdict::Hung => "HUNG",
        };
        println!("{word:<6} {:>7.1} s {}", outcome.took.as_secs_f64(), test.title);
        if outcome.verdict != Verdict::Passed {
            println!("{}--- end of {}", outcome.output, test.title);
            failed.push(test.title.as_str());
        }
    }
}

/// The end of a line that names the commands which run these tests.
fn how_to_run(tests: &[&Test]) -> String {
    let commands = [
        (Tier::Quick, "`tests/run`"),
        (Tier::System, "`tests/run --system` as root"),
        (Tier::Release, "`tests/run --release-checks` as root"),
    ];
    let mut text = String::new();
    for (tier, command) in commands {
        let count = tests.iter().filter(|test| test.tier == Some(tier)).count();
        if count > 0 {
            text.push_str(&format!("; {command} runs {count}"));
        }
    }
    text
}
