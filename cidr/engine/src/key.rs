//! The key types of sorted tables: `u32` for IPv4 and `u128` for IPv6.
//!
//! A table of prefixes (/24, /48, /64) stores the address shifted right by the host bits, so that
//! neighbouring prefixes differ by one and pack into few bits. Cursors, codecs and merges are generic over
//! [`Key`].

use ec_blocks::{Block, Family};

use crate::segment::bits;

/// An unsigned integer of fixed width by which a table is sorted.
pub(crate) trait Key: Copy + Ord + Default + std::hash::Hash + std::fmt::Debug + Send + Sync + 'static {
    /// Bits of an address.
    const BITS: u8;
    /// Bytes of a key in a table's index.
    const BYTES: usize;
    /// A key or the end marker. Two heads compare in one instruction or two, without the branch of an
    /// `Option`.
    type Head: Copy + Ord + Send;
    /// The end marker, greater than every key.
    const END: Self::Head;

    fn head(self) -> Self::Head;
    /// The key, or none for the end marker.
    fn from_head(head: Self::Head) -> Option<Self>;

    fn to_u128(self) -> u128;
    /// Truncates to the key's width; callers have masked the value.
    fn from_u128(value: u128) -> Self;
    fn wrapping_add(self, other: Self) -> Self;
    /// `data` holds at least `BYTES` bytes.
    fn read(data: &[u8]) -> Self;
    fn unpack(data: &[u8], bit: usize, width: u32, out: &mut [Self]) -> Option<()>;

    /// A shift by the full width gives zero; the operator would overflow.
    fn shift_right(self, by: u8) -> Self;

    fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_u128().to_le_bytes()[..Self::BYTES]);
    }
}

/// The block that a key of the table of prefix length `level` stands for.
#[inline]
pub(crate) fn block_of<K: Key>(key: K, level: u8) -> Block {
    let family = if K::BITS == 32 { Family::V4 } else { Family::V6 };
    Block::from_prefix(family, key.to_u128(), level)
}

impl Key for u32 {
    const BITS: u8 = 32;
    const BYTES: usize = 4;
    type Head = u64;
    const END: u64 = u64::MAX;

    #[inline]
    fn head(self) -> u64 {
        u64::from(self)
    }

    #[inline]
    fn from_head(head: u64) -> Option<Self> {
        (head != Self::END).then_some(head as u32)
    }

    fn to_u128(self) -> u128 {
        u128::from(self)
    }

    fn from_u128(value: u128) -> Self {
        value as u32
    }

    fn wrapping_add(self, other: Self) -> Self {
        self.wrapping_add(other)
    }

    fn read(data: &[u8]) -> Self {
        u32::from_le_bytes([data[0], data[1], data[2], data[3]])
    }

    fn unpack(data: &[u8], bit: usize, width: u32, out: &mut [Self]) -> Option<()> {
        bits::unpack_narrow(data, bit, width, out, |value| value as u32)
    }

    fn shift_right(self, by: u8) -> Self {
        self.checked_shr(u32::from(by)).unwrap_or(0)
    }
}

impl Key for u128 {
    const BITS: u8 = 128;
    const BYTES: usize = 16;
    type Head = (bool, u128);
    const END: (bool, u128) = (true, 0);

    #[inline]
    fn head(self) -> (bool, u128) {
        (false, self)
    }

    #[inline]
    fn from_head((end, key): (bool, u128)) -> Option<Self> {
        (!end).then_some(key)
    }

    fn to_u128(self) -> u128 {
        self
    }

    fn from_u128(value: u128) -> Self {
        value
    }

    fn wrapping_add(self, other: Self) -> Self {
        self.wrapping_add(other)
    }

    fn read(data: &[u8]) -> Self {
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&data[..16]);
        u128::from_le_bytes(bytes)
    }

    fn unpack(data: &[u8], bit: usize, width: u32, out: &mut [Self]) -> Option<()> {
        if width <= bits::NARROW {
            return bits::unpack_narrow(data, bit, width, out, u128::from);
        }
        bits::unpack_wide(data, bit, width, out, |value| value)
    }

    fn shift_right(self, by: u8) -> Self {
        self.checked_shr(u32::from(by)).unwrap_or(0)
    }
}
