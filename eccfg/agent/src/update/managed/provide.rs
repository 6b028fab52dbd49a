//! Gives the services of an update what their files need: sources, packages, users and groups, directories. Each kind is
//! provided for all services before the next kind, because it may bring what another service needs for that.

use std::time::Duration;

use cluster_api::{FailureCause, NodeFailure, ReportState, StepReport};
use eccfg_agent_core::{Event, Refusal};

use super::Managed;
use super::declared::Declared;
use super::packages::Need;
use super::prepare::{Update, change_of};
use super::sources::Blamed;
use super::state::Membership;
use crate::os::{self, Obstacle, accounts, directories};
use crate::services::{Service, Services};

/// The name of the step in reports.
const STEP: &str = "packages";
/// The pause after a temporary obstacle. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

impl Managed {
    /// Returns what keeps the update from going on, if anything does.
    pub(super) async fn provide(
        &mut self,
        update: Update<'_>,
        accepted: &Declared,
        desired: &Declared,
    ) -> Option<Event> {
        let mut services = desired.services.clone();
        services.retain(|service| !self.is_replaced(&service.name));
        let (service, obstacle) = match self.provide_all(update, accepted, &Services(services).ordered().0).await {
            Ok(()) => {
                self.retry_pause.take_if(|_| update.transition.to.is_whole());
                self.failing_sources.retain(|service, _| update.transition.to.held.contains_key(service));
                return None;
            }
            Err(blamed) => blamed,
        };
        self.note_obstacle(&service, &obstacle);
        let why = format!("the prerequisites of {service} are not met: {obstacle}");
        Some(match obstacle {
            _ if update.commands.stop.is_requested() => Event::Interrupted,
            Obstacle::Busy => update.wait("waits for the package manager".to_owned()),
            Obstacle::Unreachable(_) | Obstacle::Temporary(_) => self.try_later(update, service, why),
            Obstacle::Refused { output, .. } => {
                let mut refusal = Refusal::new(why, change_of(&service));
                let step = StepReport { service, step: STEP.into(), ok: false, exit: None, duration_ms: 0, output };
                refusal.failure.steps.extend(Some(step).filter(|step| !step.output.is_empty()));
                Event::Refused(refusal)
            }
        })
    }

    /// A way back needs the former owners and modes, and a reboot empties `/run`. Nothing may keep either from going on.
    pub(in crate::update) async fn restore_directories(&self) {
        for service in self.services.0.iter().filter(|service| !service.is_idle) {
            if let Err(error) = provide_directories(service).await {
                tracing::warn!(service = service.name, %error, "a directory is not as declared");
            }
        }
    }

    /// Whether a service has left the repository, and stays on the machine as it is.
    pub(super) fn is_kept(&self, name: &str, declared: &[Service]) -> bool {
        declared.iter().all(|service| service.name != name) && self.state.get().settled.contains(name)
    }

    /// Records whether a service waits for a source of packages.
    fn note_obstacle(&mut self, service: &str, obstacle: &Obstacle) {
        match obstacle {
            Obstacle::Unreachable(why) => {
                self.failing_sources.insert(service.to_owned(), why.clone());
            }
            Obstacle::Temporary(_) | Obstacle::Refused { .. } => {
                self.failing_sources.remove(service);
            }
            // This try has not asked the sources.
            Obstacle::Busy => {}
        }
    }

    /// In a ring, a refusal would revert the commit. Otherwise it lets the other services go on.
    fn try_later(&mut self, update: Update<'_>, service: String, why: String) -> Event {
        let pause = self.retry_pause.map_or(FIRST_PAUSE, |last| LONGEST_PAUSE.min(last * 2));
        self.retry_pause = Some(pause);
        let why = format!("{why}; the agent tries again");
        if update.transition.in_rings {
            update.commands.say(update.progress, ReportState::Fetched, why);
            return Event::Postponed(pause);
        }
        let cause = NodeFailure { service: Some(service), ..FailureCause::Other.into() };
        Event::Refused(Refusal::new(why, cause).transient())
    }

    async fn provide_all(&mut self, update: Update<'_>, accepted: &Declared, all: &[Service]) -> Result<(), Blamed> {
        let transition = update.transition;
        let renewed = self.place_sources(all, &transition.to).await?;
        let mut due: Vec<&Service> = all.iter().filter(|one| !transition.to.held.contains_key(&one.name)).collect();
        due.retain(|one| update.is_install_due || renewed.contains(&one.name) || has_other_needs(one, accepted));
        if let Some(begun) = self.state.get().installation {
            self.resume_installation(all).await.map_err(|obstacle| (begun.service, obstacle))?;
        }

        for service in due.iter().copied() {
            let need = Need {
                service,
                former: accepted.get(&service.name).map_or(&[], |former| &former.packages),
                is_revert: transition.reverted.services.contains_key(&service.name),
                has_new_sources: renewed.contains(&service.name),
            };
            if !service.packages.is_empty() && has_other_needs(service, accepted) {
                let detail = format!("installs the packages {}", service.packages.join(" "));
                update.commands.say(update.progress, ReportState::Fetched, detail);
            }
            if self.provide_packages(&need, all).await.map_err(|obstacle| (service.name.clone(), obstacle))? {
                self.got_packages.insert(service.name.clone());
            }
        }
        for service in &due {
            self.provide_accounts(service).await.map_err(|obstacle| (service.name.clone(), obstacle))?;
        }
        for service in &due {
            provide_directories(service).await.map_err(|obstacle| (service.name.clone(), obstacle))?;
        }
        Ok(())
    }

    async fn provide_accounts(&mut self, service: &Service) -> Result<(), Obstacle> {
        for name in service.prerequisites.groups.clone() {
            os::perform(move || accounts::provide_group(&name)).await?;
        }
        for user in service.prerequisites.users.clone() {
            self.remarks.extend(os::perform(move || accounts::provide_user(&user)).await?);
        }
        for membership in memberships_of(service) {
            let Membership { user, group } = membership.clone();
            let join = move || {
                accounts::provide_group(&group)?;
                let is_new = !accounts::is_member(&user, &group)?;
                accounts::set_member(&user, &group, true).map(|()| is_new)
            };
            if os::perform(join).await? {
                self.state
                    .change(|state| state.memberships.entry(service.name.clone()).or_default().extend([membership]));
            }
        }
        Ok(())
    }
}

fn has_other_needs(service: &Service, accepted: &Declared) -> bool {
    let Some(known) = accepted.get(&service.name) else { return true };
    known.packages != service.packages
        || known.prerequisites != service.prerequisites
        || known.is_idle != service.is_idle
}

pub(super) fn memberships_of(service: &Service) -> Vec<Membership> {
    let mut all = Vec::new();
    for user in &service.prerequisites.users {
        all.extend(user.groups.iter().map(|group| Membership { user: user.name.clone(), group: group.clone() }));
    }
    all
}

async fn provide_directories(service: &Service) -> Result<(), Obstacle> {
    let declared = service.prerequisites.directories.clone();
    if declared.is_empty() {
        return Ok(());
    }
    os::perform(move || declared.iter().try_for_each(directories::provide)).await
}
