//! Reduces the daemon's memory, which the node's services need more.
//!
//! The program is large (it contains every program of the cluster), and most pages that the start reads, for command
//! lines, documents and keys, are never read again.

use std::path::Path;

use procfs::process::{MMPermissions, MMapPath, MemoryMap, Process};

/// Drops the program's pages that the start has read. Pages that are needed again are loaded from the page
/// cache, with one fault per 64 KiB.
pub(crate) fn drop_startup_pages() {
    let Ok(maps) = Process::myself().and_then(|process| process.maps()) else { return };
    let Ok(program) = std::env::current_exe() else { return };
    for (from, to) in maps.iter().filter(|map| is_constant(map, &program)).map(|map| map.address) {
        #[allow(unsafe_code)] // nix has it behind a feature for one call.
        // SAFETY: a read-only mapping of a file: dropped pages are read again with the same content.
        unsafe {
            libc::madvise(from as *mut libc::c_void, (to - from) as usize, libc::MADV_DONTNEED);
        }
    }
}

/// True for a read-only mapping of the program: code, and constants without relocations.
fn is_constant(map: &MemoryMap, program: &Path) -> bool {
    let read_only = MMPermissions::READ | MMPermissions::PRIVATE;
    // Other read-only mappings have relocations applied, which exist only in memory.
    let is_unchanged = map.perms == read_only | MMPermissions::EXECUTE || (map.perms == read_only && map.offset == 0);
    is_unchanged && matches!(&map.pathname, MMapPath::Path(path) if path == program)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use procfs::FromBufRead as _;
    use procfs::process::MemoryMaps;

    use super::*;

    #[test]
    fn only_constant_mappings_are_dropped() {
        let found = |rights: &str, offset: &str, path: &str| {
            let line = format!("55d0a000-55d0c000 {rights} {offset} fe:00 123        {path}");
            is_constant(&MemoryMaps::from_buf_read(line.as_bytes()).unwrap().0[0], Path::new("/usr/bin/eccluster"))
        };
        let program = "/usr/bin/eccluster";
        assert!(found("r-xp", "00a92000", program));
        assert!(found("r--p", "00000000", program));
        for (rights, offset, path) in [
            ("rw-p", "02f59000", program),
            ("r--p", "02e3a000", program),
            ("r-xp", "00028000", "/lib/libc.so.6"),
            ("r--p", "00000000", ""),
        ] {
            assert!(!found(rights, offset, path), "{rights} {offset} {path}");
        }
    }

    #[test]
    fn program_continues_after_dropping_pages() {
        drop_startup_pages();
        assert_eq!("still here".len(), 10);
    }
}
