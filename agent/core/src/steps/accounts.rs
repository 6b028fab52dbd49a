//! The users and groups that services declare.

use std::collections::BTreeSet;

use super::prerequisites::Due;
use super::{Plans, prerequisites};
use crate::context::Context;
use crate::footprint::Membership;
use crate::work::prerequisites::AccountWork;
use crate::{Service, Setback, Unmet};

pub(super) async fn provide(cx: &mut Context<'_>, plans: &Plans, due: &Due) -> Result<(), Setback> {
    for service in &due.services {
        let result = provide_for(cx, service).await;
        prerequisites::judge(cx, plans, &service.name, result)?;
    }
    Ok(())
}

async fn provide_for(cx: &mut Context<'_>, service: &Service) -> Result<(), Unmet> {
    for group in &service.prerequisites.groups {
        cx.change_accounts(AccountWork::Group(group.clone())).await?;
    }
    for user in &service.prerequisites.users {
        let remark = cx.provide_user(user).await?;
        cx.memory.remarks.extend(remark);
    }
    for membership in memberships_of(service) {
        let Membership { user, group } = membership.clone();
        if !cx.is_member(&user, &group).await? {
            cx.ledger.footprint.memberships.entry(service.name.clone()).or_default().insert(membership);
            cx.change_accounts(AccountWork::Join { user, group }).await?;
        }
    }
    Ok(())
}

/// A group is a permission, so a user loses one that the agent has given it and that no service declares any more.
pub(super) async fn end_memberships(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    let plan = &accepted.to;
    let declared: BTreeSet<Membership> = plan.managed().flat_map(|service| memberships_of(service)).collect();
    for (service, given) in cx.ledger.footprint.memberships.clone() {
        if !cx.ledger.footprint.is_kept(&service, plan) {
            let result = leave(cx, &service, &given - &declared).await;
            prerequisites::judge(cx, accepted, &service, result)?;
        }
    }
    Ok(())
}

async fn leave(cx: &mut Context<'_>, service: &str, ending: BTreeSet<Membership>) -> Result<(), Unmet> {
    for membership in ending {
        let Membership { user, group } = membership.clone();
        cx.change_accounts(AccountWork::Leave { user, group }).await?;
        let memberships = &mut cx.ledger.footprint.memberships;
        memberships.entry(service.to_owned()).or_default().remove(&membership);
        memberships.retain(|_, given| !given.is_empty());
    }
    Ok(())
}

fn memberships_of(service: &Service) -> Vec<Membership> {
    let mut all = Vec::new();
    for user in &service.prerequisites.users {
        all.extend(user.groups.iter().map(|group| Membership { user: user.name.clone(), group: group.clone() }));
    }
    all
}
