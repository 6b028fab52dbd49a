//! Writes a backup.

use std::io::{self, Write};

use age::stream::StreamWriter;

use super::{BackupError, Encryption, MAGIC, PIECE_BYTES, Part, VERSION};

/// Encrypts parts to a stream. Without [`BackupWriter::finish`] the result is incomplete, and readers say so.
pub struct BackupWriter<W: Write> {
    out: StreamWriter<W>,
}

impl<W: Write> BackupWriter<W> {
    pub fn new(out: W, encryption: &Encryption) -> Result<Self, BackupError> {
        let encryptor = encryption.encryptor().map_err(|error| BackupError::Io(io::Error::other(error)))?;
        let mut out = encryptor.wrap_output(out)?;
        out.write_all(MAGIC)?;
        out.write_all(&VERSION.to_le_bytes())?;
        Ok(Self { out })
    }

    /// Writes a part, whose content `write` produces.
    pub fn part<E: From<io::Error>>(
        &mut self,
        part: &Part,
        write: impl FnOnce(&mut dyn Write) -> Result<(), E>,
    ) -> Result<(), E> {
        let head = serde_json::to_vec(part).map_err(io::Error::from)?;
        write_piece(&mut self.out, &head)?;
        let mut pieces = Pieces { out: &mut self.out, piece: Vec::with_capacity(PIECE_BYTES) };
        write(&mut pieces)?;
        pieces.flush()?;
        Ok(self.out.write_all(&0u32.to_le_bytes())?)
    }

    /// Ends the backup and returns the stream.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&0u32.to_le_bytes())?;
        self.out.finish()
    }
}

fn write_piece(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    out.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
    out.write_all(bytes)
}

/// Collects the content of a part into pieces.
struct Pieces<'a, W: Write> {
    out: &'a mut StreamWriter<W>,
    piece: Vec<u8>,
}

impl<W: Write> Write for Pieces<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(PIECE_BYTES - self.piece.len());
        self.piece.extend_from_slice(&bytes[..count]);
        if self.piece.len() == PIECE_BYTES {
            self.flush()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        if !self.piece.is_empty() {
            write_piece(self.out, &self.piece)?;
            self.piece.clear();
        }
        Ok(())
    }
}
