//! Reduces the daemon's memory, which the node's services need more.
//!
//! The program is large (it contains every program of the cluster), and most pages that the start reads, for command
//! lines, documents and keys, are never read again.

/// Drops the program's pages that the start has read. Pages that are needed again are loaded from the page
/// cache, with one fault per 64 KiB.
pub(crate) fn drop_startup_pages() {
    let Ok(maps) = std::fs::read_to_string("/proc/self/maps") else { return };
    let Some(program) = std::env::current_exe().ok().and_then(|path| path.to_str().map(str::to_owned)) else { return };
    for (from, to) in maps.lines().filter_map(|line| constant_range(line, &program)) {
        #[allow(unsafe_code)] // nix has it behind a feature for one call.
        // SAFETY: a read-only mapping of a file: dropped pages are read again with the same content.
        unsafe {
            libc::madvise(from as *mut libc::c_void, to - from, libc::MADV_DONTNEED);
        }
    }
}

/// The address range of a read-only mapping of the program: code, and constants without relocations.
fn constant_range(line: &str, program: &str) -> Option<(usize, usize)> {
    let mut fields = line.split_whitespace();
    let (range, rights, offset) = (fields.next()?, fields.next()?, fields.next()?);
    // Other read-only mappings have relocations applied, which exist only in memory.
    let constant = rights == "r-xp" || (rights == "r--p" && offset.bytes().all(|digit| digit == b'0'));
    if !constant || fields.nth(2)? != program {
        return None;
    }
    let (from, to) = range.split_once('-')?;
    Some((usize::from_str_radix(from, 16).ok()?, usize::from_str_radix(to, 16).ok()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_constant_mappings_are_dropped() {
        let found = |rights: &str, offset: &str, path: &str| {
            constant_range(
                &format!("55d0a000-55d0c000 {rights} {offset} fe:00 123        {path}"),
                "/usr/bin/eccluster",
            )
        };
        let program = "/usr/bin/eccluster";
        assert_eq!(found("r-xp", "00a92000", program), Some((0x55d0_a000, 0x55d0_c000)));
        assert!(found("r--p", "00000000", program).is_some());
        for (rights, offset, path) in [
            ("rw-p", "02f59000", program),
            ("r--p", "02e3a000", program),
            ("r-xp", "00028000", "/lib/libc.so.6"),
            ("r--p", "00000000", ""),
        ] {
            assert_eq!(found(rights, offset, path), None, "{rights} {offset} {path}");
        }
    }

    #[test]
    fn program_continues_after_dropping_pages() {
        drop_startup_pages();
        assert_eq!("still here".len(), 10);
    }
}
