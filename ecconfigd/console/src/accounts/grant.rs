//! What an account or a group may do: in words, and in a form.

use ec_wire::{AccountRole, Grant};
use ecconfigd_api::problem::{ApiError, Code};
use maud::{Html, html};

use crate::submission::Fields;

const ROLES: [(AccountRole, &str, &str); 3] = [
    (AccountRole::Reader, "reader", "read"),
    (AccountRole::Committer, "committer", "read and commit"),
    (AccountRole::Admin, "admin", "do everything"),
];

/// The role of a form's field; `None` if nothing is chosen.
pub(super) fn role(value: &str) -> Result<Option<AccountRole>, ApiError> {
    if value.is_empty() {
        return Ok(None);
    }
    let known = ROLES.into_iter().find(|(_, name, _)| *name == value).map(|(role, ..)| role);
    known.map(Some).ok_or_else(|| ApiError::new(Code::Invalid, format!("there is no role {value:?}")))
}

/// The permissions in a few words.
pub(super) fn summary(grant: &Grant) -> Html {
    let words = ROLES.into_iter().find(|(role, ..)| *role == grant.role).map_or("", |(_, _, words)| words);
    html! {
        (words)
        @if !grant.paths.is_empty() { ": " span.reason { (grant.paths.join(", ")) } }
        @if !grant.read.is_empty() { ", reading " span.reason { (grant.read.join(", ")) } }
        @if grant.control { ", with control" }
    }
}

pub(super) fn role_choice(chosen: Option<AccountRole>) -> Html {
    html! {
        @for (role, name, words) in ROLES {
            option value=(name) selected[Some(role) == chosen] { (words) }
        }
    }
}

/// The fields of a grant. [`from_form`] reads them.
pub(super) fn fields(grant: &Grant) -> Html {
    html! {
        label for="role" { "Permissions" }
        select #role name="role" { (role_choice(Some(grant.role))) }
        label for="paths" { "Only these files, one " code { "REPO:GLOB" } " per line. A committer may write them, and a reader may read them." }
        textarea #paths name="paths" rows="3" spellcheck="false" placeholder="all" { "\n" (grant.paths.join("\n")) }
        label for="read" { "Further files that a committer may read" }
        textarea #read name="read" rows="2" spellcheck="false" placeholder="all" { "\n" (grant.read.join("\n")) }
        label.check {
            input type="checkbox" name="control" value="true" checked[grant.control];
            " Control: may also change files that run commands as root on the nodes"
        }
    }
}

pub(super) fn from_form(fields: &Fields) -> Result<Grant, ApiError> {
    let role = role(fields.get("role"))?.ok_or_else(|| ApiError::new(Code::Invalid, "choose the permissions"))?;
    // Administrators always may, so the field says nothing about them.
    let control = fields.get("control") == "true" && role != AccountRole::Admin;
    Ok(Grant { role, paths: fields.lines("paths"), read: fields.lines("read"), control })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn form_returns_the_grant_it_shows() {
        let sent = Fields::parse(b"role=committer&paths=default%3Aweb%0D%0A%0D%0A+global%3A**+&read=&control=true");
        let grant = from_form(&sent).unwrap();
        let expected = Grant {
            role: AccountRole::Committer,
            paths: vec!["default:web".into(), "global:**".into()],
            read: Vec::new(),
            control: true,
        };
        assert_eq!(grant, expected);
        assert!(from_form(&Fields::parse(b"role=root")).is_err() && from_form(&Fields::default()).is_err());
    }
}
