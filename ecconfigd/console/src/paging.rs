//! Long lists in pages. The links keep the other fields of the address, such as filters.

use maud::{Html, html};

use super::visit::Visit;

const ROWS: usize = 100;

impl Visit {
    /// The rows of the wanted page, and the links to its neighbours. `key` is the field of the address that has the
    /// page's number. A number beyond the end gives the last page, since lists shrink.
    pub(super) fn paged<'a, T>(&self, key: &str, all: &'a [T]) -> (&'a [T], Html) {
        let fields = || form_urlencoded::parse(self.query.as_bytes());
        let wanted = fields().find(|(name, _)| name == key).and_then(|(_, number)| number.parse::<usize>().ok());
        let pages = all.len().div_ceil(ROWS).max(1);
        let page = wanted.unwrap_or(1).clamp(1, pages);
        let first = (page - 1) * ROWS;
        let end = all.len().min(first + ROWS);
        let address = |page: usize| {
            let mut query = form_urlencoded::Serializer::new(String::new());
            query.extend_pairs(fields().filter(|(name, _)| name != key));
            format!("?{}", query.append_pair(key, &page.to_string()).finish())
        };
        let links = html! {
            @if pages > 1 {
                p.actions {
                    @if page > 1 { a.button rel="prev" href=(address(page - 1)) { "Previous" } }
                    span.quiet { (first + 1) " to " (end) " of " (all.len()) }
                    @if page < pages { a.button rel="next" href=(address(page + 1)) { "Next" } }
                }
            }
        };
        (&all[first..end], links)
    }
}
