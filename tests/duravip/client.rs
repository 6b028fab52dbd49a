//! A client outside the cluster with a warm neighbour cache: it connects to the addresses through its kernel,
//! again and again. A refused connection is an answer.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lab::addresses::Lab;
use lab::eventually;

/// No service listens there.
const PORT: u16 = 7;
/// Shorter than the kernel's first repetition, so that one lost packet is noticed.
const TIMEOUT: Duration = Duration::from_millis(900);
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Default)]
struct Seen {
    answered_at: Option<Instant>,
    /// Connections without an answer since the last reset: how long they took, and their errors.
    lost: Vec<(Duration, ErrorKind)>,
}

/// A running client.
#[derive(Debug)]
pub struct Client {
    seen: Arc<Mutex<BTreeMap<IpAddr, Seen>>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Client {
    /// Connects to these addresses from now on.
    pub fn start(lab: &Lab, addresses: &[&str]) -> Client {
        let seen = Arc::new(Mutex::new(BTreeMap::new()));
        let stop = Arc::new(AtomicBool::new(false));
        let start = |address: &&str| {
            let address: IpAddr = address.parse().unwrap();
            let namespace = lab.outside();
            let (seen, stop) = (seen.clone(), stop.clone());
            std::thread::spawn(move || {
                lab::network::enter(&namespace);
                while !stop.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    let answered = connect(address);
                    let mut seen = seen.lock().unwrap();
                    let entry: &mut Seen = seen.entry(address).or_default();
                    match answered {
                        Ok(()) => entry.answered_at = Some(Instant::now()),
                        Err(error) => entry.lost.push((begun.elapsed(), error)),
                    }
                    drop(seen);
                    std::thread::sleep(PAUSE);
                }
            })
        };
        let threads = addresses.iter().map(start).collect();
        Client { seen, stop, threads }
    }

    /// Waits until every address has answered after this call.
    #[track_caller]
    pub fn wait_for_answers(&self, what: &str) {
        let begun = Instant::now();
        eventually(what, || {
            let seen = self.seen.lock().unwrap();
            let fresh = |seen: &Seen| seen.answered_at.is_some_and(|at| at > begun + PAUSE);
            (seen.len() == self.threads.len() && seen.values().all(fresh)).then_some(())
        });
    }

    /// Forgets what was lost so far.
    pub fn reset(&self) {
        self.wait_for_answers("answers before the next step");
        self.seen.lock().unwrap().values_mut().for_each(|seen| seen.lost.clear());
    }

    /// Fails if a connection got no answer since the last reset. For virtual addresses this needs the lease of
    /// [`PATIENT`](super::PATIENT), which does not expire when the machine stalls.
    #[track_caller]
    pub fn assert_nothing_lost(&self, what: &str) {
        self.wait_for_answers(what);
        let seen = self.seen.lock().unwrap().clone();
        let lost: BTreeMap<&IpAddr, _> = seen
            .iter()
            .filter(|(_, seen)| !seen.lost.is_empty())
            .map(|(address, seen)| (address, &seen.lost))
            .collect();
        assert!(lost.is_empty(), "{what}: connections without an answer: {lost:?}");
    }
}

fn connect(address: IpAddr) -> Result<(), ErrorKind> {
    match TcpStream::connect_timeout(&SocketAddr::new(address, PORT), TIMEOUT) {
        Err(error) if error.kind() != ErrorKind::ConnectionRefused => Err(error.kind()),
        _ => Ok(()),
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}
