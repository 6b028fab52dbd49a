//! Writes expressions. The code of each can stand before a `|` without parentheses.

use std::ops::Range;

use minijinja::machinery::Span;
use minijinja::machinery::ast::{BinOp, BinOpKind, Call, CallArg, Compare, CompareOpKind, Expr, UnaryOpKind};

use super::super::library::{Kind, is_function, takes_undefined};
use super::{Form, INTERNAL, NO_FILES, Writer, quoted};
use crate::secrets;
use config_documents::secrets::{name_error, path_of};

fn range(span: Span) -> Range<usize> {
    span.start_offset as usize..span.end_offset as usize
}

/// The whole text of an expression. The parser's span of `a.b.c` or `a | f` lacks the beginning.
pub(super) fn extent(expression: &Expr<'_>) -> Range<usize> {
    let first = match expression {
        Expr::GetAttr(inner) => Some(&inner.expr),
        Expr::GetItem(inner) => Some(&inner.expr),
        Expr::Slice(inner) => Some(&inner.expr),
        Expr::Call(inner) => Some(&inner.expr),
        Expr::Test(inner) => Some(&inner.expr),
        Expr::Compare(inner) => Some(&inner.expr),
        Expr::Filter(inner) => inner.expr.as_ref(),
        Expr::BinOp(inner) => Some(&inner.left),
        Expr::IfExpr(inner) => Some(&inner.true_expr),
        _ => None,
    };
    let own = range(expression.span());
    first.map_or(own.start, |first| extent(first).start)..own.end
}

pub(super) fn constant_text(expression: &Expr<'_>) -> Option<String> {
    let Expr::Const(constant) = expression else { return None };
    // With escapes, its value is decided later.
    constant.value.as_str().filter(|text| text.len() + 2 == range(constant.span()).len()).map(str::to_owned)
}

fn names_method(expression: &Expr<'_>) -> bool {
    matches!(expression, Expr::GetAttr(get) if ["items", "keys", "values", "split", "lower", "__iter__"].contains(&get.name))
}

impl<'a> Writer<'a> {
    /// An expression that fails if it is undefined.
    pub(super) fn required(&mut self, expression: &Expr<'a>) -> &mut Self {
        self.optional(expression);
        match expression {
            Expr::Const(_) | Expr::Test(_) | Expr::UnaryOp(_) | Expr::Compare(_) | Expr::List(_) | Expr::Map(_) => self,
            _ => self.put("|").mark(extent(expression)).put("operator_required"),
        }
    }

    /// An expression that may be undefined.
    pub(super) fn optional(&mut self, expression: &Expr<'a>) -> &mut Self {
        match expression {
            Expr::Var(variable) => self.variable(variable.id, variable.id, extent(expression)),
            Expr::Const(constant) => {
                let written = &self.text[range(constant.span())];
                match constant.value.as_str() {
                    Some(_) if self.keeps_backslashes => self.put(&quoted(&without_quotes(written))),
                    Some(text) => self.put(&quoted(&python_string(written).unwrap_or_else(|| text.to_owned()))),
                    None => self.put(written),
                }
            }
            Expr::GetAttr(get) => self.base(&get.expr, Some(get.name)).put(".").put(get.name),
            Expr::GetItem(get) => {
                self.base(&get.expr, constant_text(&get.subscript_expr).as_deref());
                self.put("[").required(&get.subscript_expr).put("]")
            }
            Expr::Slice(slice) => {
                self.put("(").required(&slice.expr).put(")");
                for (before, part) in [("[", &slice.start), (":", &slice.stop), (":", &slice.step)] {
                    part.iter().fold(self.put(before), Self::required);
                }
                self.put("]|operator_changeable")
            }
            Expr::UnaryOp(unary) => self
                .put(if matches!(unary.op, UnaryOpKind::Not) { "(not (" } else { "(-(" })
                .required(&unary.expr)
                .put("))"),
            Expr::BinOp(binary) => self.binary(binary, extent(expression)),
            Expr::Compare(chain) => self.comparisons(chain),
            Expr::IfExpr(choice) => {
                self.put("(").optional(&choice.true_expr).put(" if ").required(&choice.test_expr).put(" else ");
                match &choice.false_expr {
                    Some(otherwise) => self.optional(otherwise).put(")"),
                    None => self.put("none|operator_omitted)"),
                }
            }
            Expr::Filter(filter) => {
                self.apply(Kind::Filter, filter.name, filter.expr.as_ref(), &filter.args, filter.span())
            }
            Expr::Test(test) if test.name.ends_with("defined") && names_method(&test.expr) => self.refuse(
                "in Python this is a method; write ['NAME'] for a key, or test with `is mapping` or `is string`",
                extent(expression),
            ),
            Expr::Test(test) => self.apply(Kind::Test, test.name, Some(&test.expr), &test.args, test.span()),
            Expr::Call(call) => self.call(call),
            Expr::List(list) => self.put("[").items(&list.items).put("]|operator_changeable"),
            Expr::Tuple(tuple) => self.put("(").items(&tuple.items).put(")"),
            Expr::Map(map) => {
                self.put("{");
                for (key, value) in map.keys.iter().zip(&map.values) {
                    self.required(key).put(":").optional(value).put(",");
                }
                self.put("}|operator_changeable")
            }
        }
    }

    fn items(&mut self, items: &[Expr<'a>]) -> &mut Self {
        items.iter().fold(self, |out, item| out.optional(item).put(","))
    }

    fn variable(&mut self, name: &str, mention: &str, at: Range<usize>) -> &mut Self {
        if name.starts_with(INTERNAL) {
            return self.put("(").refuse("this name is reserved", at).put(")");
        }
        if !self.bound.contains(&name) {
            self.out.mentions.variables.insert(mention.to_owned());
        }
        if name.starts_with("ansible_") && !self.assigned.contains(name) {
            // The lookup of a fact can fail, and only in a list does it have a position of its own.
            return self.mark(at).put("[").put(name).put("][0]");
        }
        self.mark(at).put(name)
    }

    /// What stands before a dot or a bracket.
    fn base(&mut self, expression: &Expr<'a>, key: Option<&str>) -> &mut Self {
        match (expression, key) {
            (Expr::Var(variable), Some(key)) if variable.id == "vars" => {
                self.variable("vars", &format!("vars.{key}"), extent(expression))
            }
            (Expr::Var(_) | Expr::GetAttr(_) | Expr::GetItem(_), _) => self.optional(expression),
            _ => self.put("(").optional(expression).put(")"),
        }
    }

    fn binary(&mut self, binary: &BinOp<'a>, at: Range<usize>) -> &mut Self {
        let filter = match binary.op {
            BinOpKind::ScAnd => {
                return self.put("(").required(&binary.left).put(" and ").optional(&binary.right).put(")");
            }
            BinOpKind::ScOr => {
                return self.put("(").required(&binary.left).put(" or ").optional(&binary.right).put(")");
            }
            BinOpKind::Eq => "test_eq",
            BinOpKind::Ne => "test_ne",
            BinOpKind::Lt => "test_lt",
            BinOpKind::Lte => "test_le",
            BinOpKind::Gt => "test_gt",
            BinOpKind::Gte => "test_ge",
            BinOpKind::In => "test_in",
            BinOpKind::Add => "operator_add",
            BinOpKind::Sub => "operator_subtract",
            BinOpKind::Mul => "operator_multiply",
            BinOpKind::Div => "operator_divide",
            BinOpKind::FloorDiv => "operator_floor_divide",
            BinOpKind::Rem => "operator_remainder",
            BinOpKind::Pow => "operator_power",
            BinOpKind::Concat => "operator_concat",
        };
        self.required(&binary.left).put("|").mark(at).put(filter).put("(").required(&binary.right).put(")")
    }

    /// `a < b < c`.
    fn comparisons(&mut self, chain: &Compare<'a>) -> &mut Self {
        let mut left = &chain.expr;
        self.put("(true");
        for step in &chain.ops {
            let test = match step.op {
                CompareOpKind::Eq => "test_eq(",
                CompareOpKind::Ne => "test_ne(",
                CompareOpKind::Lt => "test_lt(",
                CompareOpKind::Lte => "test_le(",
                CompareOpKind::Gt => "test_gt(",
                CompareOpKind::Gte => "test_ge(",
                CompareOpKind::In | CompareOpKind::NotIn => "test_in(",
            };
            self.put(if matches!(step.op, CompareOpKind::NotIn) { " and not " } else { " and " });
            self.required(left).put("|").mark(extent(left)).put(test).required(&step.expr).put(")");
            left = &step.expr;
        }
        self.put(")")
    }

    /// A filter or a test. That of a block has no subject.
    fn apply(
        &mut self,
        kind: Kind,
        name: &str,
        subject: Option<&Expr<'a>>,
        arguments: &[CallArg<'a>],
        at: Span,
    ) -> &mut Self {
        let entry = kind.find(name);
        match subject {
            Some(subject) if entry.as_ref().is_ok_and(|entry| !takes_undefined(entry)) => {
                self.required(subject).put("|")
            }
            Some(subject) => self.optional(subject).put("|"),
            None => self,
        };
        match entry {
            Ok((name, ..)) => {
                self.mark(range(at)).put(kind.word()).put("_").put(name);
                self.arguments(arguments, matches!(*name, "default" | "ternary"))
            }
            Err(message) => self.put("filter_default(").refuse(&message, range(at)).put(")"),
        }
    }

    pub(super) fn call(&mut self, call: &Call<'a>) -> &mut Self {
        let at = extent(&call.expr);
        match &call.expr {
            Expr::Var(function) if is_function(function.id) && !self.bound.contains(&function.id) => {
                if function.id.starts_with(secrets::PREFIX) && !self.may_read_files() {
                    return self.refuse(secrets::MISPLACED, at);
                }
                if function.id == "secret" && matches!(self.form, Form::Value { .. }) {
                    return self.secret_in_value(&call.args, at);
                }
                if let ("secret", [CallArg::Pos(name)]) = (function.id, &call.args[..]) {
                    self.out.mentions.documents.extend(constant_text(name).map(|name| Some(path_of(&name))));
                }
                if function.id == "document" {
                    if !self.may_read_files() {
                        return self.refuse(NO_FILES, at);
                    }
                    let name = if let [CallArg::Pos(name)] = &call.args[..] { constant_text(name) } else { None };
                    self.out.mentions.documents.insert(name);
                }
                self.mark(at).put(INTERNAL).put(function.id).arguments(&call.args, function.id != "range")
            }
            Expr::GetAttr(method) if !matches!(&method.expr, Expr::Var(object) if object.id == "self") => self
                .put("(")
                .required(&method.expr)
                .put(")")
                .mark(at)
                .put(".")
                .put(method.name)
                .arguments(&call.args, true),
            other => self.base(other, None).arguments(&call.args, true),
        }
    }

    /// `secret("NAME")` in the value of a variable.
    fn secret_in_value(&mut self, arguments: &[CallArg<'a>], at: Range<usize>) -> &mut Self {
        let name = if let [CallArg::Pos(name)] = arguments { constant_text(name) } else { None };
        let Some(name) = name else { return self.refuse(secrets::COMPUTED_NAME, at) };
        if let Some(why) = name_error(&name) {
            return self.refuse(&why, at);
        }
        self.out.mentions.documents.insert(Some(path_of(&name)));
        self.mark(at).put(INTERNAL).put("deferred(").put(&quoted(&name)).put(")")
    }

    fn arguments(&mut self, arguments: &[CallArg<'a>], may_be_undefined: bool) -> &mut Self {
        let write = if may_be_undefined { Self::optional } else { Self::required };
        self.put("(");
        for argument in arguments {
            match argument {
                CallArg::Pos(value) => write(self, value),
                CallArg::Kwarg(name, value) => write(self.put(name).put("="), value),
                CallArg::PosSplat(value) => self.put("*").required(value),
                CallArg::KwargSplat(value) => self.put("**").required(value),
            };
            self.put(",");
        }
        self.put(")")
    }
}

/// The text between the quotes of one or several adjacent strings.
fn without_quotes(written: &str) -> String {
    let (mut text, mut open, mut rest) = (String::new(), None, written.chars());
    while let Some(character) = rest.next() {
        match open {
            None => open = Some(character).filter(|c| !c.is_whitespace()),
            Some(quote) if quote == character => open = None,
            Some(_) if character == '\\' => text.extend([character].into_iter().chain(rest.next())),
            Some(_) => text.push(character),
        }
    }
    text
}

/// The value of a string with escapes, a few of which the engine reads otherwise than Python.
fn python_string(written: &str) -> Option<String> {
    written.find('\\')?;
    let respelt =
        |part: &str| part.replace(r"\a", r"\x07").replace(r"\v", r"\x0b").replace("\\\n", "").replace(r"\/", r"\\/");
    let written = written.split(r"\\").map(respelt).collect::<Vec<_>>().join(r"\\");
    super::super::python::literal(&written).map(|text| text.to_string())
}
