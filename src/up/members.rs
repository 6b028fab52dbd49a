//! Lets nodes that have just joined have the virtual address.
//!
//! The servers enter a node in `cluster.toml` with `duravip = false` if addresses are in use already: whether it
//! may have them is for an operator to say. In a cluster on one machine it may.

use std::time::Duration;

use ec_daemon::client::ApiClient;
use ec_wire::{ChangeRequest, CommitRequest, CommitResponse, Head};

const DOCUMENT: &str = "cluster.toml";
/// The servers' own limit for a document is far below it.
const DOCUMENT_BYTES: u64 = 64 << 20;
const EXCLUDED: &str = "duravip = false";
/// The timeout for the servers to enter the nodes.
const DEADLINE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

/// Waits for the entries of these nodes, and commits what they lack.
pub(crate) async fn admit(api: &ApiClient, nodes: &[String]) -> anyhow::Result<()> {
    let mut failure = None;
    let work = async {
        loop {
            // Another commit may come first.
            match try_admit(api, nodes).await {
                Ok(true) => return,
                Ok(false) => failure = None,
                Err(error) => failure = Some(error),
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let outcome = tokio::time::timeout(DEADLINE, work).await;
    let late = || anyhow::anyhow!("{DOCUMENT} is without {}", nodes.join(", "));
    outcome.map_err(|_| failure.unwrap_or_else(late))
}

async fn try_admit(api: &ApiClient, nodes: &[String]) -> anyhow::Result<bool> {
    let Head { revision, .. } = api.get_json("/api/v1/repos/global/head").await?;
    let address = format!("/api/v1/repos/global/files/{DOCUMENT}?revision={revision}");
    let text = api.get_bytes(&address, DOCUMENT_BYTES).await?;
    let text = std::str::from_utf8(&text)?;
    let Some(admitted) = admitted(text, nodes) else { return Ok(false) };
    if admitted != text {
        let message = format!("Let {} have virtual addresses", nodes.join(", "));
        let changes = vec![ChangeRequest::put(DOCUMENT, admitted.into())];
        let request = CommitRequest { base: revision.into(), message, changes };
        let _: CommitResponse = api.post_json("/api/v1/repos/global/commits", &request).await?;
    }
    Ok(true)
}

/// The document without the exclusion of these nodes; `None` until it has them all.
fn admitted(text: &str, nodes: &[String]) -> Option<String> {
    let (mut found, mut is_theirs, mut admitted) = (0, false, String::new());
    for line in text.split_inclusive('\n') {
        if line.starts_with('[') {
            is_theirs = nodes.iter().any(|node| line.starts_with(&format!("[node.{node}]")));
            found += usize::from(is_theirs);
        }
        if !is_theirs || line.trim() != EXCLUDED {
            admitted.push_str(line);
        }
    }
    (found == nodes.len()).then_some(admitted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_nodes_are_admitted() {
        let entry = |node: &str| format!("[node.{node}]    # added by eccluster\naddress = \"10.0.0.3\"\n");
        let text = format!("{}duravip = false\n\n{}duravip = false\n", entry("n3"), entry("n4"));
        let expected = format!("{}duravip = false\n\n{}", entry("n3"), entry("n4"));
        assert_eq!(admitted(&text, &["n4".into()]), Some(expected));
        assert_eq!(admitted(&text, &["n4".into(), "n5".into()]), None);
        assert_eq!(admitted(&text, &[]).as_deref(), Some(&*text));
    }
}
