//! Runs one set-up command, as its user and in its directory.

use std::ffi::OsString;
use std::path::Path;

use config_documents::schema::prerequisites::Setup;
use ec_wire::sync::blocking;
use ec_wire::{NOT_FOUND_STATUS, StepReport};
use nix::unistd::User;

use super::commands::CommandRunner;
use crate::services::command::{CommandLine, Role};
use crate::services::verify::spoiled;

/// Why a set-up command cannot start.
#[derive(Debug, thiserror::Error)]
pub(super) enum CannotStart {
    #[error("there is no user {0}; declare it in `users`")]
    NoUser(String),
    #[error("the user {0} cannot be looked up")]
    Lookup(String),
    #[error("there is no directory {0}")]
    NoDirectory(String),
}

impl CommandRunner<'_> {
    /// Returns `None` if `unless` succeeds. It is not asked again, because `["false"]` is how a command runs at each update.
    pub(super) async fn set_up(&self, setup: &Setup) -> Option<StepReport> {
        match self.try_set_up(setup).await {
            Ok(report) => report,
            Err(why) => Some(StepReport {
                service: self.service.name.clone(),
                step: Role::Setup.name().to_owned(),
                ok: false,
                exit: None,
                duration_ms: 0,
                output: why.to_string(),
            }),
        }
    }

    async fn try_set_up(&self, setup: &Setup) -> Result<Option<StepReport>, CannotStart> {
        if let Some(unless) = &setup.unless {
            let report = self.setup_line(setup, unless).await?.run(self.stop).await;
            match report.exit {
                Some(0) => return Ok(None),
                // The condition is unknown.
                None | Some(NOT_FOUND_STATUS) => return Ok(Some(report)),
                Some(_) => {}
            }
        }
        let line = self.setup_line(setup, &setup.run).await?;
        let report = self.effects.generating(self.service.install.clone(), line.run(self.stop)).await;
        Ok(Some(match &setup.creates {
            Some(path) if report.ok && !exists(path) => {
                spoiled(report, &format!("the command has succeeded, but has not made {path}, which `creates` names"))
            }
            _ => report,
        }))
    }

    async fn setup_line(&self, setup: &Setup, command: &[String]) -> Result<CommandLine, CannotStart> {
        // Not the working copy: a command may run as a user who cannot enter it.
        let directory = setup.directory.as_deref().unwrap_or("/");
        if !Path::new(directory).is_dir() {
            return Err(CannotStart::NoDirectory(directory.to_owned()));
        }
        let mut line = self.line(Role::Setup, command);
        line.timeout = setup.own_timeout().unwrap_or(line.timeout);
        match &setup.user {
            Some(name) => run_as(&mut line, &find_user(name).await?, directory),
            None => line.cwd = directory.into(),
        }
        Ok(line)
    }
}

/// A link counts, wherever it leads.
pub(super) fn exists(path: &str) -> bool {
    Path::new(path).symlink_metadata().is_ok()
}

pub(super) async fn find_user(name: &str) -> Result<User, CannotStart> {
    let owned = name.to_owned();
    match blocking(move || User::from_name(&owned)).await {
        Ok(Ok(Some(user))) => Ok(user),
        Ok(Ok(None)) => Err(CannotStart::NoUser(name.to_owned())),
        Ok(Err(_)) | Err(_) => Err(CannotStart::Lookup(name.to_owned())),
    }
}

/// `setpriv` gives the command the user's groups, and replaces itself with it. The directory is entered with the user's
/// permissions, because the user may have put a link on its path.
pub(super) fn run_as(line: &mut CommandLine, user: &User, directory: &str) {
    let enter = ["sh", "-c", r#"cd "$0" && exec "$@""#, directory];
    line.argv.splice(..0, enter.map(OsString::from));
    line.cwd = "/".into();
    let uid = format!("--reuid={}", user.uid);
    let gid = format!("--regid={}", user.gid);
    line.argv.splice(..0, ["setpriv", &uid, &gid, "--init-groups", "--"].map(OsString::from));
    line.env.push(("HOME".into(), user.dir.clone().into()));
    line.env.push(("USER".into(), user.name.clone().into()));
    line.env.push(("LOGNAME".into(), user.name.clone().into()));
}
