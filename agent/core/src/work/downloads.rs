//! Work on the releases that `fetch` names. None of it changes the link through which a service sees its release.

use config_documents::schema::downloads::Download;
use ec_wire::Target;

use super::prerequisites::Obstacle;

#[derive(Debug)]
pub struct Order {
    pub service: String,
    /// Its revisions have the version of the download's secret.
    pub target: Target,
    pub download: Download,
    /// A release with missing or changed files is downloaded again.
    pub replaces_damaged: bool,
    /// If the node has the release only from other URLs, this URL has to prove that it has the same content. Otherwise a new
    /// version with a forgotten checksum would count as deployed.
    pub verifies_url: bool,
}

#[derive(Debug)]
pub enum Provided {
    Present,
    /// It is present with missing or changed files, and the order does not replace it.
    Damaged,
    /// It is present, and its new URL has the same content.
    Verified,
    Downloaded,
    /// With its progress, in words.
    Underway(String),
    Unavailable(Obstacle),
}
