#![allow(clippy::unwrap_used)]
use jiff::tz::TimeZone;

use super::*;
use crate::lines::times::line_time;

/// A line, by the true time.
struct Line {
    written: Timestamp,
    received: Timestamp,
    text: String,
}

/// A host or service that writes lines by its own clock.
struct Writer {
    /// How `strftime` writes its time, and what follows.
    form: &'static str,
    zone: &'static str,
    /// Its clock is behind by this.
    behind_s: i64,
    /// Seconds from one line to the next.
    every_s: i64,
}

const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";
const KOLKATA: &str = "IST-5:30";
const NEW_YORK: &str = "EST5EDT,M3.2.0,M11.1.0";

const fn host(form: &'static str, zone: &'static str) -> Writer {
    Writer { form, zone, behind_s: 0, every_s: 7 }
}

/// All lines from `begin` to `end`. logd receives them as they are written, but those of `outage` at its end.
fn lines(writers: &[Writer], begin: Timestamp, outage: std::ops::Range<Timestamp>, end: Timestamp) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for (index, Writer { form, zone, behind_s, every_s }) in writers.iter().enumerate() {
        let zone = TimeZone::posix(zone).unwrap();
        for written in (begin + index as i64..end).step_by(*every_s as usize) {
            let clock = zone.to_datetime(jiff::Timestamp::from_second(written - behind_s).unwrap());
            let received = if outage.contains(&written) { outage.end } else { written };
            lines.push(Line { written, received, text: clock.strftime(form).to_string() });
        }
    }
    lines.sort_by_key(|line| line.written);
    lines
}

/// Reads lines as they are received. Returns when each counts.
fn count(lines: &[Line], machine: &str) -> Vec<(Timestamp, Basis)> {
    let (zone, mut clocks, mut counted) = (TimeZone::posix(machine).unwrap(), Clocks::default(), Vec::new());
    let times: Vec<LineTime> =
        lines.iter().map(|line| line_time(&line.text, line.received, &zone).expect(&line.text)).collect();
    for received in times.chunk_by(|one, next| one.received == next.received) {
        for batch in received.chunks(1_024) {
            clocks.observe(batch, batch.len() == 1_024);
            if clocks.is_in_doubt(batch) {
                let mut ahead = Ahead::default();
                let rest = times[counted.len()..].iter();
                rest.take_while(|time| time.received <= batch[0].received + 5).for_each(|time| ahead.add(time));
                clocks.set_ahead(ahead, true);
            }
            counted.extend(clocks.times_of(batch));
        }
    }
    counted
}

#[test]
fn lines_count_when_written_in_all_zones() {
    const ISO: &str = "%Y-%m-%d %H:%M:%S,123 app [9]: x";
    let at = |time: &str| time.parse::<jiff::Timestamp>().unwrap().as_second();
    let relays = || [host("%b %e %H:%M:%S mx1 smtpd[9]: x", "UTC0"), host("%b %e %H:%M:%S mx2 smtpd[9]: x", "UTC0")];
    let appliance = |zone| host("%b %e %H:%M:%S gate fw[9]: x", zone);
    let queue = |zone| host("<34>1 %Y-%m-%dT%H:%M:%S+00:00 gate fw 9 - - x", zone);
    let (night, autumn, spring) = ("2026-12-18T02:10:00Z", "2026-10-25T00:50:00Z", "2026-03-29T00:50:00Z");
    let with = |one: Writer| relays().into_iter().chain([one]).collect::<Vec<_>>();
    // The zone of the machine, the writers, the start, and the outage in seconds after it. Lines of the time before
    // an outage at the start are a file that is followed for the first time.
    for (case, machine, writers, start, outage) in [
        ("an appliance in local time", "UTC0", with(appliance(BERLIN)), night, 0..0),
        ("… after an outage", "UTC0", with(appliance(BERLIN)), night, 60..4_000),
        ("… in a file that is new here", "UTC0", with(appliance(BERLIN)), night, 0..30_000),
        ("… in the west", "UTC0", with(appliance(NEW_YORK)), night, 0..30_000),
        ("… whose clock is wrong", "UTC0", with(Writer { behind_s: 420, ..appliance("UTC0") }), night, 60..4_000),
        ("two services in a log", "UTC0", vec![host(ISO, "UTC0"), host(ISO, BERLIN)], night, 60..4_000),
        ("hosts in many zones", BERLIN, vec![appliance(KOLKATA), host(ISO, NEW_YORK)], night, 0..0),
        ("a container in UTC", BERLIN, vec![host(ISO, "UTC0")], night, 0..30_000),
        ("… far behind the machine", KOLKATA, vec![host(ISO, "UTC0")], night, 0..30_000),
        ("… ahead of the machine", NEW_YORK, vec![host(ISO, "UTC0")], night, 0..30_000),
        ("a line every hour", "UTC0", vec![Writer { every_s: 3_600, ..host(ISO, "UTC0") }], night, 0..30_000),
        ("a relay's queue after an outage", "UTC0", vec![queue(BERLIN), queue(BERLIN)], night, 60..4_000),
        ("summer time ends", BERLIN, vec![host(ISO, BERLIN)], autumn, 0..0),
        ("… elsewhere", "UTC0", with(appliance(BERLIN)), autumn, 0..0),
        ("… within an outage", BERLIN, vec![host(ISO, BERLIN)], autumn, 900..1_500),
        ("summer time begins", BERLIN, vec![host(ISO, BERLIN)], spring, 0..0),
        ("… elsewhere", "UTC0", with(appliance(BERLIN)), spring, 0..0),
        ("… within an outage", BERLIN, vec![host(ISO, BERLIN)], spring, 300..1_500),
    ] {
        let start = at(start);
        let outage = start + outage.start..start + outage.end;
        let lines = lines(&writers, start, outage.clone(), outage.end.max(start + 1_200) + 60);
        for (line, (time, basis)) in lines.iter().zip(count(&lines, machine)) {
            let Line { written, received, text } = line;
            assert!((time - written).abs() <= TOLERANCE_S, "{case}: {text}, {written} counts at {time}");
            // Of a file that is new here, the first live lines show the clock.
            let is_live = written == received && received - outage.end > TOGETHER_S;
            assert!(basis == Basis::Certain || !is_live, "{case}: no alarm for {text}");
        }
    }
}

const GATE: &str = "%b %e %H:%M:%S gate fw[9]: x";
const RELAY: &str = "%b %e %H:%M:%S mx1 smtpd[9]: x";
/// 2026-10-25, a quarter past seven in UTC: summer time ended in Berlin at one.
const MORNING: Timestamp = 1_792_912_500;

/// A file that is followed from [`MORNING`] on: eight hours of lines, of which the last writer's end earlier.
fn history(writers: &[Writer], silent_s: i64) -> Vec<Line> {
    let (begin, (silent, others)) = (MORNING - 8 * 3_600, writers.split_last().unwrap());
    let mut all = lines(others, begin, begin..MORNING, MORNING + 60);
    all.extend(lines(std::slice::from_ref(silent), begin + 3, begin..MORNING, MORNING - silent_s + 1));
    all.sort_by_key(|line| line.written);
    all
}

#[test]
fn neighbours_show_the_zone_of_silent_hosts() {
    let with_zone = "%Y-%m-%dT%H:%M:%S+00:00 mx1 smtpd[9]: x";
    for (case, other, gate, silent_s) in [
        ("in the east", RELAY, host(GATE, KOLKATA), 7_777),
        ("in the west", RELAY, host(GATE, NEW_YORK), 7_777),
        ("its summer time ends", RELAY, host(GATE, BERLIN), 7_777),
        ("its clock is wrong", RELAY, Writer { behind_s: 420, ..host(GATE, "UTC0") }, 7_777),
        ("it writes rarely", RELAY, Writer { every_s: 3_000, ..host(GATE, NEW_YORK) }, 7_777),
        ("its silence looks like a zone", RELAY, host(GATE, "UTC0"), 7_200),
        ("the others name their zone", with_zone, host(GATE, KOLKATA), 7_777),
    ] {
        let lines = history(&[host(other, "UTC0"), gate], silent_s);
        for (Line { written, text, .. }, (time, basis)) in lines.iter().zip(count(&lines, "UTC0")) {
            assert!((time - written).abs() <= TOLERANCE_S, "{case}: {text}, {written} counts at {time}");
            assert_ne!(basis, Basis::Assumed, "{case}: {text}");
        }
    }
}

#[test]
fn zones_that_nothing_shows_are_marked() {
    let alone = history(&[host(GATE, NEW_YORK)], 7_777);
    // Each host has a file, and logd reads them in turns.
    let (gate, relay): (Vec<Line>, Vec<Line>) = history(&[host(RELAY, "UTC0"), host(GATE, "UTC0")], 7_777)
        .into_iter()
        .partition(|line| line.text.contains("gate"));
    let mut turns: Vec<(usize, Line)> = relay.into_iter().enumerate().chain(gate.into_iter().enumerate()).collect();
    turns.sort_by_key(|(number, _)| number / 300);
    let turns: Vec<Line> = turns.into_iter().map(|(_, line)| line).collect();
    // Its last line is an hour old, which is no zone here.
    let quiet = history(&[Writer { every_s: 3_600, ..host(GATE, "UTC0") }], 1);
    for (lines, off_s) in [(alone, -4 * 3_600), (turns, 0), (quiet, 0)] {
        let counted = lines.iter().zip(count(&lines, "UTC0"));
        for (Line { written, text, .. }, counted) in counted.filter(|(line, _)| line.text.contains("gate")) {
            assert_eq!(counted, (written + off_s, Basis::Assumed), "{text}");
        }
    }
}

#[test]
fn named_zones_are_not_changed_by_silence() {
    let lines = history(&[host(RELAY, "UTC0"), host("%Y-%m-%dT%H:%M:%S+00:00 gate fw[9]: x", "UTC0")], 7_200);
    for (Line { written, text, .. }, (time, _)) in lines.iter().zip(count(&lines, "UTC0")) {
        assert!((time - written).abs() <= TOLERANCE_S, "{text} counts at {time}");
    }
}

#[test]
fn slow_requests_keep_no_alarm_from_others() {
    let begin = 1_797_578_023;
    for form in
        ["192.0.2.76 - - [%d/%b/%Y:%H:%M:%S +0000] \"GET / HTTP/1.1\" 401 9", "%Y-%m-%d %H:%M:%S 192.0.2.76 401"]
    {
        let request = |received: Timestamp, took_s: i64| {
            let written = received - took_s;
            let start = TimeZone::UTC.to_datetime(jiff::Timestamp::from_second(written).unwrap());
            Line { written, received, text: start.strftime(form).to_string() }
        };
        let requests = |step: i64| [request(begin + 5 * step, 0), request(begin + 5 * step + 2, 100 * (step % 4 + 1))];
        let lines: Vec<Line> = (0..60).flat_map(requests).collect();
        let quick = lines.iter().zip(count(&lines, "UTC0")).filter(|(line, _)| line.written == line.received);
        for (line, counted) in quick {
            assert_eq!(counted, (line.received, Basis::Certain), "{}", line.text);
        }
    }
}

#[test]
fn lines_that_came_alone_count_when_received() {
    let sample = |received| Line { written: received, received, text: "Nov  3 01:02:03 mx1 sshd[9]: x".into() };
    let received = 1_797_578_023;
    assert_eq!(
        count(&[sample(received), sample(received + 5)], "UTC0"),
        [received, received + 5].map(|time| (time, Basis::Likely))
    );
}

#[test]
fn copied_bursts_raise_no_alarm() {
    for form in [
        "%b %e %H:%M:%S h sshd[9]: x",
        "%Y-%m-%dT%H:%M:%S+00:00 h sshd[9]: x",
        "192.0.2.76 - - [%d/%b/%Y:%H:%M:%S +0000] \"GET / HTTP/1.1\" 401 9",
        "%Y/%m/%d %H:%M:%S [error] 9#9: x",
    ] {
        for age_s in [7_777, 3 * 86_400] {
            let begin = MORNING - age_s;
            let burst = lines(&[host(form, "UTC0")], begin, begin..MORNING, begin + 35);
            assert_eq!(count(&burst, "UTC0"), [(MORNING, Basis::Likely); 5], "{form}, {age_s}");
        }
    }
}

#[test]
fn wrong_clock_raises_alarms_once_known() {
    let writer = Writer { behind_s: 3 * 86_400, ..host(GATE, "UTC0") };
    let live = lines(&[writer], MORNING, 0..0, MORNING + 21);
    let expected = [(MORNING, Basis::Likely), (MORNING + 7, Basis::Likely), (MORNING + 14, Basis::Certain)];
    assert_eq!(count(&live, "UTC0"), expected);
}
