//! The bytes of a record, and the batches that writers fill.
//!
//! ```text
//!  0  u32  bits 0..28 length of the payload, bits 28..32 kind (0 data, 1 mark, 2 end, 3 metadata)
//!  4  u32  CRC32C of the payload, then bytes 0..4 and 8..24; the segment's salt XORed in
//!  8  u64  sequence number; every other kind carries that of the next data record
//! 16  u64  time, microseconds since 1970
//! 24       payload                                     all numbers little-endian, no padding
//! ```
//!
//! The payload comes first in the checksum, so that a writer's own thread can compute it before the number is
//! assigned. The salt depends on the journal and the segment. Therefore a log line that quotes a journal's
//! bytes, or an old block that reappears in the file, does not pass for a record.
//!
//! The payload of a *mark* (u64) is the number below which every record was on disk when the mark was
//! written. It distinguishes bit rot from a torn tail. A clean close writes an *end* after everything is
//! synced. *Metadata* records are described in `metadata`.

use crate::error::{JournalError, Result};
use crate::metadata;
use crate::senders::{self, Senders};

/// The length of a record's header.
pub const HEADER_BYTES: usize = 24;
/// The longest payload. Lines are at most 16 MiB; the rest is for formats that wrap them.
pub const MAX_PAYLOAD_BYTES: usize = 32 << 20;
/// The largest batch. It is written with one call and kept in memory until then.
pub const MAX_BATCH_BYTES: usize = 64 << 20;
/// The longest key of a metadata entry.
const MAX_KEY_BYTES: usize = 16 << 10;
/// The longest value. A source may store an unfinished line in one.
const MAX_VALUE_BYTES: usize = 4 << 20;
/// The length of a mark with its header.
pub(crate) const MARK_BYTES: usize = HEADER_BYTES + 8;

const LENGTH_BITS: u32 = 28;
const LENGTH_MASK: u32 = (1 << LENGTH_BITS) - 1;

const _: () = assert!(MAX_PAYLOAD_BYTES < 1 << LENGTH_BITS);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Data,
    Mark,
    End,
    Metadata,
}

impl Kind {
    fn bits(self) -> u32 {
        match self {
            Kind::Data => 0,
            Kind::Mark => 1,
            Kind::End => 2,
            Kind::Metadata => 3,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Unique in this journal.
    pub sequence: u64,
    /// Microseconds since 1970, set by the writer.
    pub time_us: u64,
    /// The id of the local user who has sent it, if the writer could tell.
    pub sender: Option<u32>,
    pub payload: &'a [u8],
}

/// The result of decoding bytes at some offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decoded {
    /// A valid record of this many bytes, header included.
    Whole { kind: Kind, sequence: u64, time_us: u64, bytes: usize },
    /// Possibly a record, but it has more bytes than were given.
    Short { bytes: usize },
    /// Not a record.
    Bad,
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// The record's checksum: `payload_crc` continued over the header without the checksum field.
fn record_crc(payload_crc: u32, header: &[u8], salt: u32) -> u32 {
    let mut covered = [0; 20];
    covered[..4].copy_from_slice(&header[..4]);
    covered[4..].copy_from_slice(&header[8..HEADER_BYTES]);
    crc32c::crc32c_append(payload_crc, &covered) ^ salt
}

/// Decodes the record at the start of `bytes`. `sequences` are the numbers that are possible here. The
/// checksum is computed only for those, which makes the search behind damage fast.
pub(crate) fn decode(bytes: &[u8], sequences: std::ops::RangeInclusive<u64>, salt: u32) -> Decoded {
    if bytes.len() < HEADER_BYTES {
        return Decoded::Short { bytes: HEADER_BYTES };
    }
    let sequence = u64_at(bytes, 8);
    let word = u32_at(bytes, 0);
    let payload_bytes = (word & LENGTH_MASK) as usize;
    let kind = match word >> LENGTH_BITS {
        0 => Kind::Data,
        1 if payload_bytes == MARK_BYTES - HEADER_BYTES => Kind::Mark,
        2 if payload_bytes == 0 => Kind::End,
        3 => Kind::Metadata,
        _ => return Decoded::Bad,
    };
    if !sequences.contains(&sequence) || payload_bytes > MAX_PAYLOAD_BYTES {
        return Decoded::Bad;
    }
    let total = HEADER_BYTES + payload_bytes;
    if bytes.len() < total {
        return Decoded::Short { bytes: total };
    }
    let crc = record_crc(crc32c::crc32c(&bytes[HEADER_BYTES..total]), &bytes[..HEADER_BYTES], salt);
    if crc != u32_at(bytes, 4) {
        return Decoded::Bad;
    }
    Decoded::Whole { kind, sequence, time_us: u64_at(bytes, 16), bytes: total }
}

/// Appends a record of another kind than data.
pub(crate) fn encode_control(out: &mut Vec<u8>, kind: Kind, sequence: u64, time_us: u64, payload: &[u8], salt: u32) {
    let start = out.len();
    let length = u32::try_from(payload.len()).expect("a control record is a few bytes");
    out.extend_from_slice(&(length | kind.bits() << LENGTH_BITS).to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&sequence.to_le_bytes());
    out.extend_from_slice(&time_us.to_le_bytes());
    let crc = record_crc(crc32c::crc32c(payload), &out[start..start + HEADER_BYTES], salt);
    out[start + 4..start + 8].copy_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(payload);
}

/// Records that are appended together with one write. A cleared batch keeps its memory for reuse.
#[derive(Debug, Default, Clone)]
pub struct Batch {
    /// Complete records except for their numbers and checksums, preceded by reserved space for a mark.
    bytes: Vec<u8>,
    /// The payloads' checksums. Kept separately, so that a batch whose write failed can be numbered again.
    crcs: Vec<u32>,
    metadata: Vec<(Vec<u8>, Vec<u8>)>,
    senders: Senders,
}

impl Batch {
    pub fn new() -> Self {
        Self::default()
    }

    /// Reserves memory for records of this size on disk, so that a batch of known size does not grow by
    /// doubling.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(MARK_BYTES + bytes);
    }

    pub fn push(&mut self, time_us: u64, payload: &[u8]) -> Result<()> {
        let too_large = |what, bytes, limit| JournalError::TooLarge { what, bytes, limit };
        if payload.len() > MAX_PAYLOAD_BYTES {
            return Err(too_large("a record", payload.len(), MAX_PAYLOAD_BYTES));
        }
        let bytes = self.size_bytes() + HEADER_BYTES + payload.len();
        if bytes > MAX_BATCH_BYTES {
            return Err(too_large("a batch", bytes, MAX_BATCH_BYTES));
        }
        if self.bytes.is_empty() {
            self.bytes.resize(MARK_BYTES, 0);
        }
        let mut header = [0; HEADER_BYTES];
        let length = u32::try_from(payload.len()).expect("checked against the limit above");
        header[..4].copy_from_slice(&length.to_le_bytes());
        header[16..].copy_from_slice(&time_us.to_le_bytes());
        self.bytes.extend_from_slice(&header);
        self.bytes.extend_from_slice(payload);
        self.crcs.push(crc32c::crc32c(payload));
        Ok(())
    }

    /// Sets [`Record::sender`] for the records that are pushed from now on.
    pub fn set_sender(&mut self, sender: Option<u32>) {
        self.senders.set_from(self.records(), sender);
    }

    /// Sets a metadata entry atomically with the records: after a crash the journal has either all of them or
    /// none. An empty value removes the key. A batch without records is allowed, and synced at once.
    pub fn set_metadata(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let too_large = |bytes, limit| JournalError::TooLarge { what: "a metadata entry", bytes, limit };
        if key.len() > MAX_KEY_BYTES {
            return Err(too_large(key.len(), MAX_KEY_BYTES));
        }
        if value.len() > MAX_VALUE_BYTES {
            return Err(too_large(value.len(), MAX_VALUE_BYTES));
        }
        self.metadata.push((key.to_vec(), value.to_vec()));
        Ok(())
    }

    pub fn payloads(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.bytes.get(MARK_BYTES..).unwrap_or_default();
        std::iter::from_fn(move || {
            let header = rest.get(..HEADER_BYTES)?;
            let end = HEADER_BYTES + (u32_at(header, 0) & LENGTH_MASK) as usize;
            let payload = &rest[HEADER_BYTES..end];
            rest = &rest[end..];
            Some(payload)
        })
    }

    /// Removes all records and metadata.
    pub fn clear(&mut self) {
        self.metadata.clear();
        self.senders.clear();
        self.bytes.clear();
        self.crcs.clear();
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        self.crcs.len()
    }

    /// True without records; there may be metadata.
    pub fn is_empty(&self) -> bool {
        self.crcs.is_empty()
    }

    pub fn has_metadata(&self) -> bool {
        !self.metadata.is_empty()
    }

    /// The size of the records on disk.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len().saturating_sub(MARK_BYTES)
    }

    fn records(&self) -> u32 {
        u32::try_from(self.crcs.len()).expect("a batch has fewer bytes than this can count")
    }

    pub(crate) fn metadata(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.metadata.clone()
    }

    /// Assigns numbers from `first` on, and returns the bytes to write: the metadata record, if there is one,
    /// and the data records, preceded by the mark if one is given. Only a batch with records can have a mark.
    pub(crate) fn number(&mut self, first: u64, salt: u32, mark: Option<Mark>) -> (Vec<u8>, &[u8]) {
        let mut metadata = Vec::new();
        if !self.metadata.is_empty() || !self.senders.is_empty() {
            let mut payload = metadata::head(self.records(), false);
            if !self.senders.is_empty() {
                metadata::push_entry(&mut payload, senders::KEY, &self.senders.encode());
                metadata::push_entry(&mut payload, senders::KEY, &[]);
            }
            self.metadata.iter().for_each(|(key, value)| metadata::push_entry(&mut payload, key, value));
            encode_control(&mut metadata, Kind::Metadata, first, 0, &payload, salt);
        }
        let mut at = MARK_BYTES;
        for (sequence, payload_crc) in (first..).zip(&self.crcs) {
            let header = &mut self.bytes[at..at + HEADER_BYTES];
            header[8..16].copy_from_slice(&sequence.to_le_bytes());
            let crc = record_crc(*payload_crc, header, salt);
            header[4..8].copy_from_slice(&crc.to_le_bytes());
            at += HEADER_BYTES + (u32_at(header, 0) & LENGTH_MASK) as usize;
        }
        let Some(mark) = mark else { return (metadata, self.bytes.get(MARK_BYTES..).unwrap_or_default()) };
        let mut control = Vec::with_capacity(MARK_BYTES);
        encode_control(&mut control, Kind::Mark, first, mark.time_us, &mark.synced.to_le_bytes(), salt);
        self.bytes[..MARK_BYTES].copy_from_slice(&control);
        (metadata, &self.bytes)
    }
}

/// The content of a mark.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    /// Every record below this number was on disk.
    pub(crate) synced: u64,
    pub(crate) time_us: u64,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    fn batch(payloads: &[&[u8]]) -> Batch {
        let mut batch = Batch::new();
        for (i, payload) in payloads.iter().enumerate() {
            batch.push(1_000_000 + i as u64, payload).unwrap();
        }
        batch
    }

    #[test]
    fn version_1_bytes_are_stable() {
        let mut batch = batch(&[b"hello"]);
        let (metadata, bytes) = batch.number(7, 0x0102_0304, Some(Mark { synced: 5, time_us: 9 }));
        assert!(metadata.is_empty());
        insta::assert_snapshot!(hex(bytes), @r"
        080000105298485a07000000000000000900000000000000
        05000000000000000500000022787a020700000000000000
        40420f000000000068656c6c6f
        ");
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.chunks(24).map(|line| line.iter().map(|b| format!("{b:02x}")).collect::<String>() + "\n").collect()
    }

    proptest! {
        #[test]
        fn records_round_trip_and_bit_flips_are_detected(
            payload in proptest::collection::vec(any::<u8>(), 0..300),
            sequence in 1u64..u64::MAX / 2,
            salt: u32,
            flip: proptest::sample::Index,
        ) {
            let mut batch = Batch::new();
            batch.push(42, &payload).unwrap();
            let mut bytes = batch.number(sequence, salt, None).1.to_vec();
            let whole = Decoded::Whole { kind: Kind::Data, sequence, time_us: 42, bytes: bytes.len() };
            prop_assert_eq!(decode(&bytes, 1..=u64::MAX, salt), whole);
            prop_assert_eq!(decode(&bytes, sequence + 1..=u64::MAX, salt), Decoded::Bad);
            prop_assert_eq!(decode(&bytes, 1..=u64::MAX, salt ^ 1), Decoded::Bad);
            let short = matches!(decode(&bytes[..bytes.len() - 1], 1..=u64::MAX, salt), Decoded::Short { .. });
            prop_assert!(short);
            let bit = flip.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            let whole = matches!(decode(&bytes, 1..=u64::MAX, salt), Decoded::Whole { .. });
            prop_assert!(!whole);
        }
    }

    #[test]
    fn batch_can_be_renumbered() {
        let mut batch = batch(&[b"a", b"", b"ccc"]);
        let first = batch.number(1, 5, None).1.to_vec();
        batch.number(900, 77, Some(Mark { synced: 1, time_us: 1 }));
        assert_eq!(batch.number(1, 5, None).1, first);
        assert_eq!(batch.size_bytes(), first.len());
    }

    #[test]
    fn too_large_record_is_refused() {
        let error = Batch::new().push(0, &vec![0; MAX_PAYLOAD_BYTES + 1]).unwrap_err();
        assert!(error.to_string().contains("a record may have"), "{error}");
    }
}
