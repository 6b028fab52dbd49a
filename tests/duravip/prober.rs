//! A host outside the cluster that probes every address continuously and records which hardware address
//! answers.
//!
//! Every probe reaches all nodes, so two answers to one probe indicate two owners. A single such round may be
//! caused by a frame that was queued while the address moved; two in a row are a violation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use duravip::effects::address_manager::AddressManager;
use duravip::effects::announce::{ARP, Arp, IPV6, Sender, icmpv6_frame, multicast_mac};
use duravip::sys::packet_socket;
use lab::addresses::{Lab, Owners};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{MsgFlags, recv};

/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
const OWN_MAC: [u8; 6] = [2, 0x77, 0, 0, 0, 1];
const OWN_V4: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// Observations of an address.
#[derive(Debug, Clone, Default)]
struct Observation {
    /// The last host that answered.
    last: Option<[u8; 6]>,
    /// Rounds since the last answer.
    unanswered: u32,
    /// Consecutive rounds with two answers.
    double_answers: u32,
    /// Hosts that answered in two consecutive rounds with two answers.
    violations: BTreeSet<[u8; 6]>,
    /// The host that made the last announcement.
    announced: Option<[u8; 6]>,
}

/// A running prober.
#[derive(Debug)]
pub struct Prober {
    observations: Arc<Mutex<BTreeMap<IpAddr, Observation>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    names: BTreeMap<[u8; 6], String>,
}

impl Prober {
    /// Probes these addresses from now on.
    pub fn start(lab: &Lab, addresses: impl IntoIterator<Item = IpAddr>) -> Prober {
        let observations: BTreeMap<IpAddr, Observation> =
            addresses.into_iter().map(|address| (address, Observation::default())).collect();
        let observations = Arc::new(Mutex::new(observations));
        let stop = Arc::new(AtomicBool::new(false));
        let namespace = File::open(format!("/var/run/netns/{}", lab.outside())).unwrap();
        let thread = std::thread::spawn({
            let (observations, stop) = (observations.clone(), stop.clone());
            move || {
                setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
                probe_loop(&observations, &stop);
            }
        });
        let names = lab.machines.iter().map(|machine| (machine.mac, machine.name.clone())).collect();
        Prober { observations, stop, thread: Some(thread), names }
    }

    fn name(&self, mac: [u8; 6]) -> String {
        self.names.get(&mac).cloned().unwrap_or_else(|| format!("{mac:x?}"))
    }

    /// The node that answers for each address; `None` if the last probes got no answer.
    pub fn answering(&self) -> BTreeMap<IpAddr, Option<String>> {
        let observations = self.observations.lock().unwrap();
        let who = |observation: &Observation| {
            observation.last.filter(|_| observation.unanswered < 20).map(|mac| self.name(mac))
        };
        observations.iter().map(|(address, observation)| (*address, who(observation))).collect()
    }

    /// Waits until the cluster has settled with owners that satisfy `wanted` and exactly these answer. Fails
    /// if two nodes ever answered for one address.
    #[track_caller]
    pub fn wait_settled(&self, lab: &Lab, what: &str, wanted: impl Fn(&Owners) -> bool) -> Owners {
        let owners = lab.wait_settled_and(what, wanted, |owners| self.check_answers(owners));
        self.assert_one_owner(what);
        owners
    }

    /// The same; each owner must also have made the last announcement on the segment.
    #[track_caller]
    pub fn wait_settled_and_announced(&self, lab: &Lab, what: &str, wanted: impl Fn(&Owners) -> bool) -> Owners {
        let owners = lab.wait_settled_and(what, wanted, |owners| {
            self.check_answers(owners)?;
            let announced = self.last_announcements();
            let differs = owners.iter().find(|(address, owner)| announced.get(*address) != Some(*owner));
            match differs {
                Some((address, _)) => Err(format!("{address} was last announced by {:?}", announced.get(address))),
                None => Ok(()),
            }
        });
        self.assert_one_owner(what);
        owners
    }

    /// Checks that the owners answer for the probed addresses.
    fn check_answers(&self, owners: &Owners) -> Result<(), String> {
        let answering = self.answering();
        match answering.iter().find(|(address, who)| who.as_ref() != owners.get(*address)) {
            Some((address, who)) => Err(format!("{address} is answered for by {who:?}; all answers: {answering:?}")),
            None => Ok(()),
        }
    }

    /// The node that last announced each address.
    pub fn last_announcements(&self) -> BTreeMap<IpAddr, String> {
        let observations = self.observations.lock().unwrap();
        observations
            .iter()
            .filter_map(|(address, observation)| Some((*address, self.name(observation.announced?))))
            .collect()
    }

    /// Fails if two nodes have answered for one address.
    #[track_caller]
    pub fn assert_one_owner(&self, what: &str) {
        let observations = self.observations.lock().unwrap();
        for (address, observation) in observations.iter() {
            let names: Vec<String> = observation.violations.iter().map(|mac| self.name(*mac)).collect();
            assert!(names.is_empty(), "{what}: {address} was answered for by {names:?} concurrently");
        }
    }
}

impl Drop for Prober {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn probe_loop(observations: &Mutex<BTreeMap<IpAddr, Observation>>, stop: &AtomicBool) {
    let index = AddressManager::open().unwrap().interfaces()["eth0"].index;
    let sockets = [packet_socket(index, ARP).unwrap(), packet_socket(index, IPV6).unwrap()];
    let probes: Vec<Vec<u8>> = observations.lock().unwrap().keys().map(|address| probe_frame(*address)).collect();
    let mut sender = Sender::default();
    while !stop.load(Ordering::Relaxed) {
        let _ = sender.send(index, &probes);
        std::thread::sleep(PROBE_INTERVAL);
        let mut round: BTreeMap<IpAddr, BTreeSet<[u8; 6]>> = BTreeMap::new();
        let mut observations = observations.lock().unwrap();
        for (address, mac, solicited) in received(&sockets) {
            if solicited {
                round.entry(address).or_default().insert(mac);
            } else if let Some(observation) = observations.get_mut(&address) {
                observation.announced = Some(mac);
            }
        }
        for (address, observation) in observations.iter_mut() {
            let answers = round.remove(address).unwrap_or_default();
            observation.unanswered = if answers.is_empty() { observation.unanswered + 1 } else { 0 };
            observation.double_answers = if answers.len() > 1 { observation.double_answers + 1 } else { 0 };
            if observation.double_answers >= 2 {
                observation.violations.extend(&answers);
            }
            observation.last = answers.first().copied().or(observation.last);
        }
    }
}

fn probe_frame(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(target) => {
            Arp { reply: false, sender_mac: OWN_MAC, sender: OWN_V4, target_mac: [0; 6], target }.frame([0xFF; 6])
        }
        IpAddr::V6(target) => {
            let [.., a, b, c] = target.octets();
            let group = Ipv6Addr::from([0xFF, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xFF, a, b, c]);
            let mut message = vec![135, 0, 0, 0, 0, 0, 0, 0];
            message.extend(target.octets());
            message.extend([1, 1]);
            message.extend(OWN_MAC);
            icmpv6_frame(multicast_mac(group), OWN_MAC, "fd77::1".parse().unwrap(), group, &message)
        }
    }
}

/// Received answers and announcements: address, hardware address, and whether it answers a probe.
fn received(sockets: &[OwnedFd]) -> Vec<(IpAddr, [u8; 6], bool)> {
    let mut received = Vec::new();
    let mut frame = [0; 2048];
    for socket in sockets {
        while let Ok(length) = recv(socket.as_raw_fd(), &mut frame, MsgFlags::MSG_DONTWAIT) {
            let frame = &frame[..length];
            if let Some(packet) = Arp::read(frame) {
                let solicited = packet.reply && packet.target_mac == OWN_MAC;
                if packet.sender_mac != OWN_MAC && !packet.sender.is_unspecified() {
                    received.push((packet.sender.into(), packet.sender_mac, solicited));
                }
            } else if length >= 78 && frame[20] == 58 && frame[54] == 136 {
                let target: [u8; 16] = frame[62..78].try_into().unwrap();
                received.push((Ipv6Addr::from(target).into(), frame[6..12].try_into().unwrap(), frame[58] & 0x40 != 0));
            }
        }
    }
    received
}
