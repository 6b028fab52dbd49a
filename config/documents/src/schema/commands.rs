//! The key `commands` of a service: what `eccfg run` can run on a node. It counts only in `services.toml`.
//!
//! Invariants:
//! * The servers and the node check a request's values with the same function.
//! * A value lands inside one argument. It is never the program, an option, or another placeholder.

use std::collections::BTreeMap;

use ec_wire::names;
use ec_wire::runs::RESTART;
use ec_wire::units::HumanDuration;
use serde::{Deserialize, Serialize};

use super::agent::{self, Service};
use super::values::Pattern;
use super::{Checker, patterns, prerequisites};
use crate::location::{KeyPath, shortened};
use crate::reload::managed_units;

const STATUS: &str = "status";
const JOURNAL: &str = "journal";

/// What a restart may take beside the service's own commands: the handover, and systemd's stop and start.
const RESTART_ALLOWANCE: HumanDuration = HumanDuration::from_secs(300);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawCommand {
    pub run: Option<Vec<String>>,
    pub arguments: Option<BTreeMap<String, Pattern>>,
    pub allow: Option<Vec<String>>,
    pub user: Option<String>,
    pub timeout: Option<HumanDuration>,
}

/// By name.
pub type Commands = BTreeMap<String, Command>;
/// The values of a request, by the names of their arguments.
pub type Values = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    pub action: Action,
    /// By name: the regular expression that the whole value has to match.
    pub arguments: BTreeMap<String, String>,
    /// The groups of accounts that may run it without `control`.
    pub allow: Vec<String>,
    /// `None`: the agent's own.
    pub user: Option<String>,
    pub timeout: HumanDuration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// A program with its arguments.
    Run(Vec<String>),
    Status,
    Journal,
    Restart,
}

/// Why the values of a request do not fit its command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadValue {
    #[error("the command needs {0}=VALUE")]
    Missing(String),
    #[error("the command has no argument \"{}\"", shortened(.0).escape_debug())]
    Unknown(String),
    #[error("the value of {0} must not begin with -")]
    Option(String),
    #[error("the value of {0} must not contain a NUL character")]
    Nul(String),
    #[error("the value of {name} must match {pattern}")]
    Mismatch { name: String, pattern: String },
}

/// Returns all commands of a service of `services.toml`: its own, those of its recipe, and the built-in ones.
pub fn of(service: &Service) -> Commands {
    let units = managed_units(service.units.as_deref(), service.reload.as_deref().unwrap_or_default());
    let mut commands = built_in(&units, service.timeout);
    commands.extend(service.commands.clone());
    commands
}

impl Command {
    pub fn check(&self, values: &Values) -> Result<(), BadValue> {
        if let Some(name) = values.keys().find(|name| !self.arguments.contains_key(*name)) {
            return Err(BadValue::Unknown(name.clone()));
        }
        for (name, pattern) in &self.arguments {
            let value = values.get(name).ok_or_else(|| BadValue::Missing(name.clone()))?;
            check_value(name, pattern, value)?;
        }
        Ok(())
    }

    /// Checks the values, and returns the action with each in the place of its `{name}`.
    pub fn invocation(&self, values: &Values) -> Result<Action, BadValue> {
        self.check(values)?;
        Ok(match &self.action {
            Action::Run(argv) => Action::Run(argv.iter().map(|word| fill(word, values)).collect()),
            built_in => built_in.clone(),
        })
    }
}

fn check_value(name: &str, pattern: &str, value: &str) -> Result<(), BadValue> {
    let name = name.to_owned();
    if value.starts_with('-') {
        return Err(BadValue::Option(name));
    }
    if value.contains('\0') {
        return Err(BadValue::Nul(name));
    }
    let whole = patterns::regex(&format!(r"\A(?:{pattern})\z"));
    if !whole.is_ok_and(|whole| whole.is_match(value)) {
        return Err(BadValue::Mismatch { name, pattern: pattern.to_owned() });
    }
    Ok(())
}

/// Returns the commands that a service and its recipe write. `timeout` is that of the service.
pub(super) fn resolve(
    raw: &agent::RawService,
    timeout: HumanDuration,
    service: &KeyPath,
    check: &mut Checker<'_>,
) -> Commands {
    let units = managed_units(raw.units.as_deref(), raw.reload.as_deref().unwrap_or_default());
    let mut built_in = built_in(&units, timeout);
    let mut commands = Commands::new();
    for (name, raw) in raw.commands.iter().flatten() {
        let path = service.key("commands").key(name);
        if let Some(reason) = names::item_name_error(name) {
            check.refuse(&path, reason);
        }
        let allow = raw.allow.clone().unwrap_or_default();
        if let Some(run) = &raw.run {
            commands.insert(name.clone(), Command { allow, ..resolve_program(raw, run, timeout, &path, check) });
        } else if let Some(command) = built_in.remove(name) {
            if raw.arguments.is_some() || raw.user.is_some() || raw.timeout.is_some() {
                let message = format!("the built-in command {name} takes only `allow`");
                check.refuse_with_hint(&path, message, "with `run`, your own command replaces it");
            }
            commands.insert(name.clone(), Command { allow, ..command });
        } else {
            let message = format!("the service has no command \"{}\"", shortened(name));
            check.refuse_with_hint(&path, message, "declare it with `run = [PROGRAM, ARGUMENT…]`");
        }
    }
    commands
}

fn resolve_program(
    raw: &RawCommand,
    run: &[String],
    timeout: HumanDuration,
    path: &KeyPath,
    check: &mut Checker<'_>,
) -> Command {
    agent::check_argv(Some(run), &path.key("run"), check);
    if let Some(user) = &raw.user {
        prerequisites::check_account(user, "user", &path.key("user"), check);
    }
    if raw.timeout == Some(HumanDuration::default()) {
        check.refuse(&path.key("timeout"), "timeout must be more than 0");
    }
    let mut arguments = BTreeMap::new();
    for (name, pattern) in raw.arguments.iter().flatten() {
        arguments.insert(name.clone(), pattern.to_string());
    }
    check_placeholders(run, &arguments, path, check);
    Command {
        action: Action::Run(run.to_vec()),
        arguments,
        allow: Vec::new(),
        user: raw.user.clone(),
        timeout: raw.timeout.unwrap_or(timeout),
    }
}

fn check_placeholders(run: &[String], arguments: &BTreeMap<String, String>, path: &KeyPath, check: &mut Checker<'_>) {
    for name in arguments.keys() {
        let at = path.key("arguments").key(name);
        let placeholder = format!("{{{name}}}");
        if !is_argument_name(name) {
            check.refuse(&at, "an argument's name begins with a letter, and has only letters, digits, - and _");
        } else if run.first().is_some_and(|program| program.contains(&placeholder)) {
            check.refuse(&path.key("run"), "a value cannot name the program");
        } else if !run.iter().any(|word| word.contains(&placeholder)) {
            check.refuse_with_hint(&at, format!("`run` does not use {name}"), format!("write \"{placeholder}\" there"));
        }
    }
    // Braces inside a longer word may belong to a script.
    for name in run.iter().filter_map(|word| word.strip_circumfix('{', '}')) {
        if is_argument_name(name) && !arguments.contains_key(name) {
            let hint =
                format!("give it a pattern: arguments = {{ {name} = \"[a-z]+\" }}; in a script, write {{ {name} }}");
            check.refuse_with_hint(&path.key("run"), format!("{name} is not declared in `arguments`"), hint);
        }
    }
}

fn is_argument_name(name: &str) -> bool {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    is_plain && name.starts_with(|c: char| c.is_ascii_alphabetic())
}

fn built_in(units: &[String], timeout: HumanDuration) -> Commands {
    if units.is_empty() {
        return Commands::new();
    }
    let command =
        |action, timeout| Command { action, arguments: BTreeMap::new(), allow: Vec::new(), user: None, timeout };
    // One for `check`, two for `verify`, and one for `health`.
    let turn = HumanDuration::from(timeout.get().saturating_mul(4).saturating_add(RESTART_ALLOWANCE.get()));
    Commands::from([
        (STATUS.to_owned(), command(Action::Status, timeout)),
        (JOURNAL.to_owned(), command(Action::Journal, timeout)),
        (RESTART.to_owned(), command(Action::Restart, turn)),
    ])
}

/// Replaces each `{name}` in one pass, so that braces in a value stay as they are.
fn fill(word: &str, values: &Values) -> String {
    let mut pieces = word.split('{');
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        match piece.split_once('}').and_then(|(name, rest)| Some((values.get(name)?, rest))) {
            Some((value, rest)) => filled.extend([value.as_str(), rest]),
            None => filled.extend(["{", piece]),
        }
    }
    filled
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::services::NodeServices;
    use crate::{MemoryFiles, SearchPath};

    /// Returns the commands of the service `a`, or the mistakes.
    fn commands(keys: &str) -> Result<Commands, String> {
        let document = format!("[service.a]\n{keys}");
        let files = MemoryFiles::from_texts([("default/services.toml", document.as_str())]);
        let services = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &["debian".to_owned()]);
        services.map(|services| of(&services.entries["a"].service)).map_err(|error| format!("{error:?}"))
    }

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn values_stay_inside_their_arguments() {
        let keys = "commands.x = { run = ['p', '{a}', '--b={b}', '{c} {'], arguments = { a = '.*', b = '.*' } }";
        let action = commands(keys).unwrap()["x"].invocation(&values(&[("a", "{b}; $(id)"), ("b", "1 2")]));
        assert_eq!(action, Ok(Action::Run(["p", "{b}; $(id)", "--b=1 2", "{c} {"].map(str::to_owned).to_vec())));
    }

    #[test]
    fn each_bad_value_has_its_reason() {
        let all = commands("commands.x = { run = ['p', '{a}'], arguments = { a = '(?m)one|t[^x]*|-v' } }").unwrap();
        for (pairs, reason) in [
            (vec![], "needs a=VALUE"),
            (vec![("a", "one"), ("b", "one")], "no argument \"b\""),
            (vec![("a", "-v")], "must not begin with -"),
            (vec![("a", "ones")], "must match"),
            (vec![("a", "xtwo")], "must match"),
            (vec![("a", "one\n")], "must match"),
            (vec![("a", "t\0")], "NUL"),
        ] {
            let error = all["x"].check(&values(&pairs)).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn allow_alone_keeps_an_existing_command() {
        let all = commands("use = 'postfix'\ncommands.hold.allow = ['ops']\ncommands.restart.allow = ['ops']").unwrap();
        let names: Vec<&str> = all.keys().map(String::as_str).collect();
        assert_eq!(names, ["delete", "flush", "hold", "journal", "list", "release", "restart", "status"]);
        assert_eq!(all["hold"].allow, ["ops"]);
        assert_eq!(all["hold"].check(&values(&[("id", "4AA11F")])), Ok(()));
        assert_eq!(all["restart"].action, Action::Restart);
        assert_eq!(all["restart"].allow, ["ops"]);
        assert!(all["delete"].allow.is_empty());
    }

    #[test]
    fn no_recipe_takes_all_for_an_id() {
        for recipe in ["postfix", "exim"] {
            let all = commands(&format!("use = '{recipe}'")).unwrap();
            for name in ["hold", "release", "delete"] {
                assert!(matches!(all[name].check(&values(&[("id", "ALL")])), Err(BadValue::Mismatch { .. })));
            }
        }
    }

    #[test]
    fn allow_is_no_source_of_a_command() {
        let files = MemoryFiles::from_texts([
            ("default/services.toml", "[service.a]\nuse = 'postfix'"),
            ("n1/services.toml", "[service.a.commands]\nhold.allow = ['ops']\nown.run = ['true']"),
        ]);
        let services = NodeServices::load(&files, &SearchPath::of_node("n1", &[]), &[]).unwrap();
        assert_eq!(services.sources_of("a", "hold"), ["default/services.toml"]);
        assert_eq!(services.sources_of("a", "restart"), ["default/services.toml"]);
        assert_eq!(services.sources_of("a", "own"), ["n1/services.toml"]);
    }

    #[test]
    fn agent_toml_takes_only_a_recipes_commands() {
        let parse = |text: &str| crate::local::parse_local::<agent::Agent>("agent.toml", text.as_bytes());
        assert!(parse("[[service]]\nuse = 'postfix'").is_ok());
        let error = parse("[[service]]\nuse = 'postfix'\ncommands.hold.allow = ['ops']").unwrap_err();
        assert!(format!("{error:?}").contains("only services.toml can have"), "{error:?}");
    }

    #[test]
    fn mistakes_in_a_declaration_are_refused() {
        for (keys, reason) in [
            ("commands.restart.allow = ['ops']", "has no command"),
            ("units = ['a']\ncommands.restart.user = 'a'", "takes only `allow`"),
            ("commands.x = { run = ['{a}'], arguments = { a = '.*' } }", "cannot name the program"),
            ("commands.x = { run = ['p', '{a}'] }", "not declared in `arguments`"),
            ("commands.x = { run = ['p'], arguments = { a = '.*' } }", "does not use a"),
            ("commands.x = { run = ['p', '{a}'], arguments = { a = 'a)|(b' } }", "not a regular expression"),
        ] {
            let error = commands(keys).unwrap_err();
            assert!(error.contains(reason), "{keys}: {error}");
        }
    }
}
