//! The way out for a file of the machine that has a password. The gate's hint assumes a file in the working copy.

use config_plan::credentials;
use ec_wire::text::printable;

use crate::context::Context;

/// The advice for each adopted file with a credential.
#[derive(Default)]
pub(super) struct Advice(Vec<(String, String)>);

impl Advice {
    /// `path` is on the machine, and `to` in the working copy.
    pub(super) fn add(&mut self, path: &str, to: &str, data: &[u8]) {
        if let Some(credential) = credentials::find(to, data).first() {
            let copying = format!("to adopt {path}, copy it to {to} in your working copy, and follow the hint there");
            self.0.push((credential.mistake(to).to_string(), copying));
        }
    }

    /// A dry run does not ask the gate, so it says what the gate would.
    pub(super) fn show_before_gate(&self, cx: &mut Context<'_>) {
        for (refusal, copying) in &self.0 {
            cx.ui.note(printable(&format!("the servers refuse this line if it is new: {refusal}")));
            cx.ui.note(printable(copying));
        }
    }

    pub(super) fn show_after_refusal(&self, cx: &mut Context<'_>) {
        self.0.iter().for_each(|(_, copying)| cx.ui.note(printable(copying)));
    }
}
