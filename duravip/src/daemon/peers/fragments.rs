//! Fragments of long messages. What a link loses is repeated, by the protocol, until it has arrived: with the
//! same number, so that the repetition fills the gaps, and in smaller and smaller parts. So a member that
//! gets heartbeats gets tables, too.
//!
//! ```text
//! fragment: u32 message number · u16 index · u16 count · a part of the message (integers little-endian)
//! ```

use std::sync::Arc;
use std::time::Duration;

use duravip_core::{Incarnation, Time};

/// After this many repetitions of one message its fragments become smaller, and one more for each of these
/// many bytes, which take time by themselves.
const REPETITIONS: usize = 3;
const BYTES_PER_REPETITION: usize = 16 << 10;
/// The smallest size takes so many times more: a busy member is more likely than such a link.
const PATIENCE: usize = 4;
/// How long a member then gets small fragments.
const NARROW_TIME: Duration = Duration::from_secs(60);
/// Limit of incomplete messages per member: a table, a report and a reply may overlap. The oldest is dropped.
const MAX_INCOMPLETE: usize = 4;
/// The envelope of a datagram, and the header of a fragment.
const OVERHEAD_BYTES: usize = 80;

/// The size of fragments, the largest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FragmentSize {
    /// For the minimum MTU of IPv6.
    #[default]
    Usual,
    /// For the datagrams of 576 bytes that every host accepts.
    Small,
    /// For datagrams like those of heartbeats.
    Smallest,
}

impl FragmentSize {
    /// The part of a message in one fragment.
    fn payload_bytes(self) -> usize {
        match self {
            Self::Usual => 1152,
            Self::Small => 448,
            Self::Smallest => 96,
        }
    }

    /// Size limit of a datagram.
    pub fn datagram_bytes(self) -> usize {
        self.payload_bytes() + OVERHEAD_BYTES
    }

    fn next(self) -> Option<Self> {
        match self {
            Self::Usual => Some(Self::Small),
            Self::Small => Some(Self::Smallest),
            Self::Smallest => None,
        }
    }
}

/// The way to a member. A message that is repeated again and again does not arrive: the link loses single
/// datagrams, or all that are long.
#[derive(Debug, Default)]
pub struct Link {
    /// The last message, and its number.
    last: Option<(Arc<[u8]>, u32)>,
    repetitions: usize,
    size: FragmentSize,
    narrow_until: Time,
}

impl Link {
    /// The size of the next message's fragments.
    pub fn size(&self, now: Time) -> FragmentSize {
        if now < self.narrow_until { self.size } else { FragmentSize::Usual }
    }

    /// Records a message; returns its number and the size of its fragments.
    pub fn record(&mut self, now: Time, message: &Arc<[u8]>, next_number: &mut u32) -> (u32, FragmentSize) {
        let size = self.size(now);
        let known = self.last.as_ref().filter(|(last, _)| self.size == size && last == message);
        let known = known.map(|(_, number)| *number);
        self.size = size;
        if let Some(number) = known {
            self.repetitions += 1;
            let patience = if size == FragmentSize::Usual { 1 } else { PATIENCE };
            let is_lost = self.repetitions >= patience * (REPETITIONS + message.len() / BYTES_PER_REPETITION);
            let Some(smaller) = size.next().filter(|_| is_lost) else { return (number, size) };
            self.size = smaller;
            self.narrow_until = now + NARROW_TIME;
        }
        self.repetitions = 0;
        let number = *next_number;
        *next_number = number.wrapping_add(1);
        self.last = Some((message.clone(), number));
        (number, self.size)
    }
}

/// Splits a message into fragments.
pub fn split(message: &[u8], number: u32, size: FragmentSize) -> impl Iterator<Item = Vec<u8>> {
    let count = message.len().div_ceil(size.payload_bytes()) as u16;
    message.chunks(size.payload_bytes()).zip(0_u16..).map(move |(part, index)| {
        [&number.to_le_bytes()[..], &index.to_le_bytes(), &count.to_le_bytes(), part].concat()
    })
}

/// The incomplete messages of a member.
#[derive(Debug, Default)]
pub struct Incomplete {
    // Bounded by MAX_INCOMPLETE.
    messages: Vec<Fragments>,
}

#[derive(Debug)]
struct Fragments {
    /// Numbers start again with each incarnation of the sender, and parts of two messages must not be mixed.
    of: (Incarnation, u32, usize),
    parts: Vec<Option<Vec<u8>>>,
    missing: usize,
}

impl Incomplete {
    /// Adds a fragment, and returns the message once it is complete.
    pub fn add(&mut self, incarnation: Incarnation, fragment: &[u8], limit_bytes: usize) -> Option<Vec<u8>> {
        let (head, part) = fragment.split_at_checked(8)?;
        let number = u32::from_le_bytes(head[..4].try_into().ok()?);
        let index = usize::from(u16::from_le_bytes(head[4..6].try_into().ok()?));
        let count = usize::from(u16::from_le_bytes(head[6..8].try_into().ok()?));
        if index >= count || count * FragmentSize::Usual.payload_bytes() > limit_bytes {
            return None;
        }
        let of = (incarnation, number, count);
        if !self.messages.iter().any(|fragments| fragments.of == of) {
            if self.messages.len() == MAX_INCOMPLETE {
                self.messages.remove(0);
            }
            self.messages.push(Fragments { of, parts: vec![None; count], missing: count });
        }
        let at = self.messages.iter().position(|fragments| fragments.of == of)?;
        let fragments = &mut self.messages[at];
        if fragments.parts.get_mut(index)?.replace(part.to_vec()).is_none() {
            fragments.missing -= 1;
        }
        (fragments.missing == 0).then(|| self.messages.remove(at).parts.into_iter().flatten().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const LIMIT: usize = 16 << 20;

    /// Of each repetition most datagrams are lost, and on the second link all that are longer than
    /// heartbeats.
    #[test]
    fn repetitions_complete_a_message() {
        let message: Arc<[u8]> = (0..100_000_u32).flat_map(|number| (number * 7).to_le_bytes()).collect();
        for (loss_percent, longest) in [(80, usize::MAX), (0, 110)] {
            let (mut link, mut next, mut receiver, mut dice) = (Link::default(), 1, Incomplete::default(), 1_u64);
            let mut arrives = |fragment: &Vec<u8>| {
                dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (dice >> 33) % 100 >= loss_percent && fragment.len() <= longest
            };
            let arrived = (1..300).find_map(|attempt| {
                let (number, size) = link.record(Time::from_millis(attempt * 40), &message, &mut next);
                let some: Vec<Vec<u8>> = split(&message, number, size).filter(&mut arrives).collect();
                some.iter().find_map(|fragment| receiver.add(Incarnation(5), fragment, LIMIT))
            });
            assert_eq!(arrived.as_deref(), Some(&message[..]), "{loss_percent} %, {longest} bytes");
        }
    }

    #[test]
    fn fragments_are_joined_in_any_order() {
        let mut receiver = Incomplete::default();
        let fragment = |index: u16, count: u16, part: &[u8]| {
            [&9_u32.to_le_bytes()[..], &index.to_le_bytes(), &count.to_le_bytes(), part].concat()
        };
        let mut add = |incarnation, fragment: &[u8]| receiver.add(Incarnation(incarnation), fragment, LIMIT);
        assert_eq!(add(5, &fragment(1, 2, b"b")), None);
        assert_eq!(add(5, &fragment(1, 2, b"b")), None, "a duplicate counts once");
        assert_eq!(add(4, &fragment(0, 2, b"x")), None, "an earlier incarnation has the same numbers");
        assert_eq!(add(5, &fragment(0, 2, b"a")).as_deref(), Some(&b"ab"[..]));
        for invalid in [&[1, 2][..], &fragment(5, 2, b"x"), &fragment(0, 0, b"x"), &fragment(0, u16::MAX, b"x")] {
            assert_eq!(add(5, invalid), None);
        }
    }
}
