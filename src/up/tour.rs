//! The commands that `eccluster up` suggests: a good commit, a bad one that harms no node, and its revert.
//!
//! Each commit to the page leads to the next step. So a cluster that was resumed continues its tour.

use std::net::SocketAddr;

use super::documents::FIRST_PAGE;
use super::layout::{Layout, quoted};

/// After so many commits to the page, including the one that has created it, the tour has nothing more to say.
pub(crate) const COMMITS: usize = 5;

pub(crate) struct Tour {
    /// The address of a node's web service.
    web: SocketAddr,
    /// How often the page was committed.
    commits: usize,
    /// The revision of the last of those commits.
    revision: u64,
}

impl Tour {
    /// `revisions` are those that have changed the page, newest first.
    pub(crate) fn new(web: SocketAddr, revisions: &[u64]) -> Tour {
        Tour { web, commits: revisions.len(), revision: revisions.first().copied().unwrap_or_default() }
    }

    /// Returns the commands that prepare a shell, and the present step.
    pub(crate) fn beginning(&self, layout: &Layout) -> String {
        let env = quoted(&layout.dir().join("env"));
        let work = quoted(&layout.working_copy());
        let step = self.step().unwrap_or_default();
        format!("\nTry, in another terminal:\n\n  . {env}\n  cd {work}\n  eccfg pull\n{step}")
    }

    /// Returns the step that follows a commit to the page.
    pub(crate) fn advance(&mut self, revision: u64) -> Option<String> {
        self.commits += 1;
        self.revision = revision;
        self.step()
    }

    fn step(&self) -> Option<String> {
        let Tour { web, revision, .. } = self;
        match self.commits {
            1 => Some(format!(
                r#"
Step 1 of 3: commit a change. Every node reloads its web service.

  sed -i 's/^message.*/message = "Hello"/' {FIRST_PAGE}
  eccfg commit -m 'Say hello'
  curl -s http://{web}/ | grep Hello
"#
            )),
            2 => Some(format!(
                r#"
Step 2 of 3: commit a mistake. The nodes refuse it, and keep the working page.

  echo 'colour = "red"' >> {FIRST_PAGE}
  eccfg commit -m 'Misspell a key'
  curl -s http://{web}/ | grep Hello
"#
            )),
            3 => Some(format!(
                "
Step 3 of 3: revert the mistake. All nodes are healthy again.

  eccfg revert --commit r{revision}
"
            )),
            4 => Some("\nThat was the tour. For real machines, follow the quickstart in the manual.\n".to_owned()),
            _ => None,
        }
    }
}
