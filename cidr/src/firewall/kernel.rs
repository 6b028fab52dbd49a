//! nftables: three questions over netlink, which are cheap enough to ask several times a second, and changes by the
//! program `nft`.
//!
//! ```text
//! message    u32 length · u16 type · u16 flags · u32 sequence · u32 port · u8 family · u8 version · u16 · attributes
//! attribute  u16 length · u16 type · value, with numbers in network order · padding to four bytes
//! ```

use std::io::{self, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::process::{Command, Stdio};

use cidr_engine::Family;
use ec_daemon::os::program_error::{ProgramError, succeeded};
use nix::sys::socket::{self, AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType};

// From linux/netlink.h and linux/netfilter/nf_tables.h.
const ERROR: u16 = 2;
const DONE: u16 = 3;
const REQUEST: u16 = 0x1;
const DUMP: u16 = 0x300;
const NFTABLES: u16 = 10 << 8;
const GET_TABLE: u16 = NFTABLES | 1;
const GET_RULE: u16 = NFTABLES | 7;
const GET_SET: u16 = NFTABLES | 10;
const INET: u8 = 1;
/// The attribute with the name of the table, in all three messages.
const TABLE: u16 = 1;
const TABLE_HANDLE: u16 = 4;
const SET_NAME: u16 = 2;
const SET_FLAGS: u16 = 3;
const SET_KEY_TYPE: u16 = 4;
const SET_HANDLE: u16 = 16;
const CONSTANT: u64 = 0x2;
const INTERVAL: u64 = 0x4;
const MAP: u64 = 0x8;
const TIMEOUT: u64 = 0x10;
/// The numbers of nft's types `ipv4_addr` and `ipv6_addr`.
const IPV4_ADDR: u64 = 7;
const IPV6_ADDR: u64 = 8;
const HEADER_BYTES: usize = 20;
/// The kernel fills no more of a buffer with a dump.
const BUFFER_BYTES: usize = 32 << 10;
/// Characters of a message of `nft`, which quotes its input.
const MAX_MESSAGE_CHARS: usize = 300;

#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    #[error("cannot ask the kernel for its nftables: {0}")]
    Netlink(#[from] nix::Error),
    #[error("there is no program nft: install nftables")]
    NoProgram,
    #[error("nft: {}", .0.to_string().chars().take(MAX_MESSAGE_CHARS).collect::<String>())]
    Program(ProgramError),
}

/// A set as it is declared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Declared {
    /// Of its table and of itself. Another set of the same name has others.
    pub handles: (u64, u64),
    /// `None` unless it takes addresses and nothing else.
    pub family: Option<Family>,
    pub takes_ranges: bool,
    pub takes_timeouts: bool,
}

/// The handle of a table of the family `inet`; `None` if there is none.
pub fn table(name: &str) -> Result<Option<u64>, KernelError> {
    Ok(ask(GET_TABLE, 0, &[(TABLE, name)])?.first().map(|table| number(table, TABLE_HANDLE)))
}

pub fn rule_count(table: &str) -> Result<usize, KernelError> {
    Ok(ask(GET_RULE, DUMP, &[(TABLE, table)])?.len())
}

pub fn set(table_name: &str, name: &str) -> Result<Option<Declared>, KernelError> {
    let Some(table) = table(table_name)? else { return Ok(None) };
    let Some(set) = ask(GET_SET, 0, &[(TABLE, table_name), (SET_NAME, name)])?.pop() else { return Ok(None) };
    let flags = number(&set, SET_FLAGS);
    let family = match number(&set, SET_KEY_TYPE) {
        _ if flags & (CONSTANT | MAP) != 0 => None,
        IPV4_ADDR => Some(Family::V4),
        IPV6_ADDR => Some(Family::V6),
        _ => None,
    };
    let handles = (table, number(&set, SET_HANDLE));
    Ok(Some(Declared { handles, family, takes_ranges: flags & INTERVAL != 0, takes_timeouts: flags & TIMEOUT != 0 }))
}

/// Runs commands as one transaction.
pub fn run(script: &str) -> Result<(), KernelError> {
    run_nft(script).map_err(|error| match error {
        ProgramError::Io(error) if error.kind() == io::ErrorKind::NotFound => KernelError::NoProgram,
        error => KernelError::Program(error),
    })
}

fn run_nft(script: &str) -> Result<(), ProgramError> {
    let mut child = Command::new("nft")
        .args(["--file", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    // If it ends early, its own message says why; and one that nothing waits for would stay as a zombie.
    let written = child.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(script.as_bytes()));
    succeeded(&child.wait_with_output()?)?;
    written.map_err(ProgramError::Io)
}

/// The attributes of each answer to a request; none if there is no such object.
fn ask(kind: u16, flags: u16, names: &[(u16, &str)]) -> nix::Result<Vec<Vec<u8>>> {
    let socket: OwnedFd =
        socket::socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkNetFilter)?;
    socket::send(socket.as_raw_fd(), &request(kind, REQUEST | flags, names), MsgFlags::empty())?;
    let (mut answers, mut buffer) = (Vec::new(), vec![0; BUFFER_BYTES]);
    loop {
        // The kernel has answered when `send` returns, and continues a dump within `recv`.
        let bytes = socket::recv(socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT)?;
        let mut rest = &buffer[..bytes];
        while let Some(head) = rest.first_chunk::<HEADER_BYTES>() {
            let length = u32::from_ne_bytes([head[0], head[1], head[2], head[3]]) as usize;
            match u16::from_ne_bytes([head[4], head[5]]) {
                DONE => return Ok(answers),
                ERROR => {
                    let error = nix::Error::from_raw(-i32::from_ne_bytes([head[16], head[17], head[18], head[19]]));
                    return if error == nix::Error::ENOENT { Ok(Vec::new()) } else { Err(error) };
                }
                _ => answers.push(rest.get(HEADER_BYTES..length).ok_or(nix::Error::EBADMSG)?.to_vec()),
            }
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        if flags & DUMP == 0 {
            return Ok(answers);
        }
    }
}

fn request(kind: u16, flags: u16, names: &[(u16, &str)]) -> Vec<u8> {
    let mut attributes = Vec::new();
    for (attribute, name) in names {
        attributes.extend([(name.len() + 5) as u16, *attribute].map(u16::to_ne_bytes).concat());
        attributes.extend(name.as_bytes());
        attributes.resize((attributes.len() + 1).next_multiple_of(4), 0);
    }
    let length = (HEADER_BYTES + attributes.len()) as u32;
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], &[INET, 0, 0, 0], &attributes]
        .concat()
}

/// The value of a numeric attribute, or 0.
fn number(mut attributes: &[u8], wanted: u16) -> u64 {
    while let Some(head) = attributes.first_chunk::<4>() {
        let length = usize::from(u16::from_ne_bytes([head[0], head[1]]));
        let Some(value) = attributes.get(4..length) else { break };
        // The two highest bits of the type are flags.
        if u16::from_ne_bytes([head[2], head[3]]) & 0x3fff == wanted {
            return value.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        }
        attributes = attributes.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    0
}
