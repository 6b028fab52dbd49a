//! A node whose state is not corrupt never leaves service because of it, unless corrupt nodes are a majority.

use super::super::disk::Disk;
use super::super::node::Node;
use super::Violation;

pub(crate) fn check(node: u64, disk: &Disk, running: &[Node]) -> Result<(), Violation> {
    let corrupt = running.iter().filter(|node| node.state.dump().iter().any(|(key, _)| key == b"user/nobody")).count();
    if disk.is_corrupt() || corrupt * 2 > running.len() {
        return Ok(());
    }
    Err(Violation(format!("n{node} left service although its state is correct")))
}
