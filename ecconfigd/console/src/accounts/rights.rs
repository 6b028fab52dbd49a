//! An account's effective rights, and where each comes from.

use ec_daemon::client::escape;
use ec_wire::AccountRights;
use ecconfigd_api::problem::ApiError;
use maud::{Html, html};

use crate::visit::Visit;

pub(super) async fn read(visit: &Visit, name: &str) -> Result<AccountRights, ApiError> {
    visit.get(&format!("/api/v1/users/{}/rights", escape(name))).await
}

pub(super) fn section(heading: &str, account: &AccountRights) -> Html {
    html! {
        section {
            h2 { (heading) }
            table.rows {
                thead { tr { th { "Permission" } th { "Where" } th { "From" } } }
                tbody {
                    @for right in &account.rights {
                        tr {
                            th scope="row" { (right.right) }
                            td { (right.scope()) }
                            td data-label="From" { (right.source()) }
                        }
                    }
                }
            }
        }
    }
}
