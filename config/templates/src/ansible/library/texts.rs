//! Filters for text and paths.

use minijinja::Value;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::super::python::methods::{capitalized, center, split};
use super::super::python::{Result, dict, entries, error, is_dict, is_list, items, operators, text, tuple};
use super::{Call, Entry, patterns};

pub(super) const FILTERS: &[Entry] = &[
    ("string", "", |call| call.subject().map(Value::from)),
    ("safe", "", |call| call.subject().map(Value::from_safe_string)),
    ("lower", "", |call| Ok(call.subject()?.to_lowercase().into())),
    ("upper", "", |call| Ok(call.subject()?.to_uppercase().into())),
    ("capitalize", "", |call| Ok(capitalized(&call.subject()?).into())),
    ("title", "", |call| {
        let ends_word = |c: char| c.is_whitespace() || "-({[<".contains(c);
        Ok(call.subject()?.split_inclusive(ends_word).map(capitalized).collect::<String>().into())
    }),
    ("trim", "chars", |call| {
        let chars = call.get("chars").map(text).transpose()?;
        let is_cut = |c: char| chars.as_ref().map_or(c.is_whitespace(), |chars| chars.contains(c));
        Ok(call.subject()?.trim_matches(is_cut).into())
    }),
    ("replace", "old new count", |call| {
        let count = usize::try_from(call.integer_or("count", -1)?).unwrap_or(usize::MAX);
        Ok(call.subject()?.replacen(&call.text("old")?, &call.text("new")?, count).into())
    }),
    ("format", "* **", |call| {
        let values = if call.keywords.is_empty() { tuple(call.rest.to_vec()) } else { dict(call.keywords()) };
        operators::remainder(&call.subject()?.into(), &values)
    }),
    ("split", "sep maxsplit", |call| split(call, false)),
    ("center", "width", center),
    ("indent", "width first blank", indent),
    ("truncate", "length killwords end leeway", truncate),
    ("wordwrap", "width break_long_words wrapstring break_on_hyphens", wordwrap),
    ("wordcount", "", |call| Ok(patterns::find_all(r"\w+", &call.subject()?)?.len().into())),
    ("comment", "style newline beginning prefix prefix_count decoration postfix postfix_count end", comment),
    ("quote", "", quote),
    ("escape", "", |call| {
        if call.value.is_safe() { call.subject() } else { escaped(call.value) }.map(Value::from_safe_string)
    }),
    ("forceescape", "", |call| escaped(call.value).map(Value::from_safe_string)),
    ("striptags", "", striptags),
    ("xmlattr", "autospace", xmlattr),
    ("urlencode", "", urlencode),
    ("urldecode", "", |call| {
        Ok(percent_decode_str(&call.subject()?.replace('+', " ")).decode_utf8_lossy().as_ref().into())
    }),
    ("basename", "", |call| Ok(split_path(&call.subject()?).1.into())),
    ("dirname", "", |call| {
        let path = call.subject()?;
        let (directory, _) = split_path(&path);
        Ok(Some(directory.trim_end_matches('/')).filter(|rest| !rest.is_empty()).unwrap_or(directory).into())
    }),
    ("splitext", "", |call| {
        let path = call.subject()?;
        let name = split_path(&path).1.trim_start_matches('.');
        let (stem, extension) = path.split_at(path.len() - name.rfind('.').map_or(0, |dot| name.len() - dot));
        Ok(tuple([stem, extension]))
    }),
    ("path_join", "", |call| {
        let parts = if is_list(call.value) { items(call.value)? } else { vec![call.value.clone()] };
        Ok(parts.iter().map(text).collect::<Result<std::path::PathBuf>>()?.display().to_string().into())
    }),
    ("normpath", "", |call| {
        let path = call.subject()?;
        Ok(path_of(if path.starts_with('/') { "/" } else { "" }, &components(&path)))
    }),
    ("relpath", "start", relpath),
];

fn indent(call: &Call<'_>) -> Result {
    let indentation = match call.get("width").and_then(Value::as_str) {
        Some(text) => text.to_owned(),
        None => " ".repeat(call.count_or("width", 4)?),
    };
    let indented = |(number, line): (usize, &str)| {
        let is_indented = if number == 0 { call.flag("first") } else { !line.is_empty() || call.flag("blank") };
        [if is_indented { &indentation } else { "" }, line].concat()
    };
    Ok((call.subject()? + "\n").lines().enumerate().map(indented).collect::<Vec<_>>().join("\n").into())
}

fn truncate(call: &Call<'_>) -> Result {
    let (text, end, length) = (call.subject()?, call.text_or("end", "...")?, call.count_or("length", 255)?);
    if text.chars().count() <= length + call.count_or("leeway", 5)? {
        return Ok(text.into());
    }
    let kept: String = text.chars().take(length.saturating_sub(end.chars().count())).collect();
    let words = kept.rsplit_once(' ').filter(|_| !call.flag("killwords"));
    Ok([words.map_or(kept.as_str(), |(words, _)| words), &end].concat().into())
}

fn wordwrap(call: &Call<'_>) -> Result {
    // A word may break behind a hyphen that has two letters on each side, and around a dash.
    const SYLLABLES: &str = r#"\s+|(?<=[\w!"'&.,?])--+(?=\w)|\S+?(?:-(?:(?<=[\pL_]{2}-)|(?<=[\pL_]-[\pL_]-))(?=[\pL_]-?[\pL_])|(?=\s|$)|(?<=[\w!"'&.,?])(?=--+\w))"#;
    let pattern = if call.flag_or("break_on_hyphens", true) { SYLLABLES } else { r"\s+|\S+" };
    let (width, separator) = (call.count_or("width", 79)?.max(1), call.text_or("wrapstring", "\n")?);
    let mut paragraphs = Vec::new();
    for paragraph in call.subject()?.lines() {
        let words = patterns::find_all(pattern, paragraph)?;
        let mut rest: Vec<Vec<char>> = words.iter().rev().map(|word| word.chars().collect()).collect();
        let mut lines: Vec<String> = Vec::new();
        while !rest.is_empty() {
            rest.pop_if(|word| !lines.is_empty() && is_blank(word));
            lines.extend(Some(take_line(call, &mut rest, width)).filter(|line| !line.is_empty()));
        }
        paragraphs.push(lines.join(&separator));
    }
    Ok(paragraphs.join(&separator).into())
}

fn is_blank(word: &[char]) -> bool {
    word.iter().all(|c| c.is_whitespace())
}

/// Takes the words of one line from the end of `rest`.
fn take_line(call: &Call<'_>, rest: &mut Vec<Vec<char>>, width: usize) -> String {
    let (mut line, mut free) = (Vec::new(), width);
    while let Some(word) = rest.pop_if(|word| word.len() <= free) {
        free -= word.len();
        line.push(word);
    }
    if let Some(long) = rest.last_mut().filter(|word| word.len() > width) {
        if call.flag_or("break_long_words", true) {
            let hyphen = long[..free].iter().rposition(|c| *c == '-');
            let hyphen =
                hyphen.filter(|at| call.flag_or("break_on_hyphens", true) && long[..*at].iter().any(|c| *c != '-'));
            line.push(long.drain(..hyphen.map_or(free, |at| at + 1)).collect());
        } else if line.is_empty() {
            line.extend(rest.pop());
        }
    }
    line.pop_if(|word| is_blank(word));
    line.into_iter().flatten().collect()
}

fn comment(call: &Call<'_>) -> Result {
    let (beginning, decoration, end) = match call.text_or("style", "plain")?.as_str() {
        "plain" => ("", "# ", ""),
        "erlang" => ("", "% ", ""),
        "c" => ("", "// ", ""),
        "cblock" => ("/*", " * ", " */"),
        "xml" => ("<!--", " - ", "-->"),
        _ => return Err(error("the styles of a comment are plain, erlang, c, cblock and xml")),
    };
    let (newline, decoration) = (call.text_or("newline", "\n")?, call.text_or("decoration", decoration)?);
    let bare = decoration.trim_end();
    let if_any = |line: String| Some(line).filter(|line| !line.is_empty());
    let mut lines = Vec::from_iter(if_any(call.text_or("beginning", beginning)?));
    if let Some(prefix) = if_any(call.text_or("prefix", bare)?) {
        lines.extend(vec![if prefix == newline { String::new() } else { prefix }; call.count_or("prefix_count", 1)?]);
    }
    let body: Vec<String> = call.subject()?.split(&newline).map(|line| [&decoration, line].concat()).collect();
    lines.push(body.join(&newline).replace(&format!("{decoration}{newline}"), &format!("{bare}{newline}")));
    lines.extend(vec![call.text_or("postfix", bare)?; call.count_or("postfix_count", 1)?]);
    lines.extend(if_any(call.text_or("end", end)?));
    Ok(lines.join(&newline).into())
}

fn quote(call: &Call<'_>) -> Result {
    let word = if call.value.is_none() { String::new() } else { call.subject()? };
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "_@%+=:,./-".contains(c));
    Ok(if is_plain { word } else { format!("'{}'", word.replace('\'', r#"'"'"'"#)) }.into())
}

fn escaped(value: &Value) -> Result<String> {
    let entities = [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&#34;"), ('\'', "&#39;")];
    Ok(entities.into_iter().fold(text(value)?, |text, (character, entity)| text.replace(character, entity)))
}

fn striptags(call: &Call<'_>) -> Result {
    let mut plain = String::new();
    for part in patterns::find_all(r"(?s)<!--.*?-->|<.*?>|&#?\w+;|.", &call.subject()?)? {
        plain.push_str(match part {
            "&amp;" | "&" => "&",
            "&lt;" | "<" => "<",
            "&gt;" => ">",
            "&quot;" => "\"",
            _ if part.starts_with('&') => return Err(error(format!("the entity {part} is unknown; replace it first"))),
            _ if part.starts_with('<') => "",
            _ => part,
        });
    }
    Ok(plain.split_whitespace().collect::<Vec<_>>().join(" ").into())
}

fn xmlattr(call: &Call<'_>) -> Result {
    let present = entries(call.value)?.into_iter().filter(|(_, value)| !value.is_none() && !value.is_undefined());
    let all = present
        .map(|(key, value)| Ok(format!(" {}=\"{}\"", escaped(&key)?, escaped(&value)?)))
        .collect::<Result<String>>()?;
    Ok(if call.flag_or("autospace", true) { &all } else { all.trim_start() }.into())
}

fn urlencode(call: &Call<'_>) -> Result {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'.').remove(b'-').remove(b'~');
    let encoded = |value: &Value| text(value).map(|text| utf8_percent_encode(&text, ENCODED).to_string());
    if !is_list(call.value) && !is_dict(call.value) {
        return Ok(encoded(call.value)?.replace("%2F", "/").into());
    }
    let parts =
        entries(call.value)?.into_iter().map(|(key, value)| Ok(format!("{}={}", encoded(&key)?, encoded(&value)?)));
    Ok(parts.collect::<Result<Vec<_>>>()?.join("&").replace("%20", "+").into())
}

/// Splits behind the last `/`.
fn split_path(path: &str) -> (&str, &str) {
    path.split_at(path.rfind('/').map_or(0, |slash| slash + 1))
}

fn components(path: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if path.starts_with('/') || parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts
}

fn path_of(root: &str, parts: &[&str]) -> Value {
    if root.is_empty() && parts.is_empty() { ".".into() } else { [root, &parts.join("/")].concat().into() }
}

fn relpath(call: &Call<'_>) -> Result {
    let (path, start) = (call.subject()?, call.text("start")?);
    if path.starts_with('/') != start.starts_with('/') {
        return Err(error("templates have no current directory; give relpath two absolute paths"));
    }
    let (path, start) = (components(&path), components(&start));
    let common = path.iter().zip(&start).take_while(|(one, other)| one == other).count();
    Ok(path_of("", &[&vec![".."; start.len() - common], &path[common..]].concat()))
}
