//! `eccfg cluster rotate-ca`.

use std::time::Duration;

use ec_daemon::client::{ApiClient, Call};
use ec_daemon::identity::Fingerprint;
use ec_wire::authority::{CaRotation, FinishRotationRequest, RotationStep};
use tokio::time::{Instant, sleep};

use crate::client::{ConfigClient, random_key};
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::prompt::yes_or_no;

const ROTATION: &str = "/api/v1/ca/rotation";
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The command stops waiting after this time without progress. Running nodes ask for news every five seconds.
const PATIENCE: Duration = Duration::from_secs(25);

/// Replace the cluster's CA and the key that encrypts secrets, without downtime
///
/// The first call makes a new CA. All nodes trust both CAs, and get new keys and certificates. The command waits for
/// that, and lists the nodes and programs that still lack the new CA. Its exit status is 0 once all have it, and 1 if
/// it stops waiting before that. The rotation continues either way. Call the command again to see the progress.
///
/// --finish retires the old CA. Nodes that lack the new CA have to enrol again, and git, curl and other clients need
/// the new ca.pem by then. The exit status is 1 if a program is not known to have dropped the old CA.
///
/// If an intruder is still active, use `ecconfigd restore --new-ca` instead.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg cluster rotate-ca
  eccfg cluster rotate-ca --finish")]
pub struct Args {
    /// Stop trusting the old CA
    #[arg(long)]
    finish: bool,
    /// Do not ask, even if --finish cuts off nodes
    #[arg(long)]
    yes: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let present: CaRotation = client.api().get_json(ROTATION).await?;
    let after = if args.finish {
        finish(args, &client, &present, cx).await?
    } else {
        begin(args, &client, present, cx).await?
    };
    if cx.ui.json() {
        cx.ui.json_document(&after)?;
    } else if args.finish {
        print_finished(&after, cx)?;
    } else {
        print_progress(&after, cx)?;
    }
    if !args.finish && !is_complete(&after) {
        return Err(incomplete(&after));
    }
    if args.finish && !after.behind.is_empty() {
        let message = format!("the old CA has ended, but these may still trust it: {}", programs_behind(&after));
        let hint =
            "restart those programs; a node that is off follows when it returns; `eccfg doctor` shows what is left";
        return Err(CommandError::failed(message).or_hint(hint));
    }
    Ok(0)
}

/// Whether the old CA could end without loss.
fn is_complete(rotation: &CaRotation) -> bool {
    rotation.lacking.is_empty() && rotation.behind.is_empty() && rotation.secrets_encrypted
}

fn programs_behind(rotation: &CaRotation) -> String {
    rotation.behind.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The failure of a command that has stopped waiting. Its hint advises `--finish` only if the servers would accept it.
fn incomplete(rotation: &CaRotation) -> CommandError {
    let hint = if rotation.lacking.is_empty() && !rotation.behind.is_empty() {
        "read the logs of the programs that lack it, restart them, and run `eccfg cluster rotate-ca` again"
    } else if rotation.lacking.is_empty() {
        "the rotation continues: run `eccfg cluster rotate-ca` again; the log of the leader says why it waits"
    } else if rotation.obstacles.is_empty() {
        "start the nodes that lack it, and run `eccfg cluster rotate-ca` again; `--finish` would cut them off"
    } else {
        "start the nodes that lack it, and run `eccfg cluster rotate-ca` again; `eccfg doctor` shows what is down"
    };
    CommandError::failed("stopped waiting before the new CA is in use everywhere").or_hint(hint)
}

async fn begin(
    args: &Args,
    client: &ConfigClient,
    mut rotation: CaRotation,
    cx: &mut Context<'_>,
) -> Result<CaRotation, CommandError> {
    if rotation.step == RotationStep::Idle {
        cx.ui.note("a rotation trusts the keys that the nodes have now: replace each machine whose own key may have been copied");
        if !rotation.unrecorded.is_empty() {
            let nodes = rotation.unrecorded.join(", ");
            cx.ui.warning(format!("these nodes have no key on record, and may have to enrol again: {nodes}"));
        }
        warn_of_pools(&rotation, cx);
        confirm(args, "Replace the CA? All unused join tokens end.", cx)?;
        rotation = client.api().send(Call::post(ROTATION).idempotency_key(&random_key())).await?.json().await?;
    }
    cx.ui.progress("Waiting for the nodes to renew their certificates")?;
    Ok(wait_until(is_complete, client.api(), rotation).await)
}

/// Returns when `is_done` holds, or when nothing has changed for a while.
async fn wait_until(is_done: fn(&CaRotation) -> bool, client: &ApiClient, mut rotation: CaRotation) -> CaRotation {
    let mut changed = Instant::now();
    while !is_done(&rotation) && changed.elapsed() < PATIENCE {
        sleep(POLL_INTERVAL).await;
        // The rotation goes on while the servers elect a leader.
        let Ok(next) = client.get_json::<CaRotation>(ROTATION).await else { continue };
        if (next.step, &next.lacking, &next.behind) != (rotation.step, &rotation.lacking, &rotation.behind) {
            changed = Instant::now();
        }
        rotation = next;
    }
    rotation
}

async fn finish(
    args: &Args,
    client: &ConfigClient,
    rotation: &CaRotation,
    cx: &mut Context<'_>,
) -> Result<CaRotation, CommandError> {
    // Otherwise the server refuses, and says why.
    if rotation.step != RotationStep::Idle && rotation.obstacles.is_empty() {
        warn_before_finish(client, rotation, cx);
        if !args.yes && cx.ui.terminal().is_none() {
            refuse_losses(rotation)?;
        }
        confirm(args, "End the old CA?", cx)?;
    }
    let request = FinishRotationRequest { cut_off: rotation.lacking.clone() };
    let finished: CaRotation = client.api().post_json(&format!("{ROTATION}/finish"), &request).await?;

    // This eccfg may know only the old CA.
    let api = ApiClient::new(client.api().known_servers(), &finished.ca_pem, client.api().credentials().clone())?;
    cx.ui.progress("Waiting for the programs to drop the old CA")?;
    let behind = wait_until(|rotation| rotation.behind.is_empty(), &api, finished.clone()).await.behind;
    Ok(CaRotation { behind, ..finished })
}

/// A script cuts off nodes and programs only with `--yes`.
fn refuse_losses(rotation: &CaRotation) -> Result<(), CommandError> {
    if !rotation.lacking.is_empty() {
        let error = CommandError::failed(format!("this would cut off {}", rotation.lacking.join(", ")));
        return Err(error.or_hint("start those machines first, or add --yes"));
    }
    if !rotation.behind.is_empty() {
        let error = CommandError::failed(format!("this would cut off {}", programs_behind(rotation)));
        return Err(error.or_hint("restart those programs first, or add --yes"));
    }
    Ok(())
}

fn warn_before_finish(client: &ConfigClient, rotation: &CaRotation, cx: &mut Context<'_>) {
    if !rotation.lacking.is_empty() {
        cx.ui.warning(format!("these nodes lack the new CA, and will be cut off: {}", rotation.lacking.join(", ")));
    }
    if !rotation.behind.is_empty() {
        cx.ui.warning(format!("these programs lack the new CA: {}", programs_behind(rotation)));
    }
    warn_of_pools(rotation, cx);
    let made = &rotation.made_meanwhile;
    for (kind, names) in [("accounts", &made.accounts), ("tokens", &made.tokens), ("nodes", &made.nodes)] {
        if !names.is_empty() {
            cx.ui.warning(format!("check these {kind}, which were made during the rotation: {}", names.join(", ")));
        }
    }
    let is_trusted = |new: &Fingerprint| Fingerprint::of_pem_bundle(client.ca_pem()).contains(new);
    if !Fingerprint::of_pem_bundle(&rotation.ca_pem).last().is_some_and(is_trusted) {
        cx.ui.warning("this eccfg knows only the old CA, and will need the new ca.pem");
    }
    cx.ui.note("git, curl, CI jobs and Prometheus need the new ca.pem from now on");
}

fn warn_of_pools(rotation: &CaRotation, cx: &mut Context<'_>) {
    if !rotation.pools.is_empty() {
        let pools = rotation.pools.join(", ");
        cx.ui.warning(format!(
            "this ends the tokens of these pools, which admit no machine until they get new ones: {pools}"
        ));
    }
}

/// Asks on a terminal. Scripts are not asked.
fn confirm(args: &Args, question: &str, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let Some(terminal) = cx.ui.terminal().filter(|_| !args.yes) else { return Ok(()) };
    let agrees = yes_or_no(terminal, question, false).map_err(|error| CommandError::caused_by("no answer", error))?;
    if agrees { Ok(()) } else { Err(CommandError::failed("nothing was changed")) }
}

fn print_progress(rotation: &CaRotation, cx: &mut Context<'_>) -> Result<(), CommandError> {
    cx.ui.line(format!("The new CA has the fingerprint {}", rotation.fingerprint))?;
    if rotation.step == RotationStep::Trusting {
        cx.ui.line("It issues nothing until a majority of the voters has its key.")?;
    } else if !rotation.lacking.is_empty() {
        cx.ui.line(format!("These nodes still lack it: {}", rotation.lacking.join(", ")))?;
    } else if rotation.behind.is_empty() {
        cx.ui.line("All nodes have it.")?;
    }
    if !rotation.behind.is_empty() {
        cx.ui.line(format!("These programs still lack it: {}", programs_behind(rotation)))?;
    }
    for obstacle in &rotation.obstacles {
        cx.ui.line(format!("The old CA cannot end yet: {obstacle}"))?;
    }
    if is_complete(rotation) {
        cx.ui.line("Next: give the new ca.pem to git and other clients, and run `eccfg cluster rotate-ca --finish`")?;
    }
    Ok(())
}

fn print_finished(rotation: &CaRotation, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let place = if rotation.behind.is_empty() { "" } else { " on the servers" };
    cx.ui.line(format!("The old CA has ended{place}. The CA has the fingerprint {}", rotation.fingerprint))?;
    if !rotation.lacking.is_empty() {
        cx.ui.line(format!("These nodes have to enrol or join again: {}", rotation.lacking.join(", ")))?;
    }
    cx.ui.line("Anyone who had the old key could also read the following. Replace it if that key was stolen.")?;
    if !rotation.secrets.is_empty() {
        cx.ui.line(format!("  secrets:         {}", rotation.secrets.join(", ")))?;
    }
    cx.ui.line(format!("  password hashes: {}", rotation.accounts.join(", ")))?;
    if !rotation.tokens.is_empty() {
        cx.ui.line("These API tokens still work. Revoke those that such a person may have: one can admit a voter.")?;
        cx.ui.line(format!("  {}", rotation.tokens.join(", ")))?;
    }
    Ok(cx.ui.line("Next: take a backup. An older one restores the old CA, and all nodes would have to enrol again.")?)
}

#[cfg(test)]
mod tests {
    use ec_wire::authority::{MadeMeanwhile, ProgramBehind};

    use super::*;
    use crate::error::{FAILED, diagnose};

    fn complete() -> CaRotation {
        CaRotation {
            step: RotationStep::Renewing,
            ca_pem: String::new(),
            fingerprint: String::new(),
            lacking: Vec::new(),
            behind: Vec::new(),
            unrecorded: Vec::new(),
            secrets_encrypted: true,
            obstacles: Vec::new(),
            made_meanwhile: MadeMeanwhile::default(),
            secrets: Vec::new(),
            accounts: Vec::new(),
            tokens: Vec::new(),
            pools: Vec::new(),
        }
    }

    /// The hint for a rotation that has to end the command with a failure.
    fn hint(rotation: &CaRotation) -> String {
        assert!(!is_complete(rotation));
        let diagnostic = diagnose(&incomplete(rotation));
        assert_eq!(diagnostic.status, FAILED);
        diagnostic.hint.unwrap()
    }

    #[test]
    fn incomplete_rotation_fails_with_fitting_advice() {
        assert!(is_complete(&complete()));
        let node_off = CaRotation { lacking: vec!["a2".into()], ..complete() };
        assert!(hint(&node_off).contains("`--finish` would cut them off"));
        let blocked = hint(&CaRotation { obstacles: vec!["no majority".into()], ..node_off });
        assert!(blocked.starts_with("start the nodes") && !blocked.contains("--finish"), "{blocked}");
        let logd = ProgramBehind { node: "a2".into(), program: Some("logd".into()) };
        assert!(hint(&CaRotation { behind: vec![logd], ..complete() }).contains("restart them"));
        let encrypting = hint(&CaRotation { secrets_encrypted: false, ..complete() });
        assert!(encrypting.starts_with("the rotation continues") && !encrypting.contains("--finish"), "{encrypting}");
    }
}
