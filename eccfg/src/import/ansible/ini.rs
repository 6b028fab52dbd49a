//! The INI form of an inventory.

use config_documents::{Mistake, Position};
use indexmap::IndexMap;
use minijinja::Value;

use super::Result;
use super::inventory::{Inventory, Parsed, UNGROUPED};
use super::literal;
use super::values::evaluable;

pub(super) fn read(inventory: &mut Inventory, file: &str, text: &str, notes: &mut Vec<String>) -> Result<()> {
    let mut reader =
        Reader { inventory, group: UNGROUPED, kind: "hosts", awaited: IndexMap::new(), remarks: Vec::new() };
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim)) {
        reader.line(line).map_err(|reason| Mistake::at(file, Position { line: number, column: 1 }, reason))?;
        notes.extend(reader.remarks.drain(..).map(|remark| format!("{file}:{number}: {remark}")));
    }
    for (child, parents) in reader.awaited {
        notes.push(format!("{file}: Ansible refuses this file, because the group {child} has no section"));
        parents.into_iter().for_each(|parent| reader.inventory.add_child(parent, child));
    }
    Ok(())
}

struct Reader<'a> {
    inventory: &'a mut Inventory,
    /// The present section.
    group: &'a str,
    kind: &'a str,
    /// Children with their parents. They join those when their own section begins, which decides their order.
    awaited: IndexMap<&'a str, Vec<&'a str>>,
    /// About the present line.
    remarks: Vec<String>,
}

impl<'a> Reader<'a> {
    fn line(&mut self, line: &'a str) -> Parsed<()> {
        if line.is_empty() || line.starts_with(['#', ';']) {
            return Ok(());
        }
        let before_comment = line.split('#').next().unwrap_or_default().trim_end();
        if let Some(section) = before_comment.strip_circumfix('[', ']') {
            return self.begin(section);
        }
        match self.kind {
            "hosts" => self.hosts(line),
            "children" => name(before_comment).map(|child| self.child(child)),
            _ => {
                let (name, value) = self.variable(line)?;
                self.inventory.set_variable(self.group, name, value)
            }
        }
    }

    fn begin(&mut self, section: &'a str) -> Parsed<()> {
        let (group, kind) = section.split_once(':').unwrap_or((section, "hosts"));
        if !["hosts", "children", "vars"].contains(&kind) {
            return Err("expected [GROUP], [GROUP:children] or [GROUP:vars]".into());
        }
        self.group = name(group)?;
        self.kind = kind;
        self.inventory.group(group);
        if kind != "vars" {
            for parent in self.awaited.shift_remove(group).unwrap_or_default() {
                self.inventory.add_child(parent, group);
            }
        }
        Ok(())
    }

    fn child(&mut self, child: &'a str) {
        if self.inventory.groups.contains_key(child) {
            self.inventory.add_child(self.group, child);
        } else {
            self.awaited.entry(child).or_default().push(self.group);
        }
    }

    fn hosts(&mut self, line: &str) -> Parsed<()> {
        let words = words(line).ok_or("a quote is not closed")?;
        let Some((pattern, assignments)) = words.split_first() else { return Ok(()) };
        let variables = assignments.iter().map(|word| self.variable(word)).collect::<Parsed<_>>()?;
        self.inventory.add_hosts(self.group, name(pattern)?, &variables)
    }

    /// A value is a literal of Python, or else text. So `true` and `0644` are text.
    fn variable(&mut self, assignment: &str) -> Parsed<(String, Value)> {
        let (key, text) = assignment.split_once('=').ok_or("expected NAME=VALUE")?;
        let key = name(key.trim_matches([' ', '\t']))?;
        let text = if self.kind == "vars" { text.trim() } else { text };
        if let Some(space) = unusual_space(text) {
            self.remarks.push(format!("the value of {key} contains {space}, which separates nothing"));
        }
        let literal = literal::parse(text);
        if let Some(form) = literal.inexact {
            self.remarks.push(format!("the value of {key} has {form}, which gets another type or form here"));
        }
        if literal.value.is_none() && (text.contains(" #") || text.contains(" ;")) && self.kind == "vars" {
            self.remarks.push(format!("the comment behind {key} is a part of its value, as in Ansible"));
        }
        Ok((key.to_owned(), evaluable(&literal.value.unwrap_or_else(|| text.into()))))
    }
}

/// Checks the name of a host, a group or a variable.
fn name(text: &str) -> Parsed<&str> {
    if let Some(space) = unusual_space(text) {
        return Err(format!("a name contains {space}; write a plain space"));
    }
    if text.is_empty() || text.contains(char::is_whitespace) {
        return Err("expected a name without spaces".into());
    }
    Ok(text)
}

/// Describes a character that looks like a space and is none.
fn unusual_space(text: &str) -> Option<String> {
    let found = text.chars().find(|c| (c.is_whitespace() && !c.is_ascii()) || matches!(c, '\u{200b}' | '\u{feff}'))?;
    let kind = if found == '\u{a0}' { "a no-break space" } else { "an unusual space" };
    Some(format!("{kind} (U+{:04X})", u32::from(found)))
}

/// Splits a line as Python's `shlex` does. Unlike in a shell, `#` also begins a comment within a word.
fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, '#') => break,
            (None, ' ' | '\t') => words.extend(word.take()),
            (None, '"' | '\'') => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            (Some(open), _) if open == character => quote = None,
            (None | Some('"'), '\\') => {
                let escaped = characters.next()?;
                let word = word.get_or_insert_default();
                if quote.is_some() && !matches!(escaped, '"' | '\\') {
                    word.push('\\');
                }
                word.push(escaped);
            }
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}
