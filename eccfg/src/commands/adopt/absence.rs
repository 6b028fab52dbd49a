//! Keeps files of the repository away from a node that does not have them, by rules in its own `.files.toml`.
//!
//! The node only names the files. The text of the rules is made here, because the commit has the operator's rights.

use std::collections::BTreeMap;

use cluster_api::hand_work::{FileVersion, HandFile, HandWork};
use cluster_api::text::printable;
use cluster_plan::templates::{FILE_RULES, RULES_FILE, Rules};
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
            let message = format!("{} is not on the node, and only Ansible's rules can keep it away", files[0].path);
            return Err(CommandError::failed(printable(&message))
                .or_hint("switch to them in .templates.toml, or accept the file with `eccfg node discard`"));
        }
        let former = client.file(subcluster, &to, revision).await?;
        let source = former.is_some().then(|| to.clone());
        let mut text = former.unwrap_or_default();
        for file in &files {
            text.extend(rule_for(file)?.bytes());
            cx.ui.note(printable(&format!("{to} keeps {} away from the node", file.path)));
        }
        let path = files[0].path.clone();
        let on_node = Some(FileVersion::new(Mode::File.to_string(), &text));
        work.files.push(HandFile { path, to, source, on_node, ..HandFile::default() });
    }
    Ok(())
}

/// A rule names the source of a file, below the installed directory.
fn rule_for(file: &HandFile) -> Result<String, CommandError> {
    let directory = file.to.split_once('/').and_then(|(_layer, rest)| rest.strip_suffix(FILE_RULES));
    let source = file.source.as_deref().and_then(|source| source.split_once('/')).map(|(_layer, rest)| rest);
    let name = source.zip(directory).and_then(|(source, directory)| source.strip_prefix(directory));
    let name = name.ok_or_else(|| CommandError::failed("the node has sent an invalid file"))?;
    let rule = toml::Table::from_iter([("absent".to_owned(), toml::Value::Boolean(true))]);
    Ok(format!("\n{}", toml::Table::from_iter([(name.to_owned(), toml::Value::Table(rule))])))
}
