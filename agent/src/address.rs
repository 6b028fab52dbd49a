//! Notices when this machine no longer has the `address` that `global/cluster.toml` gives it.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use config_documents::schema::values::Host;
use config_documents::{MemoryFiles, conf};
use ec_daemon::own_address;
use ec_wire::symptoms::Symptom;
use ec_wire::sync::blocking;

const DOCUMENT: &str = "global/cluster.toml";
/// Listing the interfaces takes long on a machine with thousands of virtual addresses.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct AddressCheck {
    node: String,
    path: PathBuf,
    /// The document of the last check, and the node's address in it. It is parsed only when it changes.
    document: Vec<u8>,
    address: Option<IpAddr>,
    checked: Instant,
    symptom: Option<Symptom>,
}

impl AddressCheck {
    pub(super) fn new(node: &str, wc: &Path) -> Self {
        let path = wc.join(DOCUMENT);
        Self {
            node: node.to_owned(),
            path,
            document: Vec::new(),
            address: None,
            checked: Instant::now(),
            symptom: None,
        }
    }

    pub(super) async fn symptom(&mut self) -> Option<Symptom> {
        let document = tokio::fs::read(&self.path).await.unwrap_or_default();
        if document != self.document {
            self.address = address_in(&document, &self.node);
            self.document = document;
        } else if self.checked.elapsed() < CHECK_INTERVAL {
            return self.symptom.clone();
        }
        let address = self.address;
        self.symptom = blocking(move || own_address::check(address?)).await.unwrap_or_default();
        self.checked = Instant::now();
        self.symptom.clone()
    }
}

fn address_in(document: &[u8], node: &str) -> Option<IpAddr> {
    let files = MemoryFiles([(DOCUMENT.to_owned(), document.to_vec())].into());
    match conf::read_cluster(&files).ok()?.nodes.remove(node)?.address? {
        Host::Ip(address) => Some(address),
        Host::Name(_) => None,
    }
}
