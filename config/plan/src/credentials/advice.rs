//! The messages about a credential, with the commands that make it a secret.

use config_documents::Mistake;
use config_documents::secrets::name_error;
use config_templates::{EXTENSION, YAML_VARIABLES};
use ec_wire::GLOBAL;

use super::{Credential, Form, Kind, SecretNames, has_unit_name};

const OUT_OF_UNIT: &str =
    "put the secret into a file of its own, and name that file in EnvironmentFile= or LoadCredential=";

impl Credential {
    /// Returns its refusal. `path` is that of its file in a working copy.
    pub fn refusal(&self, path: &str, names: &mut SecretNames<'_>) -> Mistake {
        let hint = match self.kind {
            Kind::SecretInUnit => OUT_OF_UNIT.to_owned(),
            Kind::PrivateKey => format!(
                "{}; replace the key if a git host has seen it; if it is meant to be public, list its path under \
                 allow_private_keys in .gate.toml",
                self.steps(path, names)
            ),
            Kind::Password(_) => format!(
                "{}; if it is meant to be public, list its path under allow_passwords in .gate.toml",
                self.steps(path, names)
            ),
        };
        self.mistake(path).with_hint(hint)
    }

    /// Returns its refusal without a hint.
    pub fn mistake(&self, path: &str) -> Mistake {
        mistake(self.kind, path, self.line)
    }

    /// Like [`refusal`](Self::refusal), for the path in a repository.
    pub fn refusal_in(&self, repo: &str, path: &str, names: &mut SecretNames<'_>) -> Mistake {
        let shown = if repo == GLOBAL { format!("{GLOBAL}/{path}") } else { path.to_owned() };
        Mistake { repo: repo.to_owned(), file: path.to_owned(), ..self.refusal(&shown, names) }
    }

    /// Returns how to make it a secret.
    fn steps(&self, path: &str, names: &mut SecretNames<'_>) -> String {
        let (layer, name_in_layer) = path.split_once('/').unwrap_or(("", path));
        // Most services have the name of their directory.
        let service = name_in_layer.split_once('/').map(|(directory, _)| directory);
        let name = names.suggest(&self.secret_name(service), self.fingerprint);
        let name = name.filter(|name| name_error(name).is_none()).unwrap_or_else(|| "NAME".to_owned());
        let group = if matches!(layer, "default" | GLOBAL) { "all" } else { "GROUP" };
        let source = if self.kind == Kind::PrivateKey { "=FILE" } else { "" };
        let command =
            format!("eccfg secret set {name}{source} --service {} --group {group}", service.unwrap_or("SERVICE"));
        let call = format!("{{{{ secret('{name}') }}}}");
        let usage = if has_unit_name(path) {
            format!("write {call} into a template of its own, and name that in EnvironmentFile= or LoadCredential=")
        } else if name_in_layer == YAML_VARIABLES {
            format!("write \"{call}\" in its place")
        } else if path.ends_with(EXTENSION) {
            format!("write {call} in its place")
        } else if service.is_some() {
            format!("write {call} in its place, and rename the file to {path}{EXTENSION}")
        } else {
            format!("write {call} into the template that needs it")
        };
        format!("store it with `{command}`, then {usage}")
    }

    fn secret_name(&self, service: Option<&str>) -> String {
        let key = self.key.trim_start_matches(['-', '.', '_']).to_ascii_lowercase().replace('_', "-");
        let noun = match self.kind {
            Kind::Password(Form::Setting) => key.as_str(),
            Kind::Password(Form::Url) => "password",
            Kind::Password(Form::Token) => "token",
            Kind::Password(Form::WireGuard) | Kind::PrivateKey | Kind::SecretInUnit => "key",
        };
        service.map_or_else(|| noun.to_owned(), |service| format!("{service}-{noun}"))
    }
}

impl Kind {
    fn message(self) -> String {
        let noun = match self {
            Self::SecretInUnit => return "this unit has a secret, which `systemctl show` gives to every user".into(),
            Self::PrivateKey => "a private key",
            Self::Password(Form::Setting) => "a password",
            Self::Password(Form::Url) => "a URL with a password",
            Self::Password(Form::WireGuard) => "a key of WireGuard",
            Self::Password(Form::Token) => "an access token",
        };
        format!("this is {noun}: once committed, it stays in the history, which every node has")
    }
}

/// Returns the note for a credential that is accepted, or was committed before.
pub(crate) fn note(kind: Kind, path: &str, line: u32) -> Mistake {
    mistake(kind, path, line).with_hint(match kind {
        Kind::SecretInUnit => OUT_OF_UNIT,
        Kind::PrivateKey | Kind::Password(_) => "replace it, and store the new one with `eccfg secret set`",
    })
}

/// Returns the refusal of a template that gives a unit with a secret.
pub(crate) fn secret_in_unit(path: &str) -> Mistake {
    Mistake::whole(path, Kind::SecretInUnit.message()).with_hint(OUT_OF_UNIT)
}

fn mistake(kind: Kind, path: &str, line: u32) -> Mistake {
    Mistake { line, column: 1, ..Mistake::whole(path, kind.message()) }
}
