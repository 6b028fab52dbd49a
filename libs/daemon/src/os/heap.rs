//! Keeps the C library's heap close to the size of what is in use.
//!
//! By default glibc gives every thread a heap of its own, and shrinks a heap only at its end. zlib allocates a large
//! aligned block for every pack, and before version 2.38 glibc often cannot use such a block again once it is free. So a
//! daemon grows with every commit, although nothing leaks. With another C library, this module does nothing.
#![allow(unsafe_code, reason = "neither nix nor the standard library has these calls")]

/// Limits the number of heaps, and has blocks from `large_bytes` on returned to the system when they are freed. glibc
/// would raise that threshold after the first large block. Must be called before a pool of threads is started.
#[cfg_attr(not(target_env = "gnu"), allow(unused_variables))]
pub fn limit(heaps: i32, large_bytes: i32) {
    #[cfg(target_env = "gnu")]
    // SAFETY: it changes settings of the allocator and touches no memory of ours.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, heaps);
        libc::mallopt(libc::M_MMAP_THRESHOLD, large_bytes);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 2 * large_bytes);
    }
}

/// Returns the free pages between used blocks to the system. Blocks.
pub fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes the allocator's locks, and changes only memory that is free.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn resident_mib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let field = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        field.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10
    }

    #[test]
    fn trim_returns_memory_between_used_blocks() {
        // 128 MiB, in blocks that are too small for a mapping of their own.
        let mut blocks: Vec<Vec<u8>> = (0..2048).map(|_| vec![1; 64 << 10]).collect();
        for group in blocks.chunks_mut(32) {
            group[..31].fill_with(Vec::new);
        }
        let before = resident_mib();
        trim();
        let after = resident_mib();
        assert!(after + 64 < before, "{before} MiB before, {after} MiB after");
        std::hint::black_box(blocks);
    }
}
