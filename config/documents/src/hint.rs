//! Hints for misspelt names: the known name with the smallest edit distance. Two swapped letters count as
//! one edit.

/// The nearest of the known names, if it is near enough for a typing error.
pub fn nearest<'a>(written: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // Computing the distance takes quadratic time; a name of this length is not a misspelt key.
    const LONGEST: usize = 64;
    if written.len() > LONGEST {
        return None;
    }
    let folded = fold(written);
    let allowed = (folded.chars().count() / 3).clamp(1, 3);
    known
        .into_iter()
        .filter(|name| name.len() <= LONGEST)
        .map(|name| (strsim::osa_distance(&folded, &fold(name)), name))
        .filter(|(distance, _)| *distance <= allowed)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

/// A hint for an unknown key: the nearest known key, else the list of all keys if it is short.
pub fn for_unknown(written: &str, known: &[&str]) -> Option<String> {
    if let Some(name) = nearest(written, known.iter().copied()) {
        return Some(format!("did you mean \"{name}\"?"));
    }
    match known {
        [] => None,
        _ if known.len() > 40 => None,
        _ => Some(format!("known here: {}", known.join(", "))),
    }
}

/// Makes `deadAfter`, `dead-after` and `dead_after` equal.
fn fold(name: &str) -> String {
    let mut folded = String::with_capacity(name.len());
    for c in name.chars() {
        match c {
            '-' | '_' | ' ' => {}
            c => folded.extend(c.to_lowercase()),
        }
    }
    folded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_near_names_are_suggested() {
        let known = ["dead_after", "heartbeat", "no_quorum", "plumb", "vip"];
        for (written, expected) in [
            ("dead-after", Some("dead_after")),
            ("deadafter", Some("dead_after")),
            ("haertbeat", Some("heartbeat")),
            ("noquorum", Some("no_quorum")),
            ("vips", Some("vip")),
            ("pulmb", Some("plumb")),
            ("x", None),
            ("interface", None),
        ] {
            assert_eq!(nearest(written, known), expected, "{written}");
        }
        assert_eq!(nearest(&"v".repeat(1 << 20), known), None);
    }
}
