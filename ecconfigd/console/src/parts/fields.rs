//! Fields of the forms that filter a list.

use maud::{Html, html};

/// The field `find`.
pub(crate) fn search_field(label: &str, value: &str) -> Html {
    html! {
        span.field {
            label for="find" { (label) }
            input #find name="find" type="search" value=(value) spellcheck="false" autocapitalize="none";
        }
    }
}

/// A choice among values, each with its text.
pub(crate) fn choice(name: &str, label: &str, choices: &[(&str, &str)], chosen: &str) -> Html {
    html! {
        span.field {
            label for=(name) { (label) }
            select id=(name) name=(name) {
                @for (value, text) in choices { option value=(value) selected[*value == chosen] { (text) } }
            }
        }
    }
}
