//! The tokens of a text, as hashes, and the Bloom filter that holds them.
//!
//! A token is a run of ASCII letters, digits and `_`, without case. The numbers of an IPv4 address and the two sides
//! of an `@` are common by themselves, so they also make a token together. Invariant: a part of a text that is cut
//! between tokens has only tokens of the whole text. Searches rely on it. The hashes are part of the file format.
//!
//! ```text
//! filter    buckets of 252 bytes and their CRC32C; all bits of a token are in one bucket
//! ```

pub(super) const BUCKET_BYTES: usize = 256;
const BITS_BYTES: usize = BUCKET_BYTES - 4;

pub fn is_token_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// Calls `each` with the hash of every token.
pub fn tokens(text: &[u8], mut each: impl FnMut(u64)) {
    // The hashes of the last tokens, the newest first; how many of them are numbers with dots between; their end.
    let (mut last, mut numbers, mut last_end) = ([0_u64; 3], 0, usize::MAX);
    let mut at = 0;
    while at < text.len() {
        if !is_token_byte(text[at]) {
            at += 1;
            continue;
        }
        let joint = if last_end.wrapping_add(1) == at && at > 0 { text[last_end] } else { 0 };
        let (mut hash, mut is_number) = (0xcbf2_9ce4_8422_2325_u64, true);
        while at < text.len() && is_token_byte(text[at]) {
            hash = (hash ^ u64::from(text[at].to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3);
            is_number &= text[at].is_ascii_digit();
            at += 1;
        }
        let hash = mix(hash);
        each(hash);
        if joint == b'@' {
            each(join(hash, last[0]));
        }
        numbers = match is_number {
            true if joint == b'.' => numbers + 1,
            true => 1,
            false => 0,
        };
        if numbers >= 4 {
            each(last.into_iter().fold(hash, join));
        }
        (last, last_end) = ([hash, last[0], last[1]], at);
    }
}

/// True if a text has the Kelvin sign or the long s, which match `k` and `s` when case is ignored. Its tokens would
/// not show that.
pub(super) fn has_foreign_case(text: &[u8]) -> bool {
    ["\u{212a}", "\u{17f}"].iter().any(|letter| memchr::memmem::find(text, letter.as_bytes()).is_some())
}

/// The finalizer of SplitMix64.
fn mix(mut hash: u64) -> u64 {
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

fn join(one: u64, other: u64) -> u64 {
    mix(one.rotate_left(23) ^ other)
}

/// The bucket of a token, of so many.
pub(super) fn bucket_of(token: u64, buckets: u64) -> u64 {
    ((token >> 32) * buckets) >> 32
}

/// The byte and the mask of each bit of a token.
fn bits_of(token: u64, probes: u8) -> impl Iterator<Item = (usize, u8)> {
    (1..=u64::from(probes)).map(move |probe| {
        let bit = bucket_of(mix(token.wrapping_add(probe)), BITS_BYTES as u64 * 8) as usize;
        (bit / 8, 1 << (bit % 8))
    })
}

/// A filter of so many buckets, in which each token sets `probes` bits.
pub(super) fn filter_of(tokens: impl Iterator<Item = u64>, buckets: usize, probes: u8) -> Vec<u8> {
    let mut filter = vec![0; buckets * BUCKET_BYTES];
    for token in tokens {
        let start = bucket_of(token, buckets as u64) as usize * BUCKET_BYTES;
        bits_of(token, probes).for_each(|(byte, mask)| filter[start + byte] |= mask);
    }
    for bucket in filter.as_chunks_mut::<BUCKET_BYTES>().0 {
        let (bits, sum) = bucket.split_at_mut(BITS_BYTES);
        sum.copy_from_slice(&crc32c::crc32c(bits).to_le_bytes());
    }
    filter
}

/// False if a token is certainly not in its bucket. A damaged bucket may have any token.
pub(super) fn may_have(bucket: &[u8; BUCKET_BYTES], token: u64, probes: u8) -> bool {
    let (bits, sum) = bucket.split_at(BITS_BYTES);
    bits_of(token, probes).all(|(byte, mask)| bits[byte] & mask != 0) || sum != crc32c::crc32c(bits).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Vec<u64> {
        let mut found = Vec::new();
        tokens(text.as_bytes(), |token| found.push(token));
        found
    }

    #[test]
    fn addresses_are_tokens_of_their_own() {
        assert_eq!(of("Queue-ID").len(), 2);
        assert_eq!(of("QUEUE id"), of("queue, Id"));
        assert_eq!((of("192.0.2.7").len(), of("192.0.2 7").len(), of("ann@example.org").len()), (5, 4, 4));
        assert_ne!(of("192.0.2.7").last(), of("192.2.0.7").last());
    }

    /// Stored filters have these hashes and bits.
    #[test]
    fn the_format_is_stable() {
        let filter = filter_of(of("4F2A1 ann@example.org [192.0.2.7]").into_iter(), 2, 7);
        assert_eq!(
            crc32c::crc32c(&[&filter[..BITS_BYTES], &filter[BUCKET_BYTES..][..BITS_BYTES]].concat()),
            1_034_951_288
        );
    }
}
