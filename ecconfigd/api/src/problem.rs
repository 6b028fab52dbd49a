//! Problem documents (RFC 9457): the one place that turns failures into an HTTP status, a stable code and a
//! text.
//!
//! Handlers return [`ApiError`]; all other errors convert into it here. Programs may rely on `code`; the
//! texts are for people. A failure of this node alone (disk, bug) becomes a 500 with the request's id and no
//! internal details; the log has the cause.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use ec_wire::error::Chain;
use ec_wire::released_texts::WriteRefusal;
use ec_wire::{ConflictPath, Mistake, PROBLEM_JSON, Problem};
use http::{HeaderValue, StatusCode, header};

/// Declares [`Code`]: each variant with its HTTP status, its code in the document and its title.
macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $status:ident, $code:literal, $title:literal;)*) => {
        /// Every kind of failure that the API reports.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Code { $($(#[$doc])* $name),* }

        impl Code {
            pub const ALL: &[Code] = &[$(Code::$name),*];

            pub fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status),* }
            }

            /// The code in the document. Never changes.
            pub fn code(self) -> &'static str {
                match self { $(Self::$name => $code),* }
            }

            pub fn title(self) -> &'static str {
                match self { $(Self::$name => $title),* }
            }
        }
    };
}

codes! {
    BadRequest = BAD_REQUEST, "bad_request", "The request cannot be understood";
    /// No credentials, or wrong ones.
    Unauthorized = UNAUTHORIZED, "unauthorized", "Credentials are needed";
    /// The caller is authenticated but lacks the permission.
    Forbidden = FORBIDDEN, "forbidden", "Not allowed";
    NotFound = NOT_FOUND, "not_found", "Not found";
    /// The path exists, but does not support the method.
    MethodNotAllowed = METHOD_NOT_ALLOWED, "method_not_allowed", "Method not allowed";
    /// The request's body arrived too slowly.
    TooSlow = REQUEST_TIMEOUT, "request_timeout", "The request was sent too slowly";
    /// Paths of the change were also changed since its base.
    Conflict = CONFLICT, "conflict", "The same paths were changed concurrently";
    /// The thing to create exists, or its state does not allow the request.
    Exists = CONFLICT, "exists", "It exists already";
    NotPossible = CONFLICT, "not_possible", "The cluster's state does not allow it";
    /// This server has not reached the requested revision.
    NotYet = SERVICE_UNAVAILABLE, "revision_not_reached", "This server has not reached the revision";
    /// The idempotency key was used for a different request.
    KeyReused = UNPROCESSABLE_ENTITY, "idempotency_key_reused", "The idempotency key was used for another request";
    TooLarge = PAYLOAD_TOO_LARGE, "too_large", "The request is too large";
    UriTooLong = URI_TOO_LONG, "uri_too_long", "The request's target is too long";
    HeadTooLarge = REQUEST_HEADER_FIELDS_TOO_LARGE, "head_too_large", "The request's header section is too large";
    /// The endpoint does not accept this content type.
    MediaType = UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", "Unsupported media type";
    /// The gate refuses the change.
    Refused = UNPROCESSABLE_ENTITY, "refused", "The change is refused";
    /// The body is well-formed, but its contents are invalid.
    Invalid = UNPROCESSABLE_ENTITY, "invalid", "The request is invalid";
    /// This caller or address exceeds its limit.
    TooMany = TOO_MANY_REQUESTS, "too_many_requests", "Too many requests";
    /// The server has reached its limit.
    Overloaded = SERVICE_UNAVAILABLE, "overloaded", "The server is overloaded";
    /// The server is starting, stopping, or cannot reach a majority.
    Unavailable = SERVICE_UNAVAILABLE, "unavailable", "The server is unavailable";
    TimedOut = GATEWAY_TIMEOUT, "timed_out", "The server did not finish in time";
    /// A failure of this server, not of the request.
    Internal = INTERNAL_SERVER_ERROR, "internal", "The server failed";
}

/// An error response.
#[derive(Debug, Clone)]
pub struct ApiError(Box<Inner>);

#[derive(Debug, Clone)]
struct Inner {
    code: Code,
    problem: Problem,
    retry_after: Option<Duration>,
    challenge: bool,
}

impl ApiError {
    /// An error with a text for people.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        let problem = Problem {
            kind: format!("urn:eccluster:problem:{}", code.code()),
            title: code.title().into(),
            status: code.status().as_u16(),
            detail: detail.into(),
            code: code.code().into(),
            ..Problem::default()
        };
        // Conditions that pass by themselves tell the client when to retry.
        let passing =
            matches!(code, Code::TooMany | Code::Overloaded | Code::Unavailable | Code::TimedOut | Code::NotYet);
        Self(Box::new(Inner {
            code,
            problem,
            retry_after: passing.then_some(Duration::from_secs(1)),
            challenge: code == Code::Unauthorized,
        }))
    }

    /// Passes on the problem document of another node unchanged, except for the request's id. One whose code
    /// this build does not know gets the status 500.
    pub fn from_problem(problem: Problem) -> Self {
        let code = Code::ALL.iter().copied().find(|code| code.code() == problem.code).unwrap_or(Code::Internal);
        let mut error = Self::new(code, problem.detail.clone());
        error.0.problem = Problem { request_id: None, ..problem };
        error
    }

    pub fn not_found(detail: impl Into<String>) -> Self {
        Self::new(Code::NotFound, detail)
    }

    pub fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(Code::BadRequest, detail)
    }

    /// A failure of this server: logs it with all its causes, and tells the client only that there was one.
    pub fn internal(error: &dyn std::error::Error) -> Self {
        Self::internal_text(&Chain(error).to_string())
    }

    /// Like [`Self::internal`], for a failure that is only a text.
    pub fn internal_text(cause: &str) -> Self {
        tracing::error!(%cause, "a request failed inside the server");
        Self::new(Code::Internal, "the server's log has the cause under this request id")
    }

    /// A conflict that names the paths.
    pub fn conflict(detail: impl Into<String>, paths: Vec<ConflictPath>) -> Self {
        let mut error = Self::new(Code::Conflict, detail);
        error.0.problem.paths = paths;
        error
    }

    /// A change that the gate refuses, with its mistakes.
    pub fn refused(mistakes: Vec<Mistake>) -> Self {
        let detail = match mistakes.as_slice() {
            [] => "the change is refused".to_owned(),
            [one] => one.to_string(),
            [first, rest @ ..] => format!("{first} (and {} more)", rest.len()),
        };
        let mut error = Self::new(Code::Refused, detail);
        error.0.problem.mistakes = mistakes;
        error
    }

    /// Adds a hint: what the user can do about it.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.0.problem.hint = Some(hint.into());
        self
    }

    /// States that the request had no effect, so the client may send it to another server.
    pub fn not_done(mut self) -> Self {
        self.0.problem.not_done = true;
        self
    }

    /// States that the caller's certificate will never be accepted again.
    pub fn certificate_revoked(mut self) -> Self {
        self.0.problem.certificate_revoked = true;
        self
    }

    /// Has browsers show no dialog of their own for user and password.
    pub fn without_challenge(mut self) -> Self {
        self.0.challenge = false;
        self
    }

    /// Sets `Retry-After`.
    pub fn retry_after(mut self, wait: Duration) -> Self {
        self.0.retry_after = Some(wait);
        self
    }

    pub fn code(&self) -> Code {
        self.0.code
    }

    /// The document as it will be sent, without the request's id.
    pub fn problem(&self) -> &Problem {
        &self.0.problem
    }

    /// The lines that a git client prints behind `remote:`.
    pub fn lines(&self) -> Vec<String> {
        let problem = &self.0.problem;
        let mut lines: Vec<String> = problem.mistakes.iter().map(ToString::to_string).collect();
        lines.extend(problem.paths.iter().map(|path| format!("{}:{}: {}", path.repo, path.path, path.reason)));
        if lines.is_empty() {
            lines.push(problem.detail.clone());
        }
        lines.extend(problem.hint.iter().map(|hint| format!("hint: {hint}")));
        lines
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let Inner { code, problem, retry_after, challenge } = *self.0;
        let body = serde_json::to_vec(&problem).expect("a problem has no map with keys that are not text");
        let mut response = (code.status(), body).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(wait) = retry_after {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(wait.as_secs_f64().ceil().max(1.0) as u64));
        }
        if challenge {
            let basic = HeaderValue::from_static("Basic realm=\"eccluster\", charset=\"UTF-8\"");
            headers.insert(header::WWW_AUTHENTICATE, basic);
        }
        // `Web` adds the request's id to the document.
        response.extensions_mut().insert(ProblemBody(problem));
        response
    }
}

impl From<ecconfigd_replica::error::Error> for ApiError {
    fn from(error: ecconfigd_replica::error::Error) -> Self {
        use ecconfigd_replica::error::Error;
        let message = error.to_string();
        match error {
            Error::Conflict { paths } => {
                Self::conflict(message, paths).hint("read the head, redo the change on it, try again")
            }
            Error::Refused { mistakes } => Self::refused(mistakes),
            Error::NotFound { .. } => Self::new(Code::NotFound, message),
            Error::Exists { .. } => Self::new(Code::Exists, message),
            Error::KeyReused => Self::new(Code::KeyReused, message),
            Error::Invalid(_) => Self::new(Code::BadRequest, message),
            Error::OlderCommit(_) => Self::new(Code::NotPossible, message).hint(
                "a late job needs no action; to undo a change, push a `git revert`, or deploy this commit with --force",
            ),
            Error::OlderThanReverted(_) => Self::new(Code::NotPossible, message)
                .hint("correct or revert the newer commit in the source; the next job then deploys this change too"),
            Error::NotPossible(_) => Self::new(Code::NotPossible, message),
            Error::UseTheSource(facts) => Self::new(Code::Forbidden, facts).hint(WriteRefusal::UseTheSource.text()),
            Error::Forbidden(_) => Self::new(Code::Forbidden, message),
            Error::TooLarge { .. } => Self::new(Code::TooLarge, message).hint(
                "split it into several commits, or raise commit_size under [limits] in ecconfigd.toml on the servers",
            ),
            Error::Overloaded { .. } => Self::new(Code::Overloaded, message).not_done(),
            Error::Unavailable(_) => Self::new(Code::Unavailable, message),
            Error::NotDone(_) => Self::new(Code::Unavailable, message).not_done(),
            Error::Internal(cause) => Self::internal_text(&cause),
        }
    }
}

impl From<repos::Error> for ApiError {
    fn from(error: repos::Error) -> Self {
        match error {
            repos::Error::TooLarge { .. } => Self::new(Code::TooLarge, error.to_string()),
            other => Self::internal(&other),
        }
    }
}

impl From<repos::ApplyError> for ApiError {
    fn from(error: repos::ApplyError) -> Self {
        match error {
            repos::ApplyError::Change { .. } => Self::new(Code::Invalid, error.to_string()),
            repos::ApplyError::Store(error) => error.into(),
        }
    }
}

/// Response extension: the problem document, for the layer that adds the request's id.
#[derive(Debug, Clone)]
pub struct ProblemBody(pub Problem);

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ecconfigd_replica::error::Error;

    use super::*;

    /// Returns an error, and what was logged while it was made.
    fn with_log(make: impl FnOnce() -> ApiError) -> (ApiError, String) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap()).finish();
        let error = tracing::subscriber::with_default(subscriber, make);
        (error, std::fs::read_to_string(file.path()).unwrap())
    }

    #[test]
    fn causes_reach_the_log_and_no_client() {
        let failed = || repos::Error::Io {
            action: "read",
            path: "/data/a.pack".into(),
            source: std::io::Error::other("no medium"),
        };
        for (error, log) in [
            with_log(|| ApiError::internal(&failed())),
            with_log(|| Error::internal(failed()).into()),
            with_log(|| repos::ApplyError::Store(failed()).into()),
        ] {
            assert_eq!(log.lines().count(), 1, "{log}");
            assert!(log.ends_with(" cause=could not read /data/a.pack: no medium\n"), "{log}");
            assert_eq!(error.code(), Code::Internal);
            assert_eq!(error.lines(), ["the server's log has the cause under this request id"]);
        }
    }

    #[test]
    fn variants_choose_code_and_hint() {
        let older = "a; it is older, so nothing was changed";
        let reverted = "a; the cluster has reverted that commit, and this older one has changed nothing";
        for (error, code, detail, hint) in [
            (Error::KeyReused, "idempotency_key_reused", "this idempotency key was used for another request", None),
            (Error::OlderCommit("a".into()), "not_possible", older, Some("a late job needs no action")),
            (
                Error::OlderThanReverted("a".into()),
                "not_possible",
                reverted,
                Some("correct or revert the newer commit in the source"),
            ),
            (
                Error::UseTheSource("a".into()),
                "forbidden",
                "a",
                Some("make the change there, or use `eccfg commit --emergency REASON`"),
            ),
            (Error::NotPossible(older.into()), "not_possible", older, None),
        ] {
            let problem = ApiError::from(error).problem().clone();
            assert_eq!(problem.code, code);
            assert_eq!(problem.detail, detail);
            assert_eq!(problem.hint.as_deref().and_then(|hint| hint.split(';').next()), hint);
        }
    }

    #[test]
    fn codes_are_unique_lower_case_words() {
        let codes: std::collections::BTreeSet<_> = Code::ALL.iter().map(|code| code.code()).collect();
        assert_eq!(codes.len(), Code::ALL.len());
        assert!(codes.iter().all(|code| code.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')));
    }

    #[test]
    fn refusal_names_file_line_and_reason() {
        let mistake = Mistake {
            repo: "default".into(),
            file: "default/a.toml".into(),
            line: 3,
            column: 0,
            message: "no such key".into(),
            hint: None,
        };
        let error = ApiError::refused(vec![mistake]);
        assert_eq!(error.lines(), ["default:default/a.toml:3: no such key"]);
        assert_eq!(error.problem().status, 422);
    }

    #[test]
    fn overload_has_retry_after() {
        let response = ApiError::new(Code::Overloaded, "full").into_response();
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()[header::RETRY_AFTER], "1");
        let response = ApiError::new(Code::TooMany, "x").retry_after(Duration::from_millis(5_200)).into_response();
        assert_eq!(response.headers()[header::RETRY_AFTER], "6");
    }
}
