//! Fault points: steps of an update at which a test can kill the process.
//!
//! Every step of an update calls [`point`]. In a release it is an empty function. With debug assertions,
//! which all tests have, the process kills itself at the point that the environment variable `ECCFG_FAULT`
//! names, so that a test can prove that recovery finds the old or the new tree and completes the rest. This
//! is no cargo feature, because a test that must be enabled is not run.

/// All fault points, in the order in which an update first passes them. It passes most of them again when it
/// reinstates the displaced tree.
pub const POINTS: &[&str] = &[
    "stage.locked",
    "stage.harvested",
    "stage.scanned",
    "stage.planned",
    "stage.journal-staging",
    "stage.patched-first",
    "stage.patched",
    "stage.git-mirrored",
    "stage.index-written",
    "stage.refs-written",
    "stage.base-written",
    "stage.journal-ready",
    "stage.synced",
    "exchange.locked",
    "exchange.before",
    "exchange.after",
    "settle.scanned",
    "settle.carried",
    "settle.git-carried",
    "settle.manifest-spare",
    "settle.manifest-live",
    "settle.journal-cleared",
    "settle.pruned",
    "flip.prepared",
    "flip.journal",
    "flip.renamed",
    "flip.journal-cleared",
];

/// The fault points of the creation of a working copy.
pub const CREATE_POINTS: &[&str] = &["create.stores", "create.laid-out", "create.settings", "create.root-removed"];

/// Marks a fault point; kills the process if a test requested that.
#[inline]
pub fn point(name: &'static str) {
    debug_assert!(POINTS.contains(&name) || CREATE_POINTS.contains(&name), "{name} is missing in POINTS");
    #[cfg(debug_assertions)]
    HOOK.with_borrow_mut(|hook| hook.iter_mut().for_each(|hook| hook(name)));
    kill_if_requested(name);
}

/// Called at every fault point that the thread passes.
#[cfg(debug_assertions)]
pub type Hook = Box<dyn FnMut(&'static str)>;

#[cfg(debug_assertions)]
thread_local! {
    static HOOK: std::cell::RefCell<Option<Hook>> = const { std::cell::RefCell::new(None) };
}

/// Runs `work` and calls `hook` at every fault point that this thread passes, to simulate interference at
/// that moment.
#[cfg(debug_assertions)]
pub fn with_hook<T>(hook: impl FnMut(&'static str) + 'static, work: impl FnOnce() -> T) -> T {
    HOOK.set(Some(Box::new(hook)));
    let result = work();
    HOOK.set(None);
    result
}

/// Kills the process if `ECCFG_FAULT` is `name`; for the fault points of other crates. `name#2` means the
/// second pass.
#[cfg(not(debug_assertions))]
#[inline]
pub fn kill_if_requested(_name: &'static str) {}

/// Kills the process if `ECCFG_FAULT` is `name`; for the fault points of other crates. `name#2` means the
/// second pass.
#[cfg(debug_assertions)]
pub fn kill_if_requested(name: &'static str) {
    use std::sync::atomic::{AtomicU32, Ordering};
    static PASSES: AtomicU32 = AtomicU32::new(0);
    let Ok(asked) = std::env::var("ECCFG_FAULT") else { return };
    let (wanted, pass) = asked.split_once('#').unwrap_or((&asked, "1"));
    if wanted == name && pass.parse() == Ok(PASSES.fetch_add(1, Ordering::SeqCst) + 1) {
        // The closest equivalent of kill -9 from within: no destructors, no flushing.
        let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL);
        std::process::abort();
    }
}

/// Simulates a limit of `ECCFG_WATCH_LIMIT` watched directories.
#[cfg(debug_assertions)]
pub(crate) fn watch_limit(watched: usize) -> Result<(), ()> {
    let limit = std::env::var("ECCFG_WATCH_LIMIT").ok().and_then(|limit| limit.parse::<usize>().ok());
    if limit.is_some_and(|limit| watched >= limit) { Err(()) } else { Ok(()) }
}

/// Only the kernel's limit applies in a release.
#[cfg(not(debug_assertions))]
#[inline]
pub(crate) fn watch_limit(_watched: usize) -> Result<(), ()> {
    Ok(())
}

/// Simulates a restart of the machine by another boot id: `ECCFG_BOOT`, 32 hexadecimal digits.
#[cfg(debug_assertions)]
pub(crate) fn boot_id() -> Option<String> {
    std::env::var("ECCFG_BOOT").ok()
}

/// Only the kernel's boot id counts in a release.
#[cfg(not(debug_assertions))]
#[inline]
pub(crate) fn boot_id() -> Option<String> {
    None
}
