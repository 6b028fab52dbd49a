//! Which files of the repository declare the commands of a service. A file that only sets `allow` is none of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{FILE, is_source};
use crate::{Document, Item, KeyPath, Segment, Value};

#[derive(Debug, Clone, Default)]
pub(super) struct CommandSources {
    /// The files with the service's other keys, those of its recipe included.
    service: BTreeSet<Arc<str>>,
    /// By command: the files with its keys.
    commands: BTreeMap<String, BTreeSet<Arc<str>>>,
    /// The commands whose `run` stands in a `services.toml`. The others come with the service.
    own: BTreeSet<String>,
}

impl CommandSources {
    /// `document` has the services as an array, completed by their recipes.
    pub(super) fn of_services(document: &Document) -> Vec<Self> {
        match document.root.entries.get("service").map(|item| &item.value) {
            Some(Value::Array(services)) => services.iter().map(Self::of_service).collect(),
            _ => Vec::new(),
        }
    }

    pub(super) fn of(&self, command: &str) -> Vec<String> {
        let mut files = self.commands.get(command).cloned().unwrap_or_default();
        if !self.own.contains(command) {
            files.extend(self.service.iter().cloned());
        }
        files.iter().map(ToString::to_string).collect()
    }

    fn of_service(service: &Item) -> Self {
        let mut sources = Self::default();
        if let Value::Table(keys) = &service.value {
            keys.leaves(&mut |path, item| sources.add(&path, &item.file));
        }
        sources
    }

    fn add(&mut self, path: &KeyPath, file: &Arc<str>) {
        // A built-in recipe is no file.
        let Some((_, name_in_layer)) = file.split_once('/').filter(|(_, name)| is_source(name)) else { return };
        match path.segments() {
            [Segment::Key(table), Segment::Key(command), Segment::Key(key), ..] if table == "commands" => {
                if key != "allow" {
                    self.commands.entry(command.clone()).or_default().insert(Arc::clone(file));
                }
                if key == "run" && name_in_layer == FILE {
                    self.own.insert(command.clone());
                }
            }
            // No file writes the name.
            [Segment::Key(key), ..] if key == "name" || key == "commands" => {}
            _ => {
                self.service.insert(Arc::clone(file));
            }
        }
    }
}
