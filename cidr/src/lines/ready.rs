//! The ready patterns, written from the lines in `samples/`, which the clients in `tests/cidr/programs/` cause.
//!
//! Invariant: the address is where the program writes its client's, whatever text that client chose. Each pattern
//! therefore begins at the start of the message. Text of the client either follows the address, cannot contain the
//! character that ends it, or lies in a `.*` behind which the client chooses nothing.
//!
//! Beside `ip`, a pattern may have these groups:
//! * `times`: the line stands for so many failures.
//! * `early`: the line announces a failure, which the same process may report again in its next line.
//! * `name`: the program wrote its client's name instead of the address.
//! * `harmless`: the client is not to blame.

use std::sync::LazyLock;

use config_documents::schema::cidr::Ready;
use regex::Regex;

use super::header::Line;
use super::senders::Program;

/// nginx writes no longer entries to its error log.
const NGINX_ENTRY_BYTES: usize = 2_048;
const NGINX_HEAD: &str = r"[0-9/]{10} [0-9:]{8} \[[a-z]+\] [0-9]+#[0-9]+: \*[0-9]+ ";
const NGINX_LOGIN: &str = r#"user "[^:]*"(?:: password mismatch| was not found in "[^:]*"), client: IP, server: "#;
const EXIM_TIME: &str = r"[0-9-]{10} [0-9]{2}:[0-9:.]{5,9} (?:[+-][0-9]{4} )?(?:\[[0-9]+\] )?";
/// The client's name, its argument of HELO, and its address.
const EXIM_CLIENT: &str = r"(?:[^ (\[]+ )?(?:\([^ ]*\) )?\[IP\](?::[0-9]+)?(?: I=[^ ]+[0-9])?(?: Ci=[0-9]+)?";

/// A message of a program.
#[derive(Clone)]
pub struct Form {
    /// Takes the tag of a line, which is empty in a program's own file.
    pub is_program: fn(&str) -> bool,
    pub message: Regex,
}

/// `IP` in the pattern stands for the address.
fn form(is_program: fn(&str) -> bool, pattern: &str) -> Form {
    let pattern = pattern.replace("IP", "(?P<ip>[0-9A-Fa-f:.]+)(?:%[0-9A-Za-z._-]+)?");
    Form { is_program, message: Regex::new(&format!("^{pattern}")).expect("the expression is constant") }
}

pub fn forms(ready: Ready) -> Vec<Form> {
    match ready {
        Ready::Sshd => sshd(),
        Ready::SshdKeys => [sshd(), vec![sshd_without_key()]].concat(),
        Ready::Postfix => {
            [forms(Ready::PostfixSasl), vec![postfix_refused_client()], forms(Ready::PostfixPostscreen)].concat()
        }
        Ready::PostfixSasl => vec![form(
            |tag| is_postfix(tag, "/smtpd"),
            concat!(
                r"warning: [^ \[]+\[IP\](?::[0-9]+)?: SASL [^ ]+ authentication failed",
                r"(?P<harmless>: Connection lost to authentication server)?"
            ),
        )],
        // Temporary rejections are greylisting or the server's own trouble, except for attempts to relay.
        Ready::PostfixRejects => vec![form(
            |tag| is_postfix(tag, "/smtpd"),
            r"[0-9A-Za-z]+: reject: [A-Z-]+ from [^ \[]+\[IP\](?::[0-9]+)?: (?:5[0-9][0-9]|454 4\.7\.1) ",
        )],
        Ready::PostfixPostscreen => vec![form(
            |tag| is_postfix(tag, "/postscreen"),
            r"(?:PREGREET [0-9]+ after [0-9.]+ from|DNSBL rank [0-9]+ for) \[IP\]:[0-9]+",
        )],
        Ready::Dovecot => dovecot(),
        Ready::Exim => exim(),
        Ready::Nginx => nginx(),
    }
}

/// The lines of successful logins. nginx has none: it logs the name of a user whom it has never checked.
pub fn logins() -> &'static [(Program, Form)] {
    static LOGINS: LazyLock<Vec<(Program, Form)>> = LazyLock::new(|| {
        let postfix = r"[0-9A-Za-z]+: client=[^ \[]+\[IP\](?::[0-9]+)?, sasl_method=";
        let dovecot = r"(?:Login|Logged in): user=<.*>, method=[^ ]+, rip=IP(?:, |$)";
        let exim = format!(r#"[0-9A-Za-z-]+ <= [^ "\\]+ H={EXIM_CLIENT} P=esmtps?a "#);
        vec![
            // The name is that of an account, and a certificate's free text follows the address.
            (Program::Sshd, form(is_sshd, r"Accepted [^ ]+ for .+? from IP port [0-9]+ ssh2")),
            (Program::Postfix, form(|tag| is_postfix(tag, "/smtpd"), postfix)),
            (Program::Dovecot, form(|tag| tag == "dovecot", &format!("[a-z0-9]+-login: {dovecot}"))),
            (Program::Dovecot, form(|tag| tag.ends_with("-login"), &format!("Info: {dovecot}"))),
            (Program::Exim, form(str::is_empty, &format!("{EXIM_TIME}{exim}"))),
            (Program::Exim, form(is_exim, &format!("(?:{EXIM_TIME})?{exim}"))),
        ]
    });
    &LOGINS
}

fn sshd() -> Vec<Form> {
    vec![
        form(is_sshd, r"Failed password for .* from IP port [0-9]+ ssh2 *$"),
        form(is_sshd, r"error: PAM: Authentication failure for .* from (?:IP|(?P<name>[^ ]+)) *$"),
        // The only line where passwords are switched off.
        form(is_sshd, r"(?P<early>Invalid user) .* from IP(?: port [0-9]+)? *$"),
    ]
}

/// The end of a connection whose user exists and has not logged in. A refused key does not count: an agent offers all
/// of its keys until one fits.
fn sshd_without_key() -> Form {
    let end = "(?:Connection (?:closed|reset) by|Disconnected from)";
    form(is_sshd, &format!(r"{end} authenticating user .* IP port [0-9]+ \[preauth\] *$"))
}

/// Rejections for what the client is or does: relaying, a blocklist, a wrong greeting. Honest servers deliver mail with
/// wrong addresses all day.
fn postfix_refused_client() -> Form {
    form(
        |tag| is_postfix(tag, "/smtpd"),
        concat!(
            r"[0-9A-Za-z]+: reject: [A-Z-]+ from [^ \[]+\[IP\](?::[0-9]+)?: ",
            r"(?:5[0-9][0-9] 5\.7\.1|454 4\.7\.1|504 5\.5\.2) ",
            r"(?P<harmless><.*>: (?:Recipient|Sender) address rejected)?"
        ),
    )
}

/// The tag may be a path, and may name a variant of the program, as in `sshd-session.pam`.
fn is_sshd(tag: &str) -> bool {
    let name = tag.strip_prefix('/').and_then(|path| path.rsplit('/').next()).unwrap_or(tag);
    matches!(name.split('.').next(), Some("sshd" | "sshd-session" | "sshd-auth"))
}

/// Instances and services have tags such as `postfix-out/submission/smtpd`.
fn is_postfix(tag: &str, daemon: &str) -> bool {
    tag.starts_with("postfix") && tag.ends_with(daemon)
}

fn is_exim(tag: &str) -> bool {
    matches!(tag, "exim" | "exim4")
}

fn dovecot() -> Vec<Form> {
    const FAILED: &str = concat!(
        r"[^<]*\(auth failed, (?P<times>[0-9]{1,4}) attempts[^<]*: ",
        r"user=<.*>, (?:method=[^ ]+, )?rip=IP(?:, |$)"
    );
    let through_syslog = form(|tag| tag == "dovecot", &format!("[a-z0-9]+-login: {FAILED}"));
    vec![through_syslog, form(|tag| tag.ends_with("-login"), &format!("Info: {FAILED}"))]
}

fn exim() -> Vec<Form> {
    let login = format!("[^ ]+ authenticator failed for (?:H=)?{EXIM_CLIENT}: 535 ");
    let sender = format!("H={EXIM_CLIENT} (?:[A-Z]+=[^ <]* )*F=<[^ ]*> (?:A=[^ ]+ )?");
    let relay = format!("{sender}rejected RCPT <.*>: [Rr]elay not permitted");
    let both = |message: String| {
        let tagged = form(is_exim, &format!("(?:{EXIM_TIME})?{message}"));
        [form(str::is_empty, &format!("{EXIM_TIME}{message}")), tagged]
    };
    [both(login), both(relay)].concat()
}

fn nginx() -> Vec<Form> {
    let is_nginx = |tag: &str| matches!(tag, "" | "nginx");
    vec![
        form(is_nginx, &format!("{NGINX_HEAD}{NGINX_LOGIN}")),
        // The access log, in which quotes are escaped. Without a user, the browser has yet to ask for one.
        form(is_nginx, r#"IP - (?:[^-"]|-[^ "])[^"]* \[[0-9A-Za-z/]+:[0-9: +-]+\] "[^"]*" 401 "#),
    ]
}

/// Notices lines that a client of nginx may have written.
///
/// The error log has the paths of requests with their line breaks, so a client can add lines of any content. These are
/// within one entry: they arrive together with a line that quotes its text, and close behind it. Names of users are
/// quoted, too, but have no colon, which every pattern and header needs.
#[derive(Debug, Default)]
pub struct Forgeries {
    /// When such a line was received, and the bytes that its entry may still have.
    open: Option<(i64, usize)>,
}

impl Forgeries {
    /// Takes every line of a log. True if it may be forged.
    pub fn may_include(&mut self, line: &Line<'_>, received: i64) -> bool {
        static HEAD: LazyLock<Regex> = LazyLock::new(|| form(str::is_empty, NGINX_HEAD).message);
        let bytes = line.message.len();
        let open = self.open.filter(|(since, left)| received - since <= 1 && bytes <= *left);
        self.open = open.map(|(since, left)| (since, left - bytes));
        if line.message.as_bytes().get(4) == Some(&b'/')
            && let Some(head) = HEAD.find(line.message)
        {
            let text = &line.message[head.end()..];
            let is_safe = ["user \"", "limiting "].iter().any(|begin| text.starts_with(begin));
            if !is_safe && text.split(", client: ").next().is_some_and(|before| before.contains('"')) {
                self.open = Some((received, NGINX_ENTRY_BYTES));
            }
        }
        open.is_some()
    }
}
