//! The commands that `eccluster up` suggests: a good commit, a bad one that harms no node, and its correction.
//!
//! They name no revision, so they also fit a cluster that was resumed.

use std::net::SocketAddr;

use super::documents::FIRST_PAGE;
use super::layout::{Layout, quoted};

/// `web` is the address of a node's web service.
pub(crate) fn text(layout: &Layout, web: SocketAddr) -> String {
    let env = quoted(&layout.dir().join("env"));
    let work = quoted(&layout.working_copy());
    format!(
        r#"
Try, in another terminal:

  . {env}
  cd {work}
  eccfg pull

1. Commit a change. Every node reloads its web service, and reports back.

  sed -i 's/^message.*/message = "Hello"/' {FIRST_PAGE}
  eccfg commit -m 'Say hello' --wait
  curl -s http://{web}/ | grep Hello

2. Commit a mistake. The nodes say what is wrong, and keep the working page.

  echo 'colour = "red"' >> {FIRST_PAGE}
  eccfg commit -m 'Misspell a key' --wait
  curl -s http://{web}/ | grep Hello

3. Undo the mistake. All nodes are healthy again.

  sed -i '/^colour/d' {FIRST_PAGE}
  eccfg commit -m 'Remove the wrong key' --wait

Commits appear below as they arrive, and what becomes of them on each node.
Ctrl-C ends the cluster, the same command resumes it.
"#
    )
}
