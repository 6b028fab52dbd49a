//! Renders the strings of a `services.toml` that has `variables = true`.
//!
//! Invariant: a result depends only on the node's variables, its name and groups, its architecture and its distribution
//! ([`confined`](super::ansible::confined)). So no other node can change what this one runs as root.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::ansible::{Snippet, Subject};
use super::inputs::Input;
use super::worker::Work;
use super::{RULES_FILE, Renderer, SWITCH_HINT, VARIABLES, YAML_VARIABLES, facts, refused};
use config_documents::ConfError;
use config_documents::services::variables::{Rendered, Template};

/// For the results of one node together. They are validated outside of any worker.
const MAX_BYTES: usize = 256 << 10;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Answer {
    results: Vec<Rendered>,
    /// False if all nodes with the same files of variables get these results.
    depends_on_node: bool,
    expressions: BTreeSet<String>,
}

impl Renderer<'_> {
    /// Returns a result for each template. They share one request to a worker, and its limits.
    pub fn render_declared(&self, templates: &[Template]) -> Result<Rc<[Rendered]>, ConfError> {
        if templates.is_empty() {
            return Ok(Rc::default());
        }
        let snippets = self.snippets(templates)?;
        let key = (snippets.clone(), self.shared.identity(&Input::Layers, &self.conf)?);
        if let Some(known) = self.shared.declared.borrow().get(&key) {
            return Ok(Rc::clone(known));
        }
        let answer: Answer = self.ask(Work::RenderDeclared(snippets))?;
        let results: Rc<[Rendered]> = answer.results.into();
        if !answer.depends_on_node {
            self.shared.declared.borrow_mut().insert(key, Rc::clone(&results));
        }
        Ok(results)
    }

    /// Returns the variables that such templates read and that are templates themselves, each with its text.
    pub fn expressions_of_declared(&self, templates: &[Template]) -> Result<BTreeSet<String>, ConfError> {
        if templates.is_empty() {
            return Ok(BTreeSet::new());
        }
        let answer: Answer = self.ask(Work::RenderDeclared(self.snippets(templates)?))?;
        Ok(answer.expressions)
    }

    /// Checks the syntax of such templates, and evaluates nothing.
    pub fn parse_declared(&self, templates: &[Template]) -> Result<(), ConfError> {
        if templates.is_empty() {
            return Ok(());
        }
        self.perform(Work::ParseDeclared(self.snippets(templates)?)).map(drop)
    }

    /// Returns the paths that such templates can read on this node, whether or not they exist. They also see the node's
    /// groups.
    pub fn inputs_of_declared(&self) -> Vec<String> {
        let layers = self.conf.search_path();
        let mut paths: Vec<String> = layers.layers_of(VARIABLES).chain(layers.layers_of(YAML_VARIABLES)).collect();
        paths.push(format!("{}/{}", self.conf.node(), facts::FILE));
        paths.push(RULES_FILE.to_owned());
        paths
    }

    fn snippets(&self, templates: &[Template]) -> Result<Vec<Snippet>, ConfError> {
        let mut snippets = Vec::new();
        for Template { location, text } in templates {
            snippets.push(Snippet::new(&location.file, location.at, text.clone()));
        }
        if !self.follows_ansible()? {
            let mistake = snippets[0].mistake("variables in services.toml need Ansible's rules");
            return Err(refused(mistake.with_hint(SWITCH_HINT)));
        }
        Ok(snippets)
    }

    pub(super) fn parse_declared_here(&self, snippets: &[Snippet]) -> Result<(), ConfError> {
        let engine = self.shared.ansible()?;
        snippets.iter().try_for_each(|snippet| engine.parse_value(snippet).map_err(|mistake| refused(*mistake)))
    }

    pub(super) fn render_declared_here(&self, snippets: &[Snippet]) -> Result<Answer, ConfError> {
        let mut answer = Answer::default();
        let mut total_bytes = 0;
        for snippet in snippets {
            let result = self.result_of(snippet, &mut answer)?;
            total_bytes += serde_json::json!(result).to_string().len();
            if total_bytes > MAX_BYTES {
                let message = format!("with this string, the variables make more than {}KiB of text", MAX_BYTES >> 10);
                return Err(refused(snippet.mistake(message).with_hint("put long texts into installed files")));
            }
            answer.results.push(result);
        }
        Ok(answer)
    }

    /// The type of an expression decides whether it is a list, and never the look of its text. So an expression is
    /// rendered twice: as it is written, which gives its text or its error, and as JSON, which gives its type.
    fn result_of(&self, snippet: &Snippet, answer: &mut Answer) -> Result<Rendered, ConfError> {
        let text = self.text_of(snippet, answer)?;
        let Some(expression) = only_expression(&snippet.text) else { return Ok(Rendered::Text(text)) };
        let mut as_json = snippet.clone();
        as_json.text = format!("{{{{ ({expression}) | to_json }}}}");
        let json = match self.text_of(&as_json, answer) {
            // JSON has no form for some values, such as that of `x if false`.
            Err(ConfError::Refused(_)) => return Ok(Rendered::Text(text)),
            json => json?,
        };
        let wrong_type = || {
            let mistake = snippet.mistake("this must give a string or a list of strings");
            refused(mistake.with_hint("write tables in services.toml itself, with variables as their values"))
        };
        match serde_json::from_str(&json) {
            Ok(serde_json::Value::Array(items)) => {
                let texts: Option<Vec<String>> = items.into_iter().map(item_text).collect();
                texts.map(Rendered::List).ok_or_else(wrong_type)
            }
            Ok(serde_json::Value::Object(_)) => Err(wrong_type()),
            _ => Ok(Rendered::Text(text)),
        }
    }

    fn text_of(&self, snippet: &Snippet, answer: &mut Answer) -> Result<String, ConfError> {
        let (result, used) = self.attempt(&snippet.file, Subject::Declared(snippet), None, &Arc::default())?;
        answer.depends_on_node |= used.node || used.inputs.contains(&Input::Facts);
        answer.expressions.extend(used.expressions);
        Ok(result.map_err(refused)?.to_string())
    }
}

/// Returns what is between the braces of a text that is one `{{ … }}`.
fn only_expression(text: &str) -> Option<&str> {
    let inner = text.trim().strip_circumfix("{{", "}}")?;
    let has_second_tag = inner.split_once("}}").is_some_and(|(_, rest)| rest.contains("{{"));
    let inner = inner.trim_prefix('-');
    (!has_second_tag).then(|| inner.trim_suffix('-'))
}

fn item_text(item: serde_json::Value) -> Option<String> {
    match item {
        serde_json::Value::String(text) => Some(text),
        serde_json::Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}
