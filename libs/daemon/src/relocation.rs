//! Restarts a program when its node was moved to another subcluster.
//!
//! A program reads the subcluster from its certificate once, and builds on it everywhere. So it follows a move by
//! shutting down in the usual way, and starting anew with the renewed certificate.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config_documents::{DirFiles, NodeConf};
use ec_wire::sync::blocking;

use crate::identity::ReloadingIdentity;
use crate::os::service_manager;
use crate::os::shutdown::{self, Reason, Shutdown};
use crate::subscription::{Daemon, DaemonOptions};

const CONF_INTERVAL: Duration = Duration::from_millis(250);
/// The running program, even if an upgrade has replaced its file.
const OWN_PROGRAM: &str = "/proc/self/exe";

static STARTS_ANEW: AtomicBool = AtomicBool::new(false);

/// Shuts a program down when its certificate names another subcluster than this one. A program that follows the
/// working copy `conf` first waits until that has moved, too.
pub fn stop_on_move(identity: Arc<ReloadingIdentity>, subcluster: String, conf: Option<PathBuf>, shutdown: &Shutdown) {
    let stop = shutdown.token();
    let shutdown = shutdown.clone();
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let to = moved(&identity, &subcluster, conf).await;
        tracing::info!(from = %subcluster, %to, "this node was moved to another subcluster; starting anew");
        start_anew(&shutdown);
    }));
}

/// Shuts a program down, to be started again with another identity.
pub fn start_anew(shutdown: &Shutdown) {
    STARTS_ANEW.store(true, Ordering::Relaxed);
    shutdown.trigger(Reason::Requested);
}

/// [`stop_on_move`] for a daemon. One without a certificate cannot be moved.
pub fn stop_daemon_on_move(daemon: &Daemon, options: &DaemonOptions, shutdown: &Shutdown) {
    if let Some((identity, subcluster)) = daemon.identity.clone().zip(daemon.subcluster.clone()) {
        stop_on_move(identity, subcluster, options.conf.clone(), shutdown);
    }
}

/// Replaces a process that has stopped for a move with a new run of its command line. Returns if there was no move, if
/// an operator has stopped the program meanwhile, or if a service manager restarts it.
pub fn restart_if_moved() -> io::Result<()> {
    if !STARTS_ANEW.load(Ordering::Relaxed) || shutdown::was_signalled() || service_manager::is_listening() {
        return Ok(());
    }
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program.unwrap_or_else(|| OWN_PROGRAM.into()));
    command.arg0(arguments.next().unwrap_or_default());
    Err(command.args(arguments).exec())
}

/// Waits for a move, and returns the new subcluster.
async fn moved(identity: &ReloadingIdentity, former: &str, conf: Option<PathBuf>) -> String {
    let mut changes = identity.changes();
    loop {
        let peer = identity.current().peer().clone();
        if peer.subcluster == former {
            changes.changed().await.expect("the identity has the sender");
            continue;
        }
        if has_moved(conf.clone(), peer.node, peer.subcluster.clone()).await {
            return peer.subcluster;
        }
        tokio::time::sleep(CONF_INTERVAL).await;
    }
}

/// Until then a new process would refuse the working copy, and run without any configuration.
async fn has_moved(conf: Option<PathBuf>, node: String, subcluster: String) -> bool {
    let Some(conf) = conf else { return true };
    let agrees = move || NodeConf::read(&DirFiles::new(conf), &node, Some(&subcluster)).is_ok();
    blocking(agrees).await.unwrap_or(false)
}
