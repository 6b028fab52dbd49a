//! The format in which nodes deliver windows to the CIDR servers, and their merge into a store, exactly once.
//!
//! A record is one series of one window, or a part of it if it is very large:
//!
//! ```text
//! u8 version (1) · u8 length of the name · the name · i64 start · i64 end · IPv4 rows · IPv6 rows
//! rows: varint number · per row:
//!       varint distance from the previous address (IPv6: up to 128 bits) · varint count (zigzag)
//! ```
//!
//! A delivery carries records of one journal in their order, each with its sequence number:
//!
//! ```text
//! "ECW1" · 16 bytes UUID of the journal · u64 next · u32 records · per record:
//!       u64 number · u32 length · the record
//! ```
//!
//! Integers are little-endian. `next` is the sequence number after the last record that the delivery covers,
//! including records that were lost.
//!
//! Invariants:
//! * A record counts once, however often it is delivered, alone or mixed with new ones: the store writes the
//!   highest merged number of each journal atomically with the counts.
//! * A journal that was wiped is not mistaken for the old one: it has another UUID.

use std::collections::BTreeMap;

use cidr_engine::{CommitOutcome, Counts, DeliveryId, Error, Store, Timestamp, Window};

const VERSION: u8 = 1;
/// The highest version that a record can ever have; a larger first byte is not a record's.
const MAX_VERSION: u8 = 31;
const MAGIC: &[u8; 4] = b"ECW1";
/// Larger series are split into several records: a delivery has at least one, and a server accepts no larger
/// deliveries.
const MAX_RECORD_BYTES: usize = 8 << 20;
/// The largest delivery: one record of the maximal size after a nearly full batch.
pub const MAX_DELIVERY_BYTES: usize = 16 << 20;

/// The counts of one series in one window of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeriesWindow {
    pub series: String,
    pub start: Timestamp,
    pub end: Timestamp,
    pub counts: Counts,
}

/// Bytes are not a valid record or delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed delivery of windows: {0}")]
pub struct Malformed(pub &'static str);

impl SeriesWindow {
    /// Encodes the counts as records, more than one only for millions of addresses.
    pub fn encode(&self) -> Vec<Vec<u8>> {
        self.encode_with_limit(MAX_RECORD_BYTES)
    }

    fn encode_with_limit(&self, limit_bytes: usize) -> Vec<Vec<u8>> {
        let mut records = Vec::new();
        let (mut v4, mut v6) = (self.counts.v4(), self.counts.v6());
        while !v4.is_empty() || !v6.is_empty() {
            let mut record = self.encode_header();
            let rows_v4 = put_rows(&mut record, v4, limit_bytes);
            v4 = &v4[rows_v4..];
            // IPv6 rows start in the record that has the last IPv4 rows.
            let rows_v6 = put_rows(&mut record, if v4.is_empty() { v6 } else { &[] }, limit_bytes);
            v6 = &v6[rows_v6..];
            records.push(record);
        }
        records
    }

    fn encode_header(&self) -> Vec<u8> {
        let mut header = vec![VERSION, self.series.len() as u8];
        header.extend_from_slice(self.series.as_bytes());
        header.extend_from_slice(&self.start.to_le_bytes());
        header.extend_from_slice(&self.end.to_le_bytes());
        header
    }

    pub fn decode(record: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input(record);
        if input.take(1)? != [VERSION] {
            return Err(Malformed("the record is not of version 1; a newer cidr wrote it"));
        }
        let name_bytes = usize::from(input.take(1)?[0]);
        let name = std::str::from_utf8(input.take(name_bytes)?);
        let series = name.map_err(|_| Malformed("invalid name of a series"))?.to_owned();
        let (start, end) = (input.u64()? as i64, input.u64()? as i64);
        let v4 = input.rows()?.into_iter().map(|(key, count)| Ok((u32::try_from(key)?, count)));
        let v4: Result<_, std::num::TryFromIntError> = v4.collect();
        let v4 = v4.map_err(|_| Malformed("invalid IPv4 address"))?;
        let v6 = input.rows()?;
        if !input.0.is_empty() {
            return Err(Malformed("bytes after the end"));
        }
        Ok(Self { series, start, end, counts: Counts::from_rows(v4, v6) })
    }

    /// Whether the store would accept it.
    fn is_valid(&self) -> bool {
        cidr_engine::is_valid_name(self.series.as_bytes())
            && self.start >= cidr_engine::MIN_TIMESTAMP
            && self.start < self.end
            && self.end <= cidr_engine::MAX_TIMESTAMP
    }
}

/// Appends the number of rows that fit, and these rows. Returns their number.
fn put_rows<K: Copy + Into<u128>>(record: &mut Vec<u8>, rows: &[(K, i64)], limit_bytes: usize) -> usize {
    let (mut body, mut previous, mut number) = (Vec::new(), 0_u128, 0);
    for (key, count) in rows {
        // A row is at most 19 + 10 bytes, and the number of rows up to ten. One row always fits, or the
        // encoder would make no progress.
        if number > 0 && record.len() + body.len() + 40 > limit_bytes {
            break;
        }
        let key: u128 = (*key).into();
        put_varint(&mut body, key - previous);
        put_varint(&mut body, u128::from((count << 1 ^ count >> 63) as u64));
        (previous, number) = (key, number + 1);
    }
    put_varint(record, number as u128);
    record.append(&mut body);
    number
}

/// Appends a LEB128 integer.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u128) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// The bytes that were not decoded yet.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.0.split_at_checked(bytes).ok_or(Malformed("it is truncated"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.take(8)?.try_into().expect("eight bytes were taken")))
    }

    fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_le_bytes(self.take(4)?.try_into().expect("four bytes were taken")))
    }

    fn varint(&mut self) -> Result<u128, Malformed> {
        let mut value = 0;
        for shift in (0..128).step_by(7) {
            let byte = self.take(1)?[0];
            let part = u128::from(byte & 0x7f);
            // The last byte has room for the two highest of 128 bits.
            if shift == 126 && part > 3 {
                break;
            }
            value |= part << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed("invalid varint"))
    }

    fn rows(&mut self) -> Result<Vec<(u128, i64)>, Malformed> {
        let number = usize::try_from(self.varint()?).map_err(|_| Malformed("invalid number of rows"))?;
        // A row has at least two bytes. Checked before the allocation, which a wrong number could make huge.
        if number > self.0.len() / 2 {
            return Err(Malformed("it is truncated"));
        }
        let mut rows = Vec::with_capacity(number);
        let mut key = 0_u128;
        for _ in 0..number {
            key = key.checked_add(self.varint()?).ok_or(Malformed("invalid address"))?;
            let count = u64::try_from(self.varint()?).map_err(|_| Malformed("invalid count"))?;
            rows.push((key, (count >> 1) as i64 ^ -((count & 1) as i64)));
        }
        Ok(rows)
    }
}

/// Records of one journal on their way to a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The journal's UUID.
    pub journal: [u8; 16],
    /// The sequence number after the last record that the delivery covers.
    pub next: u64,
    /// Records with their sequence numbers, ascending.
    pub records: Vec<(u64, Vec<u8>)>,
}

impl Delivery {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.extend_from_slice(&self.journal);
        out.extend_from_slice(&self.next.to_le_bytes());
        out.extend_from_slice(&(self.records.len() as u32).to_le_bytes());
        for (number, record) in &self.records {
            out.extend_from_slice(&number.to_le_bytes());
            out.extend_from_slice(&(record.len() as u32).to_le_bytes());
            out.extend_from_slice(record);
        }
        out
    }

    /// The version of the first record that is newer than this build, if there is one. Such a delivery must
    /// be refused as a whole, so that it is repeated once the server can decode it: merging drops malformed
    /// records.
    pub fn newer_version(&self) -> Option<u8> {
        let versions = self.records.iter().filter_map(|(_, record)| record.first().copied());
        versions.into_iter().find(|version| (VERSION + 1..=MAX_VERSION).contains(version))
    }

    /// Decodes the frame. The records themselves are decoded by [`merge`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input(bytes);
        if input.take(4)? != MAGIC {
            return Err(Malformed("it has another magic number"));
        }
        let journal = input.take(16)?.try_into().expect("sixteen bytes were taken");
        let (next, number) = (input.u64()?, input.u32()?);
        let mut records: Vec<(u64, Vec<u8>)> = Vec::new();
        for _ in 0..number {
            let (sequence, bytes) = (input.u64()?, input.u32()? as usize);
            if sequence >= next || records.last().is_some_and(|(previous, _)| *previous >= sequence) {
                return Err(Malformed("its records are not in order"));
            }
            records.push((sequence, input.take(bytes)?.to_vec()));
        }
        if !input.0.is_empty() {
            return Err(Malformed("bytes after the end"));
        }
        Ok(Self { journal, next, records })
    }
}

/// The outcome of a merge, in records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Merged {
    /// Records merged by this call.
    pub records: u64,
    /// Records that had been merged before.
    pub repeated: u64,
    /// Records that are malformed. They are dropped, because they would block all records after them.
    pub malformed: u64,
    /// Merged windows that are older than the newest one, of all series.
    pub past_windows: u64,
}

/// Merges the new records of a delivery from `node` into the store, durably and atomically.
///
/// Of concurrent deliveries of one journal, the store accepts only those in ascending order.
pub fn merge(store: &Store, now: Timestamp, node: &str, delivery: &Delivery) -> Result<Merged, Error> {
    let origin = origin_name(node, &delivery.journal);
    let last_merged = store.last_delivery(&origin);
    let mut merged = Merged::default();
    // Parts of a split series are added up here, so that they become one window of the store.
    let mut windows: BTreeMap<(String, Timestamp, Timestamp), Counts> = BTreeMap::new();
    let mut last = None;
    for (number, record) in &delivery.records {
        if last_merged.is_some_and(|last_merged| last_merged >= *number) {
            merged.repeated += 1;
            continue;
        }
        last = Some(*number);
        // The store refuses a commit as a whole, so an invalid window must not get there.
        match SeriesWindow::decode(record).ok().filter(SeriesWindow::is_valid) {
            Some(window) => {
                merged.records += 1;
                let counts = windows.entry((window.series, window.start, window.end)).or_default();
                *counts = counts.plus(&window.counts);
            }
            None => merged.malformed += 1,
        }
    }
    let Some(sequence) = last else { return Ok(merged) };
    let windows: Vec<Window> = windows
        .into_iter()
        .map(|((series, start, end), counts)| Window { series, node: node.to_owned(), start, end, counts })
        .collect();
    let newest = windows.iter().map(|window| window.end).max();
    match store.commit_at(now, Some(&DeliveryId { node: origin, sequence }), &windows)? {
        CommitOutcome::Written => {
            merged.past_windows = windows.iter().filter(|window| Some(window.end) < newest).count() as u64;
            Ok(merged)
        }
        // A concurrent delivery of the same journal was merged first.
        CommitOutcome::Duplicate => Ok(Merged { repeated: merged.records + merged.repeated, records: 0, ..merged }),
    }
}

/// The name under which the store keeps the last merged number of a node's journal.
pub fn origin_name(node: &str, journal: &[u8; 16]) -> String {
    let mut name: String = journal[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    name.push('.');
    name.extend(node.chars().take(40));
    name
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use cidr_engine::{Owner, StoreOptions};
    use proptest::prelude::*;

    fn window(series: &str, end: Timestamp, rows: &[(u32, i64)]) -> SeriesWindow {
        let counts = Counts::from_rows(rows.to_vec(), vec![(1 << 100, 7)]);
        SeriesWindow { series: series.into(), start: end - 60, end, counts }
    }

    fn open_store(dir: &std::path::Path) -> Store {
        Store::open(dir, StoreOptions::owned_by(Owner::current("test", "n1"))).unwrap()
    }

    /// The sum of all IPv4 addresses in the series `spam`.
    fn sum(store: &Store) -> i64 {
        let mut out = Vec::new();
        let query = "show count for 0.0.0.0/0 in spam cidrsize 0";
        store.query(query, &cidr_engine::QueryOptions::at(2_000), &mut out).unwrap();
        String::from_utf8(out).unwrap().rsplit(' ').next().unwrap().trim().parse().unwrap()
    }

    /// A window of a second in an outbox that release 0.1.0 wrote: four addresses, five events each.
    const RELEASED_RECORD: &[u8] = b"\x01\x04spam\x43\x09\x2d\x6b\0\0\0\0\x44\x09\x2d\x6b\0\0\0\0\
        \x03\x81\xa4\xbc\x52\x0a\x01\x0a\x85\xec\x02\x0a\
        \x01\x81\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\x80\xee\x86\x81\x40\x0a";

    /// Nodes and servers of both releases deliver to each other while a cluster is upgraded.
    #[test]
    fn released_records_and_deliveries_have_the_same_bytes() {
        let window = SeriesWindow::decode(RELEASED_RECORD).unwrap();
        let addresses = ["10.79.18.1", "10.79.18.2", "10.79.200.7", "2001:db8::1"];
        let counts = addresses.map(|address| (address.parse::<cidr_engine::Address>().unwrap(), 5));
        let counts: Counts = counts.into_iter().collect();
        assert_eq!((&*window.series, window.end - window.start, &window.counts), ("spam", 1, &counts));
        assert_eq!(window.encode(), [RELEASED_RECORD]);
        let delivery =
            Delivery { journal: *b"0123456789abcdef", next: 8, records: vec![(7, RELEASED_RECORD.to_vec())] };
        let length = RELEASED_RECORD.len() as u8;
        let head = [&b"ECW10123456789abcdef\x08\0\0\0\0\0\0\0\x01\0\0\0\x07\0\0\0\0\0\0\0"[..], &[length, 0, 0, 0]];
        assert_eq!(delivery.encode(), [&*head.concat(), RELEASED_RECORD].concat());
    }

    #[test]
    fn repeated_and_overlapping_deliveries_count_once() {
        let dir = tempfile::tempdir().unwrap();
        let store = open_store(dir.path());
        let record = |amount| window("spam", 600, &[(1, amount)]).encode().remove(0);
        let delivery = |journal: u8, numbers: std::ops::Range<u64>| Delivery {
            journal: [journal; 16],
            next: numbers.end,
            records: numbers.map(|number| (number, record(1 << number))).collect(),
        };
        let merged = |records, repeated| Merged { records, repeated, ..Merged::default() };
        assert_eq!(merge(&store, 0, "n1", &delivery(1, 1..3)).unwrap(), merged(2, 0));
        assert_eq!(merge(&store, 0, "n1", &delivery(1, 1..3)).unwrap(), merged(0, 2));
        assert_eq!(merge(&store, 0, "n1", &delivery(1, 2..5)).unwrap(), merged(2, 1));
        assert_eq!(sum(&store), 2 + 4 + 8 + 16);
        // Another node, and a node whose journal was wiped.
        merge(&store, 0, "n2", &delivery(2, 1..2)).unwrap();
        merge(&store, 0, "n1", &delivery(3, 1..2)).unwrap();
        assert_eq!(sum(&store), 30 + 4);
    }

    #[test]
    fn newer_version_is_detected_and_named() {
        let mut record = window("spam", 600, &[(1, 1)]).encode().remove(0);
        record[0] = 2;
        let error = SeriesWindow::decode(&record).unwrap_err().to_string();
        assert!(error.contains("not of version 1"), "{error}");
        let delivery = |record: &[u8]| Delivery { journal: [0; 16], next: 2, records: vec![(1, record.to_vec())] };
        assert_eq!(delivery(&record).newer_version(), Some(2));
        assert_eq!(delivery(b"nonsense").newer_version(), None);
        record[0] = 1;
        assert_eq!(delivery(&record).newer_version(), None);
    }

    #[test]
    fn malformed_records_do_not_block_valid_ones() {
        let dir = tempfile::tempdir().unwrap();
        let store = open_store(dir.path());
        let mut records = vec![b"nonsense".to_vec(), window("../x", 600, &[(1, 1)]).encode().remove(0)];
        records.push(window("spam", -5, &[(1, 1)]).encode().remove(0));
        records.push(window("spam", 600, &[(1, 9)]).encode().remove(0));
        let records = records.into_iter().enumerate().map(|(number, record)| (number as u64 + 1, record)).collect();
        let merged = merge(&store, 0, "n1", &Delivery { journal: [0; 16], next: 5, records }).unwrap();
        assert_eq!(merged, Merged { records: 1, malformed: 3, ..Merged::default() });
        assert_eq!(sum(&store), 9);
    }

    proptest! {
        #[test]
        fn records_and_deliveries_round_trip(
            v4 in proptest::collection::vec((any::<u32>(), any::<i64>()), 0..50),
            v6 in proptest::collection::vec((any::<u128>(), -9_i64..9), 0..50),
            limit in 60_usize..400,
        ) {
            let window = SeriesWindow { series: "spam".into(), start: 60, end: 120, counts: Counts::from_rows(v4, v6) };
            let records = window.encode_with_limit(limit);
            let parts: Vec<SeriesWindow> = records.iter().map(|record| SeriesWindow::decode(record).unwrap()).collect();
            let sum = parts.iter().fold(Counts::default(), |sum, part| sum.plus(&part.counts));
            prop_assert_eq!(sum, window.counts);
            prop_assert!(records.iter().all(|record| record.len() <= limit + 60));
            let records: Vec<_> = records.into_iter().enumerate().map(|(i, record)| (3 + 2 * i as u64, record)).collect();
            let next = records.last().map_or(9, |(number, _)| number + 1);
            let delivery = Delivery { journal: [7; 16], next, records };
            prop_assert_eq!(Delivery::decode(&delivery.encode()).unwrap(), delivery);
        }

        #[test]
        fn decoding_random_bytes_does_not_panic(
            mut bytes in proptest::collection::vec(any::<u8>(), 0..200),
            flip in any::<prop::sample::Index>(),
        ) {
            let _ = SeriesWindow::decode(&bytes);
            let _ = Delivery::decode(&bytes);
            let mut record = window("spam", 600, &[(1, 1), (900, -4)]).encode().remove(0);
            let at = flip.index(record.len());
            record[at] ^= 0x55;
            let _ = SeriesWindow::decode(&record);
            bytes.splice(0..0, [VERSION]);
            let _ = SeriesWindow::decode(&bytes);
        }
    }
}
