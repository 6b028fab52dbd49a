//! The users and groups that services declare.

use super::prerequisites::Due;
use super::{Plans, prerequisites};
use crate::claims::{Before, Claim, Thing};
use crate::machine::Context;
use crate::work::prerequisites::AccountWork;
use crate::{Service, Services, Setback, Unmet};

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
    for user in &service.prerequisites.users {
        for group in &user.groups {
            if !cx.is_member(&user.name, group).await? {
                let thing = Thing::Membership { user: user.name.clone(), group: group.clone() };
                cx.ledger.footprint.claims.add(Claim::new(&service.name, thing, Before::Absent));
                cx.change_accounts(AccountWork::Join { user: user.name.clone(), group: group.clone() }).await?;
            }
        }
    }
    Ok(())
}

/// A group is a permission, so a user loses one that the agent has given it and that no service declares any more.
pub(super) async fn end_memberships(cx: &mut Context<'_>, accepted: &Plans) -> Result<(), Setback> {
    let plan = &accepted.to;
    for claim in cx.ledger.footprint.claims.select(|claim| matches!(claim.thing, Thing::Membership { .. })) {
        if let Thing::Membership { user, group } = claim.thing.clone()
            && !declares(plan, &user, &group)
            && cx.ledger.footprint.must_restore(&claim, plan)
        {
            let result = cx.change_accounts(AccountWork::Leave { user, group }).await;
            if result.is_ok() {
                cx.ledger.footprint.claims.remove(&claim);
            }
            prerequisites::judge(cx, accepted, &claim.service, result)?;
        }
    }
    Ok(())
}

fn declares(plan: &Services, user: &str, group: &String) -> bool {
    let mut users = plan.managed().flat_map(|service| &service.prerequisites.users);
    users.any(|declared| declared.name == user && declared.groups.contains(group))
}
