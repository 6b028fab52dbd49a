//! Counts the datagrams that the kernel dropped because a socket's buffer was full.
//!
//! The count is read from `/proc`. The kernel can also attach it to datagrams, but then the drops at the end of a
//! burst would be unknown until the next one.

use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ec_wire::sync::blocking;

use super::Feed;
use crate::log::problems::Kind;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reports the drops of a UDP socket until the input is stopped.
pub(super) fn watch(feed: &Feed, socket: &impl AsFd, is_ipv6: bool, what: String) {
    let Ok(inode) = nix::sys::stat::fstat(socket).map(|found| found.st_ino.to_string()) else { return };
    let table = if is_ipv6 { "/proc/self/net/udp6" } else { "/proc/self/net/udp" };
    let feed = feed.clone();
    feed.clone().spawn(async move {
        let mut known = 0_u32;
        while feed.stop.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
            let Ok(Ok(sockets)) = blocking(move || std::fs::read_to_string(table)).await else {
                return feed.log.problems.begin_as(
                    Kind::Warning,
                    table,
                    format!("{table} cannot be read: drops on {what} are not counted"),
                );
            };
            let Some(drops) = drops_of(&sockets, &inode).filter(|drops| *drops != known) else { continue };
            let new = u64::from(drops.wrapping_sub(std::mem::replace(&mut known, drops)));
            let all = feed.log.counters.dropped_datagrams.fetch_add(new, Ordering::Relaxed) + new;
            let message = format!(
                "{all} messages are missing: the kernel dropped datagrams for {what} since logd started; raise \
                 net.core.rmem_max, or send over TCP"
            );
            feed.log.problems.may_be_missing_of(&what, message);
        }
    });
}

/// The column `drops` in the row with an inode.
fn drops_of(table: &str, inode: &str) -> Option<u32> {
    let row = table.lines().find(|row| row.split_ascii_whitespace().nth(9) == Some(inode))?;
    row.split_ascii_whitespace().nth(12)?.parse().ok()
}
