//! A host's line with a delay and a bandwidth.
//!
//! Threads of the test carry the frames between two tap devices, because not every kernel has netem.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::time::{Duration, Instant};

use nix::libc;
use nix::poll::{PollFd, PollFlags, poll};

use crate::network::{ip, within};

/// A frame that would wait longer for the line is dropped, as by a router.
const BUFFER: Duration = Duration::from_millis(300);

/// The quality of a line. The default is a perfect one.
#[derive(Debug, Clone, Copy, Default)]
pub struct Line {
    /// Between two hosts that both have such a line.
    pub round_trip: Duration,
    /// In each direction.
    pub bits_per_s: Option<u64>,
}

/// The line between a host and the switch. It carries nothing once it is dropped.
#[derive(Debug)]
pub struct SlowWire(Arc<Mutex<Line>>);

impl SlowWire {
    /// Puts a line between a port and the bridge `br0` in the namespace `switch`. Frames from and to the MAC address
    /// `near` bypass it: that host is a client at every site.
    pub fn insert(switch: &str, port: &str, near: [u8; 6]) -> SlowWire {
        let (site, inner, outer) = (format!("{port}site"), format!("{port}in"), format!("{port}out"));
        let taps = within(switch, || [&inner, &outer].map(|name| Arc::new(tap(name))));
        ip(&format!("-n {switch} link add {site} up type bridge forward_delay 0 mcast_snooping 0"));
        for (device, bridge) in [(inner.as_str(), site.as_str()), (&outer, "br0"), (port, &site)] {
            ip(&format!("-n {switch} link set {device} master {bridge} up"));
        }
        let wire = SlowWire(Arc::default());
        for (from, to) in [(0, 1), (1, 0)] {
            let (from, to, line) = (taps[from].clone(), taps[to].clone(), Arc::downgrade(&wire.0));
            std::thread::spawn(move || carry(&from, &to, &line, near));
        }
        wire
    }

    pub fn set(&self, line: Line) {
        *self.0.lock().unwrap() = line;
    }
}

#[allow(unsafe_code, reason = "nix has no tap devices")]
fn tap(name: &str) -> File {
    let device = File::options().read(true).write(true).open("/dev/net/tun").expect("/dev/net/tun");
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TAP | libc::IFF_NO_PI) as u16).to_ne_bytes());
    // SAFETY: the buffer has the size and layout of an `ifreq`.
    let status = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    assert_eq!(status, 0, "tap {name}: {}", std::io::Error::last_os_error());
    device
}

/// Carries one direction, until the wire is dropped.
fn carry(mut from: &File, to: &Arc<File>, line: &Weak<Mutex<Line>>, near: [u8; 6]) {
    // TCP's windows bound the frames under way.
    let (under_way, arriving) = mpsc::channel::<(Instant, Vec<u8>)>();
    let end = to.clone();
    std::thread::spawn(move || {
        for (due, frame) in arriving {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            drop((&*end).write_all(&frame));
        }
    });
    let (mut buffer, mut free_at) = (vec![0; 1 << 16], Instant::now());
    while line.strong_count() > 0 {
        if poll(&mut [PollFd::new(from.as_fd(), PollFlags::POLLIN)], 200_u16) != Ok(1) {
            continue;
        }
        let (Ok(length), Some(line)) = (from.read(&mut buffer), line.upgrade()) else { return };
        let (frame, line, now) = (&buffer[..length], *line.lock().unwrap(), Instant::now());
        if frame[..6] == near || frame[6..12] == near {
            drop((&**to).write_all(frame));
        } else if free_at <= now + BUFFER {
            let sending_ns = line.bits_per_s.map_or(0, |rate| length as u64 * 8_000_000_000 / rate);
            free_at = free_at.max(now) + Duration::from_nanos(sending_ns);
            // A round trip passes two lines twice.
            drop(under_way.send((free_at + line.round_trip / 4, frame.to_vec())));
        }
    }
}
