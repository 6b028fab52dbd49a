//! Writes the tags of a template.

use minijinja::machinery::ast::{Expr, ForLoop, IfCond, Macro, Stmt};

use super::expressions::{constant_text, extent};
use super::{Form, NO_FILES, Writer, quoted};

/// Ansible does not take their results for literals.
const TEXT_FILTERS: [&str; 5] = ["string", "to_json", "to_nice_json", "to_yaml", "to_nice_yaml"];

impl<'a> Writer<'a> {
    pub(super) fn statement(&mut self, statement: &Stmt<'a>) -> &mut Self {
        let outer = self.bound.len();
        match statement {
            Stmt::Template(template) => self.body(&template.children),
            Stmt::EmitRaw(text) => {
                self.out.gives_text &= text.raw.is_empty();
                let trimmed = if self.follows_raw_tag(text.raw) { "\n" } else { "" };
                let text = quoted(&[trimmed, text.raw].concat().replace('\n', self.newline));
                self.put("{{ ").put(&text).put(" }}")
            }
            Stmt::EmitExpr(emit) => self.print(&emit.expr),
            Stmt::IfCond(condition) => self.put("{% if ").condition(condition),
            Stmt::ForLoop(each) => self.each(each),
            Stmt::Set(set) => self.put("{% set ").assignment(&set.target, &set.expr).put(" %}"),
            Stmt::SetBlock(set) => {
                self.put("{% set ").target(&set.target);
                if let Some(filter) = &set.filter {
                    self.put("|").optional(filter);
                }
                self.put(" %}").captured(|out| out.scoped(&set.body)).put("{% endset %}").bind(&set.target)
            }
            Stmt::WithBlock(with) => {
                // All values are evaluated before the first is assigned.
                let (targets, values): (Vec<_>, Vec<_>) =
                    with.assignments.iter().map(|pair| (&pair.0, &pair.1)).unzip();
                targets.iter().fold(self.put("{% with ("), |out, target| out.target(target).put(","));
                values.iter().fold(self.put(") = ("), |out, value| out.optional(value).put(","));
                targets.into_iter().fold(self.put(")"), Self::bind);
                self.put(" %}").body(&with.body).put("{% endwith %}").unbind(outer)
            }
            Stmt::FilterBlock(block) => {
                self.put("{% filter ").optional(&block.filter).put(" %}");
                self.captured(|out| out.scoped(&block.body)).put("{% endfilter %}")
            }
            Stmt::AutoEscape(block) => {
                self.put("{{ ").refuse("autoescape is not supported; write `| escape`", extent(&block.enabled));
                self.put(" if ").required(&block.enabled).put(" else '' }}").body(&block.body)
            }
            Stmt::Block(block) => self
                .put("{% block ")
                .put(block.name)
                .put(" %}")
                .apart(|out| out.body(&block.body))
                .put("{% endblock %}"),
            Stmt::Extends(parent) => self.reading("extends ", &parent.name).put(" %}"),
            // What an included file sets stays inside of it.
            Stmt::Include(file) => {
                self.put("{% with %}").reading("include ", &file.name);
                self.put(if file.ignore_missing { " ignore missing" } else { "" }).put(" %}{% endwith %}")
            }
            Stmt::Import(file) => {
                self.reading("import ", &file.expr).put(" as ").target(&file.name).put(" %}").bind(&file.name)
            }
            Stmt::FromImport(file) => {
                self.reading("from ", &file.expr).put(" import ");
                for (name, alias) in &file.names {
                    let alias = alias.as_ref().unwrap_or(name);
                    self.target(name).put(" as ").target(alias).put(",").bind(alias);
                }
                self.put(" %}")
            }
            Stmt::Macro(definition) => {
                self.bound.push(definition.name);
                self.put("{% macro ")
                    .put(definition.name)
                    .parameters(definition)
                    .macro_body(definition)
                    .put("{% endmacro %}")
            }
            Stmt::CallBlock(block) => {
                self.put("{% call").parameters(&block.macro_decl).call(&block.call);
                self.macro_body(&block.macro_decl).put("{% endcall %}")
            }
            Stmt::Do(action) => self.put("{% if ").call(&action.call).put(" %}{% endif %}"),
            Stmt::Continue(_) => self.put("{% continue %}"),
            Stmt::Break(_) => self.put("{% break %}"),
        }
    }

    fn body(&mut self, statements: &[Stmt<'a>]) -> &mut Self {
        let outer = self.bound.len();
        statements.iter().fold(self, Self::statement).unbind(outer)
    }

    /// A body whose variables end with it.
    fn scoped(&mut self, statements: &[Stmt<'a>]) -> &mut Self {
        self.put("{% with %}").body(statements).put("{% endwith %}")
    }

    /// Whether a part of the text follows `{% raw %}` and a newline. The engine trims that newline, and Jinja does not.
    fn follows_raw_tag(&self, part: &str) -> bool {
        let before = self.text.substr_range(part).map(|range| &self.text[..range.start]);
        let opening = before.and_then(|before| before.strip_suffix("%}\n")?.trim_end().strip_suffix("raw"));
        opening.is_some_and(|opening| opening.trim_end().trim_end_matches(['-', '+']).ends_with("{%"))
    }

    fn print(&mut self, value: &Expr<'a>) -> &mut Self {
        let is_text = |name: &str| TEXT_FILTERS.contains(&name.trim_start_matches("ansible.builtin."));
        self.out.gives_text &= matches!(value, Expr::Filter(filter) if is_text(filter.name));
        self.keeps_backslashes = matches!(self.form, Form::Value { .. });
        // Only what goes straight into the result may have a secret.
        let operator = if self.is_captured { "operator_printed }}" } else { "operator_shown }}" };
        self.put("{{ ").optional(value).put("|").mark(extent(value)).put(operator).keeps_backslashes = false;
        self
    }

    fn condition(&mut self, condition: &IfCond<'a>) -> &mut Self {
        self.required(&condition.expr).put(" %}").body(&condition.true_body);
        match &condition.false_body[..] {
            [Stmt::IfCond(next)] => self.put("{% elif ").condition(next),
            otherwise => self.put("{% else %}").body(otherwise).put("{% endif %}"),
        }
    }

    fn each(&mut self, each: &ForLoop<'a>) -> &mut Self {
        let outer = self.bound.len();
        self.put("{% for ").target(&each.target).put(" in ").optional(&each.iter);
        self.put("|").mark(extent(&each.iter)).put("filter_list").bind(&each.target);
        if let Some(condition) = &each.filter_expr {
            self.put(" if ").required(condition);
        }
        self.bound.push("loop");
        self.put(if each.recursive { " recursive %}" } else { " %}" }).body(&each.body).unbind(outer);
        if !each.else_body.is_empty() {
            self.put("{% else %}").scoped(&each.else_body);
        }
        self.put("{% endfor %}")
    }

    fn assignment(&mut self, target: &Expr<'a>, value: &Expr<'a>) -> &mut Self {
        self.target(target).put(" = ").optional(value).bind(target)
    }

    fn target(&mut self, target: &Expr<'a>) -> &mut Self {
        match target {
            Expr::Var(variable) => self.put(variable.id),
            Expr::List(all) => all
                .items
                .iter()
                .fold(self.mark(extent(target)).put("("), |out, item| out.target(item).put(","))
                .put(")"),
            attribute => self.optional(attribute),
        }
    }

    fn bind(&mut self, target: &Expr<'a>) -> &mut Self {
        match target {
            Expr::Var(variable) => {
                self.bound.push(variable.id);
                self.assigned.insert(variable.id);
            }
            Expr::List(all) => return all.items.iter().fold(self, Self::bind),
            _ => {}
        }
        self
    }

    fn unbind(&mut self, outer: usize) -> &mut Self {
        self.bound.truncate(outer);
        self
    }

    /// Begins a tag that reads another file.
    fn reading(&mut self, tag: &str, name: &Expr<'a>) -> &mut Self {
        self.put("{%").mark(extent(name)).put(tag);
        if !self.may_read_files() {
            return self.refuse(NO_FILES, extent(name));
        }
        self.out.mentions.templates.insert(constant_text(name));
        self.required(name)
    }

    fn parameters(&mut self, definition: &Macro<'a>) -> &mut Self {
        definition.args.iter().fold(self.put("("), |out, parameter| out.target(parameter).put(",")).put(")")
    }

    fn macro_body(&mut self, definition: &Macro<'a>) -> &mut Self {
        // The engine gives a macro only the outer variables that it finds in it, and overlooks some, as in `set a = a`.
        let outer = Vec::from_iter(self.assigned.iter().copied()).join(",");
        self.put(" %}{% if false %}{{ [").put(&outer).put("] }}{% endif %}");
        self.apart(|out| {
            definition.args.iter().fold(&mut *out, Self::bind);
            // Here a default sees the parameters before it.
            let optional = &definition.args[definition.args.len() - definition.defaults.len()..];
            for (parameter, default) in optional.iter().zip(&definition.defaults) {
                out.put("{% if ").target(parameter).put("|operator_missing %}{% set ");
                out.assignment(parameter, default).put(" %}{% endif %}");
            }
            out.captured(|out| out.body(&definition.body))
        })
    }

    /// Writes code whose output goes into a value.
    fn captured(&mut self, write: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        let outer = std::mem::replace(&mut self.is_captured, true);
        write(self).is_captured = outer;
        self
    }

    /// Writes code that runs elsewhere, and so may not see what is set here.
    fn apart(&mut self, write: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        let outer = (std::mem::take(&mut self.bound), self.assigned.clone());
        write(self);
        (self.bound, self.assigned) = outer;
        self
    }
}
