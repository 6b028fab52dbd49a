//! Damage at any offset: all intact records are read, and the missing ones are reported exactly.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::fs::Fs;
use crate::layout::{self, SEGMENT_HEADER_BYTES};
use crate::record::Kind;
use crate::walker::{Step, Walker};

/// The location of each record: segment, start, end, and number (`None` for control records).
fn locations(fs: &SimulatedFs, uuid: crate::Uuid) -> Vec<(u64, u64, u64, Option<u64>)> {
    let mut locations = Vec::new();
    for first in layout::segments(fs, dir()).unwrap() {
        let path = layout::segment_path(dir(), first);
        let file = fs.open(&path, false).unwrap();
        let mut walker = Walker::new(Arc::clone(&file), &path, first, layout::salt(uuid, first));
        let mut start = SEGMENT_HEADER_BYTES as u64;
        while let Step::Record { kind, sequence, .. } = walker.step(file.length().unwrap()).unwrap() {
            locations.push((first, start, walker.offset(), (kind == Kind::Data).then_some(sequence)));
            start = walker.offset();
        }
    }
    locations
}

#[derive(Debug, Clone)]
enum Damage {
    Zero,
    Flip,
    Noise(u8),
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]
    #[test]
    #[ignore = "system tier"]
    fn intact_records_are_read_and_others_reported(
        lengths in proptest::collection::vec(0usize..200, 5..60),
        segment in any::<proptest::sample::Index>(),
        start in any::<proptest::sample::Index>(),
        length in 1usize..120,
        damage in prop_oneof![Just(Damage::Zero), Just(Damage::Flip), any::<u8>().prop_map(Damage::Noise)],
        reopen: bool,
    ) {
        let fs = SimulatedFs::new();
        let journal = open(&fs, small());
        journal.subscribe("a").unwrap();
        for (i, length) in lengths.iter().enumerate() {
            journal.append(format!("{i}{}", ".".repeat(*length)).as_bytes()).unwrap();
        }
        let uuid = journal.uuid();
        let mut journal = Some(journal);
        if reopen {
            journal.take().unwrap().close().unwrap();
        }
        let locations = locations(&fs, uuid);
        let segments = layout::segments(&fs, dir()).unwrap();
        let first = *segment.get(&segments);
        let path = layout::segment_path(dir(), first);
        let mut range = 0..0;
        fs.corrupt(&path, |bytes| {
            let from = start.index(bytes.len());
            range = from..(from + length).min(bytes.len());
            for byte in &mut bytes[range.clone()] {
                *byte = match damage {
                    Damage::Zero => 0,
                    Damage::Flip => !*byte,
                    Damage::Noise(noise) => byte.wrapping_add(noise | 1),
                };
            }
        });
        let hit = |&&(segment, start, end, _): &&(u64, u64, u64, Option<u64>)| {
            segment == first && start < range.end as u64 && (range.start as u64) < end
        };
        let damaged: BTreeSet<u64> = locations.iter().filter(hit).filter_map(|location| location.3).collect();
        let end_was_hit = locations.iter().filter(hit).any(|location| location.3.is_none() && Some(location) == locations.last());

        let journal = journal.unwrap_or_else(|| open(&fs, small()));
        let mut reader = journal.subscriber_reader("a").unwrap();
        let (mut read, mut missing) = (BTreeSet::new(), BTreeSet::new());
        while let Some(item) = reader.next_item().unwrap() {
            match item {
                Item::Record(record) => {
                    let text = String::from_utf8(record.payload.to_vec()).unwrap();
                    let i = record.sequence as usize - 1;
                    prop_assert_eq!(text, format!("{i}{}", ".".repeat(lengths[i])));
                    prop_assert!(read.insert(record.sequence));
                }
                Item::Gap(gap) => missing.extend(gap.from..gap.to),
            }
        }
        // Overwriting a zero with zero damages nothing, so the missing records are a subset of the
        // overwritten ones.
        prop_assert!(missing.is_subset(&damaged), "{missing:?} of {damaged:?}");
        let all: BTreeSet<u64> = (1..=lengths.len() as u64).collect();
        if !(reopen && end_was_hit) {
            prop_assert_eq!(&read | &missing, all);
        } else {
            // Without the end record, damage at the end of the journal counts as a torn tail, which recovery
            // cuts and reports.
            prop_assert!((&read | &missing).is_subset(&all) && read.is_superset(&(&all - &damaged)));
        }
        prop_assert!(read.is_disjoint(&missing));
    }
}

#[test]
fn lost_synced_records_are_damage_and_a_gap() {
    for kept_bytes in [0, SEGMENT_HEADER_BYTES + 5] {
        let fs = SimulatedFs::new();
        let journal = open(&fs, small());
        journal.subscribe("a").unwrap();
        journal.append(b"one").unwrap();
        journal.append(b"two").unwrap();
        journal.close().unwrap();
        fs.corrupt(&layout::segment_path(dir(), 1), |bytes| bytes.truncate(kept_bytes));
        let (options, events) = collecting_events(small());
        let journal = open(&fs, options);
        let events = events.lock().unwrap().clone();
        assert!(matches!(events.as_slice(), [Event::Corrupted { .. }]), "{events:?}");
        let read = read_all(&mut journal.subscriber_reader("a").unwrap());
        assert!(read.len() == 1 && read[0].starts_with("records 1 to 2 are gone"), "{read:?}");
    }
}

/// A record may contain a copy of the journal's own bytes. The search behind damage must not return it.
#[test]
fn embedded_copies_of_records_are_ignored() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, Options { segment_bytes: 1 << 20, ..small() });
    journal.append(b"one").unwrap();
    let path = layout::segment_path(dir(), 1);
    let file = fs.open(&path, false).unwrap();
    let mut copy = vec![0; file.length().unwrap() as usize];
    crate::fs::read_full_at(&*file, &mut copy, 0).unwrap();
    journal.append(&copy).unwrap();
    journal.append(b"three").unwrap();
    fs.corrupt(&path, |bytes| bytes[SEGMENT_HEADER_BYTES + 25] ^= 1);
    let read = read_all(&mut journal.reader(0));
    assert_eq!(read.len(), 3, "{read:?}");
    // The first record is damaged. Its copy inside the second one has its number, bytes and checksum, and
    // must not be returned in its place.
    assert!(read[0].contains("lost to damage") && read[1].starts_with("2=") && read[2] == "3=three", "{read:?}");
}
