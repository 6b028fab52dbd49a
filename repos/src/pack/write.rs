//! Writes packs.

use std::io::{self, Write};

use flate2::{Compress, Compression, Crc, FlushCompress, Status};
use sha1::{Digest as _, Sha1};
use zlib_rs::adler32::adler32;

use crate::Oid;
use crate::oid::PackId;
use crate::pack::{entry_header, kind_number, pack_header};
use crate::reader::ObjectKind;

/// Data up to this size is not compressed. It is mostly object ids, in small trees and in the deltas of trees, and
/// zlib would clear 128 KiB of its state to save a few bytes at best.
const MAX_UNCOMPRESSED_BYTES: usize = 128;
/// The Adler-32 checksum of no data.
const INITIAL_ADLER: u32 = 1;

pub(crate) struct PackWriter<W: Write> {
    out: W,
    /// Of our own output, so it need not detect collisions, which costs several times as much.
    checksum: Sha1,
    /// Created for the first object that is compressed: it has some hundred KiB to clear.
    compress: Option<Compress>,
    scratch: Vec<u8>,
    offset: u64,
}

impl<W: Write> PackWriter<W> {
    /// Begins a pack of exactly `objects` entries. Compression favours speed: most data here is trees, whose
    /// ids do not compress, and small files.
    pub(crate) fn new(out: W, objects: u32) -> io::Result<Self> {
        let mut writer = PackWriter { out, checksum: Sha1::new(), compress: None, scratch: Vec::new(), offset: 0 };
        writer.put(&pack_header(objects))?;
        Ok(writer)
    }

    /// Continues a pack: `out` gets the entries from this offset on, and the caller completes it.
    pub(crate) fn continuing(out: W, offset: u64) -> Self {
        PackWriter { out, checksum: Sha1::new(), compress: None, scratch: Vec::new(), offset }
    }

    pub(crate) fn into_inner(self) -> W {
        self.out
    }

    /// The offset of the next entry.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Adds a full object; returns the CRC-32 of its entry.
    pub(crate) fn object(&mut self, kind: ObjectKind, data: &[u8]) -> io::Result<u32> {
        let mut entry = std::mem::take(&mut self.scratch);
        entry.clear();
        entry_header(kind_number(kind), data.len() as u64, &mut entry);
        let compress = self.compress.get_or_insert_with(|| Compress::new(Compression::fast(), true));
        deflate(compress, data, &mut entry)?;
        let result = self.entry(&entry);
        self.scratch = entry;
        result
    }

    /// Adds an encoded entry; returns its CRC-32.
    pub(crate) fn entry(&mut self, entry: &[u8]) -> io::Result<u32> {
        let mut crc = Crc::new();
        crc.update(entry);
        self.put(entry)?;
        Ok(crc.sum())
    }

    /// Takes encoded entries as they are in another pack.
    pub(crate) fn raw(&mut self) -> RawEntries<'_, W> {
        RawEntries(self)
    }

    /// Writes the checksum, which is the pack's id.
    pub(crate) fn finish(mut self) -> io::Result<(PackId, W)> {
        let checksum: [u8; 20] = self.checksum.finalize().into();
        self.out.write_all(&checksum)?;
        self.out.flush()?;
        Ok((PackId(Oid::from_bytes(checksum)), self.out))
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.checksum.update(bytes);
        self.offset += bytes.len() as u64;
        self.out.write_all(bytes)
    }
}

/// See [`PackWriter::raw`].
pub(crate) struct RawEntries<'w, W: Write>(&'w mut PackWriter<W>);

impl<W: Write> Write for RawEntries<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.put(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Appends `data` to `out` as a zlib stream.
pub(crate) fn deflate(compress: &mut Compress, data: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    if data.len() <= MAX_UNCOMPRESSED_BYTES {
        push_uncompressed(data, out);
        return Ok(());
    }
    // A reset clears 128 KiB, which an unused state does not need.
    if compress.total_in() > 0 || compress.total_out() > 0 {
        compress.reset();
    }
    loop {
        let consumed = compress.total_in() as usize;
        // zlib's bound for incompressible data, so that one round nearly always suffices.
        out.reserve((data.len() - consumed) + (data.len() - consumed) / 1000 + 64);
        match compress.compress_vec(&data[consumed..], out, FlushCompress::Finish).map_err(io::Error::other)? {
            Status::StreamEnd => return Ok(()),
            Status::Ok | Status::BufError => {}
        }
    }
}

/// Appends a zlib stream with one stored block (RFC 1950 and 1951).
///
/// ```text
/// 78 01 (zlib's header) · 01 (last block, stored) · u16 LE length · u16 LE its complement · data · u32 BE Adler-32
/// ```
fn push_uncompressed(data: &[u8], out: &mut Vec<u8>) {
    let length = u16::try_from(data.len()).expect("longer data is compressed");
    out.extend_from_slice(&[0x78, 0x01, 0x01]);
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&(!length).to_le_bytes());
    out.extend_from_slice(data);
    out.extend_from_slice(&adler32(INITIAL_ADLER, data).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn zlib_reads_stored_and_compressed_streams() {
        let mut compress = Compress::new(Compression::fast(), true);
        for length in 0..2 * MAX_UNCOMPRESSED_BYTES {
            let data: Vec<u8> = [0xff, 0xfe, 0x07].into_iter().cycle().take(length).collect();
            let mut stream = Vec::new();
            deflate(&mut compress, &data, &mut stream).unwrap();
            assert_eq!(stream.len() < length, length > MAX_UNCOMPRESSED_BYTES, "{length} bytes");
            let mut inflated = Vec::new();
            flate2::read::ZlibDecoder::new(stream.as_slice()).read_to_end(&mut inflated).unwrap();
            assert_eq!(inflated, data);
        }
    }
}
