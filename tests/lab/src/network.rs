//! Network namespaces, and a switch between them. All of this needs root.

use std::fs::File;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::sched::{CloneFlags, setns, unshare};
use tiers::Need::{Root, Tool};
use tiers::needs;

use crate::ok;

/// Runs `ip` with these words, which must succeed.
#[track_caller]
pub fn ip(arguments: &str) {
    ok(Command::new("ip").args(arguments.split(' ')));
}

/// Moves this thread into a network namespace for good.
pub fn enter(namespace: &str) {
    setns(File::open(format!("/run/netns/{namespace}")).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
}

/// Runs a function in a network namespace.
pub fn within<T: Send>(namespace: &str, act: impl FnOnce() -> T + Send) -> T {
    on_own_thread(|| {
        enter(namespace);
        act()
    })
}

/// Runs a test in a new network, which has only a loopback interface.
#[track_caller]
pub fn in_own_network(test: impl FnOnce() + Send) {
    needs(&[Root, Tool("ip")]);
    on_own_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        ip("link set lo up");
        test();
    });
}

/// A namespace belongs to a thread, and to the processes that the thread starts.
pub(crate) fn on_own_thread<T: Send>(act: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(act).join().unwrap())
}

/// Namespaces around a switch, which is the bridge `br0` in a namespace of its own. All are removed on drop.
#[derive(Debug)]
pub(crate) struct Network {
    prefix: String,
    namespaces: Mutex<Vec<String>>,
}

impl Network {
    #[track_caller]
    pub fn new() -> Network {
        static NETWORKS: AtomicU32 = AtomicU32::new(0);
        needs(&[Root, Tool("ip")]);
        let prefix = format!("ec{}x{}", std::process::id(), NETWORKS.fetch_add(1, Ordering::Relaxed));
        let network = Network { prefix, namespaces: Mutex::default() };
        network.add("sw");
        network.add_bridge("br0");
        network
    }

    /// The namespace of the host with this name.
    pub fn namespace(&self, host: &str) -> String {
        format!("{}-{host}", self.prefix)
    }

    /// The namespace with the bridges and their ports.
    pub fn switch(&self) -> String {
        self.namespace("sw")
    }

    /// Adds a host without a connection, and returns its namespace.
    pub fn add(&self, host: &str) -> String {
        let namespace = self.namespace(host);
        // A test that was killed leaves its namespaces behind, and process ids repeat.
        remove(&namespace);
        ip(&format!("netns add {namespace}"));
        self.namespaces.lock().unwrap().push(namespace.clone());
        ip(&format!("-n {namespace} link set lo up"));
        namespace
    }

    pub fn add_bridge(&self, bridge: &str) {
        ip(&format!("-n {} link add {bridge} type bridge forward_delay 0 mcast_snooping 0", self.switch()));
        ip(&format!("-n {} link set {bridge} up", self.switch()));
    }

    /// Connects a host with a bridge.
    pub fn connect(&self, namespace: &str, cable: &Cable<'_>) {
        let (switch, Cable { interface, mac, addresses, port, bridge }) = (self.switch(), cable);
        let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
        ip(&format!("-n {namespace} link add {interface} address {mac} type veth peer name {port} netns {switch}"));
        ip(&format!("-n {switch} link set {port} master {bridge} up"));
        for address in *addresses {
            let no_detection = if address.contains(':') { " nodad" } else { "" };
            ip(&format!("-n {namespace} addr add {address} dev {interface}{no_detection}"));
        }
        ip(&format!("-n {namespace} link set {interface} up"));
    }
}

/// The connection between a host's interface and a bridge's port.
pub(crate) struct Cable<'a> {
    pub interface: &'a str,
    pub mac: [u8; 6],
    /// With their prefix lengths.
    pub addresses: &'a [&'a str],
    pub port: &'a str,
    pub bridge: &'a str,
}

impl Drop for Network {
    fn drop(&mut self) {
        self.namespaces.get_mut().unwrap().iter().for_each(|namespace| remove(namespace));
    }
}

fn remove(namespace: &str) {
    let _ = Command::new("ip").args(["netns", "del", namespace]).output();
}
