//! Asks a daemon for its symptoms, as the agent does.

use std::path::Path;

use ec_daemon::control::Client;
use ec_wire::symptoms::{COMMAND, Symptom};

use crate::eventually;

/// Waits until the daemon at a control socket has exactly these codes and subjects, in this order.
#[track_caller]
pub fn wait_for_symptoms(socket: &Path, expected: &[(&str, &str)]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut former = Vec::new();
    eventually(&format!("the symptoms are {expected:?}"), || {
        let call = async { Client::connect_at("the daemon", socket).await?.call(COMMAND, (), |_| {}).await };
        let mut symptoms: Vec<Symptom> = serde_json::from_value(runtime.block_on(call).unwrap()).unwrap();
        symptoms.sort();
        if symptoms != former {
            eprintln!("symptoms: {symptoms:?}");
            former.clone_from(&symptoms);
        }
        let found = symptoms.iter().map(|symptom| (symptom.code.as_str(), symptom.subject.as_str()));
        found.eq(expected.iter().copied()).then_some(())
    });
}
