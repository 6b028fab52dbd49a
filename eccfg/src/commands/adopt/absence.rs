//! Keeps files of the repository away from a node that does not have them, by rules in its own `.files.toml`.
//!
//! The node only names the files. The text of the rules is made here, because the commit has the operator's
//! permissions.

use std::collections::BTreeMap;

use config_plan::templates::{FILE_RULES, RULES_FILE, Rules, rendered_name};
use ec_wire::hand_work::{FileVersion, HandFile, HandWork};
use ec_wire::text::printable;
use repos::Mode;

use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;

/// Replaces the files that the node lacks by a new version of each `.files.toml`.
pub(super) async fn turn_into_rules(
    work: &mut HandWork,
    subcluster: &str,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<(), CommandError> {
    let Some(revision) = work.revisions.get(subcluster).map(|head| head.revision) else { return Ok(()) };
    let mut by_document: BTreeMap<String, Vec<HandFile>> = BTreeMap::new();
    for file in work.files.extract_if(.., |file| file.on_node.is_none() && !file.is_edit) {
        by_document.entry(file.to.clone()).or_default().push(file);
    }
    for (to, files) in by_document {
        let dialect = client.file(subcluster, RULES_FILE, revision).await?;
        if dialect.and_then(|data| Rules::parse(&data).ok()) != Some(Rules::Ansible) {
            return Err(cannot_keep_away(&files[0], "the repository does not follow Ansible's rules"));
        }
        let former = client.file(subcluster, &to, revision).await?;
        let source = former.is_some().then(|| to.clone());
        let mut text = former.unwrap_or_default();
        for file in &files {
            let rule = rule_for(file, &text)?;
            text.extend(rule.bytes());
            cx.ui.note(printable(&format!("{to} keeps {} away from the node", file.path)));
        }
        let path = files[0].path.clone();
        let on_node = Some(FileVersion::new(Mode::File.to_string(), &text));
        work.files.push(HandFile { path, to, source, on_node, ..HandFile::default() });
    }
    Ok(())
}

/// A rule names the source of a file, below the installed directory.
fn rule_for(file: &HandFile, document: &[u8]) -> Result<String, CommandError> {
    let directory = file.to.split_once('/').and_then(|(_layer, rest)| rest.strip_suffix(FILE_RULES));
    let source = file.source.as_deref().and_then(|source| source.split_once('/')).map(|(_layer, rest)| rest);
    let name = source.zip(directory).and_then(|(source, directory)| source.strip_prefix(directory));
    let name = name.ok_or_else(|| CommandError::failed("the node has sent an invalid file"))?;
    // The rule would also remove the other files of that source.
    if !file.path.ends_with(&format!("/{}", rendered_name(name).unwrap_or(name))) {
        return Err(cannot_keep_away(file, &format!("a rule makes it from {name}")));
    }
    if toml::from_slice::<toml::Table>(document).is_ok_and(|rules| rules.contains_key(name)) {
        return Err(cannot_keep_away(file, &format!("{} has a rule for it already", file.to)));
    }
    let rule = toml::Table::from_iter([("absent".to_owned(), toml::Value::Boolean(true))]);
    Ok(format!("\n{}", toml::Table::from_iter([(name.to_owned(), toml::Value::Table(rule))])))
}

fn cannot_keep_away(file: &HandFile, why: &str) -> CommandError {
    let message = format!("nothing was committed: {} cannot be kept away from the node, because {why}", file.path);
    CommandError::failed(printable(&message))
        .or_hint("change the repository so that the node does not get it, or accept it with `eccfg node discard`")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(path: &str, source: &str, document: &str) -> Option<String> {
        let to = "web2/shop/etc/.files.toml".to_owned();
        let file = HandFile { path: path.into(), to, source: Some(source.into()), ..HandFile::default() };
        rule_for(&file, document.as_bytes()).ok()
    }

    #[test]
    fn rule_removes_only_its_own_file() {
        let expected = "\n[\"d/a.conf.j2\"]\nabsent = true\n";
        assert_eq!(rule("/etc/shop/d/a.conf", "default/shop/etc/d/a.conf.j2", "").as_deref(), Some(expected));
        assert_eq!(rule("/etc/shop/d/one.conf", "default/shop/etc/site.conf.j2", ""), None);
        assert_eq!(rule("/etc/shop/a", "default/shop/etc/a", "[a]\nmode = '0600'"), None);
    }
}
