//! The parts of the release tier, each of which should take at most an hour on two cores.
//! `tests/README.md` says which part a change touches.
//!
//! Invariant: a test is in exactly one part. The first rule that matches decides, and `rest` takes all other tests.

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    Upgrades,
    Packages,
    Kernels,
    Recipes,
    Manual,
    Machines,
    Simulations,
    Interfaces,
    Agent,
    Rollouts,
    Servers,
    Git,
    Access,
    Duravip,
    Logd,
    Cidr,
    Rest,
}

/// The tests that run the previous release or open recorded data. `tests/run` builds that release for no other part.
const UPGRADES: &[&str] = &[
    "alerts::released_",
    "cluster::upgrade::",
    "first_steps::packages::",
    "managed::upgraded_",
    "source::auditor_sees_no_old_login_names",
    "steps::released_",
    "tests/compat released_data::",
];

/// The prefixes of the titles in each part.
const RULES: &[(Part, &[&str])] = &[
    (Part::Upgrades, UPGRADES),
    (Part::Packages, &["first_steps::portable::"]),
    (Part::Kernels, &["kernels::"]),
    (Part::Recipes, &["recipes::"]),
    (Part::Manual, &["first_steps::"]),
    (Part::Machines, &["managed::booted::"]),
    (Part::Simulations, &["duravip/core ", "agent ", "agent/", "ecconfigd/replica "]),
    (Part::Interfaces, &["ansible_import::", "api_clients::", "console::", "release_checks::", "tests/compat "]),
    (Part::Agent, &["ageing::", "agent::", "plan::", "services::", "steps::"]),
    (Part::Rollouts, &["managed::", "pools::", "source::", "undo::"]),
    (Part::Servers, &["cluster::", "crash::", "ecconfigd ", "ecconfigd::", "years::"]),
    (Part::Git, &["git::", "repos "]),
    (Part::Access, &["logins::", "secrets::"]),
    (Part::Duravip, &["duravip ", "duravip::"]),
    (Part::Logd, &["logd"]),
    (Part::Cidr, &["cidr", "libs/blocks "]),
];

impl Part {
    pub fn of(title: &str) -> Part {
        for (part, prefixes) in RULES {
            if prefixes.iter().any(|prefix| title.starts_with(prefix)) {
                return *part;
            }
        }
        Part::Rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_rule_decides_the_part() {
        assert_eq!(Part::of("first_steps::packages::upgrade"), Part::Upgrades);
        assert_eq!(Part::of("first_steps::guides::shop"), Part::Manual);
        assert_eq!(Part::of("managed::booted::maintenance"), Part::Machines);
        assert_eq!(Part::of("managed::hanging_canary"), Part::Rollouts);
        assert_eq!(Part::of("new_module::recipes::case"), Part::Rest);
    }
}
