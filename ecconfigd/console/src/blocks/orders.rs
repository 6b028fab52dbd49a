//! Adds and ends blocks, after a question.

use axum::response::{IntoResponse as _, Redirect, Response};
use ec_blocks::Block;
use ec_wire::daemons::cidr::BlockInfo;
use ec_wire::text::shell_word;
use ec_wire::units::HumanDuration;
use ecconfigd_api::problem::{ApiError, Code};

use super::{Blocks, Wanted, has_permission, name, overlaps};
use crate::parts::block_name;
use crate::question::Question;
use crate::submission::{Fields, Submission};
use crate::visit::Visit;

pub(crate) async fn order(Submission { visit, fields }: Submission) -> Result<Response, ApiError> {
    let [subcluster, address, duration, reason] =
        ["subcluster", "address", "duration", "reason"].map(|name| fields.get(name).trim().to_owned());
    let mut page = Blocks::read(&visit, Wanted { subcluster, address, duration, reason, find: String::new() }).await?;
    let refusal = match page.execute(&visit, &fields).await {
        Err(error) if matches!(error.code(), Code::Invalid | Code::NotPossible) && !visit.wants_json() => error,
        result => return result,
    };
    // An order can fail after a part of it was done.
    page = Blocks::read(&visit, page.wanted).await?;
    // The form comes back with what was typed.
    if fields.get("step") != "block" {
        page.wanted.address.clear();
    }
    let status = refusal.code().status();
    page.refusal = Some(refusal);
    Ok((status, visit.show(&page)).into_response())
}

fn invalid(error: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Invalid, error.to_string())
}

impl Blocks {
    async fn execute(&self, visit: &Visit, fields: &Fields) -> Result<Response, ApiError> {
        let via = self.via.as_ref().ok_or_else(|| ApiError::new(Code::NotPossible, "cidr answers on no node"))?;
        if !has_permission(visit, &self.subcluster) {
            return Err(ApiError::new(Code::Forbidden, "changing blocks needs the control permission"));
        }
        let block = self.wanted.address.parse::<Block>().map_err(invalid)?;
        let (mut question, line) = match fields.get("step") {
            "block" => self.adding(visit, block)?,
            "unblock" => self.ending(block)?,
            _ => return Err(invalid("the form names no step")),
        };
        question.nodes.sort();
        if let Some(asking) = question.unless_agreed(visit, fields, &self.address()) {
            return Ok(asking);
        }
        visit.tell(via, &line).await?;
        Ok(Redirect::to(&self.address()).into_response())
    }

    fn adding(&self, visit: &Visit, block: Block) -> Result<(Question, String), ApiError> {
        let duration = self.wanted.duration.parse::<HumanDuration>().map_err(invalid)?;
        if duration.get().is_zero() {
            return Err(invalid("a block must last longer than 0s"));
        }
        let (address, duration) = (block_name(block), duration.to_string());
        let mut effects = vec![
            format!(
                "`{address}` is on the list of blocks of the subcluster {} for {duration}, unless it contains a protected address.",
                self.subcluster
            ),
            "Nodes that have `firewall = true` in `cidr.toml` drop its new connections.".to_owned(),
        ];
        if let Some(former) = self.blocks.iter().find(|info| info.by_hand && name(info) == address) {
            effects.push(format!("This replaces its present block, which lasts until {}.", former.until));
        }
        let own = visit.connection.remote.ip().to_canonical().to_string();
        if own.parse::<Block>().is_ok_and(|own| block.contains(&own)) {
            effects.push(format!("This includes {own}, the address from which you use the console."));
        }
        let mut line = format!("cidr block {block} --for={}", shell_word(&duration));
        if !self.wanted.reason.is_empty() {
            line.push_str(&format!(" --reason={}", shell_word(&self.wanted.reason)));
        }
        let action = format!("Block {address}");
        Ok((Question { action, effects, nodes: self.nodes.clone(), difference: None }, line))
    }

    fn ending(&self, block: Block) -> Result<(Question, String), ApiError> {
        let address = block_name(block);
        let effect = |info: &BlockInfo| match name(info) {
            other if info.by_hand && other != address => format!("The block of `{other}` was made by hand, and stays."),
            other => format!("The block of `{other}` ends ({}).", info.reason),
        };
        let mut effects: Vec<String> =
            self.blocks.iter().filter(|info| !info.report_only && overlaps(info, &block)).map(effect).collect();
        if effects.is_empty() {
            return Err(ApiError::new(Code::NotPossible, format!("{address} is no longer blocked")));
        }
        effects.sort();
        let action = format!("Unblock {address}");
        Ok((Question { action, effects, nodes: self.nodes.clone(), difference: None }, format!("cidr unblock {block}")))
    }
}
