//! Which local user has sent a record, where the kernel or journald has told the writer.
//!
//! The user is not a part of the payload, so no sender can choose it, and lines stay as they were written. It is stored
//! in the metadata record of the batch, which is on disk exactly if the batch's records are.
//!
//! ```text
//! the first two entries of a metadata record, little-endian:
//! key "senders", value: runs of u32 index of the first record in the batch, u32 user id (all ones: unknown)
//! key "senders", empty value
//! ```
//!
//! The second entry removes the first from the table. So the table does not change, also in a release that knows no
//! senders.
//!
//! Non-goal: sending the user to other machines, where its id means nothing.

pub(crate) const KEY: &[u8] = b"senders";
/// No user has this id.
const UNKNOWN: u32 = u32::MAX;

/// Records of one sender, up to the next run.
#[derive(Debug, Clone, Copy)]
struct Run {
    first_index: u32,
    sender: Option<u32>,
}

/// The senders of one batch. Those of the records before the first run are unknown.
#[derive(Debug, Default, Clone)]
pub(crate) struct Senders(Vec<Run>);

impl Senders {
    /// Sets the sender of the records from an index on. Indexes must not descend.
    pub(crate) fn set_from(&mut self, first_index: u32, sender: Option<u32>) {
        if self.0.last().and_then(|run| run.sender) != sender {
            self.0.push(Run { first_index, sender });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the value of the first entry.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::new();
        for run in &self.0 {
            value.extend_from_slice(&run.first_index.to_le_bytes());
            value.extend_from_slice(&run.sender.unwrap_or(UNKNOWN).to_le_bytes());
        }
        value
    }

    fn of(&self, index: u32) -> Option<u32> {
        let begun = self.0.partition_point(|run| run.first_index <= index);
        self.0[..begun].last()?.sender
    }
}

/// The senders of the batch that a reader is in.
#[derive(Debug, Default)]
pub(crate) struct StoredSenders {
    first_sequence: u64,
    records: u32,
    senders: Senders,
}

impl StoredSenders {
    /// Replaces them with those of a batch. `value` is that of the first entry.
    pub(crate) fn read(&mut self, first_sequence: u64, records: u32, value: &[u8]) {
        self.first_sequence = first_sequence;
        self.records = records;
        self.senders.clear();
        let (numbers, _) = value.as_chunks::<4>();
        for [first_index, sender] in numbers.as_chunks::<2>().0 {
            let sender = u32::from_le_bytes(*sender);
            self.senders.set_from(u32::from_le_bytes(*first_index), (sender != UNKNOWN).then_some(sender));
        }
    }

    pub(crate) fn of(&self, sequence: u64) -> Option<u32> {
        let index = u32::try_from(sequence.checked_sub(self.first_sequence)?).ok()?;
        // A later batch without senders may have no metadata record.
        if index >= self.records {
            return None;
        }
        self.senders.of(index)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use crate::{Batch, Item, Journal, Metadata, Options};

    #[test]
    fn records_keep_their_senders_after_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let batches = [vec![None, Some(0), Some(0), Some(33), None, Some(7)], vec![None], vec![Some(33)]];
        let journal = Journal::open(dir.path(), Options::default()).unwrap();
        journal.subscribe("a").unwrap();
        let mut batch = Batch::new();
        for senders in &batches {
            batch.clear();
            for sender in senders {
                batch.set_sender(*sender);
                batch.push(1, b"line").unwrap();
            }
            journal.append_batch(&mut batch).unwrap();
        }
        batch.set_metadata(b"position", b"9").unwrap();
        journal.append_batch(&mut batch).unwrap();
        journal.close().unwrap();

        let journal = Journal::open(dir.path(), Options::default()).unwrap();
        assert_eq!(journal.all_metadata(), Metadata::from([(b"position".to_vec(), b"9".to_vec())]));
        let expected = [batches.concat(), vec![Some(33)]].concat();
        for skipped in 0..expected.len() {
            let mut reader = journal.reader(1 + skipped as u64);
            let mut senders = Vec::new();
            while let Some(Item::Record(record)) = reader.next_item().unwrap() {
                senders.push(record.sender);
            }
            assert_eq!(senders, expected[skipped..]);
        }
    }
}
