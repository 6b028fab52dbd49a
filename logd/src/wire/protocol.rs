//! The protocol between managers and nodes.
//!
//! ```text
//! frame   u32 length of the rest · u32 request number · postcard of a Request or a Response     little-endian
//! block   consecutive records: u32 length · u64 time in microseconds · payload          zstd where that is smaller
//! ```
//! A response carries the number of its request. Responses may arrive in any order, because a pull waits for
//! records while other requests are served. The first request is `Hello`.

use bytes::Bytes;
use ec_wire::error::root_cause;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};

// Frames have their fields by position: a change of these types needs a new `VERSION`.
pub use ec_wire::daemons::logd::{LogStatus, PastLag, SubscriberStatus};

/// The protocol version.
pub const VERSION: u16 = 2;
/// The largest response to a pull before compression, unless a single record is larger.
pub const BLOCK_BYTES: u32 = 512 << 10;
/// The refusal of a pull when the node's daemon stops, and the stream has had all records. It is no response of its
/// own, so that former releases can decode it. The text must not change.
pub const JOURNAL_ENDS: &str = "logd stops, and has sent all lines";
/// The largest frame, which holds a block with one record of the largest size.
const MAX_FRAME_BYTES: usize = 48 << 20;

/// A manager's position in a node's journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalPosition {
    /// The journal's UUID.
    pub uuid: [u8; 16],
    /// The first record that was not read yet.
    pub next: u64,
    /// The creation time of the segment that holds the record before `next`; 0 if unknown. It distinguishes a
    /// journal from an older backup of itself that was written again.
    pub segment_created_us: u64,
}

/// A request from a manager or a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Identifies the client.
    Hello { version: u16, node: String },
    /// Returns the node's logs once their list differs from `known`, or after `wait_ms`.
    List {
        /// The revision of the list that the client has; 0 if none.
        known: u64,
        wait_ms: u32,
    },
    /// Opens a stream. The connection becomes the reader of the subscriber.
    Open {
        /// A number chosen by the client.
        stream: u32,
        log: String,
        subscriber: String,
        /// The manager's committed position, if it has one.
        from: Option<JournalPosition>,
    },
    /// Returns the next records.
    Pull {
        stream: u32,
        /// At most [`BLOCK_BYTES`].
        max_bytes: u32,
        wait_ms: u32,
    },
    /// Reports that the manager needs no record below `next` any more.
    Checkpoint { stream: u32, next: u64 },
    /// Closes a stream.
    Close { stream: u32 },
    /// Returns the content of every journal and the lag of its subscribers.
    Status,
    /// Adds a subscriber to the named logs, or to all. Idempotent.
    Subscribe {
        subscriber: String,
        logs: Vec<String>,
        /// Starts at the end instead of the oldest record.
        at_end: bool,
    },
    /// Removes a subscriber from the named logs, or from all.
    Unsubscribe { subscriber: String, logs: Vec<String> },
    /// Checks the lock and the content of a file that `check-mount` created on a shared mount.
    ProbeFile { path: String },
    /// Returns what is wrong with the node's logs.
    Notes,
    /// Returns the lag of subscribers during the last hours.
    PastLag,
}

/// A node's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Welcome {
        version: u16,
        /// The node that responds, and its subcluster.
        node: String,
        subcluster: String,
    },
    Logs {
        /// The revision of this list.
        known: u64,
        /// Each log with its subscribers.
        logs: Vec<(String, Vec<String>)>,
    },
    Opened {
        /// Where the stream begins.
        position: JournalPosition,
        /// Why this differs from the manager's position.
        moved: Option<String>,
    },
    /// Has no records if none arrived in time.
    Records(Block),
    /// The request was executed.
    Done {
        /// The number of logs that changed.
        changed: u32,
    },
    Status(Vec<LogStatus>),
    FileProbed {
        /// Another process holds the file's lock.
        locked: bool,
        /// The first bytes of the file.
        content: Vec<u8>,
    },
    /// The request was refused.
    Refused {
        message: String,
    },
    Notes(Vec<String>),
    PastLag(Vec<PastLag>),
}

/// The records of a pull.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    /// The number of records.
    pub records: u32,
    /// The position of the next pull.
    pub next: u64,
    /// See [`JournalPosition::segment_created_us`].
    pub segment_created_us: u64,
    /// More records are available.
    pub more: bool,
    /// Records that are missing among them.
    pub gaps: Vec<Gap>,
    /// The size before compression.
    pub raw_bytes: u32,
    /// `data` is compressed with zstd.
    pub compressed: bool,
    pub data: Bytes,
}

/// A range of missing records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The size of the range.
    pub records: u64,
    pub message: String,
}

#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("the connection broke")]
    Io(#[from] std::io::Error),
    #[error("a frame cannot be understood: {0}")]
    Malformed(String),
}

/// The message for a peer with another protocol version.
pub fn version_mismatch(theirs: u16) -> String {
    format!(
        "this end speaks version {VERSION} of the log protocol, the other end speaks {theirs}: run the same logd, or a newer one, on both"
    )
}

/// Encodes a frame.
pub fn encode<T: Serialize>(request: u32, message: &T) -> Result<Vec<u8>, FrameError> {
    let mut frame = vec![0; 8];
    frame[4..8].copy_from_slice(&request.to_le_bytes());
    postcard::to_extend(message, &mut frame).map_err(|error| FrameError::Malformed(error.to_string()))?;
    let length = u32::try_from(frame.len() - 4).unwrap_or(u32::MAX);
    frame[..4].copy_from_slice(&length.to_le_bytes());
    Ok(frame)
}

/// Reads the next frame; `None` at the end of the connection.
pub async fn read<T: for<'a> Deserialize<'a>>(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<Option<(u32, T)>, FrameError> {
    let mut head = [0; 8];
    match stream.read_exact(&mut head).await {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    let number = |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    let length = number(0) as usize;
    if !(4..=MAX_FRAME_BYTES).contains(&length) {
        return Err(FrameError::Malformed(format!("{length} bytes")));
    }
    let mut body = Vec::new();
    // The buffer grows with the received bytes, not with the announced length.
    let read = stream.take(length as u64 - 4).read_to_end(&mut body).await?;
    if read != length - 4 {
        return Err(FrameError::Io(std::io::ErrorKind::UnexpectedEof.into()));
    }
    let message = postcard::from_bytes(&body).map_err(|error| FrameError::Malformed(root_cause(&error)))?;
    Ok(Some((number(4), message)))
}

/// Builds blocks. A builder is reused, because its buffers make up most of a node's memory beside the lines.
#[derive(Default)]
pub struct BlockBuilder {
    raw: Vec<u8>,
    records: u32,
    gaps: Vec<Gap>,
    /// Created for the first block that is worth compressing.
    compressor: Option<zstd::bulk::Compressor<'static>>,
    compressed_data: Vec<u8>,
}

impl std::fmt::Debug for BlockBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlockBuilder").field("records", &self.records).finish_non_exhaustive()
    }
}

impl BlockBuilder {
    pub fn push(&mut self, time_us: u64, payload: &[u8]) {
        let length = u32::try_from(payload.len()).expect("the journal's records are shorter");
        self.raw.extend_from_slice(&length.to_le_bytes());
        self.raw.extend_from_slice(&time_us.to_le_bytes());
        self.raw.extend_from_slice(payload);
        self.records += 1;
    }

    pub fn push_gap(&mut self, records: u64, message: String) {
        self.gaps.push(Gap { records, message });
    }

    /// The size of the records so far.
    pub fn bytes(&self) -> usize {
        self.raw.len()
    }

    /// Returns the block and starts the next one.
    pub fn finish(&mut self, next: u64, segment_created_us: u64, more: bool) -> Block {
        let raw_bytes = u32::try_from(self.raw.len()).expect("a block is bounded far below");
        let compressed = self.compress();
        let data = Bytes::copy_from_slice(if compressed { &self.compressed_data } else { &self.raw });
        let (records, gaps) = (std::mem::take(&mut self.records), std::mem::take(&mut self.gaps));
        for buffer in [&mut self.raw, &mut self.compressed_data] {
            buffer.clear();
            // Free the memory of a long record.
            buffer.shrink_to(2 * BLOCK_BYTES as usize);
        }
        Block { records, next, segment_created_us, more, gaps, raw_bytes, compressed, data }
    }

    /// Compresses the records; false if that saves less than a tenth.
    fn compress(&mut self) -> bool {
        const WORTH_BYTES: usize = 512;
        if self.raw.len() < WORTH_BYTES {
            return false;
        }
        if self.compressor.is_none() {
            self.compressor = zstd::bulk::Compressor::new(1).ok();
        }
        let Some(compressor) = &mut self.compressor else { return false };
        self.compressed_data.reserve(zstd::zstd_safe::compress_bound(self.raw.len()));
        let length = compressor.compress_to_buffer(&self.raw, &mut self.compressed_data);
        length.is_ok_and(|bytes| bytes < self.raw.len() - self.raw.len() / 10)
    }
}

impl Block {
    /// The records, decompressed.
    pub fn unpack(&self) -> Result<Bytes, FrameError> {
        let raw_bytes = self.raw_bytes as usize;
        if !self.compressed {
            return Ok(self.data.clone());
        }
        if raw_bytes > MAX_FRAME_BYTES {
            return Err(FrameError::Malformed(format!("a block of {raw_bytes} bytes")));
        }
        let raw = zstd::bulk::decompress(&self.data, raw_bytes)?;
        Ok(raw.into())
    }
}

/// Iterates over time and payload of an unpacked block's records.
pub fn records(raw: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut rest = raw;
    std::iter::from_fn(move || {
        let (head, after) = rest.split_at_checked(12)?;
        let length = u32::from_le_bytes(head[..4].try_into().ok()?) as usize;
        let (payload, after) = after.split_at_checked(length)?;
        rest = after;
        Some((u64::from_le_bytes(head[4..].try_into().ok()?), payload))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    /// Builds of different ages talk to each other, so these bytes must not change within version 2.
    #[test]
    fn version_2_bytes_are_stable() {
        let position = JournalPosition { uuid: [7; 16], next: 300, segment_created_us: 1 };
        let open = Request::Open { stream: 2, log: "mail".into(), subscriber: "m1".into(), from: Some(position) };
        let welcome = Response::Welcome { version: 2, node: "n1".into(), subcluster: "default".into() };
        let bytes = |frame: Result<Vec<u8>, FrameError>| hex::encode(frame.unwrap());
        assert_eq!(bytes(encode(7, &Request::Hello { version: 2, node: "n1".into() })), HELLO);
        assert_eq!(bytes(encode(8, &open)), OPEN);
        assert_eq!(bytes(encode(9, &Request::Status)), STATUS);
        assert_eq!(bytes(encode(7, &welcome)), WELCOME);
        assert_eq!(bytes(encode(8, &Response::Refused { message: "no".into() })), REFUSED);
    }

    const HELLO: &str = "09000000070000000002026e31";
    const OPEN: &str = "22000000080000000202046d61696c026d310107070707070707070707070707070707ac0201";
    const STATUS: &str = "050000000900000006";
    const WELCOME: &str = "11000000070000000002026e310764656661756c74";
    const REFUSED: &str = "080000000800000007026e6f";

    proptest! {
        #[test]
        fn blocks_round_trip(payloads in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..200), 0..20), times: u64) {
            let mut builder = BlockBuilder::default();
            payloads.iter().for_each(|payload| builder.push(times, payload));
            let block = builder.finish(7, 5, false);
            let frame = encode(3, &Response::Records(block.clone())).unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let (request, response) = runtime.block_on(read::<Response>(&mut &frame[..])).unwrap().unwrap();
            prop_assert_eq!((request, response), (3, Response::Records(block.clone())));
            let raw = block.unpack().unwrap();
            let read: Vec<_> = records(&raw).map(|(time_us, payload)| (time_us, payload.to_vec())).collect();
            prop_assert_eq!(read, payloads.into_iter().map(|payload| (times, payload)).collect::<Vec<_>>());
        }

        #[test]
        fn malformed_frames_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let _ = runtime.block_on(read::<Request>(&mut &bytes[..]));
            records(&bytes).count();
        }
    }
}
