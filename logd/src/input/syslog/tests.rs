use proptest::prelude::*;

use super::*;

/// 18 December 2026, 22:00 UTC.
const NOW_US: u64 = 1_797_631_200_000_000;

fn convert(message: &str, local: bool, original: bool) -> String {
    let mut out = Vec::new();
    line_of(message.as_bytes(), Source { host: "10.0.0.9", local, now_us: NOW_US, original }, &mut out);
    String::from_utf8(out).unwrap()
}

fn line(message: &str) -> String {
    convert(message, false, false)
}

/// The forms that programs and devices send: the message, and the line without its priority. A time in the
/// machine's zone is written without one; `now` is the time of arrival.
const FORMS: &str = r#"
<189>Dec 18 21:25:06.483 UTC: %SYS-5-CONFIG_I: Configured from console
    2026-12-18T21:25:06.483000Z 10.0.0.9 %SYS-5-CONFIG_I - - - Configured from console
<189>83: *Dec 18 21:25:06: %SYS-5-CONFIG_I: Configured from console
    2026-12-18T21:25:06 10.0.0.9 %SYS-5-CONFIG_I - - [meta sequenceId="83"] Configured from console
<189>86: *Dec 18 2026 21:25:06: %SYS-5-CONFIG_I: Configured from console
    2026-12-18T21:25:06 10.0.0.9 %SYS-5-CONFIG_I - - [meta sequenceId="86"] Configured from console
<189>87: core1: .Dec 18 21:25:06.483 CET: %SYS-5-CONFIG_I: Configured from console
    2026-12-18T21:25:06.483000+01:00 core1 %SYS-5-CONFIG_I - - [meta sequenceId="87"] Configured from console
<189>: 2026 Dec 18 21:25:06 UTC: %ETHPORT-5-IF_UP: Interface is up
    2026-12-18T21:25:06Z 10.0.0.9 %ETHPORT-5-IF_UP - - - Interface is up
<166>:Dec 18 21:25:06 UTC: %ASA-config-5-111008: User op1
    2026-12-18T21:25:06Z 10.0.0.9 %ASA-config-5-111008 - - - User op1
<189>83: 3w2d: %SYS-5-CONFIG_I: Configured from console
    now 10.0.0.9 %SYS-5-CONFIG_I - - [meta sequenceId="83"] Configured from console
<189>*00:05:12.483: %SYS-5-CONFIG_I: Configured from console
    now 10.0.0.9 %SYS-5-CONFIG_I - - - Configured from console
<166>Dec 18 2026 21:25:06: %ASA-6-302013: Built inbound TCP connection 7
    2026-12-18T21:25:06 10.0.0.9 %ASA-6-302013 - - - Built inbound TCP connection 7
<166>Dec 18 2026 21:25:06 fw1 : %ASA-6-302013: Built inbound TCP connection 7
    2026-12-18T21:25:06 fw1 %ASA-6-302013 - - - Built inbound TCP connection 7
<190>Dec 18 21:25:06 2026 SW01 %%10WEB/4/LOGIN_FAIL(l): login failed
    2026-12-18T21:25:06 SW01 %%10WEB/4/LOGIN_FAIL(l) - - - login failed
<38>User logged into the appliance. User: op1.
    now 10.0.0.9 - - - - User logged into the appliance. User: op1.
<30>system,info,account user op1 logged in from 192.0.2.7 via ssh
    now 10.0.0.9 - - - - system,info,account user op1 logged in from 192.0.2.7 via ssh
<189>date=2026-12-18 time=21:25:06 devname="FG1" logid="0100" type="event"
    2026-12-18T21:25:06 10.0.0.9 - - - - date=2026-12-18 time=21:25:06 devname="FG1" logid="0100" type="event"
<189>date=2026-12-18 time=21:25:06 devname="FG1" tz="+0100" type="event"
    2026-12-18T21:25:06+01:00 10.0.0.9 - - - - date=2026-12-18 time=21:25:06 devname="FG1" tz="+0100" type="event"
<134>1 1797629106.483 MX84 events dhcp lease of 192.0.2.7
    2026-12-18T21:25:06.483 MX84 - - - - events dhcp lease of 192.0.2.7
<13>Dec 8 21:25:06 host7 app[12]: day without padding
    2026-12-08T21:25:06 host7 app 12 - - day without padding
<13>Dec  8 21:25:06 host7 app[12]: day with padding
    2026-12-08T21:25:06 host7 app 12 - - day with padding
<13>Dec 08 21:25:06 host7 app[12]: day with zero
    2026-12-08T21:25:06 host7 app 12 - - day with zero
<13>Jan  2 03:04:05 host7 app: next year is nearer
    2027-01-02T03:04:05 host7 app - - - next year is nearer
<13>2026-12-18T21:25:06+0100 host7 app[12]: zone without colon
    2026-12-18T21:25:06+01:00 host7 app 12 - - zone without colon
<13>20261218T212506Z host7 app[12]: basic form
    2026-12-18T21:25:06Z host7 app 12 - - basic form
<13>2026-12-18T21:25:06 host7 app[12]: no zone
    2026-12-18T21:25:06 host7 app 12 - - no zone
<13>2026-12-18 21:25:06 host7 app[12]: blank between
    2026-12-18T21:25:06 host7 app 12 - - blank between
<13>2026-12-18T21:25:06,123+01:00 host7 app[12]: comma
    2026-12-18T21:25:06.123000+01:00 host7 app 12 - - comma
<13>2026-12-18T21:25:06.123+01:00 host7 app[12]: good iso
    2026-12-18T21:25:06.123+01:00 host7 app 12 - - good iso
<13>2026 Dec 18 21:25:06 host7 app: year before
    2026-12-18T21:25:06 host7 app - - - year before
<13>18 Dec 2026 21:25:06 host7 app: day before month
    2026-12-18T21:25:06 host7 app - - - day before month
<13>Fri Dec 18 21:25:06 2026: app: ctime
    2026-12-18T21:25:06 10.0.0.9 app - - - ctime
<13>Dec 18 21:25:06 host7 My Program: tag with a blank
    2026-12-18T21:25:06 host7 - - - - My Program: tag with a blank
<13>Dec 18 21:25:06 host7 app: plain
    2026-12-18T21:25:06 host7 app - - - plain
<13>Dec 18 21:25:06 app[12]: no host
    2026-12-18T21:25:06 10.0.0.9 app 12 - - no host
<13>Dec 18 21:25:06 host7 text without tag
    2026-12-18T21:25:06 host7 - - - - text without tag
<13>Dec 18 21:25:06 last message repeated 3 times
    2026-12-18T21:25:06 10.0.0.9 - - - - last message repeated 3 times
<13>Dec 18 21:25:06 Message forwarded from host7: app[12]: text
    2026-12-18T21:25:06 host7 app 12 - - text
<13>Dec 18 21:25:06 -10 degrees
    2026-12-18T21:25:06 10.0.0.9 - - - - -10 degrees
<13>Dec 18 21:25:06 -- MARK --
    2026-12-18T21:25:06 10.0.0.9 - - - - -- MARK --
<165>1 2026-12-18T21:25:06.003Z host7 app 12 ID47 - new form
    2026-12-18T21:25:06.003Z host7 app 12 ID47 - new form
<165>1 2026-12-18T21:25:06.003Z host7 app - - [x@1 a="b"]
    2026-12-18T21:25:06.003Z host7 app - - [x@1 a="b"]
<165>1 2026-12-18T21:25:06.003+0100 host7 app - - [x@1 a="b"] new form, wrong time
    2026-12-18T21:25:06.003000+01:00 host7 app - - [x@1 a="b"] new form, wrong time
<134>Dec 18 21:25:06 2001:db8::7 app: ipv6 host
    2026-12-18T21:25:06 2001:db8::7 app - - - ipv6 host
<134>Dec 18 21:25:06 host7: app: a host with a colon cannot be known from a tag
    2026-12-18T21:25:06 10.0.0.9 host7 - - - app: a host with a colon cannot be known from a tag
<134>Dec 18 21:25:06 host7 /usr/sbin/cron[99]: path tag
    2026-12-18T21:25:06 host7 /usr/sbin/cron 99 - - path tag
<38>Dec 18 21:25:06 Connection from 192.0.2.7 closed
    2026-12-18T21:25:06 10.0.0.9 - - - - Connection from 192.0.2.7 closed
<38>Dec 18 21:25:06 relay sshd[9]: letters before a tag
    2026-12-18T21:25:06 relay sshd 9 - - letters before a tag
<38>Dec 18 21:25:06 relay last message repeated 3 times
    2026-12-18T21:25:06 relay - - - - last message repeated 3 times
<38>Dec 18 21:25:06 localhost.localdomain app: a name of every machine
    2026-12-18T21:25:06 10.0.0.9 app - - - a name of every machine
<38>Dec 18 21:25:06 (none) kernel: no name yet
    2026-12-18T21:25:06 10.0.0.9 kernel - - - no name yet
<165>1 2026-12-18T21:25:06Z - app - - [x@1 a="b"] new form, no host
    2026-12-18T21:25:06Z 10.0.0.9 app - - [x@1 a="b"] new form, no host
<165>1 2026-12-18T21:25:06Z LOCALHOST app 7 - - new form, useless host
    2026-12-18T21:25:06Z 10.0.0.9 app 7 - - new form, useless host
<13>Dec 18 21:25:06 relay {"a": "b"}
    2026-12-18T21:25:06 relay - - - - {"a": "b"}
<13>Dec 18 21:25:06 relay fe80::1 is down
    2026-12-18T21:25:06 relay - - - - fe80::1 is down
<13>Dec 18 21:25:06 relay CEF:0|a|b
    2026-12-18T21:25:06 relay - - - - CEF:0|a|b
<13>Dec 18 21:25:06 relay 12:30:01 job
    2026-12-18T21:25:06 relay - - - - 12:30:01 job
<13>Dec 18 21:25:06 relay http://example.com/
    2026-12-18T21:25:06 relay - - - - http://example.com/
<13>Dec 18 21:25:06 relay app:no blank
    2026-12-18T21:25:06 relay app - - - no blank
<999>a b
    now 10.0.0.9 - - - - <999>a b
no priority at all here
    now 10.0.0.9 - - - - no priority at all here
plain: text
    now 10.0.0.9 plain - - - text
1000000 rows copied
    now 10.0.0.9 - - - - 1000000 rows copied
1234567890 rows copied
    now 10.0.0.9 - - - - 1234567890 rows copied
Dec 40 21:25:06 is no day
    now 10.0.0.9 - - - - Dec 40 21:25:06 is no day
"#;

#[test]
fn every_form_has_its_host_time_and_text() {
    let mut wrong = Vec::new();
    let lines: Vec<&str> = FORMS.lines().filter(|line| !line.is_empty()).collect();
    for form in lines.chunks(2) {
        let (time, rest) = form[1].trim_start().split_once(' ').unwrap();
        let converted = line(form[0]);
        let (priority, text) = converted.split_once(">1 ").unwrap();
        let (found_time, found_rest) = text.split_once(' ').unwrap();
        // The machine's own zone, which the table does not know, is behind the time.
        let time = if time == "now" { rfc3339_local(NOW_US) } else { time.to_owned() };
        let has_zone = time.ends_with('Z') || time[10..].contains(['+', '-']);
        let same_time = if has_zone { found_time == time } else { found_time.starts_with(&time) };
        let same_priority = form[0].starts_with(priority) || priority == "<13";
        if !same_time || !same_priority || found_rest != rest {
            wrong.push(format!("{}\n  expected {time} {rest}\n  found    {found_time} {found_rest}", form[0]));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn local_messages_have_no_host() {
    assert!(convert("<13>Dec 18 21:25:06 cron: x", true, false).ends_with(" 10.0.0.9 cron - - - x"));
    assert!(convert("<13>Dec 18 21:25:06 two words", true, false).ends_with(" 10.0.0.9 - - - - two words"));
}

#[test]
fn original_and_sender_are_added_on_request() {
    let old = convert(r#"<13>Dec 18 21:25:06 host7 app: a "b" [c]"#, false, true);
    let expected = concat!(
        r#" host7 app - - [origin ip="10.0.0.9"][original@32473 message="<13>Dec 18 21:25:06 host7 app: a \"b\" [c\]"]"#,
        r#" a "b" [c]"#
    );
    assert!(old.ends_with(expected), "{old}");
    let new = |data: &str| convert(&format!("<13>1 2026-12-18T21:25:06Z h a - - {data}"), false, true);
    assert!(new("- text").ends_with(r#" h a - - [origin ip="10.0.0.9"] text"#));
    assert!(new(r#"[x@1 a="b"] text"#).ends_with(r#" h a - - [origin ip="10.0.0.9"][x@1 a="b"] text"#));
}

proptest! {
    /// No text is lost, whatever precedes it.
    #[test]
    fn text_survives_every_header(header in "[A-Za-z0-9 :.<>=+,-]{0,40}", original: bool) {
        let converted = convert(&format!("{header} <text>"), false, original);
        prop_assert!(converted.ends_with("<text>"), "{}", converted);
    }
}
