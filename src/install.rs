//! `eccluster install`: puts this binary, and what belongs to it, to where a machine expects them. Packages
//! are made of the same files.
//!
//! The units go to `lib/systemd/system`, not to `/etc`, so that an upgrade can replace them: what an
//! administrator has changed with `systemctl edit` stays in effect.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use clap::CommandFactory as _;
use ec_wire::error::Chain;
use eccfg::manual::{self, Shell};

use crate::{Arguments, PROGRAMS, links};

/// As the units name it.
const PREFIX: &str = "/usr/local";
/// Below the prefix.
const FILES: &[(&str, &str)] = &[
    ("lib/systemd/system/cidr.service", include_str!("../units/cidr.service")),
    ("lib/systemd/system/duravip.service", include_str!("../units/duravip.service")),
    ("lib/systemd/system/eccfg-agent.service", include_str!("../units/eccfg-agent.service")),
    ("lib/systemd/system/ecconfigd.service", include_str!("../units/ecconfigd.service")),
    ("lib/systemd/system/logd.service", include_str!("../units/logd.service")),
    ("share/eccluster/schemas/rollout.schema.json", include_str!("../packaging/schemas/rollout.schema.json")),
    ("share/eccluster/schemas/services.schema.json", include_str!("../packaging/schemas/services.schema.json")),
    (SYSUSERS, include_str!("../packaging/sysusers.conf")),
    (TMPFILES, include_str!("../packaging/tmpfiles.conf")),
];
const SYSUSERS: &str = "lib/sysusers.d/eccluster.conf";
const TMPFILES: &str = "lib/tmpfiles.d/eccluster.conf";
const PAGES: &str = "share/man/man1";
/// The scripts of each shell: their directory, and what stands before and after the program's name.
const COMPLETIONS: &[(Shell, &str, &str, &str)] = &[
    (Shell::Bash, "share/bash-completion/completions", "", ""),
    (Shell::Zsh, "share/zsh/site-functions", "_", ""),
    (Shell::Fish, "share/fish/vendor_completions.d", "", ".fish"),
];

/// Install this binary with its links, systemd units, manual pages, completions and JSON Schemas
///
/// A newer binary upgrades the machine in the same way; restart the programs afterwards.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The directory above bin/, lib/ and share/
    #[arg(long, value_name = "DIR", default_value = PREFIX)]
    prefix: PathBuf,
    /// Write everything below this directory, to build a package that installs to the prefix
    #[arg(long, value_name = "DIR")]
    destdir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

type Failure = (PathBuf, io::Error);

/// Prints each file, or the path that could not be written.
pub(crate) fn main(options: &Options) -> ExitCode {
    match install(options) {
        Ok(files) => {
            links::print("files", &files, options.json);
            ExitCode::SUCCESS
        }
        Err((path, cause)) => links::refuse(&path, &cause),
    }
}

/// Creates what the units need, and makes systemd read them. Errors are those of the commands: without the
/// privileges of root the files alone are of use.
fn activate(prefix: &Path) {
    let commands: [(&str, &[&str], Option<&str>); 3] = [
        ("systemd-sysusers", &[], Some(SYSUSERS)),
        ("systemd-tmpfiles", &["--create"], Some(TMPFILES)),
        // Without it `systemctl start` takes the former units, and says so.
        ("systemctl", &["daemon-reload"], None),
    ];
    for (program, arguments, file) in commands {
        let mut command = Command::new(program);
        let _ = command.args(arguments).args(file.map(|file| prefix.join(file))).stdout(Stdio::null()).status();
    }
}

fn install(options: &Options) -> Result<Vec<PathBuf>, Failure> {
    let absolute = |path: &Path| std::path::absolute(path).map_err(|cause| (path.to_owned(), cause));
    let prefix = absolute(&options.prefix)?;
    let root = match &options.destdir {
        Some(dir) => absolute(dir)?.join(prefix.trim_prefix("/")),
        None => prefix.clone(),
    };
    let binary = root.join("bin/eccluster");
    copy_to(&binary).map_err(|cause| (binary.clone(), cause))?;
    let mut files = vec![binary];
    files.extend(links::create(&root.join("bin"), Path::new("eccluster"))?);
    for (name, text) in FILES {
        let path = root.join(name);
        let text = text.replace(PREFIX, &prefix.to_string_lossy());
        let written = create_parent(&path).and_then(|()| {
            let written = ec_daemon::os::files::write_atomic(&path, text.as_bytes(), 0o644);
            written.map_err(|error| io::Error::other(Chain(&error).to_string()))
        });
        written.map_err(|cause| (path.clone(), cause))?;
        files.push(path);
    }
    if options.destdir.is_none() {
        eccfg::selinux::restore_labels(&root, &files).map_err(|cause| (root.clone(), cause))?;
    }
    if options.destdir.is_none() && Path::new("/run/systemd/system").exists() {
        activate(&prefix);
    }
    write_manuals(&root)?;
    files.extend(std::iter::once(PAGES).chain(COMPLETIONS.iter().map(|shell| shell.1)).map(|dir| root.join(dir)));
    Ok(files)
}

/// Writes the manual pages and completions of all programs.
fn write_manuals(root: &Path) -> Result<(), Failure> {
    let write = |path: PathBuf, text: &[u8]| {
        create_parent(&path).and_then(|()| std::fs::write(&path, text)).map_err(|cause| (path, cause))
    };
    let programs = PROGRAMS.iter().map(|program| (program.name, (program.command)()));
    for (name, command) in programs.chain([("eccluster", Arguments::command())]) {
        for (shell, dir, before, after) in COMPLETIONS {
            let script = manual::completions(*shell, command.clone());
            write(root.join(dir).join(format!("{before}{name}{after}")), &script)?;
        }
        for (name, text) in manual::pages(command).map_err(|cause| (root.join(PAGES), cause))? {
            write(root.join(PAGES).join(name), &text)?;
        }
    }
    Ok(())
}

fn create_parent(path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(path.parent().unwrap_or(path))
}

/// Replaces the file at once: the one that is there may be running.
fn copy_to(path: &Path) -> io::Result<()> {
    let binary = std::env::current_exe()?;
    if std::fs::canonicalize(path).is_ok_and(|installed| installed == binary) {
        return Ok(());
    }
    create_parent(path)?;
    let unfinished = path.with_extension("new");
    std::fs::copy(&binary, &unfinished)?;
    std::fs::set_permissions(&unfinished, std::fs::Permissions::from_mode(0o755))?;
    std::fs::File::open(&unfinished)?.sync_all()?;
    std::fs::rename(&unfinished, path)
}
