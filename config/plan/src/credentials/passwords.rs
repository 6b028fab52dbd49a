//! Passwords and tokens in text, line by line.
//!
//! Invariants: a false alarm is a fault, so whatever is in doubt passes. Only lines with a suspect word are parsed, and
//! the work for each such word is bounded.
//!
//! Non-goal: formats in which only the position marks a password, such as `.pgpass`.

use std::ops::Range;
use std::sync::LazyLock;

use regex::Regex;

use super::assignments::{self, Assignment, Syntax};
use super::literals::{is_literal, looks_generated};

/// Bounds the memory for one file. The search ends after so many.
const MAX_PASSWORDS: usize = 100_000;

/// The tokens of well-known providers, and our own.
const TOKENS: [&str; 19] = [
    r"(?:AKIA|ASIA)[A-Z2-7]{16}\b",
    r"gh[pousr]_[A-Za-z0-9]{36}",
    r"github_pat_\w{60}",
    r"gl(?:pat|rt|dt|ptt)-[\w-]{20}",
    r"xox[abprs]-[0-9]{8,14}-[A-Za-z0-9-]{16}",
    r"hooks\.slack\.com/services/T\w{8,12}/B\w{8,12}/[A-Za-z0-9]{24}",
    r"[sr]k_live_[A-Za-z0-9]{24}",
    r"AIza[\w-]{35}",
    r"GOCSPX-[\w-]{28}",
    r"SG\.[\w-]{22}\.[\w-]{43}",
    r"npm_[A-Za-z0-9]{36}",
    r"pypi-AgE[\w-]{50}",
    r"do[opr]_v1_[0-9a-f]{64}",
    r"hv[sb]\.[\w-]{24}",
    r"sk-(?:ant|proj)-[\w-]{40}",
    r"tskey-[a-z]{3,8}-\w{8,20}-\w{20}",
    r"ect_[0-9a-f]{12}_[\w-]{20}",
    r"ec(?:join|invite)_[\w-]{40}",
    r"Bearer [\w.~+/-]{24}",
];

static TOKEN: LazyLock<Regex> = LazyLock::new(|| compile(&format!(r"(?-u)\b(?:{})[\w-]*", TOKENS.join("|"))));
static URL: LazyLock<Regex> = LazyLock::new(|| compile(r#"[a-z0-9]://([^ \t\r\n/?#:@"'<>]*):([^ \t\r\n/?#@"'<>]+)@"#));
static KEY_END: LazyLock<Regex> =
    LazyLock::new(|| compile(r"(?i-u)(?:pass(?:word|wd|phrase)?|pwd?|secret|psk|token|key|masterauth)[0-9]?\b"));
static WIREGUARD_KEY: LazyLock<Regex> = LazyLock::new(|| compile(r"^[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=$"));

/// The keys of nginx that end like that of a password.
const UPSTREAMS: [&str; 6] = ["proxy_pass", "fastcgi_pass", "uwsgi_pass", "scgi_pass", "grpc_pass", "memcached_pass"];
/// What comes before `key` in the name of a key that is not public.
const PRIVATE_KINDS: [&str; 7] = ["api", "secretaccess", "private", "preshared", "encryption", "auth", "master"];
/// A key with such a first word is a switch, or names the place of a password.
const VERBS: [&str; 14] = [
    "allow", "ask", "change", "check", "disable", "enable", "existing", "has", "hide", "no", "show", "update", "use",
    "with",
];

/// How a password is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Setting,
    Url,
    WireGuard,
    Token,
}

pub(super) struct Password<'t> {
    /// In the text.
    pub offset: usize,
    pub form: Form,
    /// The key of a setting, or the user of a URL.
    pub key: &'t str,
    pub value: &'t str,
}

/// Returns the passwords in the text of a file, in no order. One password may be found in several forms.
pub(super) fn find<'t>(path: &str, text: &'t str) -> Vec<Password<'t>> {
    let syntax = Syntax::of(path, text);
    let comments = if text.trim_start().starts_with('<') { xml_comments(text) } else { Vec::new() };
    let in_urls = lines_with(&URL, text).flat_map(|(start, line)| urls(start, line));
    let in_settings = lines_with(&KEY_END, text).flat_map(|(start, line)| settings(path, syntax, start, line));
    let uncommented = in_urls.chain(in_settings).filter(|password| !is_within(&comments, password.offset));
    // A token is no example, even in a comment.
    uncommented.chain(tokens(text)).chain(key_file(path, text)).take(MAX_PASSWORDS).collect()
}

fn compile(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the tests compile every pattern")
}

/// Returns the lines that match, with their offsets. Comments are left out: they are full of examples.
fn lines_with<'t>(pattern: &'static Regex, text: &'t str) -> impl Iterator<Item = (usize, &'t str)> {
    let bytes = text.as_bytes();
    let mut searched = 0;
    let lines = std::iter::from_fn(move || {
        let found = pattern.find_at(text, searched)?;
        let start = memchr::memrchr2(b'\n', b'\r', &bytes[..found.start()]).map_or(0, |end| end + 1);
        searched = memchr::memchr2(b'\n', b'\r', &bytes[start..]).map_or(text.len(), |length| start + length);
        Some((start, &text[start..searched]))
    });
    lines.filter(|(_, line)| !is_comment(line.trim_start()))
}

fn is_comment(line: &str) -> bool {
    ["#", ";", "// ", "/*", "* ", "-- ", "% ", "! ", "<!--", "{#", "dnl "].iter().any(|mark| line.starts_with(mark))
}

fn xml_comments(text: &str) -> Vec<Range<usize>> {
    let mut comments = Vec::new();
    let mut searched = 0;
    while let Some(start) = text[searched..].find("<!--").map(|length| searched + length)
        && let Some(length) = text[start..].find("-->")
    {
        searched = start + length;
        comments.push(start..searched);
    }
    comments
}

fn is_within(sorted: &[Range<usize>], offset: usize) -> bool {
    sorted.get(sorted.partition_point(|range| range.end <= offset)).is_some_and(|range| range.contains(&offset))
}

/// The output of `wg genkey` looks like a public key, so only the name of its file tells them apart.
fn key_file<'t>(path: &str, text: &'t str) -> Option<Password<'t>> {
    let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase();
    let is_private = ["priv", "psk", "preshared"].iter().any(|word| name.contains(word))
        || (name.ends_with(".key") && !name.contains("pub"));
    let value = text.trim();
    (is_private && WIREGUARD_KEY.is_match(value)).then_some(Password {
        offset: 0,
        form: Form::WireGuard,
        key: "",
        value,
    })
}

fn tokens(text: &str) -> impl Iterator<Item = Password<'_>> {
    let real = TOKEN.find_iter(text).filter(|token| is_real_token(token.as_str()));
    real.map(|token| Password { offset: token.start(), form: Form::Token, key: "", value: token.as_str() })
}

fn is_real_token(token: &str) -> bool {
    let lower = token.to_ascii_lowercase();
    let is_example = ["example", "xxxxxx", "000000", "your"].iter().any(|mark| lower.contains(mark));
    !is_example && token.strip_prefix("Bearer ").is_none_or(looks_generated)
}

/// `start` is the offset of the line.
fn urls(start: usize, line: &str) -> impl Iterator<Item = Password<'_>> {
    URL.captures_iter(line).filter_map(move |parts| {
        let offset = start + parts.get(0)?.start();
        let (_, [key, value]) = parts.extract();
        is_literal(value).then_some(Password { offset, form: Form::Url, key, value })
    })
}

fn settings<'t>(path: &str, syntax: Syntax, start: usize, line: &'t str) -> impl Iterator<Item = Password<'t>> {
    KEY_END.find_iter(line).filter_map(move |key_end| {
        let assignment = assignments::at(line, key_end.end(), syntax)?;
        let form = form_of(path, &assignment)?;
        Some(Password { offset: start + key_end.start(), form, key: assignment.key, value: assignment.value })
    })
}

fn form_of(path: &str, assignment: &Assignment<'_>) -> Option<Form> {
    let Assignment { key, value, .. } = *assignment;
    if names_stored_secret(path, assignment) {
        return None;
    }
    let words = words_of(key);
    if words.len() > 1 && VERBS.contains(&words[0].as_str()) || UPSTREAMS.contains(&key) {
        return None;
    }
    let name = words.concat();
    if (name.ends_with("privatekey") || name.ends_with("presharedkey")) && WIREGUARD_KEY.is_match(value) {
        return Some(Form::WireGuard);
    }
    let is_credential = is_password_key(&words, &name) || is_token_key(&name) && looks_generated(value);
    (is_credential && is_literal(value)).then_some(Form::Setting)
}

/// In `services.toml`, a recipe and a quadlet, `secret` has the name of a secret.
fn names_stored_secret(path: &str, assignment: &Assignment<'_>) -> bool {
    let path = path.trim_suffix(".j2");
    match assignment.key.rsplit('.').next() {
        Some("secret") => path.rsplit('/').next() == Some("services.toml") || path.contains(".recipes/"),
        Some("Secret") => {
            [".container", ".build", ".conf"].iter().any(|end| path.ends_with(end)) && assignment.is_tight
        }
        _ => false,
    }
}

/// Splits `smtp.authPassword2` into `smtp`, `auth` and `password`.
fn words_of(key: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut follows_lowercase = false;
    for character in key.chars() {
        if follows_lowercase && character.is_ascii_uppercase() {
            spaced.push(' ');
        }
        follows_lowercase = character.is_ascii_lowercase();
        spaced.push(if character.is_ascii_alphabetic() { character.to_ascii_lowercase() } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// `name` has the words without separators.
fn is_password_key(words: &[String], name: &str) -> bool {
    // The tag of sudoers, the shell's directory, and Apache's directive.
    if matches!(name, "nopasswd" | "pwd" | "oldpwd") || name.ends_with("proxypass") && words.len() == 2 {
        return false;
    }
    let short = ["pass", "pw", "pwd", "psk", "bindpw", "rootpw", "dbpass", "dbpw", "requirepass", "masterauth"];
    ["password", "passwd", "passphrase", "secret", "secretkey"].iter().any(|end| name.ends_with(end))
        || words.last().is_some_and(|last| short.contains(&last.as_str()))
}

/// Such keys also have the names of things, so their values count only if they look generated.
fn is_token_key(name: &str) -> bool {
    match name.strip_suffix("key") {
        Some(kind) => PRIVATE_KINDS.iter().any(|private| kind.ends_with(private)),
        None => name.ends_with("token") && !name.contains("public"),
    }
}
