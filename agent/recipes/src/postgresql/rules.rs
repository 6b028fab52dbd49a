//! `pg_hba.conf` and `pg_ident.conf`. For one mistake in such a file, a reload keeps all of its former lines.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::{Result, fail_on};
use agent_machine::files;
use serde::Deserialize;

use super::cluster::{Cluster, Server};
use super::settings::Settings;
use crate::shared::includes;
use crate::step::Step;

const HBA: &str = "pg_hba.conf";

pub(super) struct Rules {
    usual_name: &'static str,
    /// The setting that names the file.
    setting: &'static str,
    file: PathBuf,
    lines: Vec<Line>,
}

#[derive(Deserialize)]
struct Line {
    /// From PostgreSQL 16 on, which can include files.
    file_name: Option<PathBuf>,
    line_number: u32,
    /// An accepted line can have an error too, as `hostssl` has with `ssl = off`.
    is_refused: bool,
    error: Option<String>,
}

impl Rules {
    pub(super) fn hba(server: &Server<'_>, settings: &Settings) -> Result<Rules> {
        let lines = server.rows("select *, type is null as is_refused from pg_hba_file_rules")?;
        Ok(Rules { usual_name: HBA, setting: "hba_file", file: settings.value("hba_file").into(), lines })
    }

    /// Returns `None` if the server has no such file, or is too old to show it.
    pub(super) fn ident(server: &Server<'_>, settings: &Settings) -> Result<Option<Rules>> {
        let file = PathBuf::from(settings.value("ident_file"));
        if settings.major_version() < 15 || !file.exists() {
            return Ok(None);
        }
        let lines = server.rows("select *, map_name is null as is_refused from pg_ident_file_mappings")?;
        Ok(Some(Rules { usual_name: "pg_ident.conf", setting: "ident_file", file, lines }))
    }

    /// Returns why the server does not load the file.
    pub(super) fn refusal(&self) -> Option<String> {
        if self.lines.is_empty() && self.usual_name == HBA {
            return Some(format!("{} has no rules", self.file.display()));
        }
        let line = self.lines.iter().find(|line| line.is_refused)?;
        let file = line.file_name.as_ref().unwrap_or(&self.file);
        Some(format!("{}:{}: {}", file.display(), line.line_number, line.error.as_deref().unwrap_or("invalid line")))
    }

    pub(super) fn must_accept_changes(&self, step: &Step) -> Result {
        let is_judged = step.undoes.is_none() && self.files().iter().any(|file| step.changes(file));
        fail_on(self.refusal().filter(|_| is_judged))
    }

    pub(super) fn prove(&self, cluster: &Cluster, installed: &BTreeSet<PathBuf>) -> Option<Discrepancy> {
        let usual = cluster.directory.join(self.usual_name);
        if includes::unread(installed, self.files()).contains(&usual) && !includes::statements(&usual).is_empty() {
            let remedy = format!("change `{}`, which names {}", self.setting, self.file.display());
            return Some(includes::discrepancy("PostgreSQL", &usual, &remedy));
        }
        let committed = files::leading_to(installed, self.files());
        let refusal = self.refusal().filter(|_| !committed.is_empty())?;
        Some(Discrepancy {
            cause: Cause::Refused,
            subject: format!("{} {}", cluster.name, self.usual_name),
            committed: files::digest(committed.iter().map(files::text)),
            files: committed,
            message: format!("the cluster {} has not loaded its {}: {refusal}", cluster.name, self.usual_name),
            remedy: "correct that file".to_owned(),
        })
    }

    /// Returns the file, those that it includes, and the lists of names that they refer to with `@`.
    fn files(&self) -> BTreeSet<PathBuf> {
        let mut found: BTreeSet<PathBuf> = self.lines.iter().filter_map(|line| line.file_name.clone()).collect();
        found.insert(self.file.clone());
        let lists: Vec<PathBuf> = found.iter().flat_map(|file| lists_in(file)).collect();
        found.extend(lists);
        found
    }
}

fn lists_in(file: &Path) -> Vec<PathBuf> {
    let text = includes::statements(file).join(" ");
    let names = text.split([' ', '\t', ',']).filter_map(|word| word.strip_prefix('@'));
    names.map(|name| file.with_file_name(name)).collect()
}
