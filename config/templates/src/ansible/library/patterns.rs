//! Regular expressions in Python's dialect.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use fancy_regex::Regex;
use minijinja::Value;

use super::super::python::{Result, dict, error, list, none, text, try_list, tuple};
use super::{Call, Entry};

type Captures<'t> = fancy_regex::Captures<'t, str>;

/// Compiled patterns that a thread keeps. When there are more, it forgets all of them.
const MAX_KEPT: usize = 64;

pub(super) const FILTERS: &[Entry] = &[
    ("regex_replace", "pattern replacement ignorecase multiline count", replace),
    ("regex_search", "pattern * ignorecase multiline", search),
    ("regex_findall", "pattern multiline ignorecase", findall),
    ("regex_escape", "", |call| {
        let escape = |c: char| "()[]{}?*+-|^$\\.&~# \t\n\r\x0b\x0c".contains(c).then_some('\\').into_iter().chain([c]);
        Ok(call.subject()?.chars().flat_map(escape).collect::<String>().into())
    }),
    ("urlsplit", "query", urlsplit),
];

pub(super) const TESTS: &[Entry] = &[
    ("match", "pattern ignorecase multiline", |call| matches(call, "match")),
    ("search", "pattern ignorecase multiline", |call| matches(call, "search")),
    ("regex", "pattern ignorecase multiline match_type", |call| matches(call, &call.text_or("match_type", "search")?)),
];

fn compiled(pattern: &str) -> Result<Rc<Regex>> {
    thread_local!(static KEPT: RefCell<HashMap<String, Rc<Regex>>> = RefCell::default());
    KEPT.with_borrow_mut(|kept| {
        if !kept.contains_key(pattern) {
            if kept.len() >= MAX_KEPT {
                kept.clear();
            }
            let regex = Regex::new(pattern).map_err(|cause| error(format!("invalid regular expression: {cause}")))?;
            kept.insert(pattern.to_owned(), Rc::new(regex));
        }
        Ok(Rc::clone(&kept[pattern]))
    })
}

/// The argument `pattern` in the library's dialect, with its flags.
fn pattern_of(call: &Call<'_>) -> Result<String> {
    let flags = [("ignorecase", "(?i)"), ("multiline", "(?m)")];
    let mut out: String = flags.iter().filter(|(name, _)| call.flag(name)).map(|(_, flag)| *flag).collect();
    let pattern = call.text("pattern")?;
    let mut rest = pattern.chars();
    // Where the members of the open class begin.
    let mut class = None;
    while let Some(character) = rest.next() {
        match (character, class) {
            ('\\', _) => match rest.next() {
                Some('Z') => out.push_str(r"\z"),
                Some(plain @ ('<' | '>')) => out.push(plain),
                other => out.extend(['\\'].into_iter().chain(other)),
            },
            // It also matches before a last newline.
            ('$', None) => out.push_str(r"(?:$|(?=\n\z))"),
            ('[', None) => {
                out.push('[');
                class = Some(out.len() + usize::from(rest.as_str().starts_with('^')));
            }
            (']', Some(start)) if out.len() > start => {
                out.push(']');
                class = None;
            }
            ('[' | ']' | '&' | '~', Some(_)) => out.extend(['\\', character]),
            _ => out.push(character),
        }
    }
    Ok(out)
}

fn range(found: &Captures<'_>) -> std::ops::Range<usize> {
    found.get(0).expect("a match has the group 0").range()
}

/// Unlike the library's iterator, Python also finds an empty match right behind another match.
fn all_matches<'t>(regex: &Regex, text: &'t str) -> Result<Vec<Captures<'t>>> {
    let (mut all, mut at) = (Vec::new(), 0);
    while at <= text.len()
        && let Some(found) = regex.captures_from_pos(text, at).map_err(error)?
    {
        at = range(&found).end;
        if range(&found).is_empty() {
            at += text[at..].chars().next().map_or(1, char::len_utf8);
        }
        all.push(found);
    }
    Ok(all)
}

/// The matches of one of our own patterns.
pub(super) fn find_all<'t>(pattern: &str, text: &'t str) -> Result<Vec<&'t str>> {
    Ok(all_matches(&*compiled(pattern)?, text)?.iter().map(|found| &text[range(found)]).collect())
}

fn matches(call: &Call<'_>, how: &str) -> Result {
    let pattern = match how {
        "search" => pattern_of(call)?,
        "match" => format!(r"\A(?:{})", pattern_of(call)?),
        "fullmatch" => format!(r"\A(?:{})\z", pattern_of(call)?),
        _ => return Err(error("match_type is search, match or fullmatch")),
    };
    compiled(&pattern)?.is_match(call.subject()?.as_str()).map(Value::from).map_err(error)
}

/// Splits `1…` or `g<name>…` into the group and the rest.
fn reference(text: &str) -> Option<(&str, &str)> {
    match text.bytes().take(2).take_while(u8::is_ascii_digit).count() {
        0 => text.strip_prefix("g<")?.split_once('>'),
        digits => Some(text.split_at(digits)),
    }
}

fn group<'t>(regex: &Regex, found: &Captures<'t>, name: &str) -> Result<Option<&'t str>> {
    let index = name.parse().ok().or_else(|| regex.capture_names().position(|known| known == Some(name)));
    let index = index.filter(|index| *index < regex.captures_len());
    Ok(found.get(index.ok_or_else(|| error(format!("the pattern has no group {name}")))?).map(|part| part.as_str()))
}

fn replace(call: &Call<'_>) -> Result {
    let (regex, text, replacement) = (compiled(&pattern_of(call)?)?, call.subject()?, call.text_or("replacement", "")?);
    let count = Some(call.count_or("count", 0)?).filter(|count| *count > 0).unwrap_or(usize::MAX);
    let (mut out, mut end) = (String::new(), 0);
    for found in all_matches(&regex, &text)?.iter().take(count) {
        out.push_str(&text[end..range(found).start]);
        expand(&regex, found, &replacement, &mut out)?;
        end = range(found).end;
    }
    Ok((out + &text[end..]).into())
}

fn expand(regex: &Regex, found: &Captures<'_>, mut rest: &str, out: &mut String) -> Result<()> {
    while let Some((before, after)) = rest.split_once('\\') {
        let (part, after) = match (after.chars().next(), reference(after)) {
            (Some('0'), _) => return Err(error(r"\0 is no group; write \g<0> for the whole match")),
            (_, Some((name, after))) => (group(regex, found, name)?.unwrap_or_default(), after),
            (Some('n'), _) => ("\n", &after[1..]),
            (Some('r'), _) => ("\r", &after[1..]),
            (Some('t'), _) => ("\t", &after[1..]),
            (Some('\\'), _) => ("\\", &after[1..]),
            (Some(other), _) if !other.is_ascii_alphabetic() => ("\\", after),
            _ => return Err(error("the replacement has an unknown escape; double the backslash")),
        };
        out.extend([before, part]);
        rest = after;
    }
    out.push_str(rest);
    Ok(())
}

fn search(call: &Call<'_>) -> Result {
    let (regex, subject) = (compiled(&pattern_of(call)?)?, call.subject()?);
    let Some(found) = regex.captures(subject.as_str()).map_err(error)? else { return Ok(none()) };
    if call.rest.is_empty() {
        return Ok(subject[range(&found)].into());
    }
    try_list(call.rest.iter().map(|wanted| {
        let wanted = text(wanted)?;
        let (name, _) = wanted
            .strip_prefix('\\')
            .and_then(reference)
            .ok_or_else(|| error(r"a group is named as '\\1' or '\\g<name>'"))?;
        Ok(group(&regex, &found, name)?.into())
    }))
}

fn findall(call: &Call<'_>) -> Result {
    let (regex, text) = (compiled(&pattern_of(call)?)?, call.subject()?);
    Ok(list(all_matches(&regex, &text)?.iter().map(|found| {
        let part = |index| Value::from(found.get(index).map_or("", |part| part.as_str()));
        match regex.captures_len() {
            groups @ ..=2 => part(groups - 1),
            groups => tuple((1..groups).map(part)),
        }
    })))
}

fn urlsplit(call: &Call<'_>) -> Result {
    const URL: &str = r"^(?:(?<scheme>[A-Za-z][A-Za-z0-9+.-]*):)?(?://(?<netloc>(?:(?<username>[^/?#:]*)(?::(?<password>[^/?#]*))?@)?(?<hostname>\[[^\]]*\]|[^/?#:]+)?(?::(?<port>[0-9]*))?))?(?<path>[^?#]*)(?:\?(?<query>[^#]*))?(?:#(?<fragment>.*))?$";
    const PARTS: [&str; 9] =
        ["fragment", "hostname", "netloc", "password", "path", "port", "query", "scheme", "username"];
    let url = call.subject()?;
    let found = compiled(URL)?.captures(url.as_str()).map_err(error)?.ok_or_else(|| error("this is no URL"))?;
    let part = |name: &str| -> Value {
        let text = found.name(name).map(|part| part.as_str());
        match name {
            "hostname" => text.map(|host| host.trim_matches(['[', ']']).to_lowercase()).into(),
            "port" => text.and_then(|port| port.parse::<u16>().ok()).into(),
            "scheme" => text.unwrap_or_default().to_lowercase().into(),
            "username" | "password" => text.into(),
            _ => text.unwrap_or_default().into(),
        }
    };
    match call.text_or("query", "")?.as_str() {
        "" => Ok(dict(PARTS.map(|name| (name, part(name))))),
        name if PARTS.contains(&name) => Ok(part(name)),
        _ => Err(error(format!("the parts of a URL are {}", PARTS.join(", ")))),
    }
}
