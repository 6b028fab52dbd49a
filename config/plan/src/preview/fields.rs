//! What previews of a change show beside the contents of files. A field that is added here appears in all of them.
//! Only files that differ get here, so a field has to follow from the `source` or the `destination` of its file.

use config_documents::location::quoted_key;
use config_documents::schema::agent::{self, Install};
use config_documents::schema::commands::{Action, Command};
use config_documents::schema::prerequisites::OnRemoval;
use config_documents::services::Metrics;
use toml::{Table, Value};

use crate::service::texts;
use crate::{PlanError, PlannedFile, ServicePlan, Settings};

/// A property of a file on the machine.
#[derive(PartialEq, Eq)]
pub(super) enum Field {
    /// Such as the `mode` `0644`.
    Named(&'static str, String),
    /// The mode that `.files.toml` allows, where the service's own mode is unknown.
    ModeLimit(u32),
    /// The service sets `mode` itself, so the file keeps no narrower mode from the machine.
    ExactMode,
    Absent,
}

/// Returns the properties of a file.
pub(super) fn file_fields(file: &PlannedFile<'_>) -> Result<Vec<Field>, PlanError> {
    let mut fields = Vec::new();
    if file.source.is_absent && !file.source.is_left {
        fields.push(Field::Absent);
    }
    if let Some(path) = file.path() {
        fields.push(Field::Named("path", path));
    }
    if let Some(owner) = file.destination.as_ref().and_then(|destination| destination.owner.clone()) {
        fields.push(Field::Named("owner", owner));
    }
    match (file.mode()?, file.source.mode) {
        (Some(mode), _) => {
            fields.push(Field::Named("mode", format!("{mode:04o}")));
            let is_exact = file.destination.as_ref().is_some_and(|destination| destination.is_mode_explicit);
            fields.extend(is_exact.then_some(Field::ExactMode));
        }
        (None, Some(limit)) => fields.push(Field::ModeLimit(limit)),
        (None, None) => {}
    }
    Ok(fields)
}

/// Returns the keys of a service of `services.toml`, with those of its recipe and the defaults.
fn service_keys(service: &agent::Service) -> Table {
    // A new key of a service does not compile until it is shown here.
    let agent::Service {
        name: _,
        paths,
        install,
        declared_files,
        check,
        reload,
        verify,
        watch,
        stay_connected,
        runs_commands,
        data,
        settle,
        timeout,
        debounce,
        packages,
        units,
        after,
        prerequisites,
        on_removal,
        commands,
    } = service;
    let mut keys = Table::try_from(prerequisites).expect("they have only strings, numbers and lists");
    put(&mut keys, "on_removal", (*on_removal == OnRemoval::Retire).then_some("retire"));
    put_list(&mut keys, "packages", packages.clone());
    put(&mut keys, "units", units.clone());
    put_list(&mut keys, "after", after.clone());
    put_list(&mut keys, "install", install.iter().map(install_keys).collect());
    for edit in &declared_files.edits {
        let key = format!("edits.{}", quoted_key(&edit.name));
        put(&mut keys, &key, Some(Table::try_from(edit).expect("an edit has only strings")));
    }
    for (path, target) in &declared_files.links {
        put(&mut keys, &format!("links.{}", quoted_key(path)), Some(target.as_str()));
    }
    for (name, command) in commands {
        put(&mut keys, &format!("commands.{}", quoted_key(name)), Some(command_keys(command)));
    }
    put_list(&mut keys, "paths", texts(paths));
    put_list(&mut keys, "data", texts(data));
    put(&mut keys, "runs_commands", Some(*runs_commands));
    put(&mut keys, "check", check.clone());
    put(&mut keys, "reload", reload.clone());
    put(&mut keys, "verify", verify.clone());
    put(&mut keys, "stay_connected", stay_connected.then_some(true));
    put(&mut keys, "settle", Some(settle.to_string()));
    put(&mut keys, "timeout", Some(timeout.to_string()));
    put(&mut keys, "debounce", Some(debounce.to_string()));
    put(&mut keys, "watch", watch.is_none().then_some(false));
    if let Some(agent::Watch { health, interval, timeout, rise, fall }) = watch {
        put(&mut keys, "health", health.clone());
        put(&mut keys, "health_interval", Some(interval.to_string()));
        put(&mut keys, "health_timeout", Some(timeout.to_string()));
        put(&mut keys, "health_rise", Some(*rise));
        put(&mut keys, "health_fall", Some(*fall));
    }
    keys
}

fn install_keys(install: &Install) -> Table {
    let Install { from, to, files, owner, mode, whole, local } = install;
    let mut keys = Table::new();
    put(&mut keys, "from", Some(from.as_str()));
    put(&mut keys, "to", Some(to.as_str()));
    put(&mut keys, "files", files.as_deref().map(texts));
    put(&mut keys, "owner", owner.as_deref());
    put(&mut keys, "mode", Some(mode.to_string()));
    put(&mut keys, "whole", whole.then_some(true));
    put_list(&mut keys, "local", texts(local));
    keys
}

fn command_keys(command: &Command) -> Table {
    let Command { action, arguments, allow, user, timeout } = command;
    let mut keys = Table::new();
    put_list(&mut keys, "allow", allow.clone());
    // A built-in command has no other key.
    let Action::Run(run) = action else { return keys };
    let mut patterns = Table::new();
    for (name, pattern) in arguments {
        put(&mut patterns, name, Some(pattern.as_str()));
    }
    put(&mut keys, "run", Some(run.clone()));
    put(&mut keys, "arguments", Some(patterns).filter(|patterns| !patterns.is_empty()));
    put(&mut keys, "user", user.as_deref());
    put(&mut keys, "timeout", Some(timeout.to_string()));
    keys
}

fn put(keys: &mut Table, key: &str, value: Option<impl Into<Value>>) {
    if let Some(value) = value {
        keys.insert(key.to_owned(), value.into());
    }
}

fn put_list(keys: &mut Table, key: &str, values: Vec<impl Into<Value>>) {
    put(keys, key, Some(values).filter(|values| !values.is_empty()));
}

/// Returns these services as `services.toml` would declare them, with a line for each key.
pub(super) fn settings_text<'p, 'a: 'p>(services: impl Iterator<Item = &'p ServicePlan<'a>>) -> String {
    let mut text = String::new();
    for entry in services.filter_map(|plan| plan.service.entry.as_ref()) {
        text.push_str(&format!("[service.{}]\n", quoted_key(&entry.service.name)));
        for (key, value) in service_keys(&entry.service) {
            text.push_str(&format!("{key} = {value}\n"));
        }
    }
    text
}

/// Returns the other tables of `services.toml`, as far as they are set.
pub(super) fn tables_text(settings: &Settings) -> String {
    let Settings { metrics: Metrics { agent, duravip }, maintenance } = settings;
    let mut text = String::new();
    if agent.or(*duravip).is_some() {
        text.push_str("[metrics]\n");
    }
    for (key, address) in [("agent", agent), ("duravip", duravip)] {
        if let Some(address) = address {
            text.push_str(&format!("{key} = \"{address}\"\n"));
        }
    }
    if let Some(command) = maintenance {
        let run = Value::from(command.run.clone());
        text.push_str(&format!("[maintenance]\nrun = {run}\ntimeout = \"{}\"\n", command.timeout));
    }
    text
}

/// Says how the properties of a file differ. Each remark continues a sentence that begins with the file's name.
pub(super) fn remarks(before: &[Field], after: &[Field]) -> Vec<String> {
    let mut remarks = Vec::new();
    let mut new_values = Vec::new();
    for field in after.iter().filter(|field| !before.contains(field)) {
        match field {
            Field::Absent => remarks.push("must be absent".to_owned()),
            Field::ExactMode => {
                // Any other mode has a remark of its own.
                if let Some(mode) = value_of(after, "mode").filter(|mode| value_of(before, "mode") == Some(mode)) {
                    remarks.push(format!("gets the mode {mode}, even if it has kept a narrower one so far"));
                }
            }
            Field::ModeLimit(limit) => remarks.push(format!("gets at most the mode {limit:04o}")),
            Field::Named(name, value) => match value_of(before, name) {
                Some(former) => remarks.push(format!("gets the {name} {value} instead of {former}")),
                None => new_values.push(format!("the {name} {value}")),
            },
        }
    }
    if !new_values.is_empty() {
        remarks.push(format!("has {}", new_values.join(", ")));
    }
    for field in before.iter().filter(|field| !after.contains(field)) {
        match field {
            Field::Absent => remarks.push("may exist again".to_owned()),
            Field::ModeLimit(_) if remarks.is_empty() => remarks.push("loses its limit on the mode".to_owned()),
            Field::Named(name, value) if !after.is_empty() && value_of(after, name).is_none() => {
                remarks.push(format!("no longer has the {name} {value}"));
            }
            Field::ModeLimit(_) | Field::ExactMode | Field::Named(..) => {}
        }
    }
    remarks
}

fn value_of<'f>(fields: &'f [Field], wanted: &str) -> Option<&'f str> {
    fields.iter().find_map(|field| match field {
        Field::Named(name, value) if *name == wanted => Some(value.as_str()),
        _ => None,
    })
}
