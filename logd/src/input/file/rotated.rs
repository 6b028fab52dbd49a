//! Recognizes what became of a file that was rotated: renamed, copied or compressed.
//!
//! A file continues another one if it has its content ([`Mark`]), and is of the same log (`kinship`). Files that
//! came and went completely while the daemon was stopped have no known content, so they need a name that
//! logrotate and its relatives make of the original one, and a time after the last read.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, SeekFrom};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::nearby::Candidate;
use super::position::{
    COPY_BYTES, KNOWN_BYTES, MARK_BYTES, Mark, has_lines_with_times, has_time, last_bytes, read_up_to,
};

/// A number in a file's name with fewer digits is no date.
pub(super) const DATE_DIGITS: usize = 6;

/// The programs and formats that compress rotated files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
    /// Read with the program of this name, which the machine has if its logrotate uses it.
    Program(&'static str),
}

const FORMATS: [(&[u8], &str, Compression); 5] = [
    (&[0x1F, 0x8B], "gz", Compression::Gzip),
    (&[0x28, 0xB5, 0x2F, 0xFD], "zst", Compression::Zstd),
    (&[0xFD, b'7', b'z', b'X', b'Z', 0], "xz", Compression::Program("xz")),
    (b"BZh", "bz2", Compression::Program("bzip2")),
    (&[0x04, 0x22, 0x4D, 0x18], "lz4", Compression::Program("lz4")),
];

impl Compression {
    /// The compression of a file. If it is still empty, its name decides.
    pub(super) fn of(path: &Path, file: &File) -> Option<Self> {
        let start = read_up_to(file, 0, 6).unwrap_or_default();
        let extension = path.extension().and_then(OsStr::to_str).unwrap_or_default();
        let found = FORMATS.iter().find(|(magic, name, _)| match start.is_empty() {
            true => *name == extension,
            false => start.starts_with(magic),
        });
        found.map(|(.., compression)| *compression)
    }
}

pub(super) fn has_archive_name(path: &Path) -> bool {
    FORMATS.iter().any(|(_, name, _)| path.extension() == Some(OsStr::new(name)))
}

/// The text of a file from a position on, decompressed.
pub(super) struct Text {
    pub(super) position: u64,
    /// The first bytes of the text, and up to [`KNOWN_BYTES`] before the position.
    pub(super) head: Vec<u8>,
    pub(super) tail: Vec<u8>,
    reader: Box<dyn Read>,
}

impl Text {
    /// `None` if the file has another text before the mark, or cannot be read. The texts of a candidate share their
    /// offset in it: only the newest can be read.
    pub(super) fn behind(found: &Candidate, mark: &Mark) -> Option<Self> {
        let mut file = found.file.try_clone().ok()?;
        let position = mark.position;
        let Some(compression) = found.compression else {
            let before = position.min(KNOWN_BYTES as u64);
            let tail = read_up_to(&file, position - before, before).ok()?;
            let head = read_up_to(&file, 0, MARK_BYTES as u64).ok()?;
            file.seek(SeekFrom::Start(position)).ok()?;
            return mark.fits(&head, last_bytes(&tail)).then(|| Self { position, head, tail, reader: Box::new(file) });
        };
        file.rewind().ok()?;
        let mut reader = decompress(file, compression).ok()?;
        let mut head = Vec::new();
        reader.by_ref().take(MARK_BYTES as u64).read_to_end(&mut head).ok()?;
        let known = usize::try_from(position).unwrap_or(usize::MAX).min(head.len());
        let mut tail = head[..known].to_vec();
        if !mark.fits_head(&head) {
            return None;
        }
        // What was read beyond the position is read again.
        let mut reader: Box<dyn Read> = Box::new(io::Cursor::new(head[known..].to_vec()).chain(reader));
        let (mut left, mut buffer) = (position - known as u64, vec![0; 64 << 10]);
        while left > 0 {
            let wanted = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
            let read = reader.read(&mut buffer[..wanted]).ok().filter(|read| *read > 0)?;
            left -= read as u64;
            tail.extend_from_slice(&buffer[..read]);
            tail.drain(..tail.len().saturating_sub(KNOWN_BYTES));
        }
        mark.fits(&head, last_bytes(&tail)).then_some(Self { position, head, tail, reader })
    }

    /// True if no other text of the same log has the same bytes up to the position.
    pub(super) fn is_distinctive(&self) -> bool {
        self.position >= COPY_BYTES || self.begins_with_time() || has_time(last_bytes(&self.tail))
    }

    /// True if the text before the position is more than any greeting: long, and with times in its last lines.
    pub(super) fn is_unique(&self) -> bool {
        self.position >= COPY_BYTES && has_lines_with_times(&self.tail[self.tail.len().saturating_sub(2048)..])
    }

    /// True if there is a time in the first bytes before the position.
    pub(super) fn begins_with_time(&self) -> bool {
        has_time(&self.head[..self.head.len().min(self.known())])
    }

    fn known(&self) -> usize {
        usize::try_from(self.position).unwrap_or(usize::MAX)
    }

    /// Fills the buffer, or as much of it as the text has.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.reader.read(&mut buffer[filled..])? {
                0 => break,
                read => filled += read,
            }
        }
        Ok(filled)
    }
}

fn decompress(file: File, compression: Compression) -> io::Result<Box<dyn Read>> {
    Ok(match compression {
        Compression::Gzip => Box::new(flate2::read::MultiGzDecoder::new(BufReader::new(file))),
        Compression::Zstd => Box::new(zstd::Decoder::new(file)?),
        Compression::Program(name) => {
            let mut command = Command::new(name);
            command.arg("-dc").stdin(file).stdout(Stdio::piped()).stderr(Stdio::null());
            Box::new(Output(command.spawn()?))
        }
    })
}

/// The output of a program, which ends with it.
struct Output(Child);

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.stdout.as_mut().map_or(Ok(0), |output| output.read(buffer))?;
        if read == 0 && !buffer.is_empty() && !self.0.wait()?.success() {
            return Err(io::Error::other("the file cannot be decompressed"));
        }
        Ok(read)
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The beginning of a file's name, which rotation keeps.
pub(super) fn stem(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let end = name.rfind('.').filter(|end| *end > 0).unwrap_or(name.len());
    name[..end].to_owned()
}

/// True if two names differ only in numbers and compression, as those of the rotated files of `path` do. Numbers
/// in the name of the log itself are not theirs: `app2.log` is another program's log, and so may `app-2.log` be
/// beside `app-20261218.log`.
pub(super) fn is_numbered_like(path: &Path, known: &OsStr, other: &OsStr) -> bool {
    let (stem, is_digit) = (stem(path), |c: char| c.is_ascii_digit());
    let [known, other] = [known, other].map(|name| {
        let name = name.to_string_lossy();
        let (before, behind) = without_compression(&name).split_once(&stem)?;
        if before.ends_with(is_digit) || behind.starts_with(is_digit) {
            return None;
        }
        let has_date = before.matches(is_digit).chain(behind.matches(is_digit)).count() >= DATE_DIGITS;
        Some((has_date, [before, behind].map(|part| part.replace(is_digit, ""))))
    });
    known.is_some() && known == other
}

pub(super) fn without_compression(name: &str) -> &str {
    let plain = FORMATS.iter().find_map(|(_, extension, _)| name.strip_suffix(extension)?.strip_suffix('.'));
    plain.unwrap_or(name)
}

/// True if rotation makes `rotated` of `name`: a number or a date at the end, or a date before the extension,
/// and then that of a compressed file.
pub(super) fn is_rotated_name(name: &OsStr, rotated: &OsStr) -> bool {
    let (Some(name), Some(rotated)) = (name.to_str(), rotated.to_str()) else { return false };
    let rotated = without_compression(rotated);
    let is_mark = |added: &str, digits: usize| {
        added.starts_with(['.', '-', '_'])
            && added.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'-' | b'_' | b':' | b'T'))
            && added.bytes().filter(u8::is_ascii_digit).count() >= digits
    };
    if let Some(added) = rotated.strip_prefix(name) {
        return is_mark(added, 1);
    }
    // `app-2.log` may be another program's log; `app-20261218.log` is yesterday's.
    let Some((stem, extension)) = name.rsplit_once('.') else { return false };
    let added = rotated.strip_prefix(stem).and_then(|rest| rest.strip_suffix(extension)?.strip_suffix('.'));
    added.is_some_and(|added| is_mark(added, DATE_DIGITS))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::super::nearby::{Nearby, Range};
    use super::*;

    #[test]
    fn rotated_names_have_a_number_or_a_date() {
        let is_rotated = |rotated: &str| is_rotated_name(OsStr::new("app.log"), OsStr::new(rotated));
        for rotated in ["app.log.1", "app.log.12.gz", "app.log-20261218", "app-20261218.log", "app-2026-12-18.log.xz"] {
            assert!(is_rotated(rotated), "{rotated}");
        }
        for other in ["app.log", "app.log.gz", "app-2.log", "app2.log", "app.log.bak", "other.log.1", "app-error.log.1"]
        {
            assert!(!is_rotated(other), "{other}");
        }
    }

    #[test]
    fn short_texts_without_a_time_are_not_distinctive() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("app.log");
        for (text, position, expected) in
            [("ready\n", 6, false), ("ready\n21:25 x\n", 6, false), ("21:25 x\n", 8, true), ("", 0, false)]
        {
            std::fs::write(&path, text).unwrap();
            let found = Candidate::open(&path).unwrap();
            let mark = Mark::of(&found.file, position).unwrap();
            assert_eq!(Text::behind(&found, &mark).unwrap().is_distinctive(), expected, "{text:?}");
        }
    }

    #[test]
    fn rotated_names_differ_in_numbers() {
        let alike = |path: &str, known: &str, next: &str| {
            is_numbered_like(Path::new(path), OsStr::new(known), OsStr::new(next))
        };
        assert!(alike("/app.log", "app-2.log.gz", "app-1.log"));
        assert!(alike("/app.log", "2.app.log", "1.app.log.gz"));
        assert!(alike("/app.log", "app.log.old2", "app.log.old"));
        assert!(!alike("/app.log", "app-1.log", "app-error.log"));
        assert!(!alike("/app-1.log", "app-1.old2", "app-2.old1"));
        // Logs of other programs, which may be rotated together with this one.
        assert!(!alike("/app.log", "app.log", "app2.log"));
        assert!(!alike("/app.log", "app.log.1", "app2.log.1"));
        assert!(!alike("/app.log", "app-20261218.log", "app-2.log"));
    }

    #[test]
    fn compressed_copies_continue_the_original() {
        let dir = tempfile::tempdir().unwrap();
        let text: Vec<u8> = (0..500).flat_map(|number| format!("line {number}\n").into_bytes()).collect();
        let original = dir.path().join("app.log");
        std::fs::write(&original, &text).unwrap();
        let mark = Mark::of(&File::open(&original).unwrap(), 1_000).unwrap();
        std::fs::create_dir(dir.path().join("old")).unwrap();
        let gzip = File::create(dir.path().join("old/app.log.1.gz")).unwrap();
        flate2::write::GzEncoder::new(gzip, flate2::Compression::fast()).write_all(&text).unwrap();
        std::fs::write(dir.path().join("app.log.2.zst"), zstd::encode_all(&text[..], 1).unwrap()).unwrap();
        // `gzip app.log`, and the service has created another file of this name.
        std::fs::copy(dir.path().join("old/app.log.1.gz"), dir.path().join("app.log.gz")).unwrap();
        let files = Nearby::around(&original, Range::Directory).by_name(|_, _| true);
        assert_eq!(files.len(), 4);
        let other = Mark::new(1_000, b"other", b"text");
        for candidate in &files {
            assert!(Text::behind(candidate, &other).is_none());
            let mut rest = vec![0; text.len()];
            let mut found_text = Text::behind(candidate, &mark).unwrap();
            let read = found_text.read(&mut rest).unwrap();
            assert_eq!(rest[..read], text[1_000..]);
            assert_eq!((&found_text.head[..], &found_text.tail[..]), (&text[..256], &text[..1_000]));
        }
    }
}
