//! What an account has made that outlasts its logins, for the day on which its owner leaves.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use ec_wire::logins::MadeItem;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{MakerRecord, MappingRecord};
use utoipa_axum::router::OpenApiRouter;

use super::own::tokens_of_programs;
use crate::accounts::{Action, Caller, authorize};
use crate::app::App;
use crate::extract::Path;
use crate::problem::ApiError;
use crate::routes::erased::routes;

pub(super) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new().routes(routes!(made))
}

/// Lists the accounts, passwords, mappings and pools that an account has made, also through those accounts. Also
/// lists its own tokens for programs, which end with it. The account itself may be removed.
#[utoipa::path(get, path = "/api/v1/users/{name}/made", tag = "accounts", operation_id = "listMade", params(
    ("name" = String, Path, description = "The login name"),
), responses(
    (status = 200, description = "What still exists", body = Vec<MadeItem>),
))]
async fn made(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(name): Path<String>,
) -> Result<JsonBody<Vec<MadeItem>>, ApiError> {
    authorize(&caller, Action::ListAccounts)?;
    app.core.linearize().await?;
    let core = app.core.clone();
    app.blocking(move || made_by(&core, name)).await.map(JsonBody)
}

/// Blocks.
fn made_by(core: &Core, name: String) -> Result<Vec<MadeItem>, ApiError> {
    let mut makers = core.people().makers()?;
    let valid_tokens: BTreeSet<String> = core.accounts().tokens(None)?.into_iter().map(|token| token.id).collect();
    for record in &mut makers {
        record.former_setters.retain(|_, ids| !ids.is_disjoint(&valid_tokens));
    }
    let mappings = core.people().mappings()?;
    let reached = reached_from(&name, &makers, &mappings);
    let mut items = existing_items(core, &makers, &mappings)?;
    items.retain(|item| reached.contains(item.by.as_str()));
    for token in tokens_of_programs(core, &name)? {
        let item = item("token", &token.name, &name);
        items.push(MadeItem { token: Some(token), ..item });
    }
    // A misspelt name must not look like a person who has made nothing.
    if items.is_empty() && !has_existed(core, &name, &makers)? {
        return Err(ApiError::not_found(format!("no such user: {name}")));
    }
    Ok(items)
}

/// The account, and all accounts whose passwords its owner may know, or whose mail addresses it has mapped.
fn reached_from<'a>(name: &'a str, makers: &'a [MakerRecord], mappings: &'a [MappingRecord]) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::from([name]);
    let mut waiting = vec![name];
    while let Some(maker) = waiting.pop() {
        for record in makers {
            let is_made = [record.created_by.as_deref(), record.password_by.as_deref()].contains(&Some(maker))
                || record.former_setters.contains_key(maker);
            if is_made && reached.insert(&record.account) {
                waiting.push(&record.account);
            }
        }
        for mapping in mappings.iter().filter(|mapping| mapping.set_by == maker) {
            if let Some(account) = mapping.bound_to.as_deref()
                && reached.insert(account)
            {
                waiting.push(account);
            }
        }
    }
    reached
}

/// What any account has made.
fn existing_items(core: &Core, makers: &[MakerRecord], mappings: &[MappingRecord]) -> Result<Vec<MadeItem>, ApiError> {
    let mut items = Vec::new();
    for record in makers {
        if core.accounts().user(&record.account)?.is_some() {
            items.extend(record.created_by.as_ref().map(|by| item("account", &record.account, by)));
            items.extend(record.password_by.as_ref().map(|by| item("password", &record.account, by)));
            items.extend(record.former_setters.keys().map(|by| item("password", &record.account, by)));
        }
    }
    for mapping in mappings {
        items.push(item("mapping", &mapping.claim.to_string(), &mapping.set_by));
    }
    for pool in core.pools().all() {
        items.push(item("pool", &pool.name, &pool.created_by));
        let later = pool.tokens.iter().filter(|token| token.created_by != pool.created_by);
        items.extend(later.map(|token| item("pool-token", &token.id, &token.created_by)));
    }
    Ok(items)
}

fn item(kind: &str, name: &str, by: &str) -> MadeItem {
    MadeItem { kind: kind.to_owned(), name: name.to_owned(), by: by.to_owned(), token: None }
}

fn has_existed(core: &Core, name: &str, makers: &[MakerRecord]) -> Result<bool, ApiError> {
    Ok(core.accounts().user(name)?.is_some()
        || makers.iter().any(|record| record.account == name)
        || core.people().all()?.iter().any(|person| person.account == name))
}
