//! Reads the places that set variables. Each file is read once, and its vault values become secrets at once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use config_plan::templates::yaml::{Vault, read_value, template_text};
use minijinja::Value;
use minijinja::value::ValueKind;

use super::Result;
use super::files::{canonical, extension_of, files_in, may_be_yaml, read, refused};
use super::magic::is_overridden;
use super::values::{Variables, is_login, map_leaves, parse_variables, words_in_tags};
use super::vault::Vaults;

/// Templates have values of their own under these names.
const BUILT_IN: [&str; 4] = ["node", "nodes", "vips", "document"];

/// A file of variables, or what the inventory sets for one group or host.
#[derive(Default)]
pub(super) struct Source {
    /// For notes.
    pub name: String,
    pub variables: Variables,
    /// The names of the secrets in each variable.
    pub secrets: BTreeMap<String, Vec<String>>,
    /// The words in the templates of each variable, apart from those that stand for secrets.
    pub words: BTreeMap<String, BTreeSet<String>>,
    /// It is a vault file, and there is no password.
    pub is_locked: bool,
}

/// The later one wins.
pub(super) type Sources = Vec<Rc<Source>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Storage {
    Plain,
    VaultFile,
}

pub(super) struct Loader {
    vaults: Vaults,
    files: BTreeMap<PathBuf, Rc<Source>>,
    notes: Vec<String>,
}

impl Loader {
    pub fn new(vaults: Vaults) -> Self {
        Self { vaults, files: BTreeMap::new(), notes: Vec::new() }
    }

    /// Returns the secrets and the notes.
    pub fn finish(self) -> (Vaults, Vec<String>) {
        (self.vaults, self.notes)
    }

    /// `owner` is the group, host or role. It begins the names of the secrets.
    pub fn inline(&mut self, owner: &str, variables: &Variables) -> Result<Rc<Source>> {
        self.source(format!("{owner} in the inventory"), owner, variables, Storage::Plain).map(Rc::new)
    }

    /// Reads the first of these paths that exists: a file, or the files below a directory.
    pub fn first_of(&mut self, paths: &[PathBuf], owner: &str) -> Result<Sources> {
        let mut existing = paths.iter().filter(|path| path.exists());
        let Some(path) = existing.next() else { return Ok(Vec::new()) };
        for other in existing {
            self.note(format!("{} is not read, since Ansible takes {} instead", other.display(), path.display()));
        }
        let counts = |path: &Path| if path.is_dir() { extension_of(path).is_empty() } else { may_be_yaml(path) };
        files_in(path, &counts)?.iter().map(|file| self.file(file, owner)).collect()
    }

    pub fn has_read(&self, path: &Path) -> bool {
        self.files.contains_key(&canonical(path))
    }

    fn note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    fn file(&mut self, path: &Path, owner: &str) -> Result<Rc<Source>> {
        if let Some(known) = self.files.get(&canonical(path)) {
            return Ok(Rc::clone(known));
        }
        let name = path.display().to_string();
        let text = read(path)?;
        let source = if !text.starts_with("$ANSIBLE_VAULT") {
            let variables = parse_variables(&name, &text)?;
            self.source(name, owner, &variables, Storage::Plain)?
        } else if let Some(plain) = self.vaults.decrypt(path, &text)? {
            self.source(name, owner, &parse_decrypted(path, &plain)?, Storage::VaultFile)?
        } else {
            Source { name, is_locked: true, ..Source::default() }
        };
        Ok(Rc::clone(self.files.entry(canonical(path)).or_insert(Rc::new(source))))
    }

    fn source(&mut self, name: String, owner: &str, variables: &Variables, storage: Storage) -> Result<Source> {
        let mut source = Source { name, ..Source::default() };
        for (variable, value) in variables {
            if is_login(variable) {
                self.note(format!("{}: {variable} is a password of Ansible's own, and is left out", source.name));
                continue;
            }
            if is_overridden(variable) {
                self.note(format!("{}: Ansible overrides {variable} in templates, so it is left out", source.name));
                continue;
            }
            if BUILT_IN.contains(&variable.as_str()) {
                self.note(format!(
                    "{}: templates have a built-in {variable}; write vars.{variable} for yours",
                    source.name
                ));
            }
            if storage == Storage::VaultFile && value.kind() == ValueKind::Map {
                self.note(format!(
                    "{}: the keys of {variable} are no secrets, and are written as they are",
                    source.name
                ));
            }
            let path = format!("{owner}.{variable}");
            let imported =
                map_leaves(value, &path, &mut |path, leaf| self.leaf(&mut source, variable, path, leaf, storage))?;
            let is_collection = matches!(value.kind(), ValueKind::Map | ValueKind::Seq);
            if storage == Storage::Plain && is_collection && source.secrets.contains_key(variable) {
                self.note(format!(
                    "{}: {variable} contains a !vault value; to_yaml and to_nice_yaml write it in clear text here, and \
                     encrypted in Ansible",
                    source.name
                ));
            }
            source.variables.insert(variable.clone(), imported);
        }
        Ok(source)
    }

    /// Returns what stands for a part of a variable's value, and records its words or its secret in `source`.
    fn leaf(
        &mut self,
        source: &mut Source,
        variable: &str,
        path: &str,
        leaf: &Value,
        storage: Storage,
    ) -> Result<Value> {
        match self.classify(&source.name, leaf, storage)? {
            Leaf::Public(value) => {
                if let Some(text) = template_text(&value) {
                    source.words.entry(variable.to_owned()).or_default().extend(words_in_tags(text));
                }
                Ok(value)
            }
            Leaf::Secret { value, filter } => {
                if filter.is_none() && looks_literal(&value) {
                    self.note(format!(
                        "{}: {variable} has text that Ansible turns into a list, a table or a boolean when another \
                         variable reads it; here it stays text, so add `| from_yaml` in that other variable",
                        source.name
                    ));
                }
                let (secret, reference) = self.vaults.add(path, value, filter);
                source.secrets.entry(variable.to_owned()).or_default().push(secret);
                Ok(reference)
            }
            Leaf::Refused { value, reason } => {
                self.note(format!("{}: {variable} {reason}; a template that uses it is refused", source.name));
                Ok(value)
            }
        }
    }

    fn classify(&self, file: &str, leaf: &Value, storage: Storage) -> Result<Leaf> {
        if let Some(vault) = leaf.downcast_object_ref::<Vault>() {
            return Ok(match self.vaults.decrypt(Path::new(file), vault.ciphertext())? {
                Some(value) => Leaf::text(value),
                None => Leaf::Refused { value: leaf.clone(), reason: "has a vault value, which is not decrypted" },
            });
        }
        if storage == Storage::Plain || leaf.is_none() || template_text(leaf).is_some_and(is_alias) {
            return Ok(Leaf::Public(leaf.clone()));
        }
        Ok(match leaf.kind() {
            ValueKind::String => Leaf::text(leaf.to_string().into_bytes()),
            ValueKind::Bool => Leaf::typed(leaf.is_true().to_string(), "bool"),
            ValueKind::Number if leaf.is_integer() => Leaf::typed(leaf.to_string(), "int"),
            ValueKind::Number => Leaf::typed(leaf.to_string(), "float"),
            _ => Leaf::Refused {
                value: read_value(file, "!vault not imported")?,
                reason: "has a template or a date, which cannot be a secret",
            },
        })
    }
}

/// What becomes of a part of a value.
enum Leaf {
    Public(Value),
    Secret {
        value: Vec<u8>,
        filter: Option<&'static str>,
    },
    /// The value refuses every use.
    Refused {
        value: Value,
        reason: &'static str,
    },
}

impl Leaf {
    /// No secret is empty.
    fn text(value: Vec<u8>) -> Self {
        if value.is_empty() { Self::Public("".into()) } else { Self::Secret { value, filter: None } }
    }

    fn typed(text: String, filter: &'static str) -> Self {
        Self::Secret { value: text.into_bytes(), filter: Some(filter) }
    }
}

/// Whether Ansible may convert this text if it is the result of a variable.
fn looks_literal(text: &[u8]) -> bool {
    matches!(text.trim_ascii_end(), [b'[', .., b']'] | [b'{', .., b'}'] | b"True" | b"False")
}

/// Whether a template is only the name of another variable.
fn is_alias(text: &str) -> bool {
    let name = text.strip_circumfix("{{", "}}").unwrap_or_default().trim();
    name.starts_with(char::is_alphabetic) && name.chars().all(|c| c.is_alphanumeric() || c == '_')
}

/// The error has no reason, which might quote a value.
fn parse_decrypted(path: &Path, plain: &[u8]) -> Result<Variables> {
    let text = std::str::from_utf8(plain).map_err(|_| refused(path, "the decrypted file is not UTF-8 text"))?;
    parse_variables("", text).map_err(|mistake| {
        refused(path, format!("line {} of the decrypted file is not valid in a file of variables", mistake.line))
    })
}
