//! The user behind a line on a unix socket, as the kernel reports it.
//!
//! Invariant: a sender cannot hide its user. Without credentials, it counts as `nobody`.

use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{ControlMessageOwned, MsgFlags, UnixCredentials, recvmsg, setsockopt, sockopt};
use tokio::io::Interest;
use tokio::net::{UnixDatagram, UnixStream};

const NOBODY: u32 = 65_534;

/// Returns the id of the user who has connected.
pub(super) fn user_of(stream: &UnixStream) -> u32 {
    stream.peer_cred().map_or(NOBODY, |credentials| credentials.uid())
}

/// Makes the kernel attach credentials to each datagram that is sent from now on.
pub(super) fn request(socket: &UnixDatagram) -> io::Result<()> {
    Ok(setsockopt(socket, sockopt::PassCred, &true)?)
}

/// Receives datagrams with their senders.
pub(super) struct Receiver {
    /// It has space for the credentials alone, so the kernel closes any descriptors that a sender passes.
    control: Vec<u8>,
}

impl Receiver {
    pub(super) fn new() -> Self {
        Self { control: nix::cmsg_space!(UnixCredentials) }
    }

    /// Returns the length of a waiting datagram, and the id of the user who has sent it.
    pub(super) fn try_receive(&mut self, socket: &UnixDatagram, buffer: &mut [u8]) -> io::Result<(usize, u32)> {
        socket.try_io(Interest::READABLE, || {
            let mut slices = [IoSliceMut::new(buffer)];
            let received = recvmsg::<()>(socket.as_raw_fd(), &mut slices, Some(&mut self.control), MsgFlags::empty())?;
            let user = match received.cmsgs().ok().and_then(|mut messages| messages.next()) {
                Some(ControlMessageOwned::ScmCredentials(credentials)) => credentials.uid(),
                _ => NOBODY,
            };
            Ok((received.bytes, user))
        })
    }
}
