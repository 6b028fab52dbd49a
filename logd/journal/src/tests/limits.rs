//! Limits, timeouts and refusals that need threads or large sizes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::*;
use crate::fs::Fs as _;
use crate::record::{HEADER_BYTES, MAX_PAYLOAD_BYTES};
use crate::{AtLimit, Batch, Durability, JournalError, Position, Uuid};

#[test]
fn blocked_writer_continues_after_checkpoint() {
    let fs = SimulatedFs::new();
    let at_limit = AtLimit::Block(Duration::from_secs(600));
    let (options, events) = collecting_events(Options { max_backlog_bytes: Some(2000), at_limit, ..small() });
    let journal = open(&fs, options);
    journal.subscribe("slow").unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..30).try_for_each(|_| journal.append(&[b'x'; 300]).map(drop)));
        while !events.lock().unwrap().iter().any(|event| matches!(event, Event::Blocked { .. })) {
            std::thread::yield_now();
        }
        while !writer.is_finished() {
            journal.checkpoint("slow", journal.synced()).unwrap();
            std::thread::yield_now();
        }
        writer.join().unwrap().unwrap();
    });
    assert!(journal.status().unwrap().bytes() <= 2000);
}

#[test]
fn reader_frees_the_memory_of_large_records() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, Options::default());
    let mut batch = Batch::new();
    batch.push(1, &vec![7; MAX_PAYLOAD_BYTES]).unwrap();
    assert_eq!(batch.size_bytes(), MAX_PAYLOAD_BYTES + HEADER_BYTES);
    journal.append_batch(&mut batch).unwrap();
    for _ in 0..10_000 {
        journal.append_with(&mut small_batch(), Durability::Fast).unwrap();
    }
    journal.sync().unwrap();
    let mut reader = journal.reader(0);
    let mut records = 0;
    while let Some(item) = reader.next_item().unwrap() {
        assert!(matches!(item, Item::Record(_)));
        records += 1;
    }
    assert_eq!(records, 10_001);
    assert!(reader.buffer_bytes() < 1 << 20, "{}", reader.buffer_bytes());
}

fn small_batch() -> Batch {
    let mut batch = Batch::new();
    batch.push(1, b"a line of a log").unwrap();
    batch
}

#[test]
fn fast_records_are_readable_only_after_sync() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, Options { durability: Durability::Fast, ..small() });
    let mut reader = journal.reader(0);
    journal.append(b"one").unwrap();
    assert_eq!(read_all(&mut reader), Vec::<String>::new());
    journal.sync().unwrap();
    assert_eq!(read_all(&mut reader), ["1=one"]);
}

#[test]
fn fast_records_are_synced_in_the_background() {
    let fs = SimulatedFs::new();
    let options = Options { durability: Durability::Fast, sync_delay: Some(Duration::from_millis(1)), ..small() };
    let journal = open(&fs, options);
    let mut reader = journal.reader(0);
    for i in 0..20 {
        journal.append(format!("line {i}").as_bytes()).unwrap();
        assert!(reader.wait(Some(Duration::from_secs(60))).unwrap());
        assert_eq!(read_all(&mut reader).len(), 1, "line {i}");
    }
}

#[test]
fn closing_releases_waiting_readers() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, small());
    let mut reader = journal.reader(0);
    let waiter = std::thread::spawn(move || (read_all(&mut reader).len(), reader.wait(None).unwrap()));
    journal.close().unwrap();
    assert_eq!(waiter.join().unwrap(), (0, false));
}

#[test]
fn positions_of_other_journals_are_refused() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, small());
    journal.append(b"one").unwrap();
    let own = Position { uuid: journal.uuid(), next: 2 };
    journal.reader_at(own).unwrap();
    for wrong in [Position { uuid: Uuid([7; 16]), next: 1 }, Position { next: 3, ..own }] {
        let error = journal.reader_at(wrong).unwrap_err();
        assert!(matches!(error, JournalError::InvalidPosition { .. }), "{error}");
    }
}

#[test]
fn reading_metadata_does_not_wait_for_writers() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, small());
    let mut batch = small_batch();
    batch.set_metadata(b"source", b"17").unwrap();
    journal.append_batch(&mut batch).unwrap();
    // The writers' lock is held like this while a segment is sealed and the next one is created.
    let writing = crate::commit::locked(&journal.inner().tail);
    std::thread::scope(|scope| {
        let (sender, value) = std::sync::mpsc::channel();
        let journal = &journal;
        scope.spawn(move || sender.send((journal.metadata(b"source"), journal.all_metadata().len())));
        let value = value.recv_timeout(Duration::from_secs(60));
        drop(writing);
        assert_eq!(value, Ok((Some(b"17".to_vec()), 1)));
    });
}

#[test]
fn metadata_without_records_survive_many_starts() {
    let fs = SimulatedFs::new();
    for start in 0..3_u8 {
        let journal = open(&fs, small());
        assert_eq!(journal.all_metadata().len(), usize::from(start) * 20);
        // More than one segment holds.
        for number in 0..20 {
            let mut batch = Batch::new();
            batch.set_metadata(&[start, number], &[b'x'; 60]).unwrap();
            assert!(journal.append_batch(&mut batch).unwrap().is_empty());
        }
        journal.close().unwrap();
    }
    let journal = open(&fs, small());
    let number = journal.append(b"one").unwrap();
    assert_eq!(journal.append(b"two").unwrap(), number + 1);
    assert_eq!(read_all(&mut journal.reader(0)), [format!("{number}=one"), format!("{}=two", number + 1)]);
}

#[test]
fn concurrent_appends_keep_each_writers_order() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, Options { segment_bytes: 20_000, ..small() });
    journal.subscribe("a").unwrap();
    std::thread::scope(|scope| {
        for thread in 0..16 {
            let journal = &journal;
            scope.spawn(move || {
                for i in 0..100 {
                    journal.append(format!("{thread} {i}").as_bytes()).unwrap();
                }
            });
        }
    });
    let mut newest = [None; 16];
    let lines = read_all(&mut journal.subscriber_reader("a").unwrap());
    assert_eq!(lines.len(), 1600);
    for line in lines {
        let (thread, i) = line.split_once('=').unwrap().1.split_once(' ').unwrap();
        let (thread, i): (usize, u32) = (thread.parse().unwrap(), i.parse().unwrap());
        assert!(newest[thread] < Some(i), "{line}");
        newest[thread] = Some(i);
    }
}

#[test]
fn zeros_of_small_syncs_are_no_damage() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, Options { sync_delay: None, ..Options::default() });
    for _ in 0..20 {
        journal.append(b"a line of a log").unwrap();
    }
    let length = || fs.open(&crate::layout::segment_path(dir(), 1), false).unwrap().length().unwrap();
    assert!(length() > 64 << 10, "{}", length());
    let (options, events) = collecting_events(Options::default());
    let reopened = open(&fs.after_kill(), options);
    assert_eq!(read_all(&mut reopened.reader(0)).len(), 20);
    assert_eq!(*events.lock().unwrap(), []);
    journal.close().unwrap();
    assert!(length() < 2000, "{}", length());
}

#[test]
fn few_small_syncs_extend_the_file() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, Options { sync_delay: None, ..Options::default() });
    let file = fs.open(&crate::layout::segment_path(dir(), 1), false).unwrap();
    let append = |_| journal.append(&[b'x'; 20_000]).map(|_| file.length().unwrap()).unwrap();
    let mut lengths: Vec<u64> = (0..40).map(append).collect();
    lengths.dedup();
    // The first four, and then only after 256 KiB each.
    assert!(lengths.len() <= 6, "{lengths:?}");
}

/// Otherwise the disk would stay full although every record was read.
#[test]
fn consumed_records_free_a_full_disk() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, Options { sync_delay: None, ..Options::default() });
    journal.subscribe("reader").unwrap();
    journal.append(&[b'x'; 1000]).unwrap();
    // A new segment has space, but neither another record nor a second file for the position.
    fs.set_capacity(Some(fs.used_bytes()));
    assert!(matches!(journal.append(&[b'x'; 300]), Err(JournalError::DiskFull { .. })));
    journal.checkpoint("reader", journal.synced()).unwrap();
    fs.set_capacity(Some(fs.used_bytes() + 100));
    journal.append(&[b'x'; 300]).unwrap();
    assert_eq!(journal.subscribers().unwrap()[0].next, journal.first().unwrap());
}

/// The disk fills while several writers leave their records to one of them.
#[test]
fn full_disk_refuses_groups_of_writers() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, small());
    journal.subscribe("all").unwrap();
    fs.set_capacity(Some(fs.used_bytes() + 4000));
    let refused = AtomicUsize::new(0);
    let append = |payload: &str| loop {
        match journal.append(payload.as_bytes()) {
            Ok(number) => return format!("{number}={payload}"),
            Err(JournalError::DiskFull { .. } | JournalError::BacklogFull { .. } | JournalError::SyncFailed { .. }) => {
            }
            Err(error) => panic!("{error}"),
        }
        if refused.fetch_add(1, Ordering::Relaxed) == 100 {
            fs.set_capacity(None);
        }
    };
    let acknowledged: Vec<String> = std::thread::scope(|scope| {
        let write = |thread: u32| (0..40).map(|i| append(&format!("{thread}/{i}"))).collect::<Vec<_>>();
        let threads: Vec<_> = (0..8).map(|thread| scope.spawn(move || write(thread))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(refused.into_inner() > 100);
    let all = read_all(&mut journal.subscriber_reader("all").unwrap());
    let missing: Vec<_> = acknowledged.iter().filter(|record| !all.contains(record)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn refused_group_is_gone_after_a_kill() {
    let fs = SimulatedFs::new();
    let journal = open(&fs, small());
    journal.append(b"kept").unwrap();
    // Enough for the first record of the group.
    fs.set_capacity(Some(fs.used_bytes() + 40));
    let mut group = Batch::new();
    group.push(1, b"one").unwrap();
    group.push(1, b"two").unwrap();
    let (numbers, epoch) = journal.inner().write(&mut group, true).unwrap();
    let refused = journal.inner().wait_synced(numbers.end, &epoch).unwrap_err();
    assert!(matches!(refused, JournalError::SyncFailed { .. }), "{refused}");
    let reopened = open(&fs.after_kill(), small());
    assert_eq!(read_all(&mut reopened.reader(0)), ["1=kept"]);
}
