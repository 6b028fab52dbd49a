//! One layer: the documents that the files of a directory become.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use config_documents::schema::cidr::{Days, IncludeDefault, RawAsLogger, RawCidr, RawMaintain, RawMaintainSeries};
use config_documents::schema::duravip::{RawDuravip, RawTopology, RawVip};
use config_documents::schema::logd::{RawLog, RawLogd, RawManager, RawManagerNode};
use config_documents::schema::values::{Address, Network, Pattern};
use ec_wire::units::HumanDuration;

use super::syntax::{Statement, Value};
use super::{is_true, text_of};

/// A line of the file that is being read, and what to say about it.
type Note = (usize, String);

/// The subscriber that managers read as unless they have one of their own.
const MASTER: &str = "master";

#[derive(Debug, Default)]
pub struct Layer {
    duravip: RawDuravip,
    vips: BTreeMap<Address, RawVip>,
    /// Published logs, with the path of their journal.
    published: BTreeMap<String, String>,
    /// Subscribers by the path of a journal.
    subscribers: BTreeMap<String, BTreeSet<String>>,
    /// Plain files by the name of their log.
    plain: BTreeMap<String, String>,
    /// The settings of every manager, and those that are named.
    aggregation: Option<RawManager>,
    managers: BTreeMap<String, RawManager>,
    cidr: RawCidr,
}

/// The scopes around a statement, the innermost last: they have defaults for it.
struct Scopes<'a>(Vec<&'a [Statement]>);

impl Scopes<'_> {
    /// A value of the innermost scope that has it.
    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().rev().find_map(|scope| text_in(scope, name))
    }
}

fn text_in<'a>(scope: &'a [Statement], name: &str) -> Option<&'a str> {
    scope.iter().rev().find_map(|statement| match &statement.value {
        Value::Text(text) if statement.name == name => Some(text.as_str()),
        _ => None,
    })
}

impl Layer {
    /// Reads a file. Returns notes about its lines. The logs that a manager writes about itself are on no node.
    pub fn read(&mut self, statements: &[Statement], is_of_manager: bool) -> Vec<Note> {
        let mut notes = Vec::new();
        self.read_maintenance(statements);
        for statement in statements {
            let Value::Scope(scope) = &statement.value else { continue };
            match statement.name.as_str() {
                "cluster" => self.read_cluster(scope, &mut notes),
                "logs" => self.read_aggregation(scope, &mut notes),
                "as_logger" => self.read_audit(scope, &mut notes),
                _ => {}
            }
            if let Some(service) = statement.name.strip_suffix("_listener") {
                self.read_listener(service, Scopes(vec![statements, scope]), scope, &mut notes);
            }
            self.read_bindings(statement, &mut vec![statements], &mut notes);
            if !is_of_manager {
                self.read_loggers(&statement.name, scope);
            }
        }
        notes
    }

    fn read_cluster(&mut self, scope: &[Statement], notes: &mut Vec<Note>) {
        for statement in scope {
            let line = statement.line;
            match (statement.name.as_str(), &statement.value) {
                ("topology", Value::Scope(inner)) => match statement.instance.parse::<Network>() {
                    Ok(network) => {
                        let interface = text_in(inner, "interface").map(str::to_owned);
                        let prefix_length = text_in(inner, "cidrmask").and_then(|bits| bits.parse().ok());
                        let prefix_length = prefix_length.filter(|bits| *bits != network.longest_prefix());
                        let topology = RawTopology { interface, prefix_length, ..RawTopology::default() };
                        self.duravip.topology.get_or_insert_default().insert(network, topology);
                    }
                    Err(error) => notes.push((line, format!("this topology is left out: {error}"))),
                },
                ("logs", Value::Dictionary(logs)) => self.published.extend(logs.iter().cloned()),
                ("arp_all_hosts", Value::Text(value)) => self.duravip.arp_all_hosts = Some(is_true(value)),
                ("view_mature_time", Value::Text(value)) => self.duravip.mature = seconds(value),
                ("replicate", _) => notes
                    .push((line, format!("\"{}\" is not replicated; the counts of cidr.toml are", statement.instance))),
                ("log_group", _) => notes.push((line, "no panic log is broadcast; logd aggregates it".into())),
                // The bus, its names and times, and the pace of balancing and pulling.
                _ => {}
            }
        }
    }

    /// `ESMTP_Listener { Listen "10.1.1.1:25" { Enable_Duravip = true } }`
    fn read_listener(&mut self, service: &str, above: Scopes<'_>, scope: &[Statement], notes: &mut Vec<Note>) {
        let service = if service == "esmtp" { "smtp" } else { service };
        for statement in scope.iter().filter(|statement| statement.name == "listen") {
            let Value::Scope(inner) = &statement.value else { continue };
            let scopes = Scopes([&above.0[..], &[inner.as_slice()]].concat());
            let follow = scopes.get("duravip_follow");
            if follow.is_none() && !scopes.get("enable_duravip").is_some_and(is_true) {
                continue;
            }
            let Some(address) = address_of(&statement.instance) else {
                notes.push((statement.line, format!("\"{}\" names no address for DuraVIP", statement.instance)));
                continue;
            };
            let vip = self.vips.entry(address).or_default();
            let services = vip.services.get_or_insert_default();
            if !services.iter().any(|known| known == service) {
                services.push(service.to_owned());
            }
            vip.follow = follow.map(str::to_owned);
            if vip.follow.is_none() && vip.preference.is_none() {
                vip.preference = scopes.get("duravip_preference").map(str::to_lowercase);
            }
        }
    }

    /// `Binding "name" { Enable_Duravip = true Bind_Address = "10.2.1.1" }`, also in groups.
    fn read_bindings<'a>(&mut self, statement: &'a Statement, above: &mut Vec<&'a [Statement]>, notes: &mut Vec<Note>) {
        let Value::Scope(scope) = &statement.value else { return };
        above.push(scope);
        if statement.name == "binding_group" {
            scope.iter().for_each(|inner| self.read_bindings(inner, above, notes));
        }
        let scopes = Scopes(above.clone());
        if statement.name == "binding" && scopes.get("enable_duravip").is_some_and(is_true) {
            match text_in(scope, "bind_address").and_then(address_of) {
                Some(address) => {
                    let vip = self.vips.entry(address).or_default();
                    vip.name = Some(statement.instance.clone());
                    vip.preference = scopes.get("duravip_preference").map(str::to_lowercase).or(vip.preference.take());
                }
                None => notes.push((statement.line, format!("{} has no address for DuraVIP", statement.instance))),
            }
        }
        above.pop();
    }

    /// Loggers write a log twice: to a journal of the cluster, and to a plain file.
    fn read_loggers(&mut self, module: &str, scope: &[Statement]) {
        for statement in scope {
            let Value::Text(target) = &statement.value else { continue };
            let journal = ["cluster://", "jlog://"].into_iter().find_map(|scheme| target.strip_prefix(scheme));
            if let Some(journal) = journal {
                let (path, subscribers) = journal_of(journal);
                self.subscribers.entry(path.to_owned()).or_default().extend(subscribers);
            } else if module.ends_with("_logger") && target.starts_with('/') {
                self.plain.entry(statement.name.clone()).or_insert_with(|| target.clone());
            }
        }
    }

    /// `Logs { logfile = "…" Manager "east" { Node "west1" { Subscriber = () } } }`
    fn read_aggregation(&mut self, scope: &[Statement], notes: &mut Vec<Note>) {
        let mut common = RawManager::default();
        for statement in scope {
            let Value::Text(value) = &statement.value else { continue };
            let taken = match statement.name.as_str() {
                "logfile" => value.parse().map(|path| common.logfile = Some(path)).map_err(|error| error.to_string()),
                "file_mode" => {
                    value.parse().map(|mode| common.file_mode = Some(mode)).map_err(|error| error.to_string())
                }
                "dir_mode" => value.parse().map(|mode| common.dir_mode = Some(mode)).map_err(|error| error.to_string()),
                "max_open" => {
                    value.parse().map(|count| common.max_open = Some(count)).map_err(|error| error.to_string())
                }
                "max_idle" => {
                    common.max_idle = seconds(value);
                    Ok(())
                }
                _ => Ok(()),
            };
            if let Err(error) = taken {
                notes.push((statement.line, format!("{} is left out: {error}", statement.name)));
            }
        }
        for statement in scope.iter().filter(|statement| statement.name == "manager") {
            let Value::Scope(inner) = &statement.value else { continue };
            let mut manager = common.clone();
            for node in inner.iter().filter(|inner| inner.name == "node") {
                let Value::Scope(settings) = &node.value else { continue };
                let subscriber = settings.iter().find(|setting| setting.name == "subscriber");
                let names = match subscriber.map(|setting| &setting.value) {
                    Some(Value::List(names)) => names.clone(),
                    Some(Value::Text(name)) => vec![name.clone()],
                    _ => continue,
                };
                if names.len() > 1 {
                    notes.push((node.line, "a manager reads as one subscriber: the first is taken".into()));
                }
                let settings = match names.first() {
                    Some(name) => RawManagerNode { subscriber: Some(name.clone()), pull: None },
                    None => RawManagerNode { pull: Some(false), subscriber: None },
                };
                manager.node.get_or_insert_default().insert(node.instance.to_lowercase(), settings);
            }
            self.managers.insert(statement.instance.to_lowercase(), manager);
        }
        self.aggregation = Some(common);
    }

    fn read_audit(&mut self, scope: &[Statement], notes: &mut Vec<Note>) {
        let mut patterns = |name: &str| {
            let statement = scope.iter().find(|statement| statement.name == name)?;
            let Value::List(written) = &statement.value else { return None };
            let mut patterns = Vec::new();
            for pattern in written {
                match pattern.parse::<Pattern>() {
                    Ok(pattern) => patterns.push(pattern),
                    Err(error) => notes.push((statement.line, error.to_string())),
                }
            }
            Some(patterns)
        };
        self.cidr.as_logger = Some(RawAsLogger {
            series_include: patterns("series_include"),
            series_exclude: patterns("series_exclude"),
            log_interval: text_in(scope, "log_interval").and_then(seconds),
            base_dir: text_in(scope, "base_dir").map(Into::into),
            series_include_default: text_in(scope, "series_include_default").map(|default| match default {
                "all" => IncludeDefault::All,
                _ => IncludeDefault::None,
            }),
        });
    }

    /// `cidr_maintain.conf`: ages in days, for all series or for some.
    fn read_maintenance(&mut self, statements: &[Statement]) {
        let days = |name: &str| {
            let days: u32 = text_in(statements, name)?.parse().ok()?;
            Some(Days(HumanDuration::from_days(days.into())))
        };
        let (retention, condense): (Option<Days>, Option<Days>) = (days("retention"), days("condense"));
        // 0 switched condensing off, or meant every day: both are what happens without it.
        let condense = condense.filter(|_| text_in(statements, "condense") != Some("0"));
        if retention.is_none() && condense.is_none() {
            return;
        }
        let maintain = self.cidr.maintain.get_or_insert_with(RawMaintain::default);
        let is_for_all = text_in(statements, "auto").is_none_or(is_true);
        match text_in(statements, "series").filter(|_| !is_for_all) {
            Some(series) => {
                for name in series.split_whitespace() {
                    let settings = RawMaintainSeries { retention, condense };
                    maintain.series.get_or_insert_default().insert(name.to_owned(), settings);
                }
            }
            None => (maintain.retention, maintain.condense) = (retention, condense),
        }
    }

    /// The documents by their names, and notes about the layer.
    pub fn documents(mut self, manager: Option<&str>) -> (Vec<(&'static str, String)>, Vec<String>) {
        let mut notes = Vec::new();
        self.resolve_followers(&mut notes);
        self.duravip.vip = (!self.vips.is_empty()).then_some(self.vips);
        let mut logs = BTreeMap::new();
        for (name, journal) in &self.published {
            let subscribers = self.subscribers.get(journal).filter(|subscribers| !subscribers.is_empty());
            let subscribers: Vec<String> = subscribers.into_iter().flatten().cloned().collect();
            let input = match self.plain.get(name) {
                Some(file) => format!("file:{file}"),
                None => {
                    let socket = format!("unix:/run/eccluster/log/{name}");
                    notes.push(format!("the program that writes {name} has to send it to {socket}, or name its file"));
                    socket
                }
            };
            let is_usual = subscribers.is_empty() || subscribers == [MASTER];
            let log = RawLog {
                input: input.parse().ok(),
                subscribers: (!is_usual).then_some(subscribers),
                ..RawLog::default()
            };
            logs.insert(name.clone(), log);
        }
        if self.managers.is_empty()
            && let Some(settings) = self.aggregation
        {
            match manager {
                Some(manager) => drop(self.managers.insert(manager.to_owned(), settings)),
                None => notes.push("no file names the manager of the logs; --manager NODE does".into()),
            }
        }
        let managers = (!self.managers.is_empty()).then_some(self.managers);
        let logd = RawLogd { log: (!logs.is_empty()).then_some(logs), managers, sinks: None };
        let documents = [
            ("duravip.toml", text_of(&self.duravip)),
            ("logd.toml", text_of(&logd)),
            ("cidr.toml", text_of(&self.cidr)),
        ];
        (documents.into_iter().filter_map(|(name, text)| Some((name, text?))).collect(), notes)
    }

    /// An address that follows has no preference, and follows one that exists.
    fn resolve_followers(&mut self, notes: &mut Vec<String>) {
        let names: BTreeSet<String> = self.vips.values().filter_map(|vip| vip.name.clone()).collect();
        let addresses: BTreeSet<String> = self.vips.keys().map(ToString::to_string).collect();
        for (address, vip) in &mut self.vips {
            let Some(follow) = &vip.follow else { continue };
            if vip.preference.take().is_some() {
                notes.push(format!("{address} follows {follow}, so its preference is left out"));
            }
            if !names.contains(follow) && !addresses.contains(follow) {
                notes.push(format!("{address} follows {follow}, which no DuraVIP binding of this directory is called"));
            }
        }
    }
}

/// The address in `10.1.1.1:25`, `[2001:db8::1]:25` or `10.1.1.1`.
fn address_of(text: &str) -> Option<Address> {
    let plain = text.parse::<IpAddr>().ok();
    let with_port = || text.parse::<std::net::SocketAddr>().ok().map(|address| address.ip());
    let bracketed = || text.strip_circumfix('[', ']')?.parse().ok();
    plain.or_else(with_port).or_else(bracketed).map(Address)
}

/// The path and the subscribers in `/path=>master` or `/path?subscribers=a,b`.
fn journal_of(text: &str) -> (&str, Vec<String>) {
    let names = |list: &str| list.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
    if let Some((path, subscriber)) = text.split_once("=>") {
        return (path, names(subscriber));
    }
    match text.split_once("?subscribers=") {
        Some((path, subscribers)) => (path, names(subscribers)),
        None => (text, Vec::new()),
    }
}

fn seconds(text: &str) -> Option<HumanDuration> {
    text.parse().ok().map(HumanDuration::from_secs)
}
