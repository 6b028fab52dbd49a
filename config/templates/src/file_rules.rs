//! `.files.toml` in an installed directory: which files its files become on a node.
//!
//! Invariants: every name stays below the directory, and belongs to one file. A mode only takes permissions away.

use std::collections::BTreeMap;

use minijinja::Value;
use minijinja::value::ValueKind;
use serde::{Deserialize, Serialize};

use super::ansible::{Mentions, Snippet, Subject};
use super::worker::Work;
use super::{LayerFile, Renderer, refused, rendered_name};
use config_documents::schema::values::FileMode;
use config_documents::{ConfError, Effective, FileKind, KeyPath, Mistake, Mistakes};
use ec_wire::names::is_path_component;

/// Its name in the directory.
pub const FILE_RULES: &str = ".files.toml";
/// The files of one `each`. The server and the agent hold all their names.
const MAX_ITEMS: usize = 20_000;
const MAX_NAME_BYTES: usize = 1024;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    each: Option<String>,
    name: Option<String>,
    when: Option<String>,
    mode: Option<FileMode>,
    absent: Option<bool>,
    leave: Option<bool>,
    install: Option<bool>,
}

/// One table of the document.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Rule {
    /// The name of the file that it is about.
    pub key: Snippet,
    each: Option<Snippet>,
    name: Option<Snippet>,
    when: Option<Snippet>,
    mode: Option<u32>,
    /// Where `absent = true` is written.
    pub absent: Option<Snippet>,
    /// Where `leave = true` is written.
    pub leave: Option<Snippet>,
    is_installed: bool,
}

/// The `item` of a file that `each` has made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    each: std::sync::Arc<Snippet>,
    index: usize,
}

/// The names that a rule gives, each with the index of its item.
type Names = Vec<(String, usize)>;

impl Rule {
    /// The rules of one layer, or of an effective document.
    pub fn all(document: &Effective) -> Result<Vec<Self>, Mistakes> {
        let (mut rules, mut mistakes) = (BTreeMap::new(), Mistakes::new());
        for (key, raw) in document.decode::<BTreeMap<String, Raw>>()? {
            let snippet = |field: &str, text: Option<String>| {
                let item = document.get(&KeyPath::keys([key.as_str(), field]))?;
                Some(Snippet::new(&item.file, item.at, text?))
            };
            let table = &document.root().entries[&key];
            let rule = Self {
                each: snippet("each", raw.each),
                name: snippet("name", raw.name),
                when: snippet("when", raw.when),
                mode: raw.mode.map(|mode| mode.0),
                absent: snippet("absent", raw.absent.unwrap_or(false).then(String::new)),
                leave: snippet("leave", raw.leave.unwrap_or(false).then(String::new)),
                is_installed: raw.install.unwrap_or(true),
                key: Snippet::new(&table.file, table.key_at, key),
            };
            mistakes.extend(rule.mistake());
            if let Some(other) = rules.insert(rule.source().to_owned(), rule) {
                mistakes.push(other.key.mistake(format!("{0} and {0}.j2 are one file; use one table", other.source())));
            }
        }
        mistakes.into_result(rules.into_values().collect())
    }

    fn mistake(&self) -> Option<Mistake> {
        if let Some(braced) = self.each.iter().chain(&self.when).find(|expression| expression.text.starts_with("{{")) {
            return Some(braced.mistake("this is an expression").with_hint("write it without {{ and }}"));
        }
        if self.mode.is_some_and(|mode| mode > 0o777 || mode & 0o400 == 0) {
            return Some(self.key.mistake("the mode must be at most 0777, and let the owner read"));
        }
        if let (Some(leave), Some(_)) = (&self.leave, &self.absent) {
            return Some(leave.mistake("a file cannot both be absent and be left to the machine"));
        }
        invalid_name(&self.key.text, &self.key)
    }

    /// Where the key is written by which the node gets no file.
    pub fn without_file(&self) -> Option<&Snippet> {
        self.absent.as_ref().or(self.leave.as_ref())
    }

    /// The name that its file would have without it.
    pub fn source(&self) -> &str {
        rendered_name(&self.key.text).unwrap_or(&self.key.text)
    }

    pub(super) fn mentions(&self) -> Mentions {
        let all = self
            .each
            .iter()
            .chain(&self.when)
            .map(Mentions::of_expression)
            .chain(self.name.iter().map(Mentions::of_value));
        Mentions { variables: all.flat_map(|mentions| mentions.variables).collect(), ..Mentions::default() }
    }
}

fn invalid_name(name: &str, origin: &Snippet) -> Option<Mistake> {
    let is_plain = |part: &str| is_path_component(part) && part.len() <= 255 && part != FILE_RULES;
    let is_valid = name.len() <= MAX_NAME_BYTES && !name.contains(char::is_control) && name.split('/').all(is_plain);
    let message =
        || format!("{:?} is no name of a file below this directory", config_documents::location::shortened(name));
    (!is_valid)
        .then(|| origin.mistake(message()).with_hint("a name is relative, and has no empty part, no . and no .."))
}

impl Renderer<'_> {
    /// Whether a `.files.toml` decides about the node's files from a directory.
    pub fn has_file_rules(&self, from: &str) -> Result<bool, ConfError> {
        Ok(self.follows_ansible()? && self.locate(&format!("{from}/{FILE_RULES}"))?.is_some())
    }

    /// The names of the files in a directory that the node's rules are about.
    pub fn ruled_names(&self, from: &str) -> Result<Vec<String>, ConfError> {
        Ok(self.shared.file_rules(from, &self.conf)?.iter().map(|rule| rule.source().to_owned()).collect())
    }

    /// Applies the node's rules to the files that the layers have.
    pub(super) fn apply_file_rules(&self, from: &str, set: &mut BTreeMap<String, LayerFile>) -> Result<(), ConfError> {
        let rules = self.shared.file_rules(from, &self.conf)?;
        for rule in rules.iter().filter(|rule| !rule.is_installed) {
            let directory = format!("{}/", rule.source());
            set.retain(|name, _| name != rule.source() && !name.starts_with(&directory));
        }
        for rule in rules.iter() {
            let directory = format!("{}/", rule.source());
            if set.range(directory.clone()..).next().is_some_and(|(name, _)| name.starts_with(&directory)) {
                let mistake = rule.key.mistake("this is a directory, for which only `install = false` can be set");
                return Err(refused(mistake.with_hint("write a table for each of its files")));
            }
        }
        // All sources are taken out first, so that the order of the rules decides no collision.
        let mut made = Vec::new();
        for rule in rules.iter() {
            self.refuse_left(rule, set.get(rule.source()))?;
            let file = match rule.without_file() {
                Some(key) => Some(LayerFile {
                    is_absent: true,
                    is_left: rule.leave.is_some(),
                    ..LayerFile::new(key.file.clone(), FileKind::File { executable: false })
                }),
                None => set.remove(rule.source()).map(|file| LayerFile { mode: rule.mode, ..file }),
            };
            let Some(file) = file else { continue };
            // Elsewhere, its target would be another file.
            if let (Some(name), FileKind::Link(_)) = (&rule.name, &file.kind) {
                return Err(refused(name.mistake("a link cannot get another name")));
            }
            let each = rule.each.clone().map(std::sync::Arc::new);
            for (name, index) in self.names(rule)? {
                if rule.without_file().is_some() && name == rule.source() {
                    set.remove(&name);
                } else if rule.without_file().is_some() && rule.when.is_none() {
                    set.remove(rule.source());
                }
                made.push((
                    rule,
                    name,
                    LayerFile { item: each.clone().map(|each| Item { each, index }), ..file.clone() },
                ));
            }
            if let Some(kept) = set.get_mut(rule.source()) {
                kept.mode = rule.mode;
            }
        }
        for (rule, name, file) in made {
            if let Some(other) = set.insert(name.clone(), file) {
                let mistake =
                    rule.name.as_ref().unwrap_or(&rule.key).mistake(format!("{name} is also made from {}", other.path));
                return Err(refused(
                    mistake.with_hint("give each file a name of its own, as in name = \"{{ item.name }}.conf\""),
                ));
            }
        }
        Ok(())
    }

    /// A rule with `leave` overrides the files of less specific layers. Any other file would silently have no effect.
    fn refuse_left(&self, rule: &Rule, file: Option<&LayerFile>) -> Result<(), ConfError> {
        let (Some(leave), Some(file)) = (&rule.leave, file) else { return Ok(()) };
        let layers = self.conf.search_path().directories();
        let rank = |path: &str| layers.iter().position(|layer| path.split('/').next() == Some(layer));
        if rank(&file.path) > rank(&leave.file) {
            return Ok(());
        }
        let Mistake { file: rules, line, .. } = leave.mistake("");
        let message = format!("{} is no longer managed, because {rules}:{line} has `leave = true`", rule.source());
        let hint = "to manage the file again, delete that rule; otherwise run `eccfg forget` for this file too";
        Err(refused(Mistake::whole(&file.path, message).with_hint(hint)))
    }

    fn names(&self, rule: &Rule) -> Result<Names, ConfError> {
        if [&rule.each, &rule.name, &rule.when].into_iter().all(Option::is_none) {
            return Ok(vec![(rule.source().to_owned(), 0)]);
        }
        self.ask(Work::Names(rule.clone().into()))
    }

    /// Evaluates a rule in this process.
    pub(super) fn evaluate_names(&self, rule: &Rule) -> Result<Names, ConfError> {
        let holds = |item: Option<&Value>| match &rule.when {
            Some(when) => self.evaluate(&when.file, Subject::Expression(when), item).map(|value| value.is_true()),
            None => Ok(true),
        };
        let items: Vec<Option<Value>> = match rule.each.as_ref().map(|each| self.items(each)) {
            // The condition may be that the list exists.
            Some(Err(_)) if matches!(holds(None), Ok(false)) => Vec::new(),
            Some(items) => items?.try_iter().into_iter().flatten().map(Some).collect(),
            None => vec![None],
        };
        let mut names = Vec::new();
        for (index, item) in items.iter().enumerate() {
            if holds(item.as_ref())? {
                names.push((self.name(rule, item.as_ref())?, index));
            }
        }
        Ok(names)
    }

    fn name(&self, rule: &Rule, item: Option<&Value>) -> Result<String, ConfError> {
        let Some(pattern) = &rule.name else { return Ok(rule.source().to_owned()) };
        let name = self.evaluate(&pattern.file, Subject::Text(pattern), item)?.to_string();
        invalid_name(&name, pattern).map_or(Ok(name), |mistake| Err(refused(mistake)))
    }

    /// The list of an `each`, which is evaluated once for all its files.
    fn items(&self, each: &Snippet) -> Result<Value, ConfError> {
        if let Some(known) = self.lists.borrow().get(each) {
            return Ok(known.clone());
        }
        let list = self.evaluate(&each.file, Subject::Expression(each), None)?;
        if list.kind() != ValueKind::Seq {
            return Err(refused(each.mistake("each must give a list").with_hint("for a table, add `| dict2items`")));
        }
        if list.len() > Some(MAX_ITEMS) {
            return Err(refused(each.mistake(format!("each may give at most {MAX_ITEMS} items"))));
        }
        self.lists.borrow_mut().insert(each.clone(), list.clone());
        Ok(list)
    }

    pub(super) fn value_of(&self, item: &Item) -> Result<Value, ConfError> {
        Ok(self.items(&item.each)?.get_item_by_index(item.index).unwrap_or_default())
    }
}
