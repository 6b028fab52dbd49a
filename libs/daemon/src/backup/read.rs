//! Reads a backup.

use std::io::{self, BufReader, Read};

use age::stream::StreamReader;
use age::{DecryptError, Decryptor};

use super::{BackupError, Decryption, MAGIC, PIECE_BYTES, Part, VERSION};

/// The longest head of a part: [`super::About`] names every repository.
const MAX_HEAD_BYTES: usize = 16 << 20;

/// Decrypts the parts of a backup in order. As a [`Read`], it has the content of the present part.
pub struct BackupReader<R: Read> {
    input: StreamReader<BufReader<R>>,
    /// Whether a part has begun whose content was not read to its end.
    within_part: bool,
    /// Bytes left of the present piece.
    left: usize,
}

fn invalid(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

impl<R: Read> BackupReader<R> {
    pub fn open(input: R, decryption: &Decryption) -> Result<Self, BackupError> {
        let decryptor = Decryptor::new_buffered(BufReader::with_capacity(PIECE_BYTES, input));
        let decryptor = decryptor.map_err(|error| match error {
            DecryptError::Io(error) if error.kind() != io::ErrorKind::UnexpectedEof => BackupError::Io(error),
            _ => BackupError::NotABackup,
        })?;
        match (decryptor.is_scrypt(), decryption) {
            (true, Decryption::Keys(_)) => return Err(BackupError::NeedsPassphrase),
            (false, Decryption::Passphrase(_)) => return Err(BackupError::NeedsKey),
            _ => {}
        }
        let identities = decryption.identities();
        let opened = decryptor.decrypt(identities.iter().map(|identity| &**identity));
        let mut input = opened.map_err(|error| match (error, decryption) {
            (DecryptError::Io(error), _) => BackupError::Io(error),
            (DecryptError::NoMatchingKeys, Decryption::Keys(_)) => BackupError::OtherKey,
            (DecryptError::DecryptionFailed | DecryptError::KeyDecryptionFailed, Decryption::Passphrase(_)) => {
                BackupError::WrongPassphrase
            }
            (error, _) => BackupError::Damaged(error.to_string()),
        })?;
        let mut head = [0; 10];
        input.read_exact(&mut head)?;
        if head[..8] != *MAGIC {
            return Err(BackupError::NotABackup);
        }
        match u16::from_le_bytes([head[8], head[9]]) {
            VERSION => Ok(Self { input, within_part: false, left: 0 }),
            version => Err(BackupError::Version(version)),
        }
    }

    /// The head of the next part; `None` at the end of a complete backup. Skips what was not read of the
    /// part before.
    pub fn next_part(&mut self) -> Result<Option<Part>, BackupError> {
        io::copy(self, &mut io::sink())?;
        let length = self.length(MAX_HEAD_BYTES)?;
        if length == 0 {
            // The encryption notices here if the end of the file is missing.
            let beyond = self.input.read(&mut [0])?;
            return if beyond == 0 { Ok(None) } else { Err(invalid("something follows its end").into()) };
        }
        let mut head = vec![0; length];
        self.input.read_exact(&mut head)?;
        self.within_part = true;
        serde_json::from_slice(&head).map(Some).map_err(|error| BackupError::Damaged(error.to_string()))
    }

    /// The content of the present part, which has at most `limit_bytes`.
    pub fn content(&mut self, limit_bytes: u64) -> Result<Vec<u8>, BackupError> {
        let mut content = Vec::new();
        self.take(limit_bytes + 1).read_to_end(&mut content)?;
        if content.len() as u64 > limit_bytes {
            return Err(BackupError::Damaged(format!("a part has more than {limit_bytes} bytes")));
        }
        Ok(content)
    }

    fn length(&mut self, most: usize) -> io::Result<usize> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > most { Err(invalid(format!("a length of {length}"))) } else { Ok(length) }
    }
}

impl<R: Read> Read for BackupReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.within_part || buffer.is_empty() {
            return Ok(0);
        }
        if self.left == 0 {
            self.left = self.length(PIECE_BYTES)?;
            if self.left == 0 {
                self.within_part = false;
                return Ok(0);
            }
        }
        let count = buffer.len().min(self.left);
        match self.input.read(&mut buffer[..count])? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => {
                self.left -= read;
                Ok(read)
            }
        }
    }
}
