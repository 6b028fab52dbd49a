//! Lists of names in messages.

/// Like [`names`](crate::text::names), for a list that has a line of its own.
pub fn many_names(all: &[&str]) -> String {
    up_to(all, 12)
}

/// Lists the first eight names, and counts the others.
pub fn with_commas(all: &[impl AsRef<str>]) -> String {
    const NAMED: usize = 8;
    let named: Vec<&str> = all.iter().take(NAMED).map(AsRef::as_ref).collect();
    match all.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

pub(crate) fn up_to(all: &[&str], limit: usize) -> String {
    match all {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] if all.len() <= limit => format!("{} and {last}", first.join(", ")),
        _ => format!("{} and {} more", all[..limit - 1].join(", "), all.len() - (limit - 1)),
    }
}
