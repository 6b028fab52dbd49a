#![allow(clippy::unwrap_used)]
use config_documents::schema::cidr::Ready;

use super::*;

const PATTERN: &str = r"Failed password .* from (?P<ip>\S+)";
const FAILED: &str = "Failed password for root from 192.0.2.76 port 42393 ssh2";
/// The client in the samples, which tries to blame 192.0.2.9.
const CLIENT: &str = "10.78.0.7";

fn matcher(ready: Option<Ready>, patterns: &[&str]) -> Matcher {
    let patterns = patterns.iter().map(|pattern| pattern.parse().unwrap()).collect();
    Matcher::new(vec![Rule::new("fail", &LogSource::new("auth".into(), ready, patterns, None)).unwrap()])
}

/// The addresses and amounts that a matcher finds.
fn events(matcher: &mut Matcher, lines: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<(String, i64)> {
    let mut matches = Vec::new();
    for line in lines {
        matcher.line(line.as_ref(), Sender::Unknown, 1, 7, &mut matches);
    }
    matches.iter().map(|found| (found.address.to_string(), found.amount)).collect()
}

/// The same for one pattern, and the number of lines without an address.
fn found(pattern: &str, lines: &[&str]) -> (Vec<(String, i64)>, u64) {
    let mut matcher = matcher(None, &[pattern]);
    (events(&mut matcher, lines), matcher.found[0].without_address)
}

/// A line of a syslog daemon's file as logd stores it from syslog or journald, with `original = true` or without.
fn as_syslog(line: &str, tag: &str, original: bool) -> String {
    let Line { program, pid, message, .. } = Line::parse(line);
    let [program, pid] = [(program, tag), (pid, "-")].map(|(word, or)| if word.is_empty() { or } else { word });
    let escaped = line.replace('\\', r"\\").replace('"', "\\\"").replace(']', r"\]");
    let data =
        if original { format!("[origin ip=\"192.0.2.9\"][original@32473 message=\"{escaped}\"]") } else { "-".into() };
    format!("<38>1 2026-12-18T07:13:43Z {} {program} {pid} - {data} {message}", line.split(' ').nth(1).unwrap())
}

#[test]
fn address_is_found_in_what_a_pattern_captures() {
    for (pattern, line, address) in [
        (
            r"Received disconnect from (?P<ip>\S+)",
            "Dec 18 07:07:45 h sshd[24206]: Received disconnect from 192.0.2.196: 11: Bye Bye [preauth]",
            "192.0.2.196",
        ),
        (
            r"haproxy\[\d+\]: (?P<ip>\S+) ",
            "Nov 14 22:45:27 lb haproxy[760]: 192.0.2.51:58444 [14/Nov/2026:22:45:25.439] main app/app1 403",
            "192.0.2.51",
        ),
        (r"from (?P<ip>\S+)", "lost connection from mail.example[2001:db8::1]:25,", "2001:db8::1"),
        // Patterns for files and for RFC 5424 both work on the latter.
        (r"smtpd\[\d+\]: from (?P<ip>\S+)", "<22>1 - h postfix/smtpd 9 - - from 192.0.2.1", "192.0.2.1"),
        (r"^\S+ \S+ (?P<ip>\S+) ", "<22>1 - 192.0.2.1 app 9 - - x", "192.0.2.1"),
        // The sender is the address only if the pattern asks for it.
        (r"(?P<ip>192[\d.]+)", "<22>1 - h app 9 - [origin ip=\"192.0.2.9\"] from 192.0.2.1", "192.0.2.1"),
        (r#"ip="(?P<ip>[\d.]+)"#, "<22>1 - h app 9 - [origin ip=\"192.0.2.9\"] from 192.0.2.1", "192.0.2.9"),
    ] {
        assert_eq!(found(pattern, &[line]), (vec![(address.to_owned(), 1)], 0), "{line}");
    }
    assert_eq!(found(r"from (?P<ip>\S+)", &["from mail.example", "none"]), (vec![], 1));
    assert_eq!(found(r"from (?P<ip>\S+)|from$", &["lost connection from"]), (vec![], 1));
}

#[test]
fn trailing_spaces_hide_no_line_of_sshd() {
    for message in [
        FAILED,
        "error: PAM: Authentication failure for root from 192.0.2.76",
        "Invalid user x from 192.0.2.9  from 192.0.2.76 port 42393",
        "Connection closed by authenticating user root 192.0.2.76 port 42393 [preauth]",
    ] {
        let line = format!("Dec 18 07:13:43 h sshd[9]: {message}  ");
        let mut matcher = matcher(Some(Ready::SshdKeys), &[]);
        assert_eq!(events(&mut matcher, [line]), [("192.0.2.76".to_owned(), 1)], "{message}");
    }
}

#[test]
fn line_counts_once_by_its_first_pattern() {
    let mut matcher = matcher(Some(Ready::Sshd), &[PATTERN, r"locked (?P<ip>\S+)"]);
    let lines = [format!("Dec 18 07:13:43 h sshd[9]: {FAILED}"), "locked 192.0.2.1".into()];
    assert_eq!(events(&mut matcher, lines), [("192.0.2.76".into(), 1), ("192.0.2.1".into(), 1)]);
}

#[test]
fn repeated_lines_count_as_often_as_they_were_logged() {
    let line = format!("Dec 18 07:13:43 h sshd[9]: {FAILED}");
    let address = |amount| ("192.0.2.76".to_owned(), amount);
    for (repeated, amount) in [
        (format!("Dec 18 07:13:56 h sshd[9]: message repeated 5 times: [ {FAILED}]"), 5),
        (format!("message repeated 5 times: [ {FAILED}]"), 5),
        (format!("[07:13:56] sshd: message repeated 5 times: [ {FAILED}]"), 5),
        ("Dec 18 07:13:56 h last message repeated 3 times".to_owned(), 3),
        ("last message repeated 3 times".to_owned(), 3),
        // A name that a client has chosen.
        ("Dec 18 07:13:56 h sshd[9]: Failed password for x: message repeated 9 times: [ a] from 192.0.2.76".into(), 1),
    ] {
        assert_eq!(found(PATTERN, &[&line, &repeated]), (vec![address(1), address(amount)], 0), "{repeated}");
    }
    let anchored = format!(r"^\w+ \d+ [0-9:]+ h sshd\[9\]: {PATTERN}");
    let repeated = format!("Dec 18 07:13:56 h sshd[9]: message repeated 5 times: [ {FAILED}]");
    assert_eq!(found(&anchored, &[&repeated]), (vec![address(5)], 0));
}

#[test]
fn repetition_refers_to_the_same_host() {
    let lines = [
        "sw1 snmpd[7]: timeout".to_owned(),
        format!("mx1 sshd[9]: {FAILED}"),
        "sw1 last message repeated 40 times".into(),
        "mx1 last message repeated 3 times".into(),
        format!("mx1 sshd[9]: message repeated 5 times: [ {FAILED}]"),
        "mx1 sshd[9]: last message repeated 70 times".into(),
        "mx1 last message repeated 80 times".into(),
    ]
    .map(|line| format!("2026-12-18T07:13:43Z {line}"));
    let as_syslog = |original| lines.clone().map(|line| as_syslog(&line, "-", original));
    for lines in [lines.clone(), as_syslog(false), as_syslog(true)] {
        for mut matcher in [matcher(None, &[PATTERN]), matcher(Some(Ready::Sshd), &[])] {
            let amounts: Vec<i64> = events(&mut matcher, &lines).into_iter().map(|(_, amount)| amount).collect();
            assert_eq!(amounts, [1, 3, 5], "{lines:#?}");
        }
    }
}

#[test]
fn ready_patterns_count_each_real_failure_once() {
    let (auth, mail) = (include_str!("samples/auth.txt"), include_str!("samples/mail.txt"));
    for (ready, tag, sample, failures) in [
        (Ready::Sshd, "-", auth, 5),
        (Ready::SshdKeys, "-", auth, 7),
        (Ready::Postfix, "-", mail, 3),
        (Ready::PostfixSasl, "-", mail, 1),
        (Ready::PostfixRejects, "-", mail, 2),
        (Ready::PostfixPostscreen, "-", mail, 1),
        (Ready::Dovecot, "-", mail, 2),
        (Ready::Exim, "exim", include_str!("samples/exim.txt"), 3),
        (Ready::Nginx, "nginx", include_str!("samples/nginx-error.txt"), 2),
        (Ready::Nginx, "nginx", include_str!("samples/nginx-access.txt"), 2),
    ] {
        let expected = vec![(CLIENT.to_owned(), 1); failures];
        assert_eq!(events(&mut matcher(Some(ready), &[]), sample.lines()), expected, "{ready:?}");
        for original in [false, true] {
            let lines = sample.lines().map(|line| as_syslog(line, tag, original));
            assert_eq!(events(&mut matcher(Some(ready), &[]), lines), expected, "{ready:?} through syslog");
        }
    }
}

#[test]
fn ordinary_day_of_a_relay_counts_no_client() {
    let reject = "postfix/smtpd[9]: NOQUEUE: reject: RCPT from out.example[192.0.2.25]:";
    let exim = "exim[9]: H=out.example [192.0.2.25] F=<kim@example.net>";
    let day = [
        "postfix/postscreen[8]: PASS OLD [192.0.2.25]:40000".to_owned(),
        "postfix/smtpd[9]: 4AA11: client=out.example[192.0.2.25]".to_owned(),
        format!(
            "{reject} 550 5.1.1 <left@example.org>: Recipient address rejected: User unknown in relay recipient table"
        ),
        format!("{reject} 550 5.1.6 <old@example.org>: Recipient address rejected: User has moved to new@example.org"),
        format!("{reject} 550 5.1.1 <a@example.org>: Recipient address rejected: undeliverable address: host said"),
        format!("{reject} 554 5.7.1 <list@example.org>: Recipient address rejected: Access denied"),
        format!("{reject} 552 5.2.2 <full@example.org>: Recipient address rejected: Mailbox is full"),
        format!("{reject} 450 4.2.0 <ann@example.org>: Recipient address rejected: Greylisted"),
        format!("{reject} 550 5.1.8 <kim@typo.example>: Sender address rejected: Domain not found"),
        format!("{reject} 554 5.7.1 <ads@example.net>: Sender address rejected: Access denied"),
        "postfix/smtpd[9]: NOQUEUE: reject: MAIL from out.example[192.0.2.25]: 552 5.3.4 Message size exceeds"
            .to_owned(),
        "postfix/smtpd[9]: lost connection after DATA from out.example[192.0.2.25]".to_owned(),
        "postfix/smtp[7]: 4AA11: to=<a@example.com>, relay=mx[192.0.2.26]:25, status=bounced (550 5.7.1 No)".to_owned(),
        format!("{exim} rejected RCPT <left@example.org>: Unrouteable address"),
        format!("{exim} rejected RCPT <ann@example.org>: Sender verify failed"),
        format!("{exim} temporarily rejected RCPT <ann@example.org>: greylisted"),
    ];
    for ready in [Ready::Postfix, Ready::Exim] {
        let lines = day.iter().cycle().take(5_000).map(|line| format!("2026-12-18T07:13:43Z mx {line}"));
        assert_eq!(events(&mut matcher(Some(ready), &[]), lines), [], "{ready:?}");
    }
}

#[test]
fn keys_before_the_right_one_do_not_count() {
    let lines = [
        "Failed publickey for ann from 192.0.2.1 port 4 ssh2: RSA SHA256:a",
        "Failed publickey for ann from 192.0.2.1 port 4 ssh2: ECDSA SHA256:b",
        "Accepted publickey for ann from 192.0.2.1 port 4 ssh2: ED25519 SHA256:c",
        "Disconnected from user ann 192.0.2.1 port 4",
        "Connection closed by 192.0.2.1 port 5 [preauth]",
        "Disconnected from authenticating user root 192.0.2.2 port 6 [preauth]",
    ];
    let lines = lines.map(|line| format!("Dec 18 07:13:43 h sshd[9]: {line}"));
    assert_eq!(events(&mut matcher(Some(Ready::SshdKeys), &[]), lines), [("192.0.2.2".to_owned(), 1)]);
}

#[test]
fn other_versions_and_harmless_failures_are_known() {
    for (ready, message, amount) in [
        (Ready::Sshd, "h sshd-session[9]: Failed password for ann from 2001:db8::1 port 4 ssh2", 1),
        (Ready::Sshd, "h auth.info sshd[9]: Failed password for ann from 2001:db8::1 port 4 ssh2", 1),
        (Ready::Exim, "h exim[9]: a authenticator failed for H=(x) [2001:db8::1]:4 I=[::2]:25 Ci=9: 535 Incorrect", 1),
        (Ready::Sshd, "h /usr/sbin/sshd[9]: Invalid user a from 192.0.2.9 port 1 from 2001:db8::1", 1),
        (Ready::Sshd, "h sshd-session.pam[9]: error: PAM: Authentication failure for a from 2001:db8::1", 1),
        (Ready::Sshd, "h other[9]: Failed password for ann from 2001:db8::1 port 4 ssh2", 0),
        (Ready::Sshd, "h sshd[9]: Bad protocol version 'Failed password for a from 2001:db8::1 port 4 ssh2", 0),
        (
            Ready::Postfix,
            "h postfix/submission/smtpd[9]: warning: a[2001:db8::1]:4: SASL LOGIN authentication failed: x",
            1,
        ),
        (
            Ready::Postfix,
            "h postfix/smtpd[9]: warning: a[2001:db8::1]: SASL LOGIN authentication failed: Connection lost to \
             authentication server",
            0,
        ),
        (
            Ready::Postfix,
            "h postfix/smtpd[9]: NOQUEUE: reject: RCPT from a[2001:db8::1]: 450 4.2.0 <a@b>: Greylisted",
            0,
        ),
        (
            Ready::Dovecot,
            "imap-login: Info: Login aborted: Connection closed (auth failed, 3 attempts in 15 secs) (auth_failed): \
             user=<a>, method=PLAIN, rip=2001:db8::1, lip=2001:db8::2, TLS",
            3,
        ),
    ] {
        let found = events(&mut matcher(Some(ready), &[]), [format!("Dec  8 07:13:43 {message}")]);
        assert_eq!(found, Vec::from_iter((amount > 0).then(|| ("2001:db8::1".to_owned(), amount))), "{message}");
    }
}

#[test]
fn ready_patterns_follow_any_usual_time() {
    for time in [
        "2026-12-26 10:00:00",
        "2026-12-26 11:00:00.123+01:00",
        "2026/12/26 10:00:00",
        "2026 Dec 26 10:00:00",
        "Dec 26 2026 10:00:00",
        "Sat 2026-12-26 10:00:00 UTC",
        "Sat Dec 26 10:00:00 2026",
        "1798279200.123456",
    ] {
        let found = events(&mut matcher(Some(Ready::Sshd), &[]), [format!("{time} mx1 sshd[1]: {FAILED}")]);
        assert_eq!(found, [("192.0.2.76".to_owned(), 1)], "{time}");
        let written = times::line_time(time, 1_798_280_000, &TimeZone::UTC).map(|line| line.written);
        assert_eq!(written, Some(1_798_279_200), "{time}");
    }
}

#[test]
fn name_instead_of_an_address_is_reported() {
    let mut matcher = matcher(Some(Ready::Sshd), &[]);
    let line =
        "Dec  8 07:13:43 h sshd[9]: error: PAM: Authentication failure for a from 192.0.2.9 from 192.0.2.9.example";
    assert_eq!(events(&mut matcher, [line]), []);
    assert_eq!((matcher.found[0].without_address, matcher.found[0].example.as_deref()), (1, Some("192.0.2.9.example")));
}

#[test]
fn line_breaks_in_names_forge_no_failure() {
    // nginx ends a name at its first colon.
    let lines = [
        r#"2026/12/18 07:13:43 [error] 9#9: *1 user "x"#,
        r#"192.0.2.9 - a [18/Dec/2026 +0000] "GET /" 401 9"#,
        "2026-12-18 07.13.43 H=[192.0.2.9] F=<a> rejected RCPT <b>",
        "Invalid user a from 192.0.2.9 port 1",
        "last message repeated 9 times",
    ];
    for ready in [Ready::Nginx, Ready::Exim, Ready::Sshd] {
        assert_eq!(events(&mut matcher(Some(ready), &[]), lines), [], "{ready:?}");
    }
}

#[test]
fn ready_patterns_believe_only_their_programs_users() {
    let mail = include_str!("samples/mail.txt");
    for (ready, sample, user, failures) in [
        (Ready::Sshd, include_str!("samples/auth.txt"), "sshd", 5),
        (Ready::Postfix, mail, "postfix", 3),
        (Ready::Dovecot, mail, "dovenull", 2),
        (Ready::Exim, include_str!("samples/exim.txt"), "Debian-exim", 3),
        (Ready::Nginx, include_str!("samples/nginx-access.txt"), "www-data", 2),
    ] {
        for name in ["nobody", "sshd", "postfix", "dovenull", "Debian-exim", "www-data"] {
            let mut matcher = matcher(Some(ready), &[]);
            let mut matches = Vec::new();
            for line in sample.lines() {
                matcher.line(line, Sender::User(name), 1, 7, &mut matches);
            }
            assert_eq!(matches.len(), if name == user { failures } else { 0 }, "{ready:?} from {name}");
            assert_eq!(matcher.found[0].wrong_sender_example.as_deref(), (name != user).then_some(name));
        }
    }
}

#[test]
fn other_users_neither_repeat_nor_hide_failures() {
    let nobody = Sender::User("nobody");
    let mut matcher = matcher(Some(Ready::Sshd), &[]);
    let mut matches = Vec::new();
    for (sender, line) in [
        (nobody, "sshd[9]: Invalid user x from 192.0.2.76".to_owned()),
        (Sender::Root, format!("sshd[9]: {FAILED}")),
        (nobody, "last message repeated 9 times".to_owned()),
        (nobody, format!("sshd[9]: message repeated 9 times: [ {FAILED}]")),
    ] {
        matcher.line(&format!("Dec 18 07:13:43 h {line}"), sender, 1, 7, &mut matches);
    }
    assert_eq!(Vec::from_iter(matches.iter().map(|found| found.amount)), [1]);
}

#[test]
fn own_patterns_count_the_lines_of_all_users() {
    let mut matches = Vec::new();
    matcher(None, &[PATTERN]).line(FAILED, Sender::User("shop"), 1, 7, &mut matches);
    assert_eq!(matches.len(), 1);
}

fn login(ready: Option<Ready>, sender: Sender<'_>, message: &str) -> Option<String> {
    let line = format!("Dec 18 07:13:43 h {message}");
    matcher(ready, &[PATTERN]).line(&line, sender, 1, 7, &mut Vec::new()).map(|address| address.to_string())
}

#[test]
fn logins_are_believed_only_from_their_programs() {
    for (ready, user, message) in [
        (Ready::Sshd, "sshd", "sshd-session[9]: Accepted password for ann from 192.0.2.1 port 4 ssh2"),
        (
            Ready::Sshd,
            "sshd",
            "sshd[9]: Accepted publickey for ann from 192.0.2.1 port 4 ssh2: RSA-CERT ID x from 192.0.2.9 port 1 ssh2",
        ),
        (Ready::Postfix, "postfix", "postfix/smtpd[9]: 4AA11: client=a[192.0.2.1], sasl_method=PLAIN, sasl_username=a"),
        (Ready::Dovecot, "dovenull", "dovecot: imap-login: Login: user=<a>, method=PLAIN, rip=192.0.2.1, lip=::1"),
        (Ready::Dovecot, "dovenull", "dovecot: imap-login: Logged in: user=<a>, method=PLAIN, rip=192.0.2.1, lip=::1"),
        (Ready::Exim, "exim", "exim[9]: 1tQ-01-2b <= a@b.example H=([192.0.2.9]) [192.0.2.1] P=esmtpsa A=plain:a S=9"),
    ] {
        let client = Some("192.0.2.1".to_owned());
        for sender in [Sender::Root, Sender::User(user)] {
            assert_eq!(login(None, sender, message), client, "{message}");
        }
        assert_eq!(login(Some(ready), Sender::Unknown, message), client, "{message}");
        assert_eq!(login(Some(Ready::Nginx), Sender::Unknown, message), None, "{message}");
        assert_eq!(login(Some(ready), Sender::User("www-data"), message), None, "{message}");
    }
}

#[test]
fn clients_cannot_forge_a_login() {
    for message in [
        "sshd[9]: Invalid user Accepted password for a from 192.0.2.9 port 1 ssh2 from 192.0.2.9 port 4",
        "postfix/smtpd[9]: 4AA11: client=a[192.0.2.9]",
        "dovecot: imap-login: Aborted: user=<Login: user=<a>, method=PLAIN, rip=192.0.2.9, lip=::1",
        r#"exim[9]: 1tQ-01-2b <= "a H=[192.0.2.9] P=esmtpa "@b.example H=[192.0.2.9] P=esmtp S=9"#,
    ] {
        assert_eq!(login(None, Sender::Root, message), None, "{message}");
    }
}
