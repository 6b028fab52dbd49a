//! Commits of a single file to the repository `default`, and waiting for them.

use ec_wire::{ChangeRequest, CommitRequest, CommitResponse, Head};
use lab::eventually;
use lab::servers::Lab;

pub const COMMITS: &str = "/api/v1/repos/default/commits";

/// Commits one file through these servers, and returns the new head.
pub fn commit(lab: &Lab, names: &[&str], text: &str) -> Head {
    commit_content(lab, names, text, text.as_bytes().to_vec())
}

pub fn commit_content(lab: &Lab, names: &[&str], message: &str, content: Vec<u8>) -> Head {
    let base = lab.with_client(names, |client| async move {
        client.get_json::<Head>("/api/v1/repos/default/head").await.unwrap().revision
    });
    let changes = vec![ChangeRequest::put("default/f.txt", content)];
    let request = CommitRequest { base: base.into(), message: message.to_owned(), changes };
    let (request, key) = (&request, &format!("{message}-{base}"));
    // Retried with the same key, since a busy machine may lose its leader for a moment.
    eventually(message, || {
        let response = lab.with_client(names, |client| async move {
            client.post_json_idempotent::<_, CommitResponse>(COMMITS, request, key).await
        });
        match response {
            Ok(commit) => Some(Head { revision: commit.revision, commit: commit.commit }),
            Err(error) if error.api().is_some_and(|api| api.status < 500) => panic!("{message}: {error}"),
            Err(_) => None,
        }
    })
}

/// A commit that writes `text` into a file and has it as its message.
pub fn commit_request(base: u64, text: &str) -> CommitRequest {
    let changes = vec![ChangeRequest::put("default/f.txt", text.to_owned().into_bytes())];
    CommitRequest { base: base.into(), message: text.to_owned(), changes }
}

/// Sends a request with an idempotency key to one server until it succeeds.
pub fn send_commit(lab: &Lab, name: &str, request: &CommitRequest, key: &str) -> CommitResponse {
    eventually(&format!("a response of {name}"), || {
        lab.with_client(&[name], |client| async move { client.post_json_idempotent(COMMITS, request, key).await }).ok()
    })
}

/// Waits until a server has this head.
pub fn wait_for_head(lab: &Lab, name: &str, head: &Head) {
    eventually(&format!("{name} at r{}", head.revision), || {
        (lab.head_at(name, "default").ok()?.revision >= head.revision).then_some(())
    });
    assert_eq!(&lab.head_at(name, "default").unwrap(), head, "{name}");
}
