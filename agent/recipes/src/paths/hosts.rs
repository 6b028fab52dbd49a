//! `/etc/hosts`. A name may have several addresses, but most programs use only the first of each family.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use agent_machine::files;

use super::flaw::Flaw;

pub(super) fn check(file: &Path) -> Vec<Flaw> {
    let mut flaws = Vec::new();
    let mut first_addresses = BTreeMap::new();
    for (number, line) in (1..).zip(files::text(file).lines()) {
        let mut fields = line.split('#').next().unwrap_or_default().split_whitespace();
        // Files from other systems have lines such as `fe80::1%lo0 localhost`, which do no harm.
        let Some(written) = fields.next().filter(|written| !written.contains('%')) else { continue };
        let Ok(address) = written.parse::<IpAddr>() else {
            let message = "this line does not begin with an IP address, so it is ignored";
            flaws.push(Flaw::error(file, message).in_line(number));
            continue;
        };
        for name in fields {
            let first = *first_addresses.entry((name.to_ascii_lowercase(), address.is_ipv4())).or_insert(address);
            if first != address {
                let message = format!("most programs use {first} for {name}, because an earlier line says so");
                flaws.push(Flaw::warning(file, message).in_line(number));
            }
        }
    }
    flaws
}
