//! Stops the process after every call and at every byte of every write, and checks what is left: after a
//! kill, and after power losses.
//!
//! Expected afterwards: all acknowledged records are there, in order and under their numbers, from each
//! subscriber's position on. No other records are there except submitted ones. No loss is reported, records
//! that a reader has seen stay, no number is assigned twice, and the journal accepts new records.

use std::collections::BTreeMap;

use super::*;
use crate::fs::Fs;
use crate::fs::simulation::SeededRng;
use crate::{Batch, Durability, JournalError};

const SEED: u64 = 0x5EED_0005;

/// What the process under test did and observed before it stopped.
#[derive(Debug, Default)]
struct History {
    /// Payload → its number, for appends that returned, and whether they returned as safe.
    acknowledged: BTreeMap<String, (u64, bool)>,
    /// Payloads in the order in which they were appended, including those of failed appends.
    submitted: Vec<String>,
    /// Numbers that appends returned.
    assigned: BTreeMap<u64, String>,
    /// Records that the reader returned.
    read: BTreeMap<u64, String>,
    /// Per subscriber: the last position that was acknowledged, and one that may have been set.
    positions: BTreeMap<String, (u64, u64)>,
    /// Batches with metadata, in order: their payloads, and whether they were acknowledged as safe. The
    /// metadata value is the index in this list, from 1.
    batches: Vec<(Vec<String>, bool)>,
    /// The value of a metadata entry that is set without records: the acknowledged one, and the newest.
    alone: (u64, u64),
    /// Subscribers that may exist or not, because their addition or removal was interrupted.
    undecided: Vec<String>,
}

/// Runs a script, which is the same for a seed, until it is stopped.
fn run(fs: &SimulatedFs, seed: u64, history: &mut History) -> Result<(), JournalError> {
    let mut random = SeededRng(seed);
    for life in 0..2 {
        let journal = Journal::open_on(Arc::new(fs.clone()), dir(), small())?;
        let mut reader = journal.reader(0);
        for step in 0..9 {
            match random.below(8) {
                0..=3 => append(&journal, &mut random, &format!("{life}.{step}"), history)?,
                4 => {
                    let name = format!("s{}", random.below(2));
                    if history.positions.contains_key(&name) {
                        checkpoint(&journal, &name, &mut random, history)?;
                    } else {
                        subscribe(&journal, &name, history)?;
                    }
                }
                5 => {
                    if let Some(name) = history.positions.keys().next().cloned() {
                        checkpoint(&journal, &name, &mut random, history)?;
                    }
                }
                6 => journal.sync()?,
                _ if random.below(3) == 0 => {
                    if let Some(name) = history.positions.keys().next_back().cloned() {
                        history.positions.remove(&name);
                        history.undecided.push(name.clone());
                        journal.unsubscribe(&name)?;
                        history.undecided.pop();
                    }
                }
                _ => {
                    history.alone.1 += 1;
                    let mut batch = Batch::new();
                    batch.set_metadata(b"alone", history.alone.1.to_string().as_bytes())?;
                    journal.append_with(&mut batch, Durability::Fast)?;
                    history.alone.0 = history.alone.1;
                }
            }
            while let Some(item) = reader.next_item()? {
                match item {
                    Item::Record(record) => {
                        let payload = String::from_utf8_lossy(record.payload).into_owned();
                        history.read.insert(record.sequence, payload);
                    }
                    Item::Gap(gap) => assert_eq!(gap.cause, crate::GapCause::Removed, "{gap}"),
                }
            }
        }
        journal.close()?;
    }
    Ok(())
}

fn append(journal: &Journal, random: &mut SeededRng, label: &str, history: &mut History) -> Result<(), JournalError> {
    let mut batch = Batch::new();
    let mut payloads = Vec::new();
    for i in 0..=random.below(3) {
        let payload = format!("{label}.{i}{}", "x".repeat(random.below(90) as usize));
        batch.push(1, payload.as_bytes())?;
        payloads.push(payload);
    }
    history.submitted.extend(payloads.iter().cloned());
    let with_metadata = random.below(2) == 0;
    if with_metadata {
        history.batches.push((payloads.clone(), false));
        batch.set_metadata(b"source", history.batches.len().to_string().as_bytes())?;
    }
    let durability = if random.below(3) == 0 { Durability::Fast } else { Durability::Safe };
    let numbers = journal.append_with(&mut batch, durability)?;
    for (number, payload) in numbers.zip(payloads) {
        history.acknowledged.insert(payload.clone(), (number, durability == Durability::Safe));
        assert_eq!(history.assigned.insert(number, payload), None, "number {number} was given twice");
    }
    if durability == Durability::Safe {
        // The sync covered everything written before.
        history.acknowledged.values_mut().for_each(|(_, safe)| *safe = true);
        history.batches.iter_mut().for_each(|(_, safe)| *safe = true);
    }
    Ok(())
}

fn subscribe(journal: &Journal, name: &str, history: &mut History) -> Result<(), JournalError> {
    history.undecided.push(name.into());
    let next = journal.subscribe(name)?;
    history.undecided.pop();
    history.positions.insert(name.into(), (next, next));
    Ok(())
}

fn checkpoint(
    journal: &Journal,
    name: &str,
    random: &mut SeededRng,
    history: &mut History,
) -> Result<(), JournalError> {
    let (now, _) = history.positions[name];
    let next = now + random.below(journal.synced() - now + 1);
    history.positions.insert(name.into(), (now, next));
    journal.checkpoint(name, next)?;
    history.positions.insert(name.into(), (next, next));
    Ok(())
}

/// Opens the journal that is left and compares it with the history.
fn check(fs: &SimulatedFs, history: &History, power_loss: bool, case: &str) {
    let (options, events) = collecting_events(small());
    let journal = Journal::open_on(Arc::new(fs.clone()), dir(), options).unwrap_or_else(|e| panic!("{case}: {e:?}"));
    let events = events.lock().unwrap().clone();
    let bad = |event: &&Event| matches!(event, Event::Corrupted { .. } | Event::DamagedSubscriber { .. });
    assert_eq!(events.iter().find(bad), None, "{case}");
    if !history.assigned.is_empty() {
        assert!(!events.iter().any(|event| matches!(event, Event::SegmentsMissing { .. })), "{case}");
    }

    let subscribers = journal.subscribers().unwrap();
    for subscriber in &subscribers {
        match history.positions.get(&subscriber.name) {
            Some(range) => assert!([range.0, range.1].contains(&subscriber.next), "{case}: {subscriber:?} {range:?}"),
            None => assert!(history.undecided.contains(&subscriber.name), "{case}: {subscriber:?} was removed"),
        }
    }
    for name in history.positions.keys() {
        assert!(subscribers.iter().any(|subscriber| subscriber.name == *name), "{case}: {name} is gone");
        check_records(&mut journal.subscriber_reader(name).unwrap(), history, power_loss, case);
    }
    check_records(&mut journal.reader(0), history, power_loss, case);
    check_metadata(&journal, history, case);

    // It accepts a new record, under a number that was not used.
    let newest = journal.append(b"after").unwrap();
    let highest = history.assigned.keys().chain(history.read.keys()).next_back().copied().unwrap_or(0);
    assert!(newest > highest, "{case}: {newest} after {highest}");
    let all = read_all(&mut journal.reader(0));
    assert_eq!(all.last(), Some(&format!("{newest}=after")), "{case}");
    journal.close().unwrap();
    let journal = open(fs, small());
    assert_eq!(journal.append(b"next").unwrap(), newest + 1, "{case}: a clean end leaves no jump");
}

/// Each batch with metadata is there completely or not at all, and the table has the value of the newest one.
fn check_metadata(journal: &Journal, history: &History, case: &str) {
    let all = read_all(&mut journal.reader(0));
    let present: Vec<&str> = all.iter().filter_map(|text| Some(text.split_once('=')?.1)).collect();
    let value =
        journal.metadata(b"source").map_or(0, |value| String::from_utf8(value).unwrap().parse::<usize>().unwrap());
    let alone = journal.metadata(b"alone").map_or(0, |value| String::from_utf8(value).unwrap().parse().unwrap());
    assert!((history.alone.0..=history.alone.1).contains(&alone), "{case}: {alone} of {:?}", history.alone);
    let mut newest = None;
    for (number, (payloads, _)) in (1..).zip(&history.batches) {
        let there = payloads.iter().filter(|payload| present.contains(&payload.as_str())).count();
        assert!(there == 0 || there == payloads.len(), "{case}: {there} of batch {number}, {payloads:?}, in {all:?}");
        if there > 0 {
            newest = Some(number);
        }
    }
    match newest {
        Some(newest) => assert_eq!(value, newest, "{case}: {all:?}"),
        // Its segment was removed by retention, or it was never written.
        None => {
            let safe = history.batches.iter().rposition(|(_, safe)| *safe).map_or(0, |index| index + 1);
            assert!(value >= safe && value <= history.batches.len(), "{case}: {value} after {safe}");
        }
    }
}

fn check_records(reader: &mut Reader, history: &History, power_loss: bool, case: &str) {
    let from = reader.position().next;
    let mut found: BTreeMap<u64, String> = BTreeMap::new();
    while let Some(item) = reader.next_item().unwrap() {
        match item {
            Item::Gap(gap) => panic!("{case}: {gap}"),
            Item::Record(record) => {
                let payload = String::from_utf8(record.payload.to_vec()).unwrap();
                assert!(found.last_key_value().is_none_or(|(last, _)| *last < record.sequence), "{case}: order");
                found.insert(record.sequence, payload);
            }
        }
    }
    for (number, payload) in &found {
        assert!(history.submitted.contains(payload), "{case}: {payload} was invented");
        if let Some((assigned, _)) = history.acknowledged.get(payload) {
            assert_eq!(assigned, number, "{case}: {payload} has another number");
        }
    }
    // Segments that every subscriber had read may be gone.
    let oldest = if from > 0 { from } else { found.keys().next().copied().unwrap_or(u64::MAX) };
    let number_of: BTreeMap<&String, u64> = found.iter().map(|(number, payload)| (payload, *number)).collect();
    for (payload, (number, safe)) in &history.acknowledged {
        let must_exist = *safe || !power_loss;
        assert!(
            !must_exist || *number < oldest || number_of.contains_key(payload),
            "{case}: {number} {payload} is lost"
        );
    }
    for (number, payload) in history.read.range(oldest..) {
        assert_eq!(found.get(number), Some(payload), "{case}: a reader saw {number}, which is gone");
    }
    // The surviving records are contiguous in the order of submission.
    let present = history.submitted.iter().map(|payload| number_of.contains_key(payload));
    let edges = present.fold((0, false), |(edges, before), here| (edges + u32::from(here && !before), here)).0;
    assert!(edges <= 1, "{case}: a hole in {found:?} of {:?}", history.submitted);
}

/// Runs the script to its end and returns its calls.
fn complete_run(seed: u64) -> Vec<crate::fs::simulation::Call> {
    let fs = SimulatedFs::new();
    run(&fs, seed, &mut History::default()).unwrap();
    fs.calls()
}

fn stopped_run(seed: u64, call: usize, bytes: usize) -> (SimulatedFs, History) {
    let fs = SimulatedFs::new();
    fs.stop_in(call, bytes);
    let mut history = History::default();
    let error = run(&fs, seed, &mut history).map(|()| "the run was not stopped");
    assert!(error.is_err() || call + 1 >= fs.calls().len(), "{error:?}");
    (fs, history)
}

#[test]
#[ignore = "release tier"]
fn records_survive_a_kill_at_every_byte() {
    for seed in SEED..SEED + 6 {
        for (number, call) in complete_run(seed).into_iter().enumerate() {
            for bytes in 0..=call.bytes {
                let (fs, history) = stopped_run(seed, number, bytes);
                let case = format!("seed {seed:#x}, killed in call {number} ({}) after {bytes} bytes", call.name);
                check(&fs.after_kill(), &history, false, &case);
            }
        }
    }
}

#[test]
fn records_survive_power_losses_at_every_call() {
    lose_power_at_every_call(SEED..SEED + 1);
}

#[test]
#[ignore = "release tier"]
fn records_of_further_seeds_survive_power_losses() {
    lose_power_at_every_call(SEED + 1..SEED + 12);
}

fn lose_power_at_every_call(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        for (number, call) in complete_run(seed).into_iter().enumerate() {
            let mut random = SeededRng(seed ^ number as u64);
            for loss in 0..12 {
                let bytes = random.below(call.bytes as u64 + 1) as usize;
                let (fs, history) = stopped_run(seed, number, bytes);
                let case =
                    format!("seed {seed:#x}, power loss {loss} in call {number} ({}) after {bytes} bytes", call.name);
                check(&fs.after_power_loss(&mut random), &history, true, &case);
            }
        }
    }
}

/// Crashes during the recovery from a crash.
#[test]
fn records_survive_crashes_during_recovery() {
    for seed in SEED..SEED + 4 {
        let calls = complete_run(seed);
        let mut random = SeededRng(seed);
        for _ in 0..60 {
            let number = random.below(calls.len() as u64) as usize;
            let (fs, history) = stopped_run(seed, number, random.below(calls[number].bytes as u64 + 1) as usize);
            let power_loss = random.below(2) == 0;
            let mut left = if power_loss { fs.after_power_loss(&mut random) } else { fs.after_kill() };
            for again in 0..3 {
                left.stop_in(random.below(6) as usize, random.below(64) as usize);
                drop(Journal::open_on(Arc::new(left.clone()), dir(), small()));
                left = if power_loss { left.after_power_loss(&mut random) } else { left.after_kill() };
                let case = format!("seed {seed:#x}, call {number}, power loss {power_loss}, repair {again}");
                check(&left.after_kill(), &history, power_loss, &case);
            }
        }
    }
}

/// Concurrent appends. The order of calls varies, so a run is not exactly repeatable, but the same guarantees
/// hold.
#[test]
fn concurrent_appends_survive_a_power_loss() {
    for seed in SEED..SEED + 30 {
        let fs = SimulatedFs::new();
        let journal = open(&fs, small());
        journal.subscribe("all").unwrap();
        let mut random = SeededRng(seed);
        fs.stop_in(fs.calls().len() + random.below(200) as usize, random.below(300) as usize);
        let acknowledged: Vec<(u64, String)> = std::thread::scope(|scope| {
            let write = |thread: u64| {
                let mut acknowledged = Vec::new();
                for i in 0..40 {
                    let payload = format!("{thread}/{i}");
                    match journal.append(payload.as_bytes()) {
                        Ok(number) => acknowledged.push((number, payload)),
                        Err(_) => break,
                    }
                }
                acknowledged
            };
            let threads: Vec<_> = (0..4).map(|thread| scope.spawn(move || write(thread))).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        let left = fs.after_power_loss(&mut random);
        assert!(!left.list(dir()).unwrap().is_empty());
        let reopened = open(&left, small());
        let all = read_all(&mut reopened.reader(0));
        for (number, payload) in acknowledged {
            assert!(all.contains(&format!("{number}={payload}")), "seed {seed:#x}: {number} {payload} is lost");
        }
    }
}
