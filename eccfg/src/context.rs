//! What a command runs with: the environment, the common options, the output, and the settings and the working copy
//! that follow from them. [`crate::connect`] adds the client.

use ec_wire::ServerUrl;
use ec_wire::error::Chain;
use ec_wire::sync;
use repos::RepoPath;
use repos::worktree::{SavedEdit, WorkingCopy, WorktreeError};

use crate::environment::Environment;
use crate::error::CommandError;
use crate::options::CommonOptions;
use crate::output::Ui;
use crate::settings::Settings;
use crate::working_copy;

/// What every command is passed.
pub struct Context<'a> {
    pub environment: Environment,
    /// The options that all commands have.
    pub options: CommonOptions,
    pub ui: &'a mut Ui,
    /// `None` until a command needs them.
    pub(crate) settings: Option<Settings>,
    /// The CA whose fingerprint the user has typed, so that a second connection does not ask again.
    pub(crate) typed_ca: Option<String>,
}

/// The subcluster where none is configured.
pub(crate) const DEFAULT_SUBCLUSTER: &str = "default";

impl<'a> Context<'a> {
    pub(crate) fn new(environment: Environment, options: CommonOptions, ui: &'a mut Ui) -> Self {
        Self { environment, options, ui, settings: None, typed_ca: None }
    }

    /// The settings from options, environment and the user's file. They are resolved once, and their warnings
    /// printed once.
    pub fn settings(&mut self) -> Result<&Settings, CommandError> {
        let settings = match self.settings.take() {
            Some(settings) => settings,
            None => {
                let settings = Settings::resolve(&self.options, &self.environment)?;
                settings.warnings.iter().for_each(|warning| self.ui.warning(warning));
                settings
            }
        };
        Ok(self.settings.insert(settings))
    }

    /// The settings for a command whose `--token` is not a login.
    pub fn settings_without_login(&self) -> Result<Settings, CommandError> {
        let options = CommonOptions { token: None, token_file: None, ..self.options.clone() };
        Ok(Settings::resolve(&options, &self.environment)?)
    }

    /// Replaces all configured servers by `server`.
    pub fn use_server(&mut self, server: ServerUrl) {
        if let Some(settings) = &mut self.settings {
            settings.servers = vec![server];
        }
    }

    pub fn working_copy(&mut self) -> Result<WorkingCopy, CommandError> {
        let settings = self.settings()?.clone();
        let wc = working_copy::find(&settings, &self.environment)?;
        self.carry_over_displaced_edits(&wc);
        Ok(wc)
    }

    /// Warns a caller whose current directory is in the spare tree, as after entering the working copy during an
    /// update. Files edited there are carried over first, as the next update would do, so that the command sees
    /// them.
    fn carry_over_displaced_edits(&mut self, wc: &WorkingCopy) {
        if !working_copy::is_displaced(wc, &self.environment) {
            return;
        }
        // This waits for a running update, which may have displaced the directory only for a moment.
        let carried = wc.carry_late_edits();
        match std::env::current_dir() {
            Ok(path) if path.starts_with(wc.root()) => self.environment.set_current_dir(path),
            _ => self.ui.warning(
                "an update replaced the current directory, which is no longer in the working copy; `cd \"$PWD\"` enters the new one",
            ),
        }
        match carried {
            Ok(settled) => {
                for path in &settled.carried {
                    self.ui.note(format!("{path} was edited in the old directory; the edit was carried over"));
                }
                self.show_saved_edits(&settled.saved);
            }
            Err(error) => {
                let why = Chain(&error);
                self.ui.warning(format!("what was edited in the old directory was not carried over: {why}"));
            }
        }
    }

    /// Warns of local edits that were saved outside the tree.
    pub(crate) fn show_saved_edits(&mut self, edits: &[SavedEdit]) {
        for saved in edits {
            let location = saved
                .file
                .as_ref()
                .map_or_else(|| "it was a deletion".to_owned(), |file| format!("it is kept in {}", file.display()));
            self.ui.warning(format!(
                "a local edit of {} could not be merged and was saved ({}); {location}",
                saved.path, saved.reason
            ));
        }
    }

    /// The directory that the command is limited to; `None` for the whole working copy.
    pub fn scope(&mut self, wc: &WorkingCopy) -> Result<Option<RepoPath>, CommandError> {
        let settings = self.settings()?.clone();
        Ok(working_copy::scope(wc, &settings, &self.environment)?)
    }

    /// The same for commands that do not need one. A working copy that was named must exist, though.
    pub fn working_copy_if_any(&mut self) -> Result<Option<WorkingCopy>, CommandError> {
        let settings = self.settings()?.clone();
        match working_copy::find(&settings, &self.environment) {
            Ok(wc) => Ok(Some(wc)),
            Err(WorktreeError::NotAWorkingCopy(_)) if settings.wc.is_none() => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The working copy that was named, or that the current directory is in, but never the machine's default.
    pub fn working_copy_here(&mut self) -> Result<Option<WorkingCopy>, CommandError> {
        if self.settings()?.wc.is_some() {
            return self.working_copy().map(Some);
        }
        match WorkingCopy::discover(self.environment.current_dir()) {
            Err(WorktreeError::NotAWorkingCopy(_)) => Ok(None),
            other => Ok(Some(other?)),
        }
    }

    /// The repository that was named, else the working copy's outer one, else `default`.
    pub fn repo_or_outer(&self, named: Option<&str>, wc: Option<&WorkingCopy>) -> String {
        let outer =
            || wc.and_then(|wc| wc.mounts().iter().find(|mount| mount.at.is_empty())).map(|mount| mount.name.clone());
        named.map(str::to_owned).or_else(outer).unwrap_or_else(|| DEFAULT_SUBCLUSTER.to_owned())
    }
}

/// Runs disk work on the blocking pool.
pub(crate) async fn blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, CommandError>
where
    T: Send + 'static,
    E: Into<CommandError> + Send + 'static,
{
    let result = sync::blocking(work).await;
    result.map_err(|error| CommandError::caused_by("the command was cut short", error))?.map_err(Into::into)
}
