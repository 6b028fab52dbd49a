//! Compressed files in which a reader can begin at each block, and files that replace others atomically.
//!
//! Both formats stay what `zgrep` and former releases read. With zstd a block is a frame. With gzip it is no member of
//! its own, because some readers stop behind the first one: its data only refers to nothing before it, and ends at a
//! byte, as with `pigz --independent`.

use std::fs::{File, Permissions};
use std::io::{self, BufWriter, Read, Seek as _, SeekFrom, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use flate2::write::DeflateEncoder;

/// Deflate, no name, no time, made on Unix.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3];
/// An empty block that is the last one.
const DEFLATE_END: [u8; 2] = [3, 0];
const ZSTD_LEVEL: i32 = 3;

/// Writes blocks of text as a compressed file.
pub(super) struct Compressor<W> {
    output: W,
    bytes: u64,
    /// Of all text, for gzip; `None` for zstd.
    sum: Option<flate2::Crc>,
}

impl<W: Write> Compressor<W> {
    pub(super) fn new(extension: &str, output: W) -> io::Result<Self> {
        let mut compressor = Self { output, bytes: 0, sum: (extension == ".gz").then(flate2::Crc::new) };
        if compressor.sum.is_some() {
            compressor.write(&GZIP_HEADER)?;
        }
        Ok(compressor)
    }

    /// Adds a block, and returns its offset for [`open_at`].
    pub(super) fn add(&mut self, text: &[u8]) -> io::Result<u64> {
        let compressed = match &mut self.sum {
            Some(sum) => {
                sum.update(text);
                let mut encoder = DeflateEncoder::new(Vec::new(), flate2::Compression::default());
                encoder.write_all(text)?;
                encoder.flush_finish()?
            }
            None => zstd::bulk::compress(text, ZSTD_LEVEL)?,
        };
        let offset = self.bytes;
        self.write(&compressed)?;
        Ok(offset)
    }

    /// The length of the file so far.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        match self.sum.take() {
            Some(sum) => {
                self.write(&[&DEFLATE_END[..], &sum.sum().to_le_bytes(), &sum.amount().to_le_bytes()].concat())
            }
            // A file without a frame is not valid.
            None if self.bytes == 0 => self.add(b"").map(drop),
            None => Ok(()),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes += bytes.len() as u64;
        self.output.write_all(bytes)
    }
}

/// The text of a compressed file from one of its blocks on.
pub fn open_at(path: &Path, offset: u64) -> io::Result<Box<dyn Read>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    Ok(match path.extension().is_some_and(|extension| extension == "gz") {
        true => Box::new(flate2::read::DeflateDecoder::new(file)),
        false => Box::new(zstd::stream::read::Decoder::new(file)?),
    })
}

/// A file that gets its name when it is complete and on disk. Without a commit it is removed.
pub(super) struct Replacement {
    output: BufWriter<File>,
    temporary: PathBuf,
    target: PathBuf,
}

impl Replacement {
    pub(super) fn new(target: &Path, mode: u32) -> io::Result<Self> {
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        let temporary = target.with_file_name(format!(".{}.tmp", name.trim_start_matches('.')));
        let file = File::create(&temporary)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        Ok(Self { output: BufWriter::new(file), temporary, target: target.into() })
    }

    /// To be called after the last write.
    pub(super) fn set_modified(&mut self, time: SystemTime) -> io::Result<()> {
        self.output.flush()?;
        self.output.get_ref().set_modified(time)
    }

    pub(super) fn commit(mut self) -> io::Result<()> {
        self.output.flush()?;
        self.output.get_ref().sync_all()?;
        std::fs::rename(&self.temporary, &self.target)?;
        File::open(self.target.parent().unwrap_or(Path::new("/")))?.sync_all()
    }
}

impl Write for Replacement {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

impl Drop for Replacement {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.temporary);
    }
}
