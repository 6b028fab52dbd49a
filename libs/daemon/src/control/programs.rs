//! The declared commands of every program.
//!
//! To add a command: declare it here, add it to its program's list, and have the program's control socket
//! answer it ([`Router::declare`](crate::control::Router::declare)). `tests/commands/` compares the two.

use super::Kind::{Choice, Flag, Node, Number, Rest, Text, Word};
use super::{Argument, Declaration, Kind, Position};
use ec_wire::AccountRole::{Committer, Reader};

/// A program whose commands servers may pass to a node.
#[derive(Debug)]
pub struct Program {
    /// As in the name of its control socket.
    pub name: &'static str,
    own: &'static [&'static Declaration],
}

impl Program {
    /// Its own commands, and those of all programs.
    pub fn commands(&self) -> impl Iterator<Item = &'static Declaration> + use<> {
        self.own.iter().chain(COMMON).copied()
    }

    /// Its own commands.
    pub fn own(&self) -> &'static [&'static Declaration] {
        self.own
    }
}

/// The program with this name.
pub fn program(name: &str) -> Option<&'static Program> {
    PROGRAMS.iter().find(|program| program.name == name)
}

/// The declaration of a command. Without a program it is one of the whole node.
pub fn declaration(program: Option<&str>, command: &str) -> Option<&'static Declaration> {
    match program {
        Some(name) => self::program(name)?.commands().find(|declaration| declaration.name == command),
        None => NODE.iter().copied().find(|declaration| declaration.name == command),
    }
}

pub static PROGRAMS: &[Program] = &[
    Program { name: "agent", own: agent::ALL },
    Program { name: "cidr", own: cidr::ALL },
    Program { name: "duravip", own: duravip::ALL },
    Program { name: "ecconfigd", own: ecconfigd::ALL },
    Program { name: "logd", own: logd::ALL },
];

/// The commands of all programs.
pub static COMMON: &[&Declaration] = &[&VERSION, &INFO, &CONFIG_SHOW, &CONFIG_LOCATE, &CONFIG_RELOAD];

/// The commands without a program: all programs of the node answer them, except that its agent shows
/// documents.
pub static NODE: &[&Declaration] = COMMON;

/// Servers send these only for a client with `control`, and only to the node whose turn it is in a maintenance.
pub static MAINTENANCE_STEPS: &[&Declaration] = &[&agent::MAINTAIN, &agent::REBOOT, &ecconfigd::STEP_DOWN];

pub static VERSION: Declaration = read("version", "the version", &[]);
pub static INFO: Declaration =
    read("info", "the version, the process, and the configuration in use with what is wrong with it", &[]);
pub static CONFIG_SHOW: Declaration = read(
    "config show",
    "the names of the files in use, or one of them as merged for the node",
    &[optional("file", Text)],
);
pub static CONFIG_LOCATE: Declaration = read(
    "config locate",
    "the file and line that each value of a document comes from, or those of one key",
    &[required("file", Text), optional("key", Text)],
);
pub static CONFIG_RELOAD: Declaration = change("config reload", "read the configuration again, as SIGHUP does", &[]);
pub static METRICS: Declaration = read("metrics", "the metrics for Prometheus", &[]);

pub mod agent {
    use super::*;

    pub static STATUS: Declaration = read("status", "the node's target, and how far the agent got with it", &[]);
    pub static UPDATE: Declaration =
        change("update", "check the target, the working copy and the node-local files again now", &[]);
    pub static RETRY: Declaration = change("retry", "try a target again that failed", &[]);
    /// `eccfg try` sends it, with revisions that the servers have made: see [`trial`](crate::delegation::trial).
    pub static TRY: Declaration = change(
        "try",
        "run the checks of the services on revisions, and discard them",
        &[required("revisions", Rest(" "))],
    );
    /// Servers send it only for a client that has `control`: an edit may be what keeps a node running.
    pub static DISCARD: Declaration =
        change("discard", "save and drop edits by hand, or those of one service", &[optional("service", Text)]);
    /// Servers send it only from their route for it, which checks the permissions for each file.
    static HAND_WORK: Declaration = read(
        "hand-work",
        "the files that differ from the repository, for `eccfg node diff`",
        &[required("query", Text)],
    );
    /// It lets a commit replace edits, so it needs the permissions of `discard`.
    static ADOPTING: Declaration = change(
        "adopting",
        "let updates replace edits that `eccfg adopt` is committing",
        &[required("paths", Rest("\n")), flag("undo")],
    );
    /// Servers send it only from their route for it. `order` is a [`RunOrder`](ec_wire::runs::RunOrder) as JSON.
    pub static RUN: Declaration =
        change("run", "run a command that a service declares, for `eccfg run`", &[required("order", Text)]);
    pub static FACTS: Declaration = read("facts", "the facts of the machine, for templates", &[]);
    /// Before a rollout, the leader sends it with `quick`.
    pub static PROBE: Declaration = read(
        "probe",
        "the services that fail their probes now; --quick skips slow probes and known failures",
        &[flag("quick")],
    );
    pub static MACHINE: Declaration = read("machine", "the boot, and the last run of the maintenance command", &[]);
    pub static MAINTAIN: Declaration =
        change("maintain", "start the maintenance command, once for each name", &[required("run", Text)]);
    pub static REBOOT: Declaration =
        change("reboot", "reboot, unless this boot has ended already", &[required("boot", Text)]);
    pub(super) static ALL: &[&Declaration] = &[
        &STATUS, &UPDATE, &RETRY, &TRY, &DISCARD, &HAND_WORK, &ADOPTING, &RUN, &FACTS, &PROBE, &MACHINE, &MAINTAIN,
        &REBOOT,
    ];
}

pub mod cidr {
    use super::*;

    pub static QUERY: Declaration = read(
        "query",
        "answer a query such as: show count for 10.0.0.0/8 in spam",
        &[required("query", Rest(" ")), option("format", Choice(&["text", "json", "csv"]))],
    );
    pub static SERIES: Declaration = read("series", "the series with their windows", &[]);
    pub static LISTS: Declaration = read("lists", "the lists of blocks", &[]);
    pub static BLOCKS: Declaration = read("blocks", "what is blocked, why, and until when", &[]);
    pub static LOOKUP: Declaration =
        read("lookup", "the lists that have an address", &[required("addresses", Rest("\n")), option("list", Text)]);
    pub static STATUS: Declaration = read("status", "the settings in use and the state of the outbox", &[]);
    pub static BLOCK: Declaration = change(
        "block",
        "block an address or a network on all nodes of the subcluster",
        &[required("address", Text), option("for", Text), option("reason", Text)],
    );
    pub static UNBLOCK: Declaration =
        change("unblock", "end a block on all nodes of the subcluster", &[required("address", Text)]);
    /// Blocks reach the firewall, so servers send `block` and `unblock` only for a client with `control` over this file.
    pub const BLOCKING_DOCUMENT: &str = "default/cidr.toml";
    pub(super) static ALL: &[&Declaration] =
        &[&QUERY, &SERIES, &LISTS, &BLOCKS, &BLOCK, &UNBLOCK, &LOOKUP, &STATUS, &METRICS];
}

pub mod duravip {
    use super::*;

    const ADDRESS: Argument = required("address", Text);
    const NODE: Argument = required("node", Node);

    pub static SHOW: Declaration = read("show", "addresses, owners and states", &[]);
    pub static MEMBERS: Declaration = read("members", "the members", &[]);
    pub static EXPLAIN: Declaration = read("explain", "why an address is where it is", &[ADDRESS]);
    pub static SIMULATE: Declaration = read("simulate", "what would move without a node", &[required("without", Node)]);
    pub static HISTORY: Declaration = read("history", "events on this node", &[option("count", Number)]);
    pub static ARP: Declaration = read("arp", "hardware addresses of the cluster", &[]);
    pub static MOVE: Declaration =
        change("move", "move an address and keep it there", &[ADDRESS, required("to", Word), NODE]);
    pub static UNPIN: Declaration = change("unpin", "remove the pin of an address that was moved", &[ADDRESS]);
    pub static TAKE: Declaration =
        change("take", "assign an address although a host outside the cluster answers for it", &[ADDRESS]);
    pub static DRAIN: Declaration = change("drain", "take all addresses from a node", &[NODE, flag("maintenance")]);
    pub static UNDRAIN: Declaration = change("undrain", "make a drained node eligible again", &[NODE]);
    pub static REBALANCE: Declaration = change("rebalance", "move addresses back to returned nodes now", &[]);
    pub static ANNOUNCE: Declaration = change("announce", "announce all addresses again", &[]);
    /// Servers send it only for a client that has `control` over the whole repository: it overrides the quorum.
    pub static RECOVER: Declaration =
        change("recover", "continue without a majority that is lost for good", &[flag("yes")]);
    /// Those that the leader of the group executes.
    pub static ORDERS: &[&Declaration] = &[&MOVE, &UNPIN, &TAKE, &DRAIN, &UNDRAIN, &REBALANCE, &ANNOUNCE];
    pub(super) static ALL: &[&Declaration] = &[
        &SHOW, &MEMBERS, &EXPLAIN, &SIMULATE, &HISTORY, &ARP, &MOVE, &UNPIN, &TAKE, &DRAIN, &UNDRAIN, &REBALANCE,
        &ANNOUNCE, &RECOVER, &METRICS,
    ];
}

pub mod ecconfigd {
    use super::*;

    pub static STATUS: Declaration = read("status", "addresses, leader and readiness", &[]);
    pub static STEP_DOWN: Declaration = change("step-down", "hand the leadership over to another voter", &[]);
    pub(super) static ALL: &[&Declaration] = &[&STATUS, &STEP_DOWN];
}

pub mod logd {
    use super::*;

    const LOG: Argument = required("log", Text);
    const NODE: Argument = option("node", Node);
    const SINCE: Argument = option("since", Text);
    const UNTIL: Argument = option("until", Text);
    const LINES: Argument = option("lines", Number);
    const CONTEXT: Argument = option("context", Number);

    pub static LOGS: Declaration =
        read("logs", "the journals of this node or of all, and the lag of their subscribers", &[flag("all")]);
    pub static LAG: Declaration =
        read("lag", "how far subscribers were behind during the last twelve hours, on all nodes", &[]);
    pub static TAIL: Declaration = read(
        "tail",
        "the newest lines of a log in the files of a manager, and with --follow new ones as they arrive",
        &[LOG, NODE, LINES, flag("follow"), flag("json"), option("regex", Text)],
    );
    pub static GREP: Declaration = read(
        "grep",
        "the lines of a log in the files of a manager that match a regular expression",
        &[
            required("regex", Text),
            LOG,
            NODE,
            SINCE,
            UNTIL,
            LINES,
            CONTEXT,
            flag("newest"),
            flag("ignore_case"),
            flag("invert"),
            flag("json"),
        ],
    );
    /// The options `nodes` and `origins` have one element in each line.
    pub static COUNT: Declaration = read(
        "count",
        "the number of matching lines in the files of a manager, for each interval and by a value",
        &[
            required("regex", Text),
            required("logs", Rest("\n")),
            option("nodes", Text),
            option("origins", Text),
            SINCE,
            UNTIL,
            option("per_seconds", Number),
            option("intervals", Number),
            option("by", Text),
            option("top", Number),
            flag("ignore_case"),
            flag("invert"),
        ],
    );
    pub static TRACE: Declaration = read(
        "trace",
        "the lines of the mails with a queue id, an address or a Message-ID, from the files of a manager",
        &[LOG, required("id", Text), SINCE, UNTIL, flag("json")],
    );
    /// Servers send it only for a client that has `control` over the whole repository: it gives up stored lines.
    pub static ACCEPT_LOSS: Declaration =
        change("accept-loss", "have a manager begin a new archive, because its files are lost for good", &[]);
    pub(super) static ALL: &[&Declaration] = &[&LOGS, &LAG, &TAIL, &GREP, &COUNT, &TRACE, &ACCEPT_LOSS, &METRICS];
}

const fn read(name: &'static str, help: &'static str, arguments: &'static [Argument]) -> Declaration {
    Declaration { name, help, arguments, role: Reader, changes: false }
}

/// Needs the role of a committer, whose commits could cause the same.
const fn change(name: &'static str, help: &'static str, arguments: &'static [Argument]) -> Declaration {
    Declaration { name, help, arguments, role: Committer, changes: true }
}

const fn required(name: &'static str, kind: Kind) -> Argument {
    Argument { name, kind, position: Position::Required }
}

const fn optional(name: &'static str, kind: Kind) -> Argument {
    Argument { name, kind, position: Position::Optional }
}

const fn option(name: &'static str, kind: Kind) -> Argument {
    Argument { name, kind, position: Position::Option }
}

const fn flag(name: &'static str) -> Argument {
    option(name, Flag)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn commands_of_a_program_have_different_names() {
        for program in PROGRAMS {
            let names: Vec<&str> = program.commands().map(|declaration| declaration.name).collect();
            assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len(), "{}", program.name);
            assert!(!NODE.iter().any(|common| common.name == program.name), "{} is ambiguous", program.name);
        }
    }

    #[test]
    fn reading_commands_need_no_more_than_a_reader() {
        for declaration in PROGRAMS.iter().flat_map(Program::commands) {
            assert_eq!(declaration.changes, declaration.role != Reader, "{}", declaration.name);
        }
    }
}
