//! BIND. `rndc reload` succeeds before it has loaded a zone, and skips the zones that take dynamic updates.
//!
//! Invariant: no update that a zone has in its journal is dropped.

use std::path::{Path, PathBuf};

use agent_core::Discrepancy;
use agent_machine::error::{Result, fail, fail_on};
use agent_machine::program::{attempt, print, run};

use crate::recipe::Recipe;
use crate::shared::probe::Daemon;
use crate::shared::{complaints, is_altered};
use crate::step::{Kind, Step};

/// The check runs as root, so it passes a zone whose file BIND cannot read.
const COMPLAINTS: [&str; 1] = ["not loaded due to errors"];
/// How many of the changed zones `verify` compares. Each costs two processes, and a first update may have thousands.
const VERIFIED_ZONES: usize = 20;

pub(crate) struct Bind;

impl Recipe for Bind {
    fn check(&self, step: &Step) -> Result {
        let output = attempt(&["named-checkconf", "-z"])?;
        let lines = output.stdout.lines().chain(output.stderr.lines());
        let messages = lines.filter(|line| !line.contains(": loaded serial ")).collect::<Vec<_>>().join("\n");
        if !output.is_success {
            return fail(messages);
        }
        let zones = changed_zones(step)?;
        fail_on(zones.iter().filter(|zone| zone.has_updates() && is_altered(&zone.file)).map(
            |Zone { name, file, .. }| {
                format!(
                    "{}: the zone {name} has dynamic updates, which this file would drop. Use nsupdate, or first run \
                 `rndc freeze {name}`, `rndc sync -clean {name}` and `eccfg adopt`",
                    file.display()
                )
            },
        ))?;
        print(&messages);
        Ok(())
    }

    fn reload(&self, step: &Step) -> Result {
        for zone in changed_zones(step)?.iter().filter(|zone| zone.is_dynamic && !zone.has_updates()) {
            // BIND may not know the zone yet, or an operator has frozen it. `verify` tests the result.
            let _ = zone.rndc("freeze");
            let _ = zone.rndc("thaw");
        }
        step.load(false)
    }

    fn probe(&self, step: &Step) -> Result {
        Daemon::named("BIND", &["named"])?.ask_dns()?;
        // The files may have no control channel.
        if step.kind == Kind::Health || run(&["rndc", "status"]).is_err() {
            return Ok(());
        }
        changed_zones(step)?.iter().take(VERIFIED_ZONES).try_for_each(Zone::must_be_loaded)
    }

    fn prove(&self, step: &Step) -> Result<Vec<Discrepancy>> {
        Ok(complaints::since(step.reloaded, "named*", &COMPLAINTS))
    }
}

/// A primary zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Zone {
    name: String,
    class: String,
    view: String,
    file: PathBuf,
    journal: Option<PathBuf>,
    is_dynamic: bool,
}

impl Zone {
    fn has_updates(&self) -> bool {
        let beside = PathBuf::from(format!("{}.jnl", self.file.display()));
        self.is_dynamic && self.journal.as_ref().unwrap_or(&beside).exists()
    }

    fn rndc(&self, command: &str) -> Result<String> {
        Ok(run(&["rndc", command, &self.name, &self.class, &self.view])?.stdout)
    }

    fn must_be_loaded(&self) -> Result {
        let file = self.file.display().to_string();
        let serial = |text: &str, label: &str| Some(text.split_once(label)?.1.split_whitespace().next()?.to_owned());
        let served = serial(&self.rndc("zonestatus").unwrap_or_default(), "\nserial: ");
        let written = serial(&attempt(&["named-checkzone", "-i", "none", &self.name, &file])?.stdout, "loaded serial ");
        if served.is_none() || (written.is_some() && written != served && !self.has_updates()) {
            return fail(format!("BIND has not loaded {file}; `journalctl -u named` says why"));
        }
        Ok(())
    }
}

fn changed_zones(step: &Step) -> Result<Vec<Zone>> {
    let mut zones = zones_in(&run(&["named-checkconf", "-px"])?.stdout);
    zones.retain(|zone| step.changes(&zone.file));
    Ok(zones)
}

/// A statement as `named-checkconf -p` prints it: on a line of its own, with its block indented below it.
struct Statement<'a> {
    words: Vec<&'a str>,
    block: Vec<Statement<'a>>,
}

impl<'a> Statement<'a> {
    fn read_block(lines: &mut std::iter::Peekable<std::str::Lines<'a>>, depth: usize) -> Vec<Statement<'a>> {
        let mut block = Vec::new();
        while let Some(line) = lines.next_if(|line| line.bytes().take_while(|byte| *byte == b'\t').count() >= depth) {
            let words = line.split([' ', '\t', '"', ';', '{']).filter(|word| !word.is_empty()).collect();
            block.push(Statement { words, block: Statement::read_block(lines, depth + 1) });
        }
        block
    }

    fn is(&self, keyword: &str) -> bool {
        self.words.first().is_some_and(|first| *first == keyword)
    }

    fn get(&self, keyword: &str) -> Option<&Statement<'a>> {
        self.block.iter().find(|statement| statement.is(keyword))
    }

    fn value(&self, keyword: &str) -> Option<&'a str> {
        self.get(keyword)?.words.get(1).copied()
    }
}

fn zones_in(config: &str) -> Vec<Zone> {
    let block = Statement::read_block(&mut config.lines().peekable(), 0);
    let root = Statement { words: vec!["view", "_default"], block };
    let options = root.get("options").unwrap_or(&root);
    let directory = Path::new(options.value("directory").unwrap_or("/"));
    let mut zones = Vec::new();
    for view in root.block.iter().chain([&root]).filter(|statement| statement.is("view")) {
        for zone in view.block.iter().filter(|zone| matches!(zone.value("type"), Some("primary" | "master"))) {
            let (Some(name), Some(file)) = (zone.words.get(1), zone.value("file")) else { continue };
            let allowed = [zone, view, options].into_iter().find_map(|level| level.get("allow-update"));
            let allows = allowed.is_some_and(|list| list.block.iter().any(|client| !client.is("none")));
            zones.push(Zone {
                name: (*name).to_owned(),
                class: zone.words.get(2).or(view.words.get(2)).copied().unwrap_or("IN").to_owned(),
                view: view.words.get(1).copied().unwrap_or_default().to_owned(),
                file: directory.join(file),
                journal: zone.value("journal").map(|journal| directory.join(journal)),
                is_dynamic: allows || zone.get("update-policy").is_some(),
            });
        }
    }
    zones
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_inherit_updates_from_their_view() {
        let config = "options {\n\tdirectory \"/d\";\n};\nview \"in\" {\n\
            \tzone \"a\" {\n\t\ttype primary;\n\t\tfile \"a\";\n\t};\n\
            \tzone \"b\" {\n\t\ttype master;\n\t\tfile \"/b\";\n\t\tallow-update {\n\t\t\t\"none\";\n\t\t};\n\t};\n\
            \tzone \"c\" {\n\t\ttype secondary;\n\t\tfile \"c\";\n\t};\n\
            \tallow-update {\n\t\tkey \"k\";\n\t};\n};\n";
        let shown = |zone: &Zone| format!("{} {} {}", zone.view, zone.file.display(), zone.is_dynamic);
        assert_eq!(zones_in(config).iter().map(shown).collect::<Vec<_>>(), ["in /d/a true", "in /b false"]);
    }
}
