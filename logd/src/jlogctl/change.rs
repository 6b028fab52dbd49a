//! Commands that change a journal.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use clap::{Args, Subcommand};
use ec_wire::sync::locked;
use logd_journal::{Event, Journal, Options, View};
use serde_json::json;

use super::{Failure, Printer, show, view};

/// Create a journal
#[derive(Debug, Args)]
pub(super) struct Create {
    /// Add this subscriber; repeat it
    #[arg(short, long = "subscriber", value_name = "SUBSCRIBER")]
    subscribers: Vec<String>,
    /// The directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

#[derive(Debug, Subcommand)]
pub(super) enum SubscriberCommand {
    /// List subscribers and how far they are behind (-s)
    List {
        /// The journal
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Add a subscriber that starts at the oldest record (-a)
    Add {
        /// Its name
        name: String,
        /// The journals
        #[arg(value_name = "DIR", required = true)]
        dirs: Vec<PathBuf>,
    },
    /// Erase a subscriber (-e)
    #[command(alias = "remove")]
    Erase {
        /// Its name
        name: String,
        /// The journals
        #[arg(value_name = "DIR", required = true)]
        dirs: Vec<PathBuf>,
    },
}

pub(super) fn subscriber(command: &SubscriberCommand, printer: &mut Printer<'_>) -> Result<(), Failure> {
    match command {
        SubscriberCommand::List { dir } => show::subscribers(&mut view(dir)?, printer),
        SubscriberCommand::Add { name, dirs } => dirs.iter().try_for_each(|dir| add(&view(dir)?, name, true, printer)),
        SubscriberCommand::Erase { name, dirs } => {
            dirs.iter().try_for_each(|dir| erase(&view(dir)?, name, true, printer))
        }
    }
}

pub(super) fn create(create: &Create, printer: &mut Printer<'_>) -> Result<(), Failure> {
    if std::fs::read_dir(&create.dir).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(crate::jlog::JlogError::Exists { path: create.dir.clone() }.into());
    }
    let journal = Journal::open(&create.dir, options())?;
    create.subscribers.iter().try_for_each(|name| journal.ensure_subscriber(name))?;
    let uuid = journal.uuid().to_string();
    journal.close()?;
    printer.print(|| json!({ "uuid": uuid }), format!("journal {uuid}\n"))
}

/// The options with which `jlogctl` opens a journal for writing.
pub(super) fn options() -> Options {
    // A tool must not delete records by age or size.
    let retention = logd_journal::Retention { age: std::time::Duration::MAX, bytes: u64::MAX };
    Options { program: "jlogctl".into(), sync_delay: None, retention, ..Options::default() }
}

pub(super) fn add(view: &View, name: &str, verbose: bool, printer: &mut Printer<'_>) -> Result<(), Failure> {
    view.subscribe(name)?;
    let next = view.subscriber(name)?.next;
    report(verbose, printer, || json!({ "added": name, "next": next }), format!("added {name} at {next}\n"))
}

pub(super) fn erase(view: &View, name: &str, verbose: bool, printer: &mut Printer<'_>) -> Result<(), Failure> {
    let removed = view.unsubscribe(name)?;
    let value = || json!({ "erased": name, "segments_removed": removed.segments, "bytes_removed": removed.bytes });
    report(verbose, printer, value, format!("erased {name}; {} segments removed\n", removed.segments))
}

pub(super) fn set(
    view: &mut View,
    name: &str,
    next: u64,
    verbose: bool,
    printer: &mut Printer<'_>,
) -> Result<(), Failure> {
    view.set_position(name, next)?;
    report(verbose, printer, || json!({ "set": name, "next": next }), format!("{name} is at {next}\n"))
}

pub(super) fn clean(view: &mut View, verbose: bool, printer: &mut Printer<'_>) -> Result<(), Failure> {
    let removed = view.apply_retention()?;
    let value = || json!({ "segments_removed": removed.segments, "bytes_removed": removed.bytes });
    report(verbose, printer, value, format!("{} segments removed, {} bytes\n", removed.segments, removed.bytes))
}

/// Opens the journal for writing and closes it again, which repairs it.
pub(super) fn repair(dir: &Path, printer: &mut Printer<'_>) -> Result<(), Failure> {
    // Refuse other directories: opening one for writing would create a journal.
    drop(view(dir)?);
    let events: Arc<Mutex<Vec<Event>>> = Arc::default();
    let sink = Arc::clone(&events);
    let listener = move |event: &Event| locked(&sink).push(event.clone());
    let journal = Journal::open(dir, Options { on_event: Some(Arc::new(listener)), ..options() })?;
    for damaged in journal.subscribers()?.into_iter().filter(|one| !one.intact) {
        journal.checkpoint(&damaged.name, journal.first()?)?;
    }
    journal.close()?;
    let events = std::mem::take(&mut *locked(&events));
    if events.is_empty() {
        return printer.print(|| json!({ "repaired": [] }), "nothing to repair\n");
    }
    let texts: Vec<String> = events.iter().map(description).collect();
    printer.print(|| json!({ "repaired": texts }), texts.iter().map(|text| format!("{text}\n")).collect::<String>())
}

fn description(event: &Event) -> String {
    match event {
        Event::TornTail { path, offset, bytes, records } => {
            format!(
                "{}: a torn tail of {bytes} bytes ({records} complete records, none acknowledged) was cut at {offset}",
                path.display()
            )
        }
        Event::UnfinishedSegment { path } => {
            format!("{}: was not completely created and was empty; removed", path.display())
        }
        Event::Corrupted { path, bytes } => {
            format!("{}: {bytes} damaged bytes remain; readers get a gap in their place", path.display())
        }
        Event::SegmentsMissing { path } => {
            format!("{}: its segments were missing; it continues as a new journal", path.display())
        }
        Event::DamagedSubscriber { name } => {
            format!("subscriber {name}: its position was damaged; it restarts at the oldest record")
        }
        other => format!("{other:?}"),
    }
}

fn report(
    verbose: bool,
    printer: &mut Printer<'_>,
    value: impl FnOnce() -> serde_json::Value,
    text: String,
) -> Result<(), Failure> {
    if verbose || printer.json { printer.print(value, text) } else { Ok(()) }
}
