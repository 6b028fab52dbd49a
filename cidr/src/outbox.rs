//! The finished windows of this node, on disk until every CIDR server has them.
//!
//! The outbox is a journal with one subscriber per server. A window is durable once the journal has synced
//! it, and a server that was down or unreachable receives everything since its last acknowledgement. Only
//! beyond [`MAX_BACKLOG_BYTES`] are the oldest windows dropped, which is logged.
//!
//! The positions up to which logs are counted are metadata of the journal, written atomically with the
//! counts: after a crash, a line is neither lost nor counted twice.

use std::path::Path;
use std::sync::{Arc, Mutex};

use ec_wire::sync::locked;
use logd_journal::{Batch, Durability, Event, Item, Journal, JournalError, Options, Reader, Reserve};
use tokio::sync::watch;

use crate::delivery::{Delivery, MAX_DELIVERY_BYTES, SeriesWindow};
use crate::positions::LogPositions;

/// About a month of windows of a busy node. Bounded, because the disk is shared with other programs.
const MAX_BACKLOG_BYTES: u64 = 10 << 30;
/// The size at which a delivery is full: few round trips for the backlog of a week, and little memory on the
/// server.
const DELIVERY_BYTES: usize = 4 << 20;
/// Records of a delivery. Each may become a file on the server, all of them in one commit.
const DELIVERY_RECORDS: usize = 512;
/// The journal accepts batches below 64 MiB.
const BATCH_BYTES: usize = 32 << 20;

const _: () = assert!(DELIVERY_BYTES * 2 < MAX_DELIVERY_BYTES);

pub struct Outbox {
    journal: Arc<Journal>,
    /// The end of the journal, for the senders.
    end: watch::Sender<u64>,
    reserve: Mutex<Reserve>,
}

impl Outbox {
    /// Opens the outbox in `dir`, or creates it.
    pub fn open(dir: &Path, node: &str) -> Result<Self, JournalError> {
        let options = Options {
            program: "cidr".into(),
            node: node.into(),
            durability: Durability::Safe,
            max_backlog_bytes: Some(MAX_BACKLOG_BYTES),
            on_event: Some(Arc::new(log_event)),
            ..Options::default()
        };
        let journal = Arc::new(Journal::open(dir, options)?);
        Ok(Self { end: watch::Sender::new(journal.synced()), journal, reserve: Mutex::default() })
    }

    /// Encodes windows and the positions in logs that belong to them. Usually this is one batch, which is
    /// written atomically; more than [`BATCH_BYTES`] take several, and the last one has the positions.
    pub fn encode(windows: &[SeriesWindow], positions: &LogPositions) -> Result<Vec<Batch>, JournalError> {
        let mut batches = Vec::new();
        let mut batch = Batch::new();
        for window in windows {
            let time_us = window.end.unsigned_abs().saturating_mul(1_000_000);
            for record in window.encode() {
                if !batch.is_empty() && batch.size_bytes() + record.len() > BATCH_BYTES {
                    batches.push(std::mem::take(&mut batch));
                }
                batch.push(time_us, &record)?;
            }
        }
        for (log, position) in positions {
            let value = [&position.journal[..], &position.next.to_le_bytes()].concat();
            batch.set_metadata(&position_key(log), &value)?;
        }
        // Positions without counts are not worth a sync: reading these lines again changes nothing.
        if !batch.is_empty() {
            batches.push(batch);
        }
        Ok(batches)
    }

    /// Fails while a batch would take the reserve of the disk.
    pub fn admit(&self, batch: &Batch) -> Result<(), JournalError> {
        locked(&self.reserve).admit(&self.journal, batch.size_bytes() as u64)
    }

    /// Appends a batch. It is durable when this returns, and can be appended again after an error. Blocks on
    /// the disk.
    pub fn append(&self, batch: &mut Batch) -> Result<(), JournalError> {
        self.journal.append_batch(batch)?;
        self.end.send_replace(self.journal.synced());
        Ok(())
    }

    /// The next record of a log whose counts are not in the outbox, if the log's journal has this UUID.
    pub fn log_position(&self, log: &str, journal: [u8; 16]) -> Option<u64> {
        let value = self.journal.metadata(&position_key(log))?;
        let (known, next) = value.split_first_chunk::<16>()?;
        let next = u64::from_le_bytes(next.try_into().ok()?);
        (*known == journal).then_some(next)
    }

    /// Sets the servers that windows are kept for. A new server receives all windows that are still there.
    pub fn set_servers(&self, servers: &[String]) -> Result<(), JournalError> {
        for known in self.journal.subscribers()? {
            if !servers.contains(&known.name) {
                tracing::info!(server = known.name, "no longer a CIDR server: windows are not kept for it");
                self.journal.unsubscribe(&known.name)?;
            }
        }
        servers.iter().try_for_each(|server| self.journal.ensure_subscriber(server))
    }

    /// The deliveries for a server, from its last acknowledgement on.
    pub fn deliveries(&self, server: &str) -> Result<Deliveries, JournalError> {
        let reader = self.journal.subscriber_reader(server)?;
        Ok(Deliveries { journal: Arc::clone(&self.journal), server: server.into(), reader, next_record: None })
    }

    /// Changes with every append.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.end.subscribe()
    }

    /// The number of records that each server has not acknowledged.
    pub fn waiting(&self) -> Result<Vec<(String, u64)>, JournalError> {
        let end = self.journal.synced();
        let servers = self.journal.subscribers()?;
        Ok(servers.into_iter().map(|server| (server.name, end.saturating_sub(server.next))).collect())
    }
}

/// The metadata key of the position up to which a log is counted. The value is the UUID of its journal (16
/// bytes) and the next record (u64).
fn position_key(log: &str) -> Vec<u8> {
    [b"log ", log.as_bytes()].concat()
}

fn log_event(event: &Event) {
    match event {
        Event::Dropped(dropped) => {
            tracing::error!(?dropped, "windows were lost: a server was unreachable for too long")
        }
        Event::TornTail { .. } | Event::UnfinishedSegment { .. } => tracing::info!(?event, "the journal of windows"),
        _ => tracing::warn!(?event, "the journal of windows"),
    }
}

/// True if the sender filled this delivery, so that more are likely to follow.
pub fn is_full(delivery: &Delivery) -> bool {
    let sizes = || delivery.records.iter().map(|(_, record)| record.len());
    // A record like the others would not have fitted.
    let next = sizes().max().unwrap_or_default();
    delivery.records.len() >= DELIVERY_RECORDS || sizes().sum::<usize>() + next > DELIVERY_BYTES
}

/// Reads the outbox for one server.
pub struct Deliveries {
    journal: Arc<Journal>,
    server: String,
    reader: Reader,
    /// A record that was read, but did not fit into the last delivery.
    next_record: Option<(u64, Vec<u8>)>,
}

impl Deliveries {
    /// The next delivery, or `None` if the server has everything. The caller acknowledges each before the
    /// next one.
    pub fn next(&mut self) -> Result<Option<Delivery>, JournalError> {
        let mut records: Vec<(u64, Vec<u8>)> = self.next_record.take().into_iter().collect();
        let mut bytes: usize = records.iter().map(|(_, record)| record.len()).sum();
        let mut next = records.last().map(|(number, _)| number + 1);
        while bytes < DELIVERY_BYTES && records.len() < DELIVERY_RECORDS {
            match self.reader.next_item()? {
                None => break,
                Some(Item::Gap(gap)) => {
                    tracing::error!(server = self.server, %gap, "windows are missing in the journal");
                    // Covered by the delivery, or the server would never acknowledge what follows.
                    next = Some(gap.to);
                }
                Some(Item::Record(record)) => {
                    let item = (record.sequence, record.payload.to_vec());
                    if !records.is_empty() && bytes + item.1.len() > DELIVERY_BYTES {
                        self.next_record = Some(item);
                        break;
                    }
                    next = Some(item.0 + 1);
                    bytes += item.1.len();
                    records.push(item);
                }
            }
        }
        Ok(next.map(|next| Delivery { journal: self.journal.uuid().0, next, records }))
    }

    /// A delivery without records, whose `next` is what the server has acknowledged.
    pub fn acknowledged(&self) -> Result<Delivery, JournalError> {
        let server = self.journal.subscribers()?.into_iter().find(|server| server.name == self.server);
        Ok(Delivery {
            journal: self.journal.uuid().0,
            next: server.map_or(0, |server| server.next),
            records: Vec::new(),
        })
    }

    /// Notes that the server has all records below this number, so that they can be removed here.
    pub fn acknowledge(&self, next: u64) -> Result<(), JournalError> {
        self.journal.checkpoint(&self.server, next).map(drop)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::positions::LogPosition;
    use cidr_engine::{Address, Counts};

    fn append(outbox: &Outbox, windows: &[SeriesWindow]) {
        let batches = Outbox::encode(windows, &LogPositions::new()).unwrap();
        batches.into_iter().for_each(|mut batch| outbox.append(&mut batch).unwrap());
    }

    #[test]
    fn log_positions_are_stored_with_their_counts() {
        let dir = tempfile::tempdir().unwrap();
        let position = |next| LogPositions::from([("auth".into(), LogPosition { journal: [7; 16], next })]);
        let outbox = Outbox::open(dir.path(), "n1").unwrap();
        assert_eq!(outbox.log_position("auth", [7; 16]), None);
        outbox.append(&mut Outbox::encode(&[window(60, 1)], &position(5)).unwrap().remove(0)).unwrap();
        assert!(Outbox::encode(&[], &position(9)).unwrap().is_empty());
        drop(outbox);
        let outbox = Outbox::open(dir.path(), "n1").unwrap();
        assert_eq!((outbox.log_position("auth", [7; 16]), outbox.log_position("auth", [8; 16])), (Some(5), None));
    }

    fn window(end: i64, rows: u32) -> SeriesWindow {
        let counts: Counts = (0..rows).map(|bits| (Address::V4(bits), 1)).collect();
        SeriesWindow { series: "spam".into(), start: end - 60, end, counts }
    }

    #[test]
    fn only_the_last_delivery_is_not_full() {
        let dir = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(dir.path(), "n1").unwrap();
        outbox.set_servers(&["n1".into()]).unwrap();
        let small: Vec<SeriesWindow> = (1..=600).map(|end| window(end * 60, 3)).collect();
        let large: Vec<SeriesWindow> = (1..=9).map(|end| window(end * 60, 250_000)).collect();
        for (windows, expected) in [(small, [true, false]), (large, [true, false])] {
            append(&outbox, &windows);
            let mut deliveries = outbox.deliveries("n1").unwrap();
            let full = expected.map(|_| {
                let delivery = deliveries.next().unwrap().unwrap();
                deliveries.acknowledge(delivery.next).unwrap();
                is_full(&delivery)
            });
            assert_eq!(full, expected);
            assert!(deliveries.next().unwrap().is_none());
        }
    }

    #[test]
    fn servers_receive_everything_in_bounded_deliveries() {
        let dir = tempfile::tempdir().unwrap();
        let outbox = Outbox::open(dir.path(), "n1").unwrap();
        outbox.set_servers(&["n1".into(), "n2".into()]).unwrap();
        for end in 1..=2_000 {
            append(&outbox, &[window(end * 60, 3)]);
        }
        append(&outbox, &[window(120_060, 1_500_000), window(120_060, 1_500_000)]);
        assert_eq!(outbox.waiting().unwrap(), [("n1".into(), 2_002), ("n2".into(), 2_002)]);
        let mut deliveries = outbox.deliveries("n2").unwrap();
        let (mut next, mut records, mut number) = (1, 0, 0);
        while let Some(delivery) = deliveries.next().unwrap() {
            assert!(delivery.encode().len() < MAX_DELIVERY_BYTES);
            assert_eq!(delivery.records.first().unwrap().0, next);
            next = delivery.next;
            records += delivery.records.len();
            number += 1;
            deliveries.acknowledge(next).unwrap();
        }
        assert_eq!((records, number), (2_002, 5));
        drop((deliveries, outbox));
        // After a restart, one server has everything and the other one nothing.
        let outbox = Outbox::open(dir.path(), "n1").unwrap();
        assert!(outbox.deliveries("n2").unwrap().next().unwrap().is_none());
        assert_eq!(outbox.deliveries("n1").unwrap().next().unwrap().unwrap().records.len(), DELIVERY_RECORDS);
        outbox.set_servers(&["n2".into()]).unwrap();
        assert_eq!(outbox.waiting().unwrap(), [("n2".into(), 0)]);
    }
}
