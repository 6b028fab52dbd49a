//! Files that git converts when it checks them out, as with git-crypt. A deployment would send what the commit stores.

use std::sync::Arc;

use ec_wire::Mistake;
use repos::RepoPath;

use super::checkout::Checkout;
use crate::commands::commit::RepoPart;
use crate::context::blocking;
use crate::error::CommandError;

const LINK_MODE: &str = "120000";
const USE_SECRETS: &str =
    "store confidential values with `eccfg secret set`, and commit a template without the attribute";
const USE_PLAIN_FILE: &str = "commit the file itself, without Git LFS";

/// Returns a refusal for each changed file that has the attribute `filter`.
pub(super) async fn refusals(
    repo: &str,
    checkout: &Arc<Checkout>,
    part: &RepoPart,
) -> Result<Vec<Mistake>, CommandError> {
    // git applies no filter to a link.
    let files = part.changes.iter().filter(|change| change.request.mode.as_deref() != Some(LINK_MODE));
    let paths: Vec<RepoPath> = files.filter_map(|change| change.path.clone()).collect();
    if paths.is_empty() {
        return Ok(Vec::new());
    }
    let shared = checkout.clone();
    let asked = paths.clone();
    let filters = blocking(move || shared.filters(&asked)).await?;
    Ok(paths.iter().zip(filters).filter_map(|(path, filter)| Some(refusal(repo, path, &filter?))).collect())
}

fn refusal(repo: &str, path: &RepoPath, filter: &str) -> Mistake {
    let hint = if filter == "lfs" { USE_PLAIN_FILE } else { USE_SECRETS };
    Mistake {
        repo: repo.to_owned(),
        file: path.to_string(),
        line: 0,
        column: 0,
        message: format!("it has the attribute filter={filter}, so nodes would not get the file of the checkout"),
        hint: Some(hint.to_owned()),
    }
}
