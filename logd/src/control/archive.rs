//! What a manager's archive lacks, and the operator's decisions about lost and unrecorded files.

use ec_daemon::control::Failure;
use ec_wire::sync::locked;
use serde_json::Value;

use super::lines::on_disk;
use super::messages::{AcceptedLoss, FormerFile, FormerFilesAnswer};
use super::{Control, Current, to_json};
use crate::manager::survey::{Decision, Survey, SurveyError};
use crate::manager::writer::{ARCHIVE, DISK};
use crate::path::now_us;
use crate::read::lacks::{Lacks, Source};

/// Younger lines are on their way, as in every busy log.
const BEHIND_AFTER_US: u64 = 3_000_000;
/// The files in an answer, which has to fit into one message. The others are counted.
const LISTED_FILES: usize = 2_000;

impl Control {
    pub(super) fn lacks(&self, current: &Current) -> Lacks {
        let Some(manager) = &current.manager else { return Lacks::default() };
        let source = |node: &String| {
            let subcluster = current.cluster.nodes.get(node).map(|node| node.subcluster.clone()).unwrap_or_default();
            Source { node: node.clone(), subcluster, ..Source::default() }
        };
        let mut lacks = Lacks {
            stalled: [ARCHIVE, DISK].iter().filter_map(|about| self.notes.text_about(about)).collect(),
            unreachable: locked(&manager.unreachable).keys().map(source).collect(),
            behind: Vec::new(),
        };
        for (key, since_us) in locked(&manager.behind).iter() {
            if since_us.is_none_or(|since_us| since_us + BEHIND_AFTER_US < now_us()) {
                lacks.behind.push(Source { log: Some(key.log.clone()), since_us: *since_us, ..source(&key.node) });
            }
        }
        lacks
    }

    /// Gives up the directories whose files are missing. The manager then goes on.
    pub(super) async fn accept_loss(&self) -> Result<Value, Failure> {
        let writer = self.current().writer.clone().ok_or_else(|| self.no_manager())?;
        let output = writer.output.borrow().clone();
        let lost = on_disk(move || writer.identity.accept_loss(&output)).await?.map_err(|error| Failure::of(&error))?;
        if lost.is_empty() {
            return Err(Failure::new(format!("the archive of {} is not missing", self.node)));
        }
        tracing::warn!(?lost, "the operator has accepted the loss of aggregated files");
        to_json(AcceptedLoss { lost })
    }

    /// Applies a decision about unrecorded files, and lists those that remain.
    pub(super) async fn former_files(&self, decision: Option<Decision>) -> Result<Value, Failure> {
        let survey = self.current().survey.clone().ok_or_else(|| self.no_manager())?;
        to_json(on_disk(move || decide_and_list(&survey, decision)).await?.map_err(|error| Failure::of(&error))?)
    }

    fn no_manager(&self) -> Failure {
        Failure::new(format!("{} is not a manager", self.node)).code("no-manager")
    }
}

fn decide_and_list(survey: &Survey, decision: Option<Decision>) -> Result<FormerFilesAnswer, SurveyError> {
    let mut adopted = 0;
    if let Some(decision) = decision {
        adopted = survey.decide(&decision)?;
        tracing::warn!(?decision, adopted, "the operator has decided about unrecorded files");
    }
    let found = survey.unrecorded()?;
    let unrecorded = found.len();
    let listed = found.into_iter().take(LISTED_FILES);
    let files = listed.map(|found| FormerFile { path: found.file.path, known: found.is_known, kept: found.is_kept });
    Ok(FormerFilesAnswer { adopted, unrecorded, files: files.collect() })
}
