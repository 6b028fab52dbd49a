//! Scripts that the kernel cannot start.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::flaw::Flaw;

/// The kernel reads no more than this to find the interpreter.
const HEAD_BYTES: u64 = 256;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub(super) fn check(file: &Path) -> Vec<Flaw> {
    let mut flaws = Vec::from_iter(why_without_interpreter(file));
    if head(file).starts_with(b"#!") && !is_executable(file) {
        flaws.push(Flaw::warning(file, "this script is not executable"));
    }
    flaws
}

/// Finds what an editor has done to the line `#!…`.
pub(super) fn why_without_interpreter(file: &Path) -> Option<Flaw> {
    let head = head(file);
    let first_line = head.split(|byte| *byte == b'\n').next()?;
    let message = if first_line.starts_with(b"#!") && first_line.ends_with(b"\r") {
        "this script cannot start, because its lines end with CR LF"
    } else if first_line.strip_prefix(BYTE_ORDER_MARK)?.starts_with(b"#!") {
        "this script cannot start, because it begins with a byte order mark"
    } else {
        return None;
    };
    Some(Flaw::error(file, message))
}

/// Whether the kernel can start a file without the help of a shell.
pub(super) fn is_program(file: &Path) -> bool {
    let head = head(file);
    head.starts_with(b"#!") || head.starts_with(b"\x7fELF")
}

pub(super) fn is_executable(file: &Path) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
}

/// Empty if there is no regular file.
fn head(file: &Path) -> Vec<u8> {
    let mut head = Vec::new();
    if file.is_file() {
        let _ = std::fs::File::open(file).and_then(|opened| opened.take(HEAD_BYTES).read_to_end(&mut head));
    }
    head
}
