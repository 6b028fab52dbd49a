//! What nodes have answered to a command, as text.

use std::collections::BTreeMap;

use ec_daemon::delegation::text::lines;
use ec_wire::NodeAnswer;
use maud::{Html, html};
use serde::Serialize;

use super::parts::{Tone, badge, names};

/// The text that these nodes have answered.
pub(super) fn answer(is_good: bool, text: &str, nodes: &[&str]) -> Html {
    html! {
        section {
            h2 { (badge(if is_good { Tone::Good } else { Tone::Bad }, &nodes.len().to_string())) " " (nodes.join(", ")) }
            pre.answer tabindex="0" role="region" aria-label={ "Answer of " (names(nodes)) } { (text) }
        }
    }
}

/// An answer, as it is shown. Errors are the first ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Outcome {
    pub(super) is_good: bool,
    pub(super) text: String,
}

/// The answers, each with the nodes that gave it: hundreds of nodes often say the same.
pub(super) fn outcomes(answers: &BTreeMap<String, NodeAnswer>) -> BTreeMap<Outcome, Vec<&str>> {
    let mut all: BTreeMap<Outcome, Vec<&str>> = BTreeMap::new();
    for (node, answer) in answers {
        let ok = answer.ok.as_ref().filter(|value| !value.is_null());
        let mut text: Vec<String> = answer.parts.iter().chain(ok).flat_map(lines).collect();
        text.extend(answer.error.clone());
        text.extend(answer.hint.clone());
        if text.is_empty() {
            text.push(if answer.ok.is_some() { "Done." } else { "…" }.to_owned());
        }
        all.entry(Outcome { is_good: answer.error.is_none(), text: text.join("\n") }).or_default().push(node);
    }
    all
}

/// The beginning of a long answer.
pub(super) fn shown(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((end, _)) => format!("{}\n… {} more bytes", &text[..end], text.len() - end),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_answers_are_shown_once() {
        let good = |text: &str| NodeAnswer { ok: Some(text.into()), ..NodeAnswer::default() };
        let bad = NodeAnswer { error: Some("silent".into()), ..NodeAnswer::default() };
        let answers = BTreeMap::from([
            ("n1".to_owned(), good("a")),
            ("n2".to_owned(), bad),
            ("n3".to_owned(), good("a\n")),
            ("n4".to_owned(), good("b")),
        ]);
        let shown: Vec<_> = outcomes(&answers).into_iter().map(|(outcome, nodes)| (outcome.text, nodes)).collect();
        assert_eq!(shown, [("silent".into(), vec!["n2"]), ("a".into(), vec!["n1", "n3"]), ("b".into(), vec!["n4"])]);
    }

    #[test]
    fn long_answer_is_cut() {
        assert_eq!((shown("äö", 2), shown("äöü", 2)), ("äö".to_owned(), "äö\n… 2 more bytes".to_owned()));
    }
}
