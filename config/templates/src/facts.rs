//! `<node>/facts.toml`: what a node has found out about its machine, under Ansible's names.
//!
//! Invariant: a node chooses these values, and they reach the files of other nodes. So each fact has a strict type, and
//! outside of `local` no text has a quote, a line end or a character that means something to a shell.

use std::net::IpAddr;

use config_documents::hint::nearest;
use config_documents::{Document, Item, Mistake, Mistakes, Table, Value, print};

/// Its name in the directory of a node.
pub const FILE: &str = "facts.toml";
/// Templates with `hostvars` read the facts of all nodes.
const MAX_BYTES: usize = 256 << 10;
const MAX_WORD_BYTES: usize = 255;

#[derive(Clone, Copy)]
enum Shape {
    Word,
    Words,
    Path,
    Address,
    Count,
    Flag,
    List(&'static Shape),
    /// Names, separated by spaces, with their shape.
    Record(Fields),
    /// Any words as keys.
    Map(&'static Shape),
    Any,
}
use Shape::*;

type Fields = &'static [(&'static str, Shape)];

const ADDRESS: Shape = Record(&[
    ("address netmask network broadcast gateway", Address),
    ("interface alias prefix scope macaddress type", Word),
    ("mtu", Count),
]);
/// The shape of a fact that has the name of an interface.
const INTERFACE: Shape = Record(&[
    ("device macaddress type", Word),
    ("active", Flag),
    ("mtu", Count),
    ("ipv4", ADDRESS),
    ("ipv4_secondaries ipv6", List(&ADDRESS)),
]);
const FACTS: Fields = &[
    ("hostname nodename fqdn domain system kernel architecture machine service_mgr pkg_mgr", Word),
    ("distribution_version distribution_major_version", Word),
    ("distribution distribution_release os_family", Words),
    ("processor_count processor_cores processor_threads_per_core processor_vcpus processor_nproc", Count),
    ("memtotal_mb swaptotal_mb", Count),
    ("default_ipv4 default_ipv6", ADDRESS),
    ("all_ipv4_addresses all_ipv6_addresses", List(&Address)),
    ("interfaces", List(&Word)),
    ("mounts", List(&Record(&[("mount device options", Path), ("fstype", Word)]))),
    ("systemd", Record(&[("version", Count)])),
    ("packages", Map(&List(&Record(&[("name version", Word)])))),
    ("local", Map(&Any)),
];
/// Facts that Ansible has on every Linux machine, and we do not.
const LEFT_OUT: &str = "apparmor bios_version cmdline date_time devices distribution_file_variety \
    distribution_minor_version dns env fips is_chroot kernel_version lsb machine_id memfree_mb memory_mb \
    processor product_name product_serial product_uuid python python_version selinux ssh_host_key_ecdsa_public \
    ssh_host_key_ed25519_public ssh_host_key_rsa_public swapfree_mb system_capabilities system_capabilities_enforced \
    system_vendor uptime_seconds user_dir user_gid user_id user_uid userspace_architecture userspace_bits \
    virtualization_role virtualization_type";

pub fn is_known(name: &str) -> bool {
    shape_of(FACTS, name).is_some()
}

pub(super) fn is_left_out(name: &str) -> bool {
    LEFT_OUT.split(' ').any(|known| known == name)
}

/// Whether a text may be a name or a version.
pub fn is_word(text: &str) -> bool {
    text.len() <= MAX_WORD_BYTES && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-+:~".contains(c))
}

/// Whether a text may be a path or the options of a mount.
pub fn is_path(text: &str) -> bool {
    text.split(['/', ',', '=', '@']).all(is_word)
}

/// The name of the fact that describes an interface.
pub fn interface_key(interface: &str) -> String {
    interface.replace(['-', ':'], "_")
}

/// Parses and validates the file.
pub fn parse(path: &str, data: &[u8]) -> Result<serde_json::Value, Mistakes> {
    if data.len() > MAX_BYTES {
        return Err(Mistake::whole(path, format!("the facts of a node may have at most {}KiB", MAX_BYTES >> 10)).into());
    }
    let root = Document::parse(path, data)?.root;
    let facts = print::json(&root);
    let interfaces: Vec<String> = facts["interfaces"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|name| name.as_str().map(interface_key))
        .collect();
    let mut mistakes = Mistakes::new();
    let other = |name: &str| (interfaces.iter().any(|known| known == name) && !is_left_out(name)).then_some(INTERFACE);
    check_table(&root, FACTS, &other, &mut mistakes);
    mistakes.into_result(facts)
}

/// Reduces the facts of a pool's member to those that `hostvars` has.
///
/// Whoever has the pool's token chooses them, and the servers commit them without the consent of an account with
/// `control`. The servers do check the addresses, and never commit a member's `local`.
pub(super) fn restrict_for_member(facts: &mut serde_json::Value) {
    let Some(facts) = facts.as_object_mut() else { return };
    facts.retain(|name, fact| match name.as_str() {
        "local" | "all_ipv4_addresses" | "all_ipv6_addresses" => true,
        "default_ipv4" | "default_ipv6" => keep_addresses(fact),
        // Any unknown name is that of an interface.
        name => !is_known(name) && keep_addresses(fact),
    });
}

/// Removes all plain values other than those of the key `address`. Returns false if this is such a value itself.
fn keep_addresses(fact: &mut serde_json::Value) -> bool {
    match fact {
        serde_json::Value::Object(fields) => fields.retain(|key, value| key == "address" || keep_addresses(value)),
        serde_json::Value::Array(items) => items.retain_mut(keep_addresses),
        _ => return false,
    }
    true
}

fn shape_of(fields: Fields, name: &str) -> Option<Shape> {
    fields.iter().find(|(names, _)| names.split(' ').any(|known| known == name)).map(|(_, shape)| *shape)
}

fn check_table(table: &Table, fields: Fields, other: &dyn Fn(&str) -> Option<Shape>, mistakes: &mut Mistakes) {
    for (name, item) in &table.entries {
        if let Some(shape) = shape_of(fields, name).or_else(|| other(name)) {
            check(item, shape, mistakes);
            continue;
        }
        let hint = match nearest(name, fields.iter().flat_map(|(names, _)| names.split(' '))) {
            Some(near) => format!("did you mean \"{near}\"?"),
            None => "your own values belong into vars.yml".to_owned(),
        };
        mistakes.push(Mistake::at_location(&item.location(), format!("{name:?} is no known fact")).with_hint(hint));
    }
}

fn check(item: &Item, shape: Shape, mistakes: &mut Mistakes) {
    let expected = match (shape, &item.value) {
        (Any, _) | (Flag, Value::Boolean(_)) | (Count, Value::Integer(0..)) => return,
        (Word, Value::String(text)) if is_word(text) => return,
        (Words, Value::String(text)) if is_word(&text.replace(' ', "_")) => return,
        (Path, Value::String(text)) if is_path(text) => return,
        (Address, Value::String(text)) if text.is_empty() || text.parse::<IpAddr>().is_ok() => return,
        (List(inner), Value::Array(items)) => return items.iter().for_each(|item| check(item, *inner, mistakes)),
        (Record(fields), Value::Table(table)) => return check_table(table, fields, &|_| None, mistakes),
        (Map(inner), Value::Table(table)) => {
            return check_table(table, &[], &|name| is_word(name).then_some(*inner), mistakes);
        }
        (Word | Words, _) => "text of at most 255 letters, digits and ._-+:~",
        (Path, _) => "text of letters, digits and ._-+:~/,=@",
        (Address, _) => "an IP address",
        (Count, _) => "a whole number from 0",
        (Flag, _) => "true or false",
        (List(_), _) => "an array",
        (Record(_) | Map(_), _) => "a table",
    };
    mistakes.push(Mistake::at_location(&item.value_location(), format!("this fact must be {expected}")));
}
