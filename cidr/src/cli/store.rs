//! Maintenance of a store: the running daemon's, or with `--dir` one that no daemon has open.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use cidr_engine::{Owner, RealDisk, RetentionPolicy, Store, StoreOptions};
use clap::Args;
use ec_daemon::command_line::Failure;
use ec_daemon::control;
use serde_json::{Value, json};

use super::commands::print_json;
use crate::daemon::control::{ExportArgs, maintenance_json};
use crate::export::export;

/// Opening would create a directory with a misspelt name.
fn check_exists(dir: &Path) -> Result<(), Failure> {
    let missing = || Failure::new(format!("{} is not a directory", dir.display()));
    if dir.is_dir() { Ok(()) } else { Err(missing()) }
}

fn open(dir: &Path) -> Result<Store, Failure> {
    check_exists(dir)?;
    Store::open(dir, StoreOptions::owned_by(Owner::current("cidr", ""))).map_err(|error| failure(&error))
}

fn failure(error: &cidr_engine::Error) -> Failure {
    let failure = Failure::of(error);
    match error {
        cidr_engine::Error::NoManifest { dir } => failure.hint(format!("cidr repair --dir {}", dir.display())),
        cidr_engine::Error::Locked(_) => failure.conflict().hint("without --dir the running daemon does this"),
        _ => failure,
    }
}

/// Maintain the store now: build daily totals, merge late windows, and condense or delete old data. The daemon does
/// this every 15 minutes.
#[derive(Debug, Args)]
pub struct Maintain {
    /// A store that no daemon has open
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// With --dir: the number of days to keep
    #[arg(long, value_name = "DAYS", requires = "dir")]
    retention: Option<u32>,
    /// With --dir: the age in days at which windows are condensed into days
    #[arg(long, value_name = "DAYS", requires = "dir")]
    condense: Option<u32>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Maintain {
    pub async fn run(self) -> Result<(), Failure> {
        let report = match &self.dir {
            None => control::call("cidr", "maintain", Value::Null).await?,
            Some(dir) => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
                let policy = RetentionPolicy { retention_days: self.retention, condense_days: self.condense };
                let report = open(dir)?.maintain(now, |_| policy, &|| false).map_err(|error| failure(&error))?;
                maintenance_json(report)
            }
        };
        if self.json {
            return print_json(&report);
        }
        let number = |key: &str| report[key].as_u64().unwrap_or_default();
        Ok(writeln!(
            std::io::stdout(),
            "{} days, {} longer spans and {} months built, {} windows merged, {} condensed, {} days expired",
            number("days"),
            number("spans"),
            number("months"),
            number("merged"),
            number("condensed"),
            number("expired"),
        )?)
    }
}

/// Read every byte of the store and verify checksums and sums; exit status 1 if a file is damaged.
#[derive(Debug, Args)]
pub struct Verify {
    /// A store that no daemon has open
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Verify {
    pub async fn run(self) -> Result<(), Failure> {
        let report = match &self.dir {
            None => control::call("cidr", "verify", Value::Null).await?,
            Some(dir) => {
                let report = open(dir)?.verify(&|| false).map_err(|error| failure(&error))?;
                let damage = report.damage.iter().map(|(path, what)| json!({ "file": path, "what": what }));
                json!({ "files": report.files, "rows": report.rows, "damage": damage.collect::<Value>() })
            }
        };
        let damage = report["damage"].as_array().map_or(&[][..], Vec::as_slice);
        if self.json {
            print_json(&report)?;
        } else {
            let mut out = std::io::stdout().lock();
            for file in damage {
                writeln!(out, "{}", file["what"].as_str().unwrap_or_default())?;
            }
            writeln!(out, "{} files with {} rows, {} damaged", report["files"], report["rows"], damage.len())?;
        }
        match damage.len() {
            0 => Ok(()),
            number => Err(Failure::new(format!("{number} files are damaged"))
                .hint("stop the daemon; cidr repair --dir DIR quarantines them and keeps the sound files")),
        }
    }
}

/// Export counts as Parquet, a file per series and day, for DuckDB, ClickHouse and Spark.
#[derive(Debug, Args)]
pub struct Export {
    /// The target directory; files series=NAME/day=DAY/counts.parquet below it are replaced
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// A series to export; repeatable [default: all]
    #[arg(long, value_name = "NAME")]
    series: Vec<String>,
    /// The first day, such as 2008-04-23
    #[arg(long, value_name = "DAY")]
    from: Option<String>,
    /// The last day
    #[arg(long, value_name = "DAY")]
    until: Option<String>,
    /// A store that no daemon has open
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Export {
    pub async fn run(self) -> Result<(), Failure> {
        // The daemon has another working directory.
        let to = std::path::absolute(&self.to).map_err(|error| Failure::new(error.to_string()))?;
        let args = ExportArgs { to, series: self.series, from: self.from, until: self.until };
        let exported = match &self.dir {
            None => control::call("cidr", "export", args).await?,
            Some(dir) => {
                let days = args.days().map_err(control::ControlError::Refused)?;
                let exported = export(&open(dir)?, &args.to, &args.series, days, &|| false);
                let exported = exported.map_err(|error| Failure::of(&error))?;
                json!({ "files": exported.files, "rows": exported.rows })
            }
        };
        if self.json {
            return print_json(&exported);
        }
        Ok(writeln!(std::io::stdout(), "{} files with {} rows", exported["files"], exported["rows"])?)
    }
}

/// Write a new manifest from the files of a store that no daemon has open; damaged files are moved to
/// `damaged/`.
#[derive(Debug, Args)]
pub struct Repair {
    /// The store
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Repair {
    pub fn run(self) -> Result<(), Failure> {
        check_exists(&self.dir)?;
        let owner = Owner::current("cidr", "");
        let report = Store::repair(&self.dir, &RealDisk, &owner).map_err(|error| match error {
            cidr_engine::Error::Locked(_) => failure(&error).hint("stop the daemon first"),
            _ => failure(&error),
        })?;
        if self.json {
            let damaged = report.damaged.iter().map(|(path, what)| json!({ "file": path, "what": what }));
            return print_json(&json!({
                "kept": report.kept,
                "superseded": report.superseded,
                "damaged": damaged.collect::<Value>(),
            }));
        }
        let mut out = std::io::stdout().lock();
        for (path, what) in &report.damaged {
            writeln!(out, "{}: {what}", path.display())?;
        }
        let (kept, superseded, damaged) = (report.kept, report.superseded, report.damaged.len());
        Ok(writeln!(out, "{kept} files kept, {superseded} superseded, {damaged} moved to damaged/")?)
    }
}
