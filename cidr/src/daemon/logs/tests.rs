#![allow(clippy::unwrap_used)]
use std::collections::BTreeMap;

use cidr_engine::{Address, Block};
use config_documents::schema::cidr::{Alarm, LogSource, Monitor, Series};
use ec_wire::sync::locked;
use ec_wire::units::HumanDuration;
use jiff::tz::TimeZone;
use logd_journal::{Batch, Journal, Options};
use proptest::prelude::*;

use super::follower::first_uncounted;
use super::*;
use crate::daemon::windows;
use crate::delivery::SeriesWindow;
use crate::service::QueryLimits;
use crate::service::saved;

/// So many lines with an address block it.
const ALARM: i64 = 5;

/// A daemon that derives the series `fail` from the log `auth`.
fn service(dir: &Path) -> Arc<Service> {
    let outbox = crate::outbox::Outbox::open(&dir.join("outbox"), "n1").unwrap();
    let limits = QueryLimits { max_queries: 1, query_seconds: 1, query_rows: 1, query_memory_mib: 1 };
    let (peers, metrics) = (crate::peers::Peers::new(None), crate::metrics::Metrics::new("n1"));
    let service = Service::new("n1".into(), dir.into(), limits, outbox, peers, metrics);
    let pattern = r"Failed password .* from (?P<ip>\S+)".parse().unwrap();
    let source = LogSource::new("auth".into(), None, vec![pattern], None);
    let hour = HumanDuration::from_secs(3_600);
    let alarm = Some(Alarm { count: ALARM as u32, within: hour, ..Alarm::default() });
    let mut settings = Settings::none();
    settings.version = "1".into();
    settings.cidr.blocked.block_private = true;
    settings.rules = vec![crate::lines::Rule::new("fail", &source).unwrap()];
    let source = Some(source);
    settings.cidr.series.insert("fail".into(), Series { source, monitor: Monitor::default(), persist: false, alarm });
    // Another node stores the windows, which stay in the outbox.
    settings.servers = vec!["n2".into()];
    service.apply(settings, &|| false).unwrap();
    service
}

fn append(journal: &Journal, lines: &[(i64, String)]) {
    let mut batch = Batch::new();
    lines.iter().for_each(|(time, line)| batch.push(*time as u64 * 1_000_000, line.as_bytes()).unwrap());
    journal.append_batch(&mut batch).unwrap();
}

fn failed(host: &str) -> String {
    format!("Failed password for x from {host}")
}

/// The sum of each address by window in the outbox.
fn stored(service: &Service) -> BTreeMap<(i64, Address), i64> {
    let mut deliveries = service.outbox.deliveries("n2").unwrap();
    let records = std::iter::from_fn(|| deliveries.next().unwrap()).flat_map(|delivery| delivery.records);
    let mut sums = BTreeMap::<(i64, Address), i64>::new();
    for window in records.map(|(_, record)| SeriesWindow::decode(&record).unwrap()) {
        for (bits, count) in window.counts.v4() {
            *sums.entry((window.end, Address::V4(*bits))).or_default() += count;
        }
    }
    sums
}

/// The line of a log file that names its time.
fn dated(time: i64, host: &str) -> String {
    format!("{} h sshd[9]: {}", jiff::Timestamp::from_second(time).unwrap(), failed(host))
}

fn end_of_window(time: i64) -> i64 {
    time - time.rem_euclid(60) + 60
}

#[test]
fn lines_count_once_despite_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("auth");
    let journal = Journal::open(&log, Options::default()).unwrap();
    let first = service(dir.path());
    let (now, old) = (first.wall_clock(), first.wall_clock() - 7_200);
    let hosts = [(old, "10.0.0.1"), (old, "10.0.0.2"), (now, "nowhere"), (now, "10.0.0.1")];
    append(&journal, &hosts.map(|(time, host)| (time, failed(host))));
    let position = || View::open(&log).unwrap().subscriber(SUBSCRIBER).unwrap().next;

    // The windows reach the disk, and the process dies before the monitors and the subscriber's position do.
    let mut follower = Follower::open(&first, "auth", &log).unwrap();
    assert_eq!(follower.count_batch().unwrap(), Some(4));
    assert_eq!(first_uncounted(&first, "auth", journal.uuid().0, &follower.matcher), 5, "a new reader continues");
    drop(follower);
    first.finish();
    windows::write(&first, &CancellationToken::new());
    assert_eq!(position(), 1);
    let report = first.log_reports.all(std::iter::empty()).remove("fail").unwrap().found;
    assert_eq!((report.matched, report.without_address, report.example.as_deref()), (4, 1, Some("nowhere")));
    drop(first);

    append(&journal, &[(now, failed("10.0.0.3"))]);
    let (second, stop) = (service(dir.path()), CancellationToken::new());
    let block: Block = "10.0.0.0/8".parse().unwrap();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| follow_log(&second, "auth", &log, &stop));
        let started = Instant::now();
        while second.count_local_blocking("fail", &block, 1_800).unwrap() != 2 {
            assert!(started.elapsed() < Duration::from_secs(60), "the lines are not counted");
            std::thread::sleep(Duration::from_millis(5));
        }
        saved::save_at_stop(&second);
        let writer = scope.spawn(|| windows::write(&second, &CancellationToken::new()));
        stop.cancel();
        reader.join().unwrap();
        second.finish();
        writer.join().unwrap();
    });
    assert_eq!(position(), journal.synced());
    let (old, now) = (end_of_window(old), end_of_window(now));
    let address = |text: &str| text.parse::<Address>().unwrap();
    let expected = [(old, "10.0.0.1"), (old, "10.0.0.2"), (now, "10.0.0.1"), (now, "10.0.0.3")];
    assert_eq!(stored(&second), BTreeMap::from(expected.map(|(end, host)| ((end, address(host)), 1))));
}

#[test]
fn unused_logs_keep_no_lines() {
    let dir = tempfile::tempdir().unwrap();
    for log in ["auth", "old"] {
        let journal = Journal::open(&dir.path().join(log), Options::default()).unwrap();
        journal.subscribe(SUBSCRIBER).unwrap();
        journal.subscribe("master").unwrap();
    }
    std::fs::write(dir.path().join("file"), "no journal").unwrap();
    unsubscribe_others(dir.path(), &["auth".into()]);
    let subscribers = |log: &str| {
        let subscribers = View::open(&dir.path().join(log)).unwrap().subscribers().unwrap();
        subscribers.into_iter().map(|subscriber| subscriber.name).collect::<Vec<_>>()
    };
    assert_eq!(
        (subscribers("auth"), subscribers("old")),
        (vec![SUBSCRIBER.into(), "master".into()], vec!["master".into()])
    );
}

/// A service's file that is followed for the first time: logd receives its lines of two days at once.
#[test]
fn existing_lines_count_when_they_were_written() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("auth");
    let journal = Journal::open(&log, Options::default()).unwrap();
    let service = service(dir.path());
    let now = service.wall_clock();
    let times: Vec<i64> = (0..48).rev().map(|hour| now - hour * 3_600).collect();
    append(&journal, &times.iter().map(|time| (now, dated(*time, "10.0.0.1"))).collect::<Vec<_>>());
    let mut follower = Follower::open(&service, "auth", &log).unwrap();
    follower.count_batch().unwrap();
    service.with_counters(|counters, _| counters.end_all());
    windows::write_finished(&service, service.finished.take().unwrap(), &CancellationToken::new());
    let address = "10.0.0.1".parse::<Address>().unwrap();
    assert_eq!(stored(&service), times.iter().map(|time| ((end_of_window(*time), address), 1)).collect());
    assert_eq!(locked(&service.alarms).running(now).count(), 0);
    assert_eq!(service.count_local_blocking("fail", &address.into(), 1_800).unwrap(), 1);
}

#[test]
fn file_that_is_read_again_blocks_no_address() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("auth");
    let file = dir.path().join("auth.log");
    std::fs::write(&file, "lines").unwrap();
    let service = service(dir.path());
    let mut settings = Settings::clone(&service.settings());
    settings.file_inputs.insert("auth".into(), file.display().to_string());
    service.apply(settings, &|| false).unwrap();
    let line = dated(service.wall_clock() - 120, "10.0.0.1");
    let blocks = || locked(&service.alarms).running(service.wall_clock()).count();

    let (journal, _) = journal_with_backlog(&log, &line);
    let mut former = Follower::open(&service, "auth", &log).unwrap();
    former.count_batch().unwrap();
    former.check_journal().unwrap();
    drop(journal);
    std::fs::remove_dir_all(&log).unwrap();
    let (journal, received) = journal_with_backlog(&log, &line);
    assert!(former.check_journal().is_err());
    let mut follower = Follower::open(&service, "auth", &log).unwrap();
    assert_eq!(follower.count_batch().unwrap(), Some(3));
    assert_eq!(blocks(), 0);

    append(&journal, &vec![(received, line); 3]);
    let mut follower = Follower::open(&service, "auth", &log).unwrap();
    follower.count_batch().unwrap();
    assert_eq!(blocks(), 0, "a reader that begins within the backlog knows of the replacement");

    follower.last_read -= 60;
    follower.count_batch().unwrap();
    let uuid = logd_journal::View::open(&log).unwrap().uuid().0;
    let counted = locked(&service.alarms).next_record("fail", uuid);
    assert_eq!(counted, Some(follower.reader.position().next), "a quiet journal can be freed");

    append(&journal, &[(received + 5, failed("10.0.0.1")), (received + 5, failed("10.0.0.1"))]);
    follower.count_batch().unwrap();
    assert_eq!(blocks(), 1, "new lines count, together with the first three");
}

/// A new journal that has received a line three times directly after its start, and the time of that.
fn journal_with_backlog(dir: &Path, line: &str) -> (Journal, i64) {
    let journal = Journal::open(dir, Options::default()).unwrap();
    let created = std::fs::metadata(dir.join("journal")).unwrap().modified().unwrap();
    let received = jiff::Timestamp::try_from(created).unwrap().as_second() + 1;
    append(&journal, &vec![(received, line.to_owned()); 3]);
    (journal, received)
}

#[test]
fn assumed_zones_are_reported_with_their_hosts() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("auth");
    let journal = Journal::open(&log, Options::default()).unwrap();
    let service = service(dir.path());
    let now = service.wall_clock();
    let line = |age_s: i64| {
        let written = TimeZone::system().to_datetime(jiff::Timestamp::from_second(now - age_s).unwrap());
        (now, format!("{} gate sshd[9]: {}", written.strftime("%b %e %H:%M:%S"), failed("10.0.0.1")))
    };
    append(&journal, &[line(9_999), line(7_777)]);
    Follower::open(&service, "auth", &log).unwrap().count_batch().unwrap();
    let report = serde_json::to_value(service.log_reports.all(std::iter::empty())).unwrap();
    let expected = serde_json::json!({
    "log": "auth", "lines": 2, "matched": 2, "without_address": 0, "maybe_forged": 0, "age_unknown": 2,
        "zone_assumed": 2, "zone_assumed_for": ["gate"], "wrong_sender": 0,
    });
    assert_eq!(report["fail"], expected);
}

/// What the daemon does, in any order.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// A line with this address is logged, so many seconds late.
    Log(u8, i64),
    /// The syslog daemon says that the last line was repeated.
    Repeat(i64),
    /// logd receives some lines of a file that is new here, which were written long before.
    Follow(u8),
    CountLines,
    WriteWindows,
    SaveMonitors,
    SaveAlarms,
    Acknowledge,
    Die,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0_u8..6, 0_i64..1_000).prop_map(|(host, age)| Step::Log(host, age)),
        1 => (1_i64..4).prop_map(Step::Repeat),
        3 => (0_u8..6).prop_map(Step::Follow),
        3 => Just(Step::CountLines),
        2 => Just(Step::WriteWindows),
        2 => Just(Step::SaveMonitors),
        2 => Just(Step::SaveAlarms),
        2 => Just(Step::Acknowledge),
        3 => Just(Step::Die),
    ]
}

#[derive(Default)]
struct Model {
    /// The host, time and amount of each line.
    lines: Vec<(u8, i64, i64)>,
    /// When a new file was followed.
    followed: Option<i64>,
}

/// Runs a process until it dies. Returns false when there are no further steps.
fn live(
    service: &Service,
    log: &Path,
    journal: &Journal,
    steps: &mut impl Iterator<Item = Step>,
    model: &mut Model,
) -> bool {
    let mut follower = Follower::open(service, "auth", log).unwrap();
    for step in steps {
        match step {
            Step::Log(host, age) => {
                let time = service.wall_clock() - age;
                append(journal, &[(time, failed(&format!("10.0.0.{host}")))]);
                model.lines.push((host, time, 1));
            }
            Step::Follow(host) => {
                // The times of a single line prove nothing, so the first ones are two.
                let ages: &[i64] = if model.followed.is_none() { &[900, 300] } else { &[600] };
                let received = *model.followed.get_or_insert_with(|| service.wall_clock());
                for time in ages.iter().map(|age| received - age) {
                    append(journal, &[(received, dated(time, &format!("10.0.0.{host}")))]);
                    model.lines.push((host, time, 1));
                }
            }
            Step::Repeat(times) => {
                let time = service.wall_clock();
                append(journal, &[(time, format!("last message repeated {times} times"))]);
                let repeated = model.lines.last().map(|(host, ..)| (*host, time, times));
                model.lines.extend(repeated);
            }
            Step::CountLines => assert!(follower.count_batch().unwrap().is_some()),
            Step::WriteWindows => {
                service.with_counters(|counters, _| counters.end_all());
                windows::write_finished(service, service.finished.take().unwrap(), &CancellationToken::new());
            }
            Step::SaveMonitors => saved::save_monitors(service, false),
            Step::SaveAlarms => saved::save_alarms(service),
            Step::Acknowledge => {
                follower.acknowledge().unwrap();
            }
            Step::Die => return true,
        }
    }
    follower.count_batch().unwrap();
    false
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Against a list of all lines: the stored windows, the recent counts, and the blocks of the alarm.
    #[test]
    fn lines_count_once_whenever_the_daemon_dies(steps in proptest::collection::vec(step(), 1..40)) {
        // In memory, where a sync takes no time.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let log = dir.path().join("auth");
        let journal = Journal::open(&log, Options::default()).unwrap();
        let (mut steps, mut model) = (steps.into_iter(), Model::default());
        while live(&service(dir.path()), &log, &journal, &mut steps, &mut model) {}
        let last = service(dir.path());
        // The last process died, too, so that everything comes from files and the log.
        live(&last, &log, &journal, &mut [Step::CountLines, Step::WriteWindows].into_iter(), &mut model);

        let (mut windows, mut sums) = (BTreeMap::<(i64, Address), i64>::new(), BTreeMap::<Address, i64>::new());
        for (host, time, amount) in model.lines {
            let address = Address::V4(0x0a00_0000 + u32::from(host));
            *windows.entry((end_of_window(time), address)).or_default() += amount;
            *sums.entry(address).or_default() += amount;
        }
        prop_assert_eq!(stored(&last), windows);
        let blocked: Vec<Block> = locked(&last.alarms).running(last.wall_clock()).map(|found| found.0).collect();
        for (address, sum) in sums {
            let block = Block::from(address);
            prop_assert_eq!(last.count_local_blocking("fail", &block, 1_800).unwrap(), sum);
            prop_assert_eq!(blocked.contains(&block), sum >= ALARM, "{} {}", address, sum);
        }
    }
}
