//! The file that describes a running cluster: its processes, addresses and credentials. It contains no secret.

use std::sync::Arc;

use super::layout::Layout;
use super::network;
use super::node::{Capabilities, Network, Node, Role};

/// `pids` has the process of each node and role. `address_port` leads to the virtual address.
pub(crate) fn text(
    layout: &Layout,
    capabilities: &Capabilities,
    nodes: &[Arc<Node>],
    pids: &[(String, Role, u32)],
    address_port: Option<u16>,
) -> String {
    let paragraphs = [
        summary(layout, capabilities, nodes.len()),
        nodes.iter().map(|node| processes(node, capabilities, pids)).collect(),
        nodes.first().map(|first| ways_in(layout, first, address_port)).unwrap_or_default(),
    ];
    paragraphs.join("\n")
}

fn summary(layout: &Layout, capabilities: &Capabilities, count: usize) -> String {
    let (plural, network) = match (count, &capabilities.network) {
        (1, Network::Own(why)) => ("node", format!("in a network namespace of its own ({why})")),
        (1, Network::Host(why)) => ("node", format!("on loopback ports ({why})")),
        (_, Network::Own(why)) => ("nodes", format!("each in a network namespace of its own ({why})")),
        (_, Network::Host(why)) => ("nodes", format!("on loopback ports ({why})")),
    };
    let mut text = format!("A cluster of {count} {plural} runs in {}, {network}.\n", layout.dir().display());
    if let Some(why) = &capabilities.no_checks {
        text +=
            &format!("Changes are not checked before they are installed, only rolled back when they fail ({why}).\n");
    }
    if matches!(capabilities.network, Network::Host(_)) {
        text += "Without network namespaces it has no virtual address, no logs and no counts.\n";
    }
    text
}

fn processes(node: &Node, capabilities: &Capabilities, pids: &[(String, Role, u32)]) -> String {
    let pid =
        |role: Role| pids.iter().rfind(|(name, of, _)| *name == node.name && *of == role).map_or(0, |(_, _, pid)| *pid);
    let duravip = match capabilities.network {
        Network::Own(_) => format!(", duravip pid {}", pid(Role::Duravip)),
        Network::Host(_) => String::new(),
    };
    format!(
        "  {}  https://{}  ecconfigd pid {}, agent pid {}, web service http://{} pid {}{duravip}\n",
        node.name,
        node.address(),
        pid(Role::Server),
        pid(Role::Agent),
        node.web_address(),
        pid(Role::Web)
    )
}

fn ways_in(layout: &Layout, first: &Node, address_port: Option<u16>) -> String {
    let mut text = format!("  console       https://{}/\n", first.address());
    if let Some(port) = address_port {
        let address = network::VIRTUAL_ADDRESS;
        text +=
            &format!("  web           http://127.0.0.1:{port}/ leads to {address}, which moves when its node fails\n");
    }
    text += &format!("  git           https://admin@{}/default.git\n", first.address());
    text += &format!("  user          admin, password in {}\n", layout.password().display());
    text += &format!("  certificate   {}\n", layout.ca().display());
    if layout.backup().exists() {
        text += &format!("  backup        {}, key in {}\n", layout.backup().display(), layout.backup_key().display());
    }
    text
}
