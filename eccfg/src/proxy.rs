//! Chooses the HTTP proxy of a command, in the same order as its servers: the settings, then `boot.toml`.
//!
//! A working copy names no proxy. It may belong to another user, who would choose where a password is sent.

use std::path::Path;

use ec_daemon::identity::IdentityError;
use ec_daemon::proxy::{self, ProxyError, ProxySetting};
use ec_wire::ClientError;

use crate::context::Context;
use crate::error::{CommandError, diagnose};
use crate::settings::Settings;

impl Context<'_> {
    /// Sets the proxy of this process.
    pub(crate) fn use_proxy(&self, settings: &Settings) -> Result<(), CommandError> {
        let setting = self.choose_proxy(settings, self.environment.machine_config())?;
        proxy::set(setting.map(|setting| setting.load()).transpose().map_err(unusable)?.flatten());
        Ok(())
    }

    /// Returns the proxy that replaces the one of the agent's `boot.toml` in `config`.
    pub(crate) fn proxy_for_agent(
        &self,
        settings: &Settings,
        config: &Path,
    ) -> Result<Option<ProxySetting>, CommandError> {
        if settings.proxy.is_none() && self.options.proxy_password_file.is_none() {
            return Ok(None);
        }
        self.choose_proxy(settings, config)
    }

    /// Writes the proxy of this process to `eccfg.toml`, if it comes from an option or the variable.
    pub(crate) fn keep_named_proxy(&self, config: &Path) -> Result<(), CommandError> {
        let has_option = self.options.proxy.is_some() || self.options.proxy_password_file.is_some();
        if has_option || self.environment.variable(proxy::VARIABLE).is_some() {
            proxy::store(config, proxy::current().as_deref()).map_err(unusable)?;
        }
        Ok(())
    }

    fn choose_proxy(&self, settings: &Settings, config: &Path) -> Result<Option<ProxySetting>, CommandError> {
        let password_file = self.options.proxy_password_file.as_ref().map(|file| self.environment.absolute(file));
        ProxySetting::choose(settings.proxy.clone(), password_file, config).map_err(unusable)
    }
}

/// Names `--proxy` in the hint of a connection that has failed.
pub(crate) fn with_option_hint(error: CommandError) -> CommandError {
    let Some(hint) = client_error(&error).and_then(proxy::option_hint) else { return error };
    let diagnostic = diagnose(&error);
    let hint = match diagnostic.hint {
        Some(usual) => format!("{hint}; otherwise: {usual}"),
        None => hint.to_owned(),
    };
    CommandError::failed(diagnostic.message).or_hint(&hint)
}

fn client_error(error: &CommandError) -> Option<&ClientError> {
    match error {
        CommandError::Server(error) => Some(error),
        CommandError::Failed { source: Some(source), .. } => match source.downcast_ref::<IdentityError>() {
            Some(IdentityError::Request { source, .. }) => Some(source),
            _ => source.downcast_ref(),
        },
        _ => None,
    }
}

fn unusable(error: ProxyError) -> CommandError {
    match error {
        ProxyError::Url(_) | ProxyError::NoUser | ProxyError::NoProxy => {
            CommandError::Usage { message: error.to_string(), hint: None }
        }
        ProxyError::ReadPassword { .. } => CommandError::caused_by("the proxy cannot be used", error)
            .or_hint("use sudo, or give your own --proxy-password-file"),
        _ => CommandError::caused_by("the proxy cannot be used", error),
    }
}
