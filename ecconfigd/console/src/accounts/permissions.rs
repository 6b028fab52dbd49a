//! An account's effective permissions, and where each comes from.

use ec_daemon::client::escape;
use ec_wire::AccountPermissions;
use ecconfigd_api::problem::ApiError;
use maud::{Html, html};

use crate::visit::Visit;

pub(super) async fn read(visit: &Visit, name: &str) -> Result<AccountPermissions, ApiError> {
    visit.get(&format!("/api/v1/users/{}/rights", escape(name))).await
}

pub(super) fn section(heading: &str, account: &AccountPermissions) -> Html {
    html! {
        section {
            h2 { (heading) }
            table.rows {
                thead { tr { th { "Permission" } th { "Where" } th { "From" } } }
                tbody {
                    @for permission in &account.permissions {
                        tr {
                            th scope="row" { (permission.permission) }
                            td { (permission.scope()) }
                            td data-label="From" { (permission.source()) }
                        }
                    }
                }
            }
        }
    }
}
