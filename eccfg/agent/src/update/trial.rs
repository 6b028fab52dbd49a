//! The steps of an update up to its checks, for revisions that the node is never going to get.

use cluster_api::StepReport;
use cluster_api::error::Failure;
use cluster_daemon::control::Parts;
use cluster_daemon::delegation::trial::{Accepted, REFUSED};
use eccfg_agent_core::{Event, Heads, Transition};
use serde_json::{Value, json};

use super::driver::Driver;
use super::effects::{Effects, Work};
use super::error::UpdaterError;
use super::managed::Tried;
use super::switch::Staging;
use crate::install::InstallError;
use crate::services::isolate::View;
use crate::stop::Stop;

type Answer = Result<Value, Failure>;

impl Driver {
    /// Checks revisions whose objects are here, and discards them. `parts` gets the report of each check.
    pub(crate) async fn rehearse(&mut self, heads: Heads, parts: &Parts, stop: &Stop) -> Result<Answer, UpdaterError> {
        let Some(transition) = self.agent().trial(heads) else {
            let busy = Failure::new("an update of this node has not ended").hint("try again later").code("busy");
            return Ok(Err(busy));
        };
        let answer = self.effects.rehearse(transition, parts, stop).await;
        self.effects.abandon().await;
        answer
    }
}

impl Effects {
    async fn rehearse(&mut self, transition: Transition, parts: &Parts, stop: &Stop) -> Result<Answer, UpdaterError> {
        let unchecked = match self.managed.try_services(&transition).await? {
            Tried::Ready(unchecked) => unchecked,
            Tried::Refused(why) => return Ok(refused(why)),
        };
        self.work = Work::of(transition);
        for (service, missing) in unchecked {
            let output = format!("not checked: a trial run does not install {missing}");
            let step = StepReport { service, step: "check".into(), ok: true, exit: None, duration_ms: 0, output };
            // If the receiver is gone, no client waits for the answer.
            let _ = parts.send(step).await;
        }
        match self.stage_transition("trial run").await? {
            Staging::Done(staged) => self.work.staged = Some(*staged),
            Staging::Blocked(why) => return Ok(refused(why)),
        }
        if let Event::Refused(refusal) = self.plan_offline().await? {
            return Ok(refused(refusal.failure.message));
        }
        self.check_sealed(parts, stop).await
    }

    async fn check_sealed(&mut self, parts: &Parts, stop: &Stop) -> Result<Answer, UpdaterError> {
        let scratch = self.with_installer(|installer| installer.scratch()).await?.map_err(InstallError::from)?;
        let Work { transition, affected, planned, staged, .. } = &self.work;
        let staged = staged.as_ref().expect("the tree is staged before the checks").path().to_owned();
        let preview = planned.preview.as_ref();
        let view = View { staged: &staged, over: self.tree.wc.root(), preview, sealed: Some(&scratch) };
        let mut refusals = Vec::new();
        // One by one: an update ends with the first refusal, the answer to a trial run has all of them.
        for service in affected {
            let mut steps = Vec::new();
            let refusal = self.commands.check(std::slice::from_ref(service), view, transition, stop, &mut steps).await;
            for step in steps {
                // If the receiver is gone, no client waits for the answer.
                let _ = parts.send(step).await;
            }
            match refusal {
                Ok(refusal) if !stop.has_expired() => refusals.extend(refusal),
                _ => return Ok(Err(stopping())),
            }
        }
        if !refusals.is_empty() {
            return Ok(refused(refusals.join("; ")));
        }
        Ok(Ok(json!(Accepted { services: affected.iter().map(|service| service.name.clone()).collect() })))
    }
}

fn refused(why: String) -> Answer {
    Err(Failure::new(why).code(REFUSED))
}

pub(crate) fn stopping() -> Failure {
    Failure::new("the agent stops, or has no working copy yet").code("stopping")
}
