//! What became of a mail, from the lines of its trace.
//!
//! Only the last attempt for a recipient counts, and only that of the last relay whose lines are known. Non-goal:
//! other programs than Postfix, Exim and Sendmail.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::bytes::{Captures, Regex};
use serde::Serialize;

use super::OwnedLine;
use super::trace::{known, next_ids, notification_id, own_id};
use crate::path::rfc3339_local;

static SENDER: LazyLock<Regex> = LazyLock::new(|| known(r"(?-u)[:;] from=(?:<([^>]*)>|([^\s,]+),)| <= <?([^\s>]*)"));
static MESSAGE_ID: LazyLock<Regex> =
    LazyLock::new(|| known(r"(?-u)(?:: message-id|, msgid)=<?([^\s>]+)| <= .* id=(\S+)"));
/// An attempt to deliver, or a refusal: two forms of Postfix, then Sendmail and Exim.
static ATTEMPTS: LazyLock<[Regex; 4]> = LazyLock::new(|| {
    [
        r"(?-u): to=<(?<to>[^>]*)>, .*?status=(?<status>\w+)(?: \((?<detail>.*)\))?",
        r"(?-u): (?:milter-)?(?<status>reject|discard|hold): (?:.*?\]: )?(?<detail>.*); from=<[^>]*> to=<(?<to>[^>]*)>",
        r"(?-u): to=(?<to>\S+), .*dsn=(?<status>\d)\.\d+\.\d+, stat=(?<detail>.*)",
        r"(?-u)-\w{2,4} (?<status>[=\-]>|\*\*|==) (?<to>[^\s:]+):? ?(?<detail>.*)",
    ]
    .map(known)
});

/// One mail.
#[derive(Debug, Serialize)]
pub struct Summary {
    /// Time, node and queue id of its arrival. A mail that was rejected at once has no queue id.
    pub time: String,
    pub node: String,
    pub queue_id: Option<String>,
    pub message_id: Option<String>,
    /// Empty for a notification.
    pub from: Option<String>,
    /// Empty while no delivery was attempted.
    pub recipients: Vec<Outcome>,
    /// The recipients of the notifications that the mail has caused.
    pub notifications: Vec<Outcome>,
}

/// What became of a mail for one recipient.
#[derive(Debug, Serialize)]
pub struct Outcome {
    pub to: String,
    pub status: Status,
    /// What the relay or the receiver has said.
    pub detail: String,
    /// On the relay of the last attempt.
    pub queue_id: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// No delivery was attempted yet.
    Queued,
    Sent,
    Deferred,
    Bounced,
    /// It was deferred until the relay gave up.
    Expired,
    Rejected,
    Held,
    /// By a rule, or by an operator.
    Discarded,
}

impl Summary {
    /// `None` if the lines are not those of a mail.
    pub fn of(lines: &[OwnedLine]) -> Option<Self> {
        let notification_ids = notification_ids(lines);
        let is_notification = |id: &Option<String>| id.as_ref().is_some_and(|id| notification_ids.contains(id));
        let own: Vec<&OwnedLine> = lines.iter().filter(|line| !is_notification(&own_id(line))).collect();
        let first = own.iter().find(|line| own_id(line).is_some()).or(own.first())?;
        let (notifications, recipients) =
            outcomes(lines).into_iter().partition(|outcome| is_notification(&outcome.queue_id));
        let summary = Self {
            time: rfc3339_local(first.time_us),
            node: first.node.clone(),
            queue_id: own_id(first),
            message_id: own.iter().find_map(|line| first_group(&MESSAGE_ID, line)),
            from: own.iter().find_map(|line| first_group(&SENDER, line)),
            recipients,
            notifications,
        };
        let is_queued = summary.queue_id.is_some() && (summary.from.is_some() || summary.message_id.is_some());
        (is_queued || !summary.recipients.is_empty()).then_some(summary)
    }
}

impl Status {
    pub fn word(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Sent => "sent",
            Self::Deferred => "deferred",
            Self::Bounced => "bounced",
            Self::Expired => "expired",
            Self::Rejected => "rejected",
            Self::Held => "held",
            Self::Discarded => "discarded",
        }
    }

    fn of(logged: &str) -> Option<Self> {
        Some(match logged {
            "sent" | "2" | "=>" | "->" => Self::Sent,
            "deferred" | "4" | "==" => Self::Deferred,
            "bounced" | "5" | "**" => Self::Bounced,
            "reject" => Self::Rejected,
            "hold" => Self::Held,
            "discard" => Self::Discarded,
            _ => return None,
        })
    }
}

/// The queue ids that the notifications have on all relays.
fn notification_ids(lines: &[OwnedLine]) -> BTreeSet<String> {
    let mut ids: BTreeSet<String> = lines.iter().filter_map(notification_id).collect();
    for line in lines {
        if own_id(line).is_some_and(|id| ids.contains(&id)) {
            ids.extend(next_ids(line));
        }
    }
    ids
}

fn outcomes(lines: &[OwnedLine]) -> Vec<Outcome> {
    let traced: BTreeSet<String> = lines.iter().filter_map(own_id).collect();
    let attempted: BTreeSet<String> = lines.iter().filter_map(|line| attempt(line)?.queue_id).collect();
    let mut outcomes: Vec<Outcome> = Vec::new();
    for line in lines {
        let Some(mut outcome) = attempt(line) else {
            end_waiting(&mut outcomes, line);
            continue;
        };
        outcomes.retain(|earlier| (&earlier.queue_id, &earlier.to) != (&outcome.queue_id, &outcome.to));
        match next_ids(line).into_iter().find(|id| traced.contains(id) && Some(id) != outcome.queue_id.as_ref()) {
            Some(next) if attempted.contains(&next) => continue,
            Some(next) => (outcome.status, outcome.queue_id) = (Status::Queued, Some(next)),
            None => {}
        }
        outcomes.push(outcome);
    }
    outcomes
}

fn attempt(line: &OwnedLine) -> Option<Outcome> {
    let found = ATTEMPTS.iter().find_map(|pattern| pattern.captures(&line.text))?;
    let status = Status::of(&named(&found, "status"))?;
    let to = named(&found, "to").replace(['<', '>'], "");
    Some(Outcome { to, status, detail: named(&found, "detail"), queue_id: own_id(line) })
}

/// Applies a line in which Postfix takes a waiting mail out of its queue.
fn end_waiting(outcomes: &mut [Outcome], line: &OwnedLine) {
    let text = String::from_utf8_lossy(&line.text);
    let status = if text.contains("expired, returned to sender") {
        Status::Expired
    } else if text.contains("postsuper") && text.ends_with(": removed") {
        Status::Discarded
    } else {
        return;
    };
    let id = own_id(line);
    for outcome in outcomes.iter_mut().filter(|outcome| outcome.queue_id == id) {
        if matches!(outcome.status, Status::Queued | Status::Deferred | Status::Held) {
            outcome.status = status;
        }
    }
}

fn named(found: &Captures<'_>, name: &str) -> String {
    found.name(name).map(|group| String::from_utf8_lossy(group.as_bytes()).into_owned()).unwrap_or_default()
}

fn first_group(pattern: &Regex, line: &OwnedLine) -> Option<String> {
    let group = pattern.captures(&line.text)?.iter().skip(1).flatten().next()?;
    Some(String::from_utf8_lossy(group.as_bytes()).into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;

    use super::*;
    use crate::read::mails::Mails;
    use crate::read::matcher::{Matcher, Options};

    /// Second, node and text.
    const LOG: &str = r#"
1 mx1 postfix/cleanup[1]: 4AA11: message-id=<one@a.example>
1 mx1 postfix/qmgr[2]: 4AA11: from=<ada@a.example>, size=298, nrcpt=2 (queue active)
2 mx1 postfix/smtp[3]: 4AA11: to=<bob@b.example>, relay=none, dsn=4.4.1, status=deferred (refused)
3 mx2 postfix/qmgr[2]: 9BB22: from=<ada@a.example>, size=398, nrcpt=2 (queue active)
3 mx2 postfix/smtp[3]: 9BB22: to=<bob@b.example>, relay=b[192.0.2.2]:25, dsn=5.1.1, status=bounced (no such user)
3 mx2 postfix/smtp[3]: 9BB22: to=<eve@c.example>, relay=c[192.0.2.3]:25, dsn=2.0.0, status=sent (250 Ok)
3 mx2 postfix/cleanup[1]: 7CC33: message-id=<bounce@mx2>
3 mx2 postfix/bounce[4]: 9BB22: sender non-delivery notification: 7CC33
3 mx2 postfix/qmgr[2]: 7CC33: from=<>, size=2000, nrcpt=1 (queue active)
3 mx2 postfix/qmgr[2]: 9BB22: removed
4 mx1 postfix/smtp[3]: 4AA11: to=<bob@b.example>, relay=mx2, dsn=2.0.0, status=sent (250 Ok: queued as 9BB22)
4 mx1 postfix/smtp[3]: 4AA11: to=<eve@c.example>, relay=mx2, dsn=2.0.0, status=sent (250 Ok: queued as 9BB22)
4 mx1 postfix/qmgr[2]: 4AA11: removed
5 mx2 postfix/smtp[3]: 7CC33: to=<ada@a.example>, relay=a[192.0.2.1]:25, dsn=2.0.0, status=sent (250 Ok)
9000 mx1 postfix/qmgr[2]: 4AA11: from=<not.ada@a.example>, size=298, nrcpt=1 (queue active)
9001 mx1 postfix/smtp[3]: 4AA11: to=<bob@b.example>, relay=none, dsn=4.4.1, status=deferred (refused)
9002 mx1 postfix/qmgr[2]: 4AA11: from=<not.ada@a.example>, status=expired, returned to sender
9100 mx1 postfix/smtpd[5]: NOQUEUE: reject: RCPT from x[192.0.2.9]: 554 denied; from=<x@x.example> to=<bob@b.example> proto=ESMTP
9200 mx1 dovecot: imap-login: Login: user=<bob@b.example>
9300 mx3 2026-12-19 10:30:00 1vWxYz-000Abc-1Q <= kim@k.example H=k [192.0.2.5] S=9 id=two@k.example
9301 mx3 2026-12-19 10:30:01 1vWxYz-000Abc-1Q ** joe@j.example: Unrouteable address
9301 mx3 2026-12-19 10:30:01 1vWxYz-000Abd-2R <= <> R=1vWxYz-000Abc-1Q U=exim P=local S=99
9301 mx3 2026-12-19 10:30:01 1vWxYz-000Abc-1Q Completed
9302 mx3 2026-12-19 10:30:02 1vWxYz-000Abd-2R => kim@k.example R=dnslookup T=remote_smtp
9400 mx4 sendmail[6]: 5BJAU0aa001: from=<sam@s.example>, size=9, msgid=<three@s.example>, proto=ESMTP
9401 mx4 sendmail[7]: 5BJAU0aa001: to=<tom@t.example>, delay=00:00:01, dsn=4.0.0, stat=Deferred: refused
"#;

    /// For each mail: its queue id, its sender, and the outcomes of the mail and of its notifications.
    fn summaries(address: &str) -> Vec<String> {
        let search = |pattern: &str, options: Options| {
            let matcher = Matcher::new(pattern, options).unwrap();
            let lines = LOG.trim().lines().map(|line| {
                let [second, node, text] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
                let (time_us, file) = (second.parse::<u64>().unwrap() * 1_000_000, Path::new("").into());
                OwnedLine { time_us, log: "mail".into(), node: node.into(), file, text: text.into() }
            });
            Ok::<_, ()>(lines.filter(|line| matcher.matches(&line.text)).collect())
        };
        let words = |outcomes: &[Outcome]| -> String {
            outcomes.iter().map(|outcome| format!(" {} {}", outcome.to, outcome.status.word())).collect()
        };
        let mails = Mails::find(address, 9, search).unwrap();
        let summaries = mails.traces.iter().filter_map(|trace| Summary::of(&trace.lines));
        let row = |mail: Summary| {
            let (recipients, notifications) = (words(&mail.recipients), words(&mail.notifications));
            format!("{} {}:{recipients};{notifications}", mail.queue_id.unwrap_or_default(), mail.from.unwrap())
        };
        summaries.map(row).collect()
    }

    const BOUNCED: &str = "4AA11 ada@a.example: bob@b.example bounced eve@c.example sent; ada@a.example sent";

    #[test]
    fn sender_recipient_and_message_id_find_one_mail() {
        for address in ["Ada@a.example", "eve@c.example", "@c.example", "eve", "9BB22", "<one@a.example>", "bounce@mx2"]
        {
            assert_eq!(summaries(address), [BOUNCED], "{address}");
        }
        assert!(summaries("ada@a.exam").is_empty());
    }

    #[test]
    fn each_mail_of_a_recipient_has_its_outcome() {
        let others = ["4AA11 not.ada@a.example: bob@b.example expired;", " x@x.example: bob@b.example rejected;"];
        assert_eq!(summaries("bob@b.example"), [BOUNCED, others[0], others[1]]);
    }

    #[test]
    fn lines_of_exim_and_sendmail_have_outcomes() {
        for address in ["two@k.example", "kim@k.example"] {
            let expected = "1vWxYz-000Abc-1Q kim@k.example: joe@j.example bounced; kim@k.example sent";
            assert_eq!(summaries(address), [expected], "{address}");
        }
        assert_eq!(summaries("three@s.example"), ["5BJAU0aa001 sam@s.example: tom@t.example deferred;"]);
    }
}
