//! Logs and reports an error that recurs at every attempt only once, and once more when it is gone.

/// An error that keeps the node from its target, attempt after attempt.
#[derive(Debug, Default)]
pub(crate) struct PersistentError {
    /// The last reason in the log.
    logged: Option<String>,
    /// The last reason that was reported to the servers, after the serial of its target.
    reported: Option<String>,
}

impl PersistentError {
    /// True if the log has not said this yet.
    pub(crate) fn has_to_log(&mut self, why: &str) -> bool {
        is_other(&mut self.logged, why)
    }

    /// True if the servers have not heard this about the target with this serial.
    pub(crate) fn has_to_report(&mut self, serial: u64, why: &str) -> bool {
        is_other(&mut self.reported, &format!("{serial} {why}"))
    }

    /// An attempt has succeeded. Returns true if the servers have to learn it.
    pub(crate) fn end(&mut self) -> bool {
        let PersistentError { logged, reported } = std::mem::take(self);
        if let Some(error) = logged {
            tracing::info!(error, "the error is gone");
        }
        reported.is_some()
    }
}

fn is_other(known: &mut Option<String>, text: &str) -> bool {
    let is_other = known.as_deref() != Some(text);
    *known = Some(text.to_owned());
    is_other
}
