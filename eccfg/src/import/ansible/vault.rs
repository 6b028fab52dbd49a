//! Makes secrets of what Ansible Vault has encrypted. The user's `ansible-vault` decrypts.
//!
//! Invariant: plain text passes only through pipes and memory.

use std::collections::BTreeSet;
use std::io::{Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use config_documents::Position;
use config_plan::templates::yaml::text_value;
use ec_wire::SecretBytes;
use indexmap::IndexMap;
use minijinja::Value;

use super::Result;
use super::files::refused;

/// Leaves room for a number within the limit on the name of a secret.
const MAX_NAME: usize = 90;

pub struct Secret {
    pub name: String,
    pub value: SecretBytes,
    /// For a number or a boolean, the filter that restores its type. The value is then written as JSON.
    pub(super) filter: Option<&'static str>,
    /// The nodes that had its variable.
    pub nodes: BTreeSet<String>,
}

impl Secret {
    /// The template that stands for it in a `vars.yml`.
    pub(super) fn expression(&self) -> String {
        let filter = self.filter.map(|filter| format!(" | {filter}")).unwrap_or_default();
        format!("{{{{ secret('{}'){filter} }}}}", self.name)
    }
}

pub(super) struct Vaults {
    password_file: Option<PathBuf>,
    secrets: IndexMap<String, Secret>,
}

impl Vaults {
    pub fn new(password_file: Option<PathBuf>) -> Self {
        Self { password_file, secrets: IndexMap::new() }
    }

    pub fn into_secrets(self) -> IndexMap<String, Secret> {
        self.secrets
    }

    /// Returns `None` without a password. `file` is for errors.
    pub fn decrypt(&self, file: &Path, ciphertext: &str) -> Result<Option<Vec<u8>>> {
        let Some(password_file) = &self.password_file else { return Ok(None) };
        let run = || {
            let mut input = tempfile::tempfile()?;
            input.write_all(ciphertext.as_bytes())?;
            input.rewind()?;
            let mut command = Command::new("ansible-vault");
            command.args(["decrypt", "--output", "-"]).stdin(input);
            output_of(with_password(&mut command, password_file))
        };
        run().map(Some).map_err(|error| refused(file, format!("ansible-vault cannot decrypt this: {error}")))
    }

    /// Adds a secret whose name resembles `wanted`. Returns that name, and the value that stands for the secret.
    pub fn add(&mut self, wanted: &str, value: Vec<u8>, filter: Option<&'static str>) -> (String, Value) {
        let plain = wanted.replace(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '.' | '_'), "-");
        let stem: String = plain.trim_start_matches(['-', '.', '_']).chars().take(MAX_NAME).collect();
        let mut name = stem.clone();
        for number in 2.. {
            if !name.is_empty() && !self.secrets.contains_key(&name) {
                break;
            }
            name = format!("{number}-{stem}");
        }
        let secret = Secret { name: name.clone(), value: SecretBytes(value), filter, nodes: BTreeSet::new() };
        let reference = text_value("", Position::START, secret.expression());
        self.secrets.insert(name.clone(), secret);
        (name, reference)
    }
}

/// The variable also replaces a file that `ansible.cfg` names, which this machine may lack.
pub(super) fn with_password<'c>(command: &'c mut Command, file: &Path) -> &'c mut Command {
    command.arg("--vault-password-file").arg(file).env("ANSIBLE_VAULT_PASSWORD_FILE", file)
}

/// Runs a program of Ansible. A failure has only the first line of its error, because further lines quote files.
pub(super) fn output_of(command: &mut Command) -> std::io::Result<Vec<u8>> {
    // Ansible copies what it prints to the log file of `ansible.cfg`.
    command.env("ANSIBLE_LOG_PATH", "/dev/null").env("ANSIBLE_DEBUG", "0");
    let output = command.env("ANSIBLE_NOCOLOR", "1").env("ANSIBLE_VERBOSITY", "0").output()?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let reason = said.lines().find(|line| line.contains("ERROR"));
    Err(std::io::Error::other(reason.map_or_else(|| output.status.to_string(), str::to_owned)))
}
