//! Finds the address in a word of a log line.
//!
//! Programs write a client as `192.0.2.1:58444`, `[2001:db8::1]:25`, `192.0.2.1#53`, `mail.example[192.0.2.1]:`
//! or `IPv6:2001:db8::1`, and patterns such as `\S+` capture all of it. The address in square brackets has
//! precedence, because the name before it is what the client's own DNS server says, and may look like another
//! address. For the same reason, digits and dots within a name are not an address.

use crate::address::Address;

/// The address in a text that a pattern has captured, or none if it has only a name.
pub fn find_address(text: &str) -> Option<Address> {
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let bracketed = text.rmatch_indices('[').find_map(|(at, _)| {
        // Up to the next bracket of either kind: a client may send thousands of them.
        let inner = text[at + 1..].split(['[', ']']).next().unwrap_or_default();
        inner.parse().ok().or_else(|| first_address(inner))
    });
    bracketed.or_else(|| first_address(text))
}

const fn may_belong_to_address(byte: u8) -> bool {
    byte.is_ascii_hexdigit() || matches!(byte, b':' | b'.')
}

fn first_address(text: &str) -> Option<Address> {
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        let start = at;
        while at < bytes.len() && may_belong_to_address(bytes[at]) {
            at += 1;
        }
        if start < at
            && let Some(address) = address_of_run(&text[..start], &text[start..at], &text[at..])
        {
            return Some(address);
        }
        at += 1;
    }
    None
}

/// The address in a run of hexadecimal digits, colons and dots, with the text before and after it.
fn address_of_run(before: &str, run: &str, after: &str) -> Option<Address> {
    let mut run = run;
    if ends_in_name(before) {
        // The first digits end a word, as in `IPv6:2001:db8::1` and `Source:192.0.2.1`.
        run = run.split_once(':')?.1;
    }
    if starts_name(run, after) {
        return None;
    }
    let run = run.trim_end_matches('.');
    parse_with_port(run).or_else(|| {
        // `UDP:192.0.2.1` and `face:192.0.2.1:53`, whose first word consists of hexadecimal digits.
        let (word, rest) = run.split_once(':')?;
        if word.contains('.') || rest.starts_with(':') { None } else { parse_with_port(rest) }
    })
}

/// True after a letter or digit, and after a hyphen within a name.
fn ends_in_name(before: &str) -> bool {
    let mut last = before.chars().rev();
    match last.next() {
        Some('-') => last.next().is_some_and(char::is_alphanumeric),
        Some(c) => c.is_alphanumeric(),
        None => false,
    }
}

/// True if the run continues as a name, such as `192.0.2.1.example.com` and `192.0.2.1-dsl.example.com`.
fn starts_name(run: &str, after: &str) -> bool {
    let mut next = after.chars();
    match next.next() {
        Some('-') => next.next().is_some_and(char::is_alphanumeric),
        Some(c) => c.is_alphanumeric() && !run.ends_with(':'),
        None => false,
    }
}

/// Parses `192.0.2.1`, `192.0.2.1:25`, `192.0.2.1:`, and `192.0.2.1.25` as BSD programs write a port.
fn parse_with_port(text: &str) -> Option<Address> {
    let text = match text.strip_suffix(':') {
        Some(rest) if !rest.ends_with(':') => rest,
        _ => text,
    };
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    let parts = [text.rsplit_once(':'), text.rsplit_once('.')];
    parts.into_iter().flatten().find_map(|(address, port)| address.parse().ok().filter(|_| is_port(port)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    /// The forms in which the logs of common servers have a client's address.
    const FORMS: &[(&str, &str)] = &[
        ("192.0.2.1", "192.0.2.1"),
        ("192.0.2.1:", "192.0.2.1"),
        ("192.0.2.1,", "192.0.2.1"),
        ("192.0.2.1.", "192.0.2.1"),
        ("192.0.2.1)", "192.0.2.1"),
        ("(192.0.2.1)", "192.0.2.1"),
        ("'192.0.2.1'", "192.0.2.1"),
        ("\"192.0.2.1\",", "192.0.2.1"),
        ("<192.0.2.1:52289>:", "192.0.2.1"),
        ("192.0.2.1:58444", "192.0.2.1"),
        ("192.0.2.1:29530:", "192.0.2.1"),
        ("192.0.2.1.50550", "192.0.2.1"),
        ("192.0.2.1#4795:", "192.0.2.1"),
        ("192.0.2.1/56", "192.0.2.1"),
        ("192.0.2.1:2274->198.51.100.9:993", "192.0.2.1"),
        ("192.0.2.1/198.51.100.1", "192.0.2.1"),
        ("192.0.2.1(X-Real-IP:", "192.0.2.1"),
        ("[192.0.2.1]", "192.0.2.1"),
        ("[192.0.2.1]:41556", "192.0.2.1"),
        ("[192.0.2.1])", "192.0.2.1"),
        ("H=([192.0.2.1])", "192.0.2.1"),
        ("rip=192.0.2.1,", "192.0.2.1"),
        ("relay=[192.0.2.1],", "192.0.2.1"),
        ("(TCP:[192.0.2.1]:61470)", "192.0.2.1"),
        ("(UDP:192.0.2.1:65049)", "192.0.2.1"),
        ("[AF_INET]192.0.2.1:55340", "192.0.2.1"),
        ("IPV4/UDP/192.0.2.1/5061", "192.0.2.1"),
        ("'\"100\"sip:100@192.0.2.1'", "192.0.2.1"),
        ("'root'@'192.0.2.1'", "192.0.2.1"),
        ("pam(user,192.0.2.1):", "192.0.2.1"),
        ("user|192.0.2.1|https://example.com/", "192.0.2.1"),
        ("mail.example[192.0.2.1]:", "192.0.2.1"),
        ("unknown[192.0.2.1]:55729:", "192.0.2.1"),
        ("198-51-100-7.dsl.example[192.0.2.1]", "192.0.2.1"),
        ("198.51.100.7.dsl.example[192.0.2.1]", "192.0.2.1"),
        ("(198.51.100.7[192.0.2.1]):", "192.0.2.1"),
        ("mail.example/192.0.2.1", "192.0.2.1"),
        ("face:192.0.2.1:53", "192.0.2.1"),
        ("::ffff:192.0.2.1", "192.0.2.1"),
        ("::FFFF:192.0.2.1:", "192.0.2.1"),
        ("::ffff:192.0.2.1:60495", "192.0.2.1"),
        ("ip=[::ffff:192.0.2.1],", "192.0.2.1"),
        ("_name_@::ffff:192.0.2.1", "192.0.2.1"),
        ("2001:db8::1", "2001:db8::1"),
        ("2001:db8::1:", "2001:db8::1"),
        ("2001:db8::1,", "2001:db8::1"),
        ("2001:db8::1.50550", "2001:db8::1"),
        ("2001:db8::1#53", "2001:db8::1"),
        ("[2001:db8::1]:51548]", "2001:db8::1"),
        ("[IPv6:2001:DB8::1]", "2001:db8::1"),
        ("IPv6:2001:db8::1", "2001:db8::1"),
        ("2001:db8:0:0:0:0:0:1:443", "2001:db8::1"),
        ("fe80::1%eth0", "fe80::1"),
        ("[fe80::1%25eth0]:25", "fe80::1"),
        ("mail.example[2001:db8::1]:25", "2001:db8::1"),
    ];

    #[test]
    fn every_form_of_an_address_is_found() {
        for (text, expected) in FORMS {
            let found = find_address(text).map(|address| address.to_string());
            assert_eq!(found.as_deref(), Some(*expected), "{text}");
        }
    }

    #[test]
    fn names_times_and_numbers_are_no_addresses() {
        for text in [
            "",
            "mail.example",
            "192.0.2.1.dsl.example",
            "192.0.2.1-dsl.example",
            "dsl-192.0.2.1.example",
            "host192.0.2.1",
            "12:30:45",
            "192.0.2",
            "192.0.2.256",
            "std::fmt",
            "deadbeef",
            "[preauth]",
            "-",
            "1.2.3.4.5.6",
        ] {
            assert_eq!(find_address(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_address_is_found_in_any_form(bits in any::<u128>(), is_v4 in any::<bool>(), form in 0..FORMS.len()) {
            let address = if is_v4 { Address::V4(bits as u32) } else { Address::V6(bits | 1 << 127) };
            let (text, written) = FORMS[form];
            // A form of one family may be ambiguous for the other.
            if text.contains(written) && written.contains(':') != is_v4 {
                let text = text.replacen(written, &address.to_string(), 1);
                prop_assert_eq!(find_address(&text), Some(address), "{}", text);
            }
        }

        #[test]
        fn arbitrary_text_never_panics(text in "[0-9a-f:.\\[\\]%é-]{0,40}|\\PC{0,40}") {
            let _ = find_address(&text);
        }
    }
}
