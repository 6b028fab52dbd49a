//! Translates the tables of hooks in `duravip.toml` for the core.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use config_documents::schema::duravip::{Duravip, Hook, Placement, Vip};
use duravip_core::{Binding, HookConfig, HookSpec, Subject};

/// `timeout_elsewhere` is the longest timeout of a required hook in the other members' layers.
pub fn translate(duravip: &Duravip, timeout_elsewhere: Duration) -> HookConfig {
    let mut all = bindings(duravip, "hook", &duravip.hook, |_| true);
    for (name, hook) in &duravip.hooks {
        all.extend(bindings(duravip, &format!("hooks.{name}"), hook, |vip| vip.hooks.contains(name)));
    }
    let longest_timeout = longest_timeout(duravip).max(timeout_elsewhere);
    HookConfig { bindings: all, longest_timeout, retry_after: duravip.retry_after.get() }
}

/// The longest timeout of the document's required hooks.
pub fn longest_timeout(duravip: &Duravip) -> Duration {
    let required = duravip.hooks.values().chain([&duravip.hook]).filter(|hook| hook.required);
    required.map(|hook| hook.timeout.get()).max().unwrap_or_default()
}

fn bindings(duravip: &Duravip, name: &str, hook: &Hook, applies: impl Fn(&Vip) -> bool) -> Vec<Binding> {
    if hook.acquired.is_none() && hook.before_release.is_none() && hook.released.is_none() {
        return Vec::new();
    }
    let mut groups: BTreeMap<IpAddr, Vec<&Vip>> = BTreeMap::new();
    for vip in duravip.vips.values() {
        let primary = match vip.placement {
            Placement::Follows(primary) if hook.group => primary,
            _ => vip.address,
        };
        groups.entry(primary).or_default().push(vip);
    }
    groups.retain(|_, group| group.iter().any(|vip| applies(vip)));
    let spec = Arc::new(HookSpec {
        name: name.into(),
        acquired: hook.acquired.clone(),
        before_release: hook.before_release.clone(),
        released: hook.released.clone(),
        batch: hook.batch,
        required: hook.required,
        timeout: hook.timeout.get(),
        attempts: hook.attempts,
        backoff: hook.backoff.get(),
    });
    let subjects = groups.iter().filter_map(|(primary, group)| subject(duravip, *primary, group));
    subjects.map(|subject| Binding { hook: spec.clone(), subject: Arc::new(subject) }).collect()
}

fn subject(duravip: &Duravip, address: IpAddr, group: &[&Vip]) -> Option<Subject> {
    let primary = duravip.vips.get(&address)?;
    let topology = duravip.topologies.get(&primary.topology)?;
    Some(Subject {
        address,
        name: primary.name.clone(),
        interface: topology.interface.clone(),
        prefix_length: topology.prefix_length,
        addresses: group.iter().map(|vip| vip.address).collect(),
    })
}
