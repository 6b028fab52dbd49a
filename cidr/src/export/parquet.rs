//! A minimal Parquet writer: required columns, PLAIN encoding, one gzip page per column and row group.
//!
//! ```text
//! "PAR1" · row groups: per column a page header and a page · FileMetaData · u32 its length · "PAR1"
//! ```
//!
//! Headers and metadata use Thrift's compact protocol. They are a dozen structs, encoded below without a
//! library: the crate `parquet` has some eighty dependencies.
//!
//! Non-goals: nulls, nesting, dictionaries, statistics. No reader requires them.

use std::io::{self, Write};

use flate2::Compression;
use flate2::write::GzEncoder;

/// Rows of a row group. The writer keeps one group in memory, and readers process groups in parallel.
const GROUP_ROWS: usize = 128 << 10;
const MAGIC: &[u8; 4] = b"PAR1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColumnType {
    /// 64 bits.
    Integer,
    /// Milliseconds since 1970, UTC.
    Timestamp,
    /// UTF-8.
    Text,
    /// Sixteen bytes.
    Bytes16,
}

impl ColumnType {
    /// Parquet's physical type.
    const fn physical(self) -> i64 {
        match self {
            Self::Integer | Self::Timestamp => 2,
            Self::Text => 6,
            Self::Bytes16 => 7,
        }
    }

    /// Parquet's converted type, if the physical one is ambiguous.
    const fn converted(self) -> Option<i64> {
        match self {
            Self::Text => Some(0),
            Self::Timestamp => Some(9),
            Self::Integer | Self::Bytes16 => None,
        }
    }
}

/// A column, with its encoded values of the current row group.
struct Column {
    name: &'static str,
    column_type: ColumnType,
    values: Vec<u8>,
}

/// The column chunk of a row group that was written.
struct Chunk {
    offset: u64,
    uncompressed_bytes: usize,
    compressed_bytes: usize,
}

pub struct Writer<W> {
    out: W,
    offset: u64,
    columns: Vec<Column>,
    /// Rows of the current row group.
    rows: usize,
    /// The number of rows and the chunks of each row group that was written.
    groups: Vec<(usize, Vec<Chunk>)>,
}

#[derive(Debug, Clone, Copy)]
pub enum Value<'a> {
    /// For integers and timestamps.
    Integer(i64),
    Text(&'a str),
    Bytes16([u8; 16]),
}

impl<W: Write> Writer<W> {
    pub fn new(mut out: W, columns: &[(&'static str, ColumnType)]) -> io::Result<Self> {
        out.write_all(MAGIC)?;
        let columns =
            columns.iter().map(|(name, column_type)| Column { name, column_type: *column_type, values: Vec::new() });
        Ok(Self { out, offset: 4, columns: columns.collect(), rows: 0, groups: Vec::new() })
    }

    /// Appends a row, with its values in the order of the columns.
    pub fn row(&mut self, values: &[Value<'_>]) -> io::Result<()> {
        debug_assert_eq!(values.len(), self.columns.len());
        for (column, value) in self.columns.iter_mut().zip(values) {
            match value {
                Value::Integer(integer) => column.values.extend_from_slice(&integer.to_le_bytes()),
                Value::Text(text) => {
                    column.values.extend_from_slice(&(text.len() as u32).to_le_bytes());
                    column.values.extend_from_slice(text.as_bytes());
                }
                Value::Bytes16(bytes) => column.values.extend_from_slice(bytes),
            }
        }
        self.rows += 1;
        if self.rows == GROUP_ROWS { self.end_group() } else { Ok(()) }
    }

    /// Writes the current row group, unless it is empty.
    fn end_group(&mut self) -> io::Result<()> {
        if self.rows == 0 {
            return Ok(());
        }
        let mut chunks = Vec::with_capacity(self.columns.len());
        for column in &mut self.columns {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&column.values)?;
            let page = encoder.finish()?;
            let header = page_header(self.rows, column.values.len(), page.len());
            self.out.write_all(&header)?;
            self.out.write_all(&page)?;
            // Both sizes include the page header.
            let (uncompressed_bytes, compressed_bytes) =
                (header.len() + column.values.len(), header.len() + page.len());
            chunks.push(Chunk { offset: self.offset, uncompressed_bytes, compressed_bytes });
            self.offset += compressed_bytes as u64;
            column.values.clear();
        }
        self.groups.push((std::mem::take(&mut self.rows), chunks));
        Ok(())
    }

    /// Writes the last row group and the metadata. Returns the number of rows, and the output.
    pub fn finish(mut self) -> io::Result<(u64, W)> {
        self.end_group()?;
        let metadata = self.file_metadata();
        self.out.write_all(&metadata)?;
        self.out.write_all(&(metadata.len() as u32).to_le_bytes())?;
        self.out.write_all(MAGIC)?;
        Ok((self.groups.iter().map(|(rows, _)| *rows as u64).sum(), self.out))
    }

    /// `FileMetaData`: version, schema, number of rows, row groups, writer.
    fn file_metadata(&self) -> Vec<u8> {
        let mut metadata = Thrift::default();
        metadata.integer(1, I32, 2);
        // The schema is a tree in depth-first order: a root, and the columns as its children.
        metadata.list(2, STRUCT, self.columns.len() + 1);
        metadata.nested(|root| {
            root.string(4, "counts");
            root.integer(5, I32, self.columns.len() as i64);
        });
        for column in &self.columns {
            metadata.nested(|element| {
                element.integer(1, I32, column.column_type.physical());
                if column.column_type == ColumnType::Bytes16 {
                    element.integer(2, I32, 16);
                }
                // REQUIRED.
                element.integer(3, I32, 0);
                element.string(4, column.name);
                if let Some(converted) = column.column_type.converted() {
                    element.integer(6, I32, converted);
                }
            });
        }
        metadata.integer(3, I64, self.groups.iter().map(|(rows, _)| *rows as i64).sum());
        metadata.list(4, STRUCT, self.groups.len());
        for (rows, chunks) in &self.groups {
            metadata.nested(|group| self.row_group(group, *rows, chunks));
        }
        metadata.string(6, concat!("eccluster cidr ", env!("CARGO_PKG_VERSION")));
        metadata.end()
    }

    /// `RowGroup`: column chunks, uncompressed size, number of rows.
    fn row_group(&self, group: &mut Thrift, rows: usize, chunks: &[Chunk]) {
        group.list(1, STRUCT, chunks.len());
        for (column, chunk) in self.columns.iter().zip(chunks) {
            group.nested(|column_chunk| {
                column_chunk.integer(2, I64, chunk.offset as i64);
                column_chunk.field(3, STRUCT);
                // `ColumnMetaData`.
                column_chunk.nested(|metadata| {
                    metadata.integer(1, I32, column.column_type.physical());
                    // One encoding: PLAIN.
                    metadata.list(2, I32, 1);
                    metadata.varint(0);
                    // The path in the schema has one element.
                    metadata.list(3, BINARY, 1);
                    metadata.bytes(column.name.as_bytes());
                    // GZIP.
                    metadata.integer(4, I32, 2);
                    metadata.integer(5, I64, rows as i64);
                    metadata.integer(6, I64, chunk.uncompressed_bytes as i64);
                    metadata.integer(7, I64, chunk.compressed_bytes as i64);
                    metadata.integer(9, I64, chunk.offset as i64);
                });
            });
        }
        group.integer(2, I64, chunks.iter().map(|chunk| chunk.uncompressed_bytes as i64).sum());
        group.integer(3, I64, rows as i64);
    }
}

/// `PageHeader` of a data page, version 1.
fn page_header(rows: usize, uncompressed_bytes: usize, compressed_bytes: usize) -> Vec<u8> {
    let mut header = Thrift::default();
    header.integer(1, I32, 0);
    header.integer(2, I32, uncompressed_bytes as i64);
    header.integer(3, I32, compressed_bytes as i64);
    header.field(5, STRUCT);
    header.nested(|page| {
        page.integer(1, I32, rows as i64);
        page.integer(2, I32, 0);
        // The encoding of levels (RLE) is mandatory, although required columns have no levels.
        page.integer(3, I32, 3);
        page.integer(4, I32, 3);
    });
    header.end()
}

const I32: u8 = 5;
const I64: u8 = 6;
const BINARY: u8 = 8;
const LIST: u8 = 9;
const STRUCT: u8 = 12;

/// An encoder for the part of Thrift's compact protocol that Parquet's headers need.
#[derive(Default)]
struct Thrift {
    out: Vec<u8>,
    /// The id of the last field of the current struct.
    last_id: i16,
}

impl Thrift {
    /// The header of a field. Callers write fields in ascending order, with ids less than 16 apart.
    fn field(&mut self, id: i16, field_type: u8) {
        self.out.push(((id - self.last_id) as u8) << 4 | field_type);
        self.last_id = id;
    }

    fn integer(&mut self, id: i16, field_type: u8, value: i64) {
        self.field(id, field_type);
        self.varint((value << 1 ^ value >> 63) as u64);
    }

    fn string(&mut self, id: i16, text: &str) {
        self.field(id, BINARY);
        self.bytes(text.as_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.varint(bytes.len() as u64);
        self.out.extend_from_slice(bytes);
    }

    /// The header of a list. The caller writes its elements next.
    fn list(&mut self, id: i16, element_type: u8, number: usize) {
        self.field(id, LIST);
        if number < 15 {
            self.out.push((number as u8) << 4 | element_type);
        } else {
            self.out.push(0xf0 | element_type);
            self.varint(number as u64);
        }
    }

    fn varint(&mut self, value: u64) {
        crate::delivery::put_varint(&mut self.out, value.into());
    }

    /// A struct that is an element of a list, or the value of the last field.
    fn nested(&mut self, write: impl FnOnce(&mut Self)) {
        let outer_id = std::mem::take(&mut self.last_id);
        write(self);
        self.out.push(0);
        self.last_id = outer_id;
    }

    fn end(mut self) -> Vec<u8> {
        self.out.push(0);
        self.out
    }
}
