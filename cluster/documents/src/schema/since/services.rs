//! What was added to `services.toml` and to recipes after cluster version 3.

use cluster_api::version::{Feature, Reached};

use super::{too_new, visit};
use crate::location::KeyPath;
use crate::tree::Value;
use crate::{Document, Findings};

const SERVICE_KEYS: [&str; 7] = ["sources", "replaces", "users", "groups", "directories", "setup", "on_removal"];
const RECIPES: [(&str, Feature); 5] = [
    ("application", Feature::Prerequisites),
    ("logins", Feature::Prerequisites),
    ("postgresql", Feature::Prerequisites),
    ("quadlet", Feature::Quadlets),
    ("scripts", Feature::MachineFiles),
];

/// Refuses what the agents of the cluster may not know yet, in a `services.toml` or in a recipe. `is_own_recipe` says
/// whether the repository has a recipe of this name.
pub fn check_services(document: &Document, reached: &Reached, is_own_recipe: &dyn Fn(&str) -> bool) -> Findings {
    let mut findings = Findings::new();
    let mut refuse = |feature: Feature, pattern: &[&str], is_new: &dyn Fn(&str) -> bool| {
        visit(&document.root, &KeyPath::ROOT, pattern, &mut |path, location| {
            let text = match document.root.get(path).map(|item| &item.value) {
                Some(Value::String(text)) => text.as_str(),
                _ => "",
            };
            let key = pattern[pattern.len() - 1];
            if reached.version < feature.version() && is_new(text) {
                let name = if matches!(key, "*" | "use") { text } else { key };
                findings.push(too_new(name, feature, reached, location).with_key(path));
            }
        });
    };
    refuse(Feature::Prerequisites, &["maintenance"], &|_| true);
    refuse(Feature::Applications, &["variables"], &|_| true);
    for (recipe, feature) in RECIPES {
        refuse(feature, &["service", "*", "use"], &|name| name == recipe && !is_own_recipe(name));
    }
    for service in [&["service", "*"][..], &["on", "*"], &[]] {
        for key in SERVICE_KEYS {
            refuse(Feature::Prerequisites, &[service, &[key]].concat(), &|_| true);
        }
        for key in ["edits", "links"] {
            refuse(Feature::MachineFiles, &[service, &[key]].concat(), &|_| true);
        }
        refuse(Feature::Prerequisites, &[service, &["packages", "*"]].concat(), &|entry| entry.contains('='));
        refuse(Feature::MachineFiles, &[service, &["removes"]].concat(), &|_| true);
        refuse(Feature::DeclaredCommands, &[service, &["commands"]].concat(), &|_| true);
        for key in ["fetch", "roles", "databases"] {
            refuse(Feature::Applications, &[service, &[key]].concat(), &|_| true);
        }
        for key in ["user", "directory", "before_reload", "on_change", "timeout"] {
            refuse(Feature::Applications, &[service, &["setup", "*", key]].concat(), &|_| true);
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn built_in_quadlet_recipe_waits_for_version_5() {
        let document = Document::parse("default/services.toml", b"[service.web]\nuse = \"quadlet\"\n").unwrap();
        for (version, is_own, refusals) in [(4, false, 1), (4, true, 0), (5, false, 0)] {
            let findings = check_services(&document, &Reached { version, obstacle: None }, &|_| is_own);
            assert_eq!(findings.into_iter().count(), refusals, "{version} {is_own}");
        }
    }
}
