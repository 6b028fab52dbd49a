//! Passes the place of a panic from the code that learns of it to the code that records it.
//!
//! The parent of a template worker learns of the worker's panics, and does not know where a program keeps its records.

use std::panic::PanicHookInfo;
use std::sync::OnceLock;

static RECORDER: OnceLock<fn(&str)> = OnceLock::new();

/// Sets the function that [`record`] calls. Only the first call has an effect.
pub fn set_recorder(recorder: fn(&str)) {
    RECORDER.get_or_init(|| recorder);
}

/// Records a panic of a worker. Does nothing before [`set_recorder`].
pub fn record(place: &str) {
    if let Some(recorder) = RECORDER.get() {
        recorder(place);
    }
}

/// Returns the file, line and column of a panic.
pub fn place_of(panic: &PanicHookInfo<'_>) -> String {
    panic.location().map(ToString::to_string).unwrap_or_default()
}
