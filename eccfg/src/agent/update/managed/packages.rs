//! Installs missing packages with apt.
//!
//! Maintainer scripts start services through `systemctl`, which ignores that under `SYSTEMD_OFFLINE`. Unlike a
//! `policy-rc.d`, the variable concerns no other installation, and a crash leaves nothing behind.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_api::{NOT_FOUND_STATUS, ReportState, StepReport, Target};

use super::Managed;
use super::units;
use crate::agent::services::Service;
use crate::agent::services::step::{StepKind, why_failed};
use crate::agent::stop::Stop;
use crate::agent::update::activation::{Commands, Progress};

/// The name of the step in reports.
const STEP: &str = "packages";
const INSTALL: &str = "apt-get install --quiet --yes --no-upgrade -oAPT::Cmd::Pattern-Only=true \
    -oAPT::Get::AutomaticRemove=false -oAcquire::Retries=3 -oDPkg::Lock::Timeout=10 -oDpkg::Use-Pty=0 \
    -oDpkg::Options::=--force-confdef -oDpkg::Options::=--force-confold";
const UPDATE: &str = "apt-get update --quiet -oAcquire::Retries=3";
const REPAIR: &str = "dpkg --configure --pending --force-confdef --force-confold";
const ENVIRONMENT: [(&str, &str); 6] = [
    ("SYSTEMD_OFFLINE", "1"),
    ("DEBIAN_FRONTEND", "noninteractive"),
    ("UCF_FORCE_CONFFOLD", "1"),
    ("APT_LISTCHANGES_FRONTEND", "none"),
    ("NEEDRESTART_SUSPEND", "1"),
    ("LC_ALL", "C"),
];

pub(super) enum Installation {
    Done,
    /// Another program has the package manager's lock.
    Busy,
    Failed(String, Option<StepReport>),
}

/// Those of the packages that are neither installed nor provided by an installed one.
pub(super) async fn missing(packages: &[String]) -> Vec<String> {
    if packages.is_empty() {
        return Vec::new();
    }
    let of_dpkg = output("dpkg-query", &["--show", "--showformat=${db:Status-Status} ${Package}, ${Provides}\n"]).await;
    let of_rpm = output("rpm", &["--query", "--all", "--queryformat=installed [%{PROVIDENAME}, ]\n"]).await;
    let mut installed: BTreeSet<&str> = BTreeSet::new();
    for (status, names) in of_dpkg.lines().chain(of_rpm.lines()).filter_map(|line| line.split_once(' ')) {
        if status == "installed" || status.starts_with("triggers") {
            installed.extend(names.split(',').filter_map(|name| name.split_whitespace().next()));
        }
    }
    packages.iter().filter(|name| !installed.contains(name.as_str())).cloned().collect()
}

/// Empty if the machine lacks the program.
async fn output(program: &str, arguments: &[&str]) -> String {
    let output = tokio::process::Command::new(program).args(arguments).output().await;
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

impl Managed {
    /// `declared` are the packages of all services, none of which may be upgraded.
    pub(super) async fn install_packages(
        &self,
        service: &Service,
        declared: &[&String],
        target: &Target,
        commands: &Commands,
        progress: &Progress<'_>,
    ) -> Installation {
        let names = missing(&service.packages).await.join(" ");
        if names.is_empty() {
            return Installation::Done;
        }
        tracing::info!(service = service.name, packages = names, "installing packages");
        commands.say(progress, ReportState::Fetched, format!("installs the packages {names}"));
        let mut new_units = units::not_found(&service.units).await;
        new_units.retain(|unit| !self.state.get().units.contains_key(unit));
        let apt = Apt { commands, timeout: self.settings.package_time, service, target, names: &names, declared };
        let installation = apt.install().await;
        if !matches!(installation, Installation::Busy) {
            units::keep_from_boot(&new_units).await;
        }
        installation
    }
}

struct Apt<'a> {
    commands: &'a Commands,
    timeout: Duration,
    service: &'a Service,
    target: &'a Target,
    /// Separated by spaces.
    names: &'a str,
    declared: &'a [&'a String],
}

impl Apt<'_> {
    async fn install(&self) -> Installation {
        let first = self.attempt().await;
        let Installation::Failed(_, Some(step)) = &first else { return first };
        // A new machine has no lists of packages, and old lists name files that have left the mirror.
        let remedy = if step.output.contains("dpkg was interrupted") { REPAIR } else { UPDATE };
        if is_busy(&self.run(remedy).await) {
            return Installation::Busy;
        }
        self.attempt().await
    }

    async fn attempt(&self) -> Installation {
        let mut step = self.run(&format!("{INSTALL} --simulate -- {}", self.names)).await;
        if step.exit == Some(NOT_FOUND_STATUS) {
            return Installation::Failed(format!("this system has no apt; install {} on it", self.names), None);
        }
        if let Some(harm) = harm(&step.output, self.declared) {
            return Installation::Failed(format!("installing {} would {harm}", self.names), None);
        }
        if step.ok {
            step = self.run(&format!("{INSTALL} --no-remove -- {}", self.names)).await;
        }
        let Some(why) = why_failed(&step) else { return Installation::Done };
        if is_busy(&step) {
            return Installation::Busy;
        }
        let error = step.output.lines().find_map(|line| line.strip_prefix("E: ")).map(str::to_owned);
        Installation::Failed(error.unwrap_or(why), Some(step))
    }

    /// Neither a stop of the agent nor its successor ends the command: that would leave packages half installed.
    async fn run(&self, line: &str) -> StepReport {
        let argv: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let mut step = self.commands.step(self.service, StepKind::Check, &argv, self.target);
        step.env = ENVIRONMENT.iter().map(|(name, value)| ((*name).to_owned(), (*value).into())).collect();
        (step.cwd, step.timeout, step.data) = ("/".into(), self.timeout, None);
        StepReport { step: STEP.to_owned(), ..step.run(&Stop::never()).await }
    }
}

fn is_busy(step: &StepReport) -> bool {
    let is_locked =
        |line: &str| line.starts_with("E: Could not get lock") || line.contains("locked by another process");
    !step.ok && (step.output.lines().any(is_locked) || step.output.contains("is another process using it?"))
}

/// What a simulated installation does that it must not.
fn harm(simulation: &str, declared: &[&String]) -> Option<String> {
    let mut harms = Vec::new();
    for line in simulation.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["Remv" | "Purg", name, ..] => harms.push(format!("remove {name}")),
            // The installed version stands in brackets, the new one in parentheses.
            ["Inst", name, old, new, ..] if old.starts_with('[') && declared.iter().any(|known| *known == name) => {
                let is_other = old.trim_matches(['[', ']']) != new.trim_start_matches('(');
                harms.extend(is_other.then(|| format!("upgrade {name}")));
            }
            _ => {}
        }
    }
    (!harms.is_empty()).then(|| harms.join(", "))
}
