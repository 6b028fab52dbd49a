//! The times of a block's lines in few bits, without loss.
//!
//! ```text
//! count · unit in microseconds · order of the steps in lines · order of the steps in time · first time    (order 0)
//! for each further entry: step in lines - 1 · step in units, zigzag
//! ```
//! All numbers have exponential Golomb codes, from the highest bit of each byte on.

/// The number of a line in its block, and the time from that line on.
type Entry = (u64, u64);

/// The first entry is of line 0, and lines rise.
pub(super) fn pack(entries: &[Entry]) -> Vec<u8> {
    let unit =
        [1_000_000, 1_000].into_iter().find(|unit| entries.iter().all(|(_, time)| time % unit == 0)).unwrap_or(1);
    let steps = entries.windows(2).map(|pair| {
        let step = (pair[1].1 / unit).wrapping_sub(pair[0].1 / unit).cast_signed();
        (pair[1].0 - pair[0].0 - 1, ((step << 1) ^ (step >> 63)).cast_unsigned())
    });
    let (lines, times): (Vec<u64>, Vec<u64>) = steps.unzip();
    let (line_order, time_order) = (best_order(&lines), best_order(&times));
    let mut bits = Writer::default();
    let first = entries.first().map_or(0, |(_, time)| time / unit);
    for number in [entries.len() as u64, unit, line_order.into(), time_order.into(), first] {
        bits.put(number, 0);
    }
    for (line, time) in lines.into_iter().zip(times) {
        bits.put(line, line_order);
        bits.put(time, time_order);
    }
    bits.bytes
}

/// `None` if the bytes are malformed.
pub(super) fn unpack(bytes: &[u8]) -> Option<Vec<Entry>> {
    let mut bits = Reader { bytes, at: 0 };
    let (count, unit) = (bits.get(0)?, bits.get(0)?);
    let mut order = || u32::try_from(bits.get(0)?).ok().filter(|order| *order < 64);
    let (line_order, time_order) = (order()?, order()?);
    let (mut line, mut time, mut entries) = (0_u64, bits.get(0)?, Vec::new());
    for number in 0..count {
        if number > 0 {
            line = line.checked_add(bits.get(line_order)?)?.checked_add(1)?;
            let step = bits.get(time_order)?;
            time = time.wrapping_add((step >> 1) ^ (step & 1).wrapping_neg());
        }
        entries.push((line, time.checked_mul(unit)?));
    }
    Some(entries)
}

/// A number as it is written: its zeros in front say how many bits it has beyond the order.
fn code_of(number: u64, order: u32) -> (u128, u32) {
    let code = u128::from(number) + (1 << order);
    (code, 2 * code.ilog2() + 1 - order)
}

fn best_order(numbers: &[u64]) -> u32 {
    let sample = || numbers.iter().step_by(numbers.len() / 256 + 1);
    (0..40).min_by_key(|order| sample().map(|number| code_of(*number, *order).1).sum::<u32>()).unwrap_or_default()
}

#[derive(Default)]
struct Writer {
    bytes: Vec<u8>,
    bits: usize,
}

impl Writer {
    fn put(&mut self, number: u64, order: u32) {
        let (code, bits) = code_of(number, order);
        for bit in (0..bits).rev() {
            if self.bits.is_multiple_of(8) {
                self.bytes.push(0);
            }
            let is_set = code.checked_shr(bit).unwrap_or_default() & 1 == 1;
            self.bytes[self.bits / 8] |= u8::from(is_set) << (7 - self.bits % 8);
            self.bits += 1;
        }
    }
}

struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Reader<'_> {
    fn get(&mut self, order: u32) -> Option<u64> {
        self.get_within_word(order).or_else(|| self.get_bit_by_bit(order))
    }

    /// Nearly all codes end within the next eight bytes. `None` for the others.
    fn get_within_word(&mut self, order: u32) -> Option<u64> {
        const SURE_BITS: u32 = 64 - 7;
        let word = u64::from_be_bytes(*self.bytes.get(self.at / 8..)?.first_chunk()?) << (self.at % 8);
        let bits = order.checked_add(2 * word.leading_zeros() + 1).filter(|bits| *bits <= SURE_BITS)?;
        self.at += bits as usize;
        Some((word >> (64 - bits)) - (1 << order))
    }

    fn get_bit_by_bit(&mut self, order: u32) -> Option<u64> {
        let mut bits = order;
        while self.bit()? == 0 {
            bits = Some(bits + 1).filter(|bits| *bits <= 64)?;
        }
        let mut code = 1_u128;
        for _ in 0..bits {
            code = code << 1 | u128::from(self.bit()?);
        }
        u64::try_from(code - (1 << order)).ok()
    }

    fn bit(&mut self) -> Option<u8> {
        let bit = self.bytes.get(self.at / 8)? >> (7 - self.at % 8) & 1;
        self.at += 1;
        Some(bit)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn times_round_trip(
            steps in proptest::collection::vec((1..5_000_u64, prop_oneof![any::<u64>(), 0..100_000_u64]), 1..40),
            unit in prop_oneof![Just(1_u64), Just(1_000)],
        ) {
            let (mut entries, mut line) = (Vec::new(), 0);
            for (lines, time) in steps {
                entries.push((line, time - time % unit));
                line += lines;
            }
            prop_assert_eq!(unpack(&pack(&entries)), Some(entries));
        }
    }
}
