//! Whether the rest of an unfinished line is still to come.
//!
//! A service with a buffer writes blocks that end within a line, and the next block may follow hours later. A
//! script may as well leave out the last line break. So a line without its break counts as complete only when no
//! sign speaks for a buffer.

/// The sizes of buffers are multiples of this.
const BLOCK_BYTES: u64 = 512;
/// A shorter file has not filled any buffer.
const SMALLEST_BUFFER_BYTES: u64 = 1024;

/// What the kernel's events have shown of the process that wrote to a file last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Writer {
    /// It wrote before the file was watched, or on another machine.
    #[default]
    Unknown,
    Open,
    Closed,
}

impl Writer {
    /// True if it may continue the last line of a file with this length, which has grown by `growth` last.
    pub(super) fn may_continue(self, length: u64, growth: u64) -> bool {
        let is_block = |bytes: u64| bytes > 0 && bytes.is_multiple_of(BLOCK_BYTES);
        match self {
            _ if is_block(length) || is_block(growth) => true,
            Self::Unknown => length >= SMALLEST_BUFFER_BYTES,
            Self::Open => true,
            Self::Closed => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_without_signs_of_buffers_are_complete() {
        assert!(Writer::Open.may_continue(7, 7));
        assert!(Writer::Closed.may_continue(8192, 100) && Writer::Closed.may_continue(4103, 4096));
        assert!(Writer::Unknown.may_continue(4103, 7));
        assert!(!Writer::Closed.may_continue(4103, 7) && !Writer::Unknown.may_continue(40, 40));
    }
}
