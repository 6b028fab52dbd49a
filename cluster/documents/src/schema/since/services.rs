//! What was added to `services.toml` and to recipes after cluster version 3.

use cluster_api::version::{Feature, Reached};

use super::{too_new, visit};
use crate::location::KeyPath;
use crate::tree::Value;
use crate::{Document, Findings};

const SERVICE_KEYS: [&str; 7] = ["sources", "replaces", "users", "groups", "directories", "setup", "on_removal"];
const RECIPES: [&str; 3] = ["application", "logins", "postgresql"];

/// Refuses what the agents of the cluster may not know yet, in a `services.toml` or in a recipe. `is_own_recipe` says
/// whether the repository has a recipe of this name.
pub fn check_services(document: &Document, reached: &Reached, is_own_recipe: &dyn Fn(&str) -> bool) -> Findings {
    let mut findings = Findings::new();
    let feature = Feature::Prerequisites;
    if reached.version >= feature.version() {
        return findings;
    }
    let mut refuse = |pattern: &[&str], is_new: &dyn Fn(&str) -> bool| {
        visit(&document.root, &KeyPath::ROOT, pattern, &mut |path, location| {
            let text = match document.root.get(path).map(|item| &item.value) {
                Some(Value::String(text)) => text.as_str(),
                _ => "",
            };
            let key = pattern[pattern.len() - 1];
            if is_new(text) {
                let name = if matches!(key, "*" | "use") { text } else { key };
                findings.push(too_new(name, feature, reached, location).with_key(path));
            }
        });
    };
    refuse(&["maintenance"], &|_| true);
    refuse(&["service", "*", "use"], &|name| RECIPES.contains(&name) && !is_own_recipe(name));
    for service in [&["service", "*"][..], &["on", "*"], &[]] {
        for key in SERVICE_KEYS {
            refuse(&[service, &[key]].concat(), &|_| true);
        }
        refuse(&[service, &["packages", "*"]].concat(), &|entry| entry.contains('='));
    }
    findings
}
