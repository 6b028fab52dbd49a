//! Commits to one or several repositories.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use super::{ConflictPath, Mistake, RevisionSpec};

/// A commit to one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CommitRequest {
    /// The revision that the changes are based on.
    pub base: RevisionSpec,
    /// The commit message.
    pub message: String,
    /// The changes, applied in order.
    pub changes: Vec<ChangeRequest>,
}

/// A change of one path: has exactly one of `content`, `content_base64`, `blob`, `delete`, `rename_to`, or a
/// `mode` alone.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeRequest {
    /// The path, relative to the repository's root. A path that is not UTF-8 or begins with a quotation mark
    /// is quoted as git does: `"caf\351"`, including the quotation marks.
    pub path: String,
    /// The file's new text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// The file's new bytes in standard base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_base64: Option<String>,
    /// The id in hex of a blob that the repository has, as the file's new content: that of another file, or
    /// one that was pushed to a branch because it is too large for a request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blob: Option<String>,
    /// The git mode: `100644` (default), `100755` or `120000`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// True: delete the file, or the directory with its contents.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delete: bool,
    /// The new path of the file or directory, quoted like `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rename_to: Option<String>,
}

impl ChangeRequest {
    /// Writes a file. Content that is UTF-8 remains readable in the request, anything else is sent in base64.
    pub fn put(path: impl Into<String>, data: Vec<u8>) -> Self {
        let mut change = Self { path: path.into(), ..Self::default() };
        match String::from_utf8(data) {
            Ok(text) => change.content = Some(text),
            Err(not_text) => change.content_base64 = Some(BASE64.encode(not_text.as_bytes())),
        }
        change
    }

    /// Sets the git mode (`100755`, `120000`).
    pub fn with_mode(mut self, mode: impl Into<String>) -> Self {
        self.mode = Some(mode.into());
        self
    }

    pub fn delete(path: impl Into<String>) -> Self {
        Self { path: path.into(), delete: true, ..Self::default() }
    }

    pub fn rename(from: impl Into<String>, to: impl Into<String>) -> Self {
        Self { path: from.into(), rename_to: Some(to.into()), ..Self::default() }
    }
}

/// An atomic commit to several repositories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct MultiCommitRequest {
    /// The commit message, the same in every repository.
    pub message: String,
    /// The base and changes of each repository, by name.
    pub repos: BTreeMap<String, RepoChanges>,
}

/// One repository's part of a [`MultiCommitRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RepoChanges {
    /// The revision that the changes are based on.
    pub base: RevisionSpec,
    /// The changes, applied in order.
    pub changes: Vec<ChangeRequest>,
}

/// The answer to a [`CommitRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CommitResponse {
    /// The repository's revision after the commit.
    pub revision: u64,
    /// The commit id in hex.
    pub commit: String,
    /// True when the changes had no effect: nothing was committed, and the response has the current head.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
    /// What was accepted and is probably a mistake, such as a document that no node reads. A repeated request
    /// does not get them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Mistake>,
}

/// The answer to a [`MultiCommitRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MultiCommitResponse {
    /// The result of each repository, by name.
    pub repos: BTreeMap<String, CommitResponse>,
}

/// What a commit would do. Nothing was committed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct DryRun {
    /// The difference to the present head in git's format; empty when there is none, or a conflict.
    pub patch: String,
    /// True when the patch was truncated at the server's limit.
    #[serde(default)]
    pub truncated: bool,
    /// The paths that others have changed since the base.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<ConflictPath>,
    /// Why the commit would be refused.
    #[serde(rename = "findings", default, skip_serializing_if = "Vec::is_empty")]
    pub mistakes: Vec<Mistake>,
    /// What would be accepted and is probably a mistake.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Mistake>,
    /// The first changed file as a node would get it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
}

/// A file as one node gets it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Preview {
    /// The node.
    pub node: String,
    /// The name of the file on the node, relative to the directories of its search path.
    pub file: String,
    /// The file in the layers that the node uses; absent for a document, which is merged from all layers, and for a
    /// file that the node does not use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// A rendered template, a merged document with the origin of each value, or the file itself; absent when the node
    /// does not use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// Why there is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn base_parses_from_number_or_string() {
        let number: CommitRequest = serde_json::from_str(r#"{"base":47,"message":"m","changes":[]}"#).unwrap();
        let text: CommitRequest = serde_json::from_str(r#"{"base":"r47","message":"m","changes":[]}"#).unwrap();
        assert_eq!(number, text);
        assert_eq!(serde_json::to_value(&number).unwrap()["base"], 47);
    }

    #[test]
    fn unknown_field_of_change_is_refused() {
        let error = serde_json::from_str::<ChangeRequest>(r#"{"path":"a","deleted":true}"#).unwrap_err().to_string();
        assert!(error.contains("deleted"), "{error}");
    }

    #[test]
    fn binary_content_is_sent_in_base64() {
        assert_eq!(ChangeRequest::put("a", b"x".to_vec()).content.as_deref(), Some("x"));
        let change = ChangeRequest::put("a", vec![0xff]);
        assert_eq!((change.content, change.content_base64.as_deref()), (None, Some("/w==")));
    }
}
