//! Links between the pages of the manual. Links to other sites are not followed.

use std::path::Path;

use regex::Regex;

use super::manual::{all_pages, page, prose};

/// The targets of a page's links and pictures.
fn links(text: &str) -> Vec<String> {
    let outside_code: String = prose(text).split('`').step_by(2).collect();
    let link = Regex::new(r"\]\(([^)\s]+)\)").unwrap();
    link.captures_iter(&outside_code).map(|found| found[1].to_owned()).filter(|link| !link.contains("://")).collect()
}

/// The anchor that GitHub gives a heading.
pub fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
}

fn leads_somewhere(from: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { from.parent().unwrap().join(file) };
    if fragment.is_empty() {
        return target.exists();
    }
    let text = std::fs::read_to_string(target).unwrap_or_default();
    text.lines().any(|line| line.starts_with('#') && anchor(line) == fragment)
}

#[test]
fn every_link_has_its_file_and_heading() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for name in all_pages() {
        for link in links(&page(&name)) {
            checked += 1;
            if !leads_somewhere(&tiers::checkout().join(&name), &link) {
                broken.push(format!("{name}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    assert!(checked > 200, "only {checked} links");
}

#[test]
fn index_lists_every_page() {
    let listed: Vec<String> = links(&page("docs/README.md")).iter().map(|link| format!("docs/{link}")).collect();
    let mut missing = all_pages();
    missing.retain(|name| name.starts_with("docs/") && name != "docs/README.md" && !listed.contains(name));
    assert!(missing.is_empty(), "docs/README.md lacks {missing:?}");
}
