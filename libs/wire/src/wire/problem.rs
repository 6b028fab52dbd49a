//! Problem documents (RFC 9457).

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::Failure;

/// An error as an RFC 9457 problem document. `code` is stable; `title` and `detail` are for people.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Problem {
    /// `urn:eccluster:problem:<code>`.
    #[serde(rename = "type", default)]
    pub kind: String,
    /// The meaning of the code; the same for every problem with this code.
    #[serde(default)]
    pub title: String,
    /// The HTTP status.
    #[serde(default)]
    pub status: u16,
    /// What is wrong with this request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The stable name of the error, such as `conflict` or `refused`.
    #[serde(default)]
    pub code: String,
    /// How to solve the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The mistakes that the gate has found (status 422).
    #[serde(rename = "findings", default, skip_serializing_if = "Vec::is_empty")]
    pub mistakes: Vec<Mistake>,
    /// The conflicting paths (status 409).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<ConflictPath>,
    /// True when the request was certainly not executed (status 429 or 503), so that a client may send any
    /// request to another server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_done: bool,
    /// True when the client's node certificate will never be accepted again, because the node was removed
    /// or replaced: repeating the request is useless until the node has a new certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub certificate_revoked: bool,
    /// The request's id, which the server's log has too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
}

impl Problem {
    /// The problem document for a daemon's [`Failure`].
    pub fn of_failure(status: http::StatusCode, failure: Failure) -> Self {
        let Failure { message, hint, code } = failure;
        let code = if code.is_empty() { "failed".to_owned() } else { code };
        Self {
            kind: format!("urn:eccluster:problem:{code}"),
            title: status.canonical_reason().unwrap_or("Failed").into(),
            status: status.as_u16(),
            detail: message,
            code,
            hint,
            ..Self::default()
        }
    }
}

/// A path that another commit has changed since the base.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ConflictPath {
    /// The repository.
    pub repo: String,
    /// The path, relative to the repository's root.
    pub path: String,
    /// How the changes conflict.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// A mistake that the gate has found, with its location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Finding))]
pub struct Mistake {
    /// The repository.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub repo: String,
    /// The path, relative to the repository's root.
    pub file: String,
    /// The line number, from 1; 0 for the whole file.
    pub line: u32,
    /// The column, from 1; 0 if unknown.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub column: u32,
    /// What is wrong.
    pub message: String,
    /// How to solve the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl fmt::Display for Mistake {
    /// `repo:file:line: message`, without the parts that are not known.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.repo.is_empty() {
            write!(f, "{}:", self.repo)?;
        }
        f.write_str(&self.file)?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        write!(f, ": {}", self.message)
    }
}
