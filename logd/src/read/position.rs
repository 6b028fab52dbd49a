//! The place of a line in the order of a search, and how a client names it to continue there.
//!
//! A cursor is written as a time, because clients pass it as `since`. Its further decimals have the rest:
//!
//! ```text
//! 2026-12-18T21:25:06.483000 000 FFFFFFFFFF OOOOOOOOOOOOOOO SSSSSSSSSSSSSSSSS +01:00     without the blanks
//!                                file       offset          the search's own `since`
//! ```

use std::fmt;

use ec_wire::timestamps;

use crate::manager::catalog::AggregatedFile;
use crate::path::rfc3339_local;

/// Lines are in the order of these fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Position {
    /// The latest time of the file up to the line. The lines of a file keep their order if a clock was set back.
    pub(super) latest_us: u64,
    /// The file's index in the sorted files of the search.
    pub(super) file: usize,
    pub(super) offset: u64,
}

/// Where a search continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cursor {
    pub latest_us: u64,
    /// See [`id_of`].
    pub(super) file: u32,
    pub(super) offset: u64,
    /// The `since` with which the search began; 0 without one.
    pub since_us: u64,
}

/// Identifies a file among those of a search, also after its compression.
pub(super) fn id_of(file: &AggregatedFile) -> u32 {
    crc32c::crc32c(file.plain_name().as_os_str().as_encoded_bytes())
}

impl Cursor {
    /// `None` for any other text, such as a plain time.
    pub fn parse(text: &str) -> Option<Self> {
        let (_, decimals) = text.split_once('.')?;
        let digits = &decimals[..decimals.find(|c: char| !c.is_ascii_digit())?];
        let time = timestamps::parse(text).filter(|_| digits.len() == 51)?;
        Some(Self {
            latest_us: u64::try_from(time.as_microsecond()).ok()?,
            file: digits[9..19].parse().ok()?,
            offset: digits[19..34].parse().ok()?,
            since_us: digits[34..].parse().ok()?,
        })
    }

    /// If its file is gone, the search continues with all lines of its time.
    pub(super) fn position_in(&self, files: &[AggregatedFile]) -> Position {
        let start = Position { latest_us: self.latest_us, ..Position::default() };
        let file = files.iter().position(|file| id_of(file) == self.file);
        file.map_or(start, |file| Position { file, offset: self.offset, ..start })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = rfc3339_local(self.latest_us);
        let (time, zone) = time.split_at(time.len() - "+00:00".len());
        let since_us = self.since_us.min(99_999_999_999_999_999);
        write!(f, "{time}000{:010}{:015}{since_us:017}{zone}", self.file, self.offset)
    }
}

#[cfg(test)]
mod tests {
    use ec_daemon::typed_time::Moment;

    use super::*;

    #[test]
    fn cursors_round_trip_and_are_times() {
        let cursor =
            Cursor { latest_us: 1_797_629_106_483_001, file: u32::MAX, offset: 7, since_us: 1_797_629_000_000_000 };
        assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        assert_eq!(cursor.to_string().parse::<Moment>().map(|moment| moment.us), Ok(cursor.latest_us));
        assert_eq!(Cursor::parse(&rfc3339_local(cursor.latest_us)), None);
    }
}
