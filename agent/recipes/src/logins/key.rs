//! A line of `authorized_keys`, by the rules of `sshd(8)`.
//!
//! `ssh-keygen` skips the options. sshd parses them only during a login, and then ignores the whole line for one mistake.

use std::net::IpAddr;

use agent_machine::program::run;

const KIND_PREFIXES: [&str; 5] = ["ssh-", "ecdsa-", "sk-", "rsa-", "webauthn-"];
/// Each also exists with `no-`.
const SWITCHES: [&str; 7] =
    ["agent-forwarding", "port-forwarding", "pty", "touch-required", "user-rc", "verify-required", "x11-forwarding"];
const ONLY_ONCE: [&str; 3] = ["command", "from", "principals"];

pub(super) struct Key<'a> {
    /// The names in lower case, and the values with their quotes.
    options: Vec<(String, Option<&'a str>)>,
    /// Such as `ssh-ed25519`.
    pub(super) kind: &'a str,
    pub(super) base64: &'a str,
}

impl<'a> Key<'a> {
    pub(super) fn parse(line: &'a str) -> Self {
        let mut fields = split_outside_quotes(line.trim(), &[' ', '\t']).into_iter().peekable();
        let written = fields.next_if(|field| !KIND_PREFIXES.iter().any(|prefix| field.starts_with(prefix)));
        let mut options = Vec::new();
        for option in split_outside_quotes(written.unwrap_or_default(), &[',']) {
            match option.split_once('=') {
                Some((name, value)) => options.push((name.to_ascii_lowercase(), Some(value))),
                None => options.push((option.to_ascii_lowercase(), None)),
            }
        }
        Key { options, kind: fields.next().unwrap_or_default(), base64: fields.next().unwrap_or_default() }
    }

    /// Returns the name of an option for which sshd ignores the key.
    pub(super) fn refused_option(&self) -> Option<&str> {
        let (name, _) = self.options.iter().find(|(name, value)| !self.is_valid_option(name, *value))?;
        Some(name)
    }

    pub(super) fn is_authority(&self) -> bool {
        self.count("cert-authority") > 0
    }

    /// As `YYYYMMDD[HHMM[SS]]`, perhaps with a time zone.
    pub(super) fn expiry(&self) -> Option<&str> {
        let options = self.options.iter().filter(|(name, _)| name == "expiry-time");
        options.filter_map(|(_, value)| value.and_then(unquoted)).min()
    }

    fn count(&self, option: &str) -> usize {
        self.options.iter().filter(|(name, _)| name == option).count()
    }

    fn is_valid_option(&self, name: &str, value: Option<&str>) -> bool {
        let Some(value) = value else {
            let switch = name.trim_prefix("no-");
            return name == "restrict" || name == "cert-authority" || SWITCHES.contains(&switch);
        };
        let Some(value) = unquoted(value) else {
            return false;
        };
        if ONLY_ONCE.contains(&name) && self.count(name) > 1 {
            return false;
        }
        match name {
            "command" => true,
            "environment" => value.split_once('=').is_some_and(|(variable, _)| is_variable(variable)),
            "expiry-time" => is_time(value),
            "from" => value.split(',').all(is_source),
            "permitlisten" if !value.contains(':') => is_port(value),
            "permitlisten" | "permitopen" => is_host_and_port(value),
            "principals" => self.is_authority(),
            "tunnel" => value.eq_ignore_ascii_case("any") || value.parse::<u32>().is_ok(),
            _ => false,
        }
    }
}

/// Leaves out empty parts.
fn split_outside_quotes<'a>(text: &'a str, separators: &[char]) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut is_quoted = false;
    for (at, letter) in text.char_indices() {
        if letter == '"' && !text[..at].ends_with('\\') {
            is_quoted = !is_quoted;
        } else if !is_quoted && separators.contains(&letter) {
            parts.push(&text[start..at]);
            start = at + letter.len_utf8();
        }
    }
    parts.push(&text[start..]);
    parts.retain(|part| !part.is_empty());
    parts
}

fn unquoted(value: &str) -> Option<&str> {
    let inner = value.strip_circumfix('"', '"')?;
    (!inner.replace("\\\"", "").contains('"')).then_some(inner)
}

fn is_variable(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

fn is_time(text: &str) -> bool {
    let text = text.to_ascii_uppercase();
    let digits = text.strip_suffix('Z').or(text.strip_suffix("UTC")).unwrap_or(&text);
    if ![8, 12, 14].contains(&digits.len()) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return false;
    }
    let after_year = digits.as_bytes()[4..].chunks(2).map(|pair| (pair[0] - b'0') * 10 + (pair[1] - b'0'));
    after_year.zip([1..=12, 1..=31, 0..=23, 0..=59, 0..=61]).all(|(number, range)| range.contains(&number))
}

/// A network must have no bits of a host. Everything else is a pattern.
fn is_source(entry: &str) -> bool {
    let entry = entry.trim_prefix('!');
    let Some((address, length)) = entry.split_once('/') else {
        return !entry.is_empty();
    };
    let Ok(length @ 0..=128) = length.parse::<u32>() else {
        return true;
    };
    match address.parse() {
        Ok(IpAddr::V4(address)) => length <= 32 && address.to_bits().trailing_zeros() >= 32 - length,
        Ok(IpAddr::V6(address)) => address.to_bits().trailing_zeros() >= 128 - length,
        Err(_) => true,
    }
}

fn is_host_and_port(text: &str) -> bool {
    let after_brackets = text.rsplit(']').next().unwrap_or_default();
    after_brackets.split_once([':', '/']).is_some_and(|(_, port)| is_port(port))
}

fn is_port(text: &str) -> bool {
    match text.parse::<u64>() {
        Ok(number) => (1..=65_535).contains(&number),
        Err(_) => text == "*" || run(&["getent", "services", "--", &format!("{text}/tcp")]).is_ok(),
    }
}
