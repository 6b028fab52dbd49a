//! Counts the lines of one journal, batch by batch, and moves its subscriber behind what is stored.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};

use ec_wire::daemons::logd::without_file_origin;
use ec_wire::sync::locked;
use jiff::tz::TimeZone;
use logd_journal::{Item, JournalError, Reader, Record, View};

use super::SUBSCRIBER;
use super::users::Users;
use crate::alarms::Login;
use crate::daemon::backlog::Backlog;
use crate::daemon::line_clocks::{Ahead, Clocks, TOLERANCE_S, ZONE_STEP_S};
use crate::lines::times::{AHEAD_S, Basis, LineTime, line_time, time_in_zone};
use crate::lines::{Match, Matcher, Rule, Sender, without_origin};
use crate::positions::{LogPosition, next_record};
use crate::service::Service;
use crate::service::findings::LINES_OLD;
use crate::settings::Settings;

/// Lines that are matched before the counters are locked once for all of them.
const BATCH_LINES: usize = 1_024;
/// Counted lines that a new reader learns from: the next one may say that the last one was repeated, and they
/// show the clocks of the log's hosts.
const SKIPPED_LINES: u64 = 1_024;
/// The times of all matching lines are read, and of so many others that they show a backlog.
const SAMPLED_LINES: usize = 16;
/// How far and how long a reader looks for the end of a backlog, which ends when no line comes for a while.
const LINES_AHEAD: usize = 250_000;
const TIME_AHEAD: Duration = Duration::from_secs(5);
const PAUSE_AHEAD: Duration = Duration::from_millis(300);
/// Lines whose times always differ must not delay the counts again and again.
const WAIT_AHEAD_INTERVAL: Duration = Duration::from_secs(60);
/// After so long without a line, logd has read all that the followed files had.
const BACKLOG_END_S: u64 = 60;

/// The lines that are counted together.
#[derive(Default)]
struct Batch {
    lines: usize,
    matches: Vec<Match>,
    /// The times of lines, and the matches in each.
    times: Vec<LineTime>,
    spans: Vec<Range<usize>>,
    /// By match: the time in the zone that its series names.
    in_zone: BTreeMap<usize, i64>,
    logins: Vec<Login>,
}

impl Batch {
    fn add(
        &mut self,
        record: &Record<'_>,
        sender: Sender<'_>,
        is_backlog: bool,
        matcher: &mut Matcher,
        machine: &TimeZone,
    ) {
        let (received, first) = ((record.time_us / 1_000_000) as i64, self.matches.len());
        let stored = String::from_utf8_lossy(record.payload);
        if let Some(address) = matcher.line(&stored, sender, record.sequence, received, &mut self.matches) {
            // A login is recent for days, so a wrong zone does not matter.
            let written = time_in(record, machine).map_or(received, |time| time.written);
            self.logins.push(Login { address: address.into(), time: written.min(received) });
        }
        for (index, found) in self.matches.iter_mut().enumerate().skip(first) {
            // Unless the line names its time.
            found.time_is_certain = !is_backlog;
            let zone = matcher.rules[found.rule].zone.as_ref();
            self.in_zone.extend(
                zone.and_then(|zone| Some((index, time_in_zone(without_origin(&stored), received, zone, machine)?))),
            );
        }
        if (self.matches.len() > first || self.lines < SAMPLED_LINES || self.lines.is_multiple_of(SAMPLED_LINES))
            && let Some(time) = line_time(without_origin(&stored), received, machine)
        {
            self.times.push(LineTime { is_backlog, ..time });
            self.spans.push(first..self.matches.len());
        }
    }
}

/// Counts the lines of a journal.
pub struct Follower<'a> {
    service: &'a Service,
    log: &'a str,
    view: View,
    pub(super) reader: Reader,
    settings: Arc<Settings>,
    pub(super) matcher: Matcher,
    users: Users,
    clocks: Clocks,
    backlog: Backlog,
    /// The first record that may raise an alarm. A journal that replaces another one begins with the followed files,
    /// which the alarms have counted before.
    first_new: u64,
    /// When this reader was opened, or last read a line.
    pub(super) last_read: i64,
    /// The end of the lines from which the clocks of a backlog are known.
    ahead: u64,
    waited_ahead: Option<Instant>,
    /// Where the windows of each epoch end, ascending.
    epochs: VecDeque<(u64, u64)>,
    /// The end of the last epoch that is durable.
    durable: u64,
    acknowledged: u64,
}

impl<'a> Follower<'a> {
    /// Begins with the first line that is not counted everywhere.
    pub fn open(service: &'a Service, log: &'a str, dir: &Path) -> Result<Self, JournalError> {
        let view = View::open(dir)?;
        match view.subscribe(SUBSCRIBER) {
            Ok(()) | Err(JournalError::SubscriberExists { .. }) => {}
            Err(error) => return Err(error),
        }
        let acknowledged = view.subscriber(SUBSCRIBER)?.next;
        let settings = service.settings();
        let (mut matcher, mut clocks) = (Matcher::new(rules_of(&settings, log)), Clocks::default());
        matcher.is_mixed = settings.mixed_logs.contains(log);
        let first = acknowledged.max(first_uncounted(service, log, view.uuid().0, &matcher));
        let reader = view.reader(first)?;
        let mut backlog = Backlog::new(dir, settings.file_inputs.get(log));
        skip_before(&view, first, &mut matcher, &mut clocks, &mut backlog)?;
        let is_replaced =
            matcher.rules.iter().any(|rule| locked(&service.alarms).has_counted_other(&rule.series, view.uuid().0));
        let (ahead, waited_ahead, epochs, durable) = (first, None, VecDeque::new(), 0);
        Ok(Self {
            service,
            log,
            view,
            reader,
            settings,
            matcher,
            users: Users::new(),
            clocks,
            backlog,
            first_new: if is_replaced { u64::MAX } else { 0 },
            last_read: service.wall_clock(),
            ahead,
            waited_ahead,
            epochs,
            durable,
            acknowledged,
        })
    }

    /// Fails if the directory has another journal now, of which this reader would see no line.
    pub(super) fn check_journal(&self) -> Result<(), JournalError> {
        let dir = self.view.dir();
        if View::open(dir)?.uuid() == self.view.uuid() {
            return Ok(());
        }
        Err(JournalError::InvalidPosition { path: dir.into(), what: "it was replaced".into() })
    }

    pub(super) fn update_rules(&mut self) {
        let settings = self.service.settings();
        if !Arc::ptr_eq(&settings, &self.settings) {
            if settings.cidr.series != self.settings.cidr.series {
                self.matcher = Matcher::new(rules_of(&settings, self.log));
            }
            self.matcher.is_mixed = settings.mixed_logs.contains(self.log);
            self.settings = settings;
        }
        self.backlog.refresh(self.settings.file_inputs.get(self.log));
    }

    /// Counts the addresses in the next lines, and returns their number; `None` if the daemon is stopping,
    /// and no line was counted.
    pub fn count_batch(&mut self) -> Result<Option<usize>, JournalError> {
        self.update_rules();
        let Self { service, log, .. } = *self;
        let mut batch = self.read_batch()?;
        self.set_times(&mut batch)?;
        let Batch { lines, matches, logins, .. } = batch;
        if !logins.is_empty() {
            service.with_alarms(|alarms, now| alarms.add_own_logins(&logins, now));
        }
        if lines > 0 {
            self.last_read = service.wall_clock();
        }
        let position = LogPosition { journal: self.view.uuid().0, next: self.reader.position().next };
        let rules = &self.matcher.rules;
        let fed = || rules.iter().map(|rule| rule.series.as_str());
        let events = || matches.iter().map(move |found: &Match| found.event(rules));
        let counted = service.count_events(|counters, now| {
            let refused = counters.add_lines(log, position, fed(), events(), now);
            (counters.epoch(), refused)
        });
        let Ok((epoch, refused)) = counted else { return Ok(None) };
        let certain = matches.iter().filter(|found| found.time_is_certain);
        let new = certain.map(|found| found.event(rules)).filter(|event| event.record >= self.first_new);
        // The alarms keep their position in the former journal, by which the next reader knows of the replacement too.
        if !self.is_rereading() {
            service.watch_lines(position, fed(), new);
        }
        match self.epochs.back_mut() {
            Some(last) if last.0 == epoch => last.1 = position.next,
            // No line was read since.
            Some(last) if last.1 == position.next => {}
            _ => self.epochs.push_back((epoch, position.next)),
        }
        let without_address = self.report();
        service.metrics.count_input("log", matches.len() as u64 - refused, refused + without_address);
        Ok(Some(lines))
    }

    /// Whether more lines may follow that the alarms have counted in a former journal.
    fn is_rereading(&self) -> bool {
        self.first_new == u64::MAX && self.service.wall_clock().abs_diff(self.last_read) < BACKLOG_END_S
    }

    fn read_batch(&mut self) -> Result<Batch, JournalError> {
        let (mut batch, machine) = (Batch::default(), TimeZone::system());
        while batch.lines < BATCH_LINES {
            match self.reader.next_item()? {
                None => break,
                Some(Item::Gap(gap)) => tracing::warn!(%gap, "a log has a gap"),
                Some(Item::Record(record)) => {
                    let is_backlog = self.backlog.includes(&record);
                    if !is_backlog {
                        self.first_new = self.first_new.min(record.sequence);
                    }
                    let sender = self.users.sender(record.sender);
                    batch.add(&record, sender, is_backlog, &mut self.matcher, &machine);
                }
            }
            batch.lines += 1;
        }
        Ok(batch)
    }

    /// Decides when the matches of a batch count, and whether alarms may rely on that.
    fn set_times(&mut self, batch: &mut Batch) -> Result<(), JournalError> {
        let Batch { lines, matches, times, spans, in_zone, .. } = batch;
        if let Some(moved) = (!matches.is_empty()).then(|| self.backlog.moved_after()).flatten() {
            times.iter_mut().for_each(|line| line.is_backlog |= line.received > moved);
            matches.iter_mut().for_each(|found| found.time_is_certain &= found.time <= moved);
        }
        self.clocks.observe(times, *lines == BATCH_LINES);
        if self.matcher.rules.iter().any(|rule| rule.zone.is_none()) && self.clocks.is_in_doubt(times) {
            self.look_ahead(times, &TimeZone::system())?;
        }
        for ((line, guess), span) in times.iter().zip(self.clocks.times_of(times)).zip(spans) {
            for index in span {
                // A time in the future shows that the named zone is not that of this line.
                let named = in_zone.get(&index).filter(|written| **written <= line.received + AHEAD_S);
                let (time, basis) = named.map_or(guess, |written| (line.received.min(*written), Basis::Certain));
                let found = &mut matches[index];
                (found.time, found.time_is_certain) = (time, basis == Basis::Certain);
                if named.is_some() && guess == (line.received, Basis::Certain) {
                    report_age(self.service, &self.matcher.rules[found.rule].series, line.received - time);
                }
                if basis == Basis::Assumed {
                    self.matcher.found[found.rule].add_assumed_zone(&line.source.host);
                }
            }
        }
        for found in matches.iter().filter(|found| !found.time_is_certain) {
            self.matcher.found[found.rule].age_unknown += 1;
        }
        Ok(())
    }

    /// Reports what the rules found since the last call. Returns the number of lines without an address.
    fn report(&mut self) -> u64 {
        let mut sum = 0;
        for (rule, found) in self.matcher.rules.iter().zip(&mut self.matcher.found) {
            sum += found.without_address;
            self.service.metrics.count_matched(&rule.series, found.matched);
            self.service.log_reports.add(&rule.series, self.log, std::mem::take(found));
        }
        sum
    }

    /// Reads the rest of a backlog, unless that was done, for the clocks that its last lines show.
    fn look_ahead(&mut self, times: &[LineTime], zone: &TimeZone) -> Result<(), JournalError> {
        let next = self.reader.position().next;
        if next <= self.ahead {
            return Ok(());
        }
        let (mut reader, started) = (self.view.reader(next)?, Instant::now());
        let waits = self.waited_ahead.is_none_or(|last| last.elapsed() > WAIT_AHEAD_INTERVAL);
        let (mut ahead, mut is_end) = (Ahead::default(), false);
        times.iter().for_each(|time| ahead.add(time));
        for _ in 0..LINES_AHEAD {
            if let Some(item) = reader.next_item()? {
                if let Item::Record(record) = item
                    && let Some(time) = time_in(&record, zone)
                {
                    ahead.add(&time);
                }
                continue;
            }
            is_end = !waits || started.elapsed() > TIME_AHEAD || !reader.wait(Some(PAUSE_AHEAD))?;
            if is_end {
                break;
            }
        }
        self.clocks.set_ahead(ahead, is_end);
        self.ahead = reader.position().next;
        if waits {
            self.waited_ahead = Some(Instant::now());
        }
        Ok(())
    }

    /// Advances the subscriber to the first line that a restart would need. Returns true if it needs none.
    pub fn acknowledge(&mut self) -> Result<bool, JournalError> {
        let durable_epochs = self.service.durable_epochs();
        let durable = self.epochs.iter().take_while(|(epoch, _)| *epoch < durable_epochs).count();
        if let Some((_, next)) = self.epochs.drain(..durable).next_back() {
            self.durable = next;
        }
        let next = self.durable.min(self.saved());
        if next > self.acknowledged {
            self.view.set_position(SUBSCRIBER, next)?;
            self.view.apply_retention()?;
            self.acknowledged = next;
        }
        Ok(self.epochs.is_empty() && self.acknowledged >= self.durable)
    }

    /// The first line that a saved monitor or alarm lacks; while one is written, that of the last call.
    fn saved(&self) -> u64 {
        // Alarms must not wait for a slow disk.
        let (Some(monitors), Some(alarms)) =
            (locked_now(&self.service.saved_monitors), locked_now(&self.service.saved_alarms))
        else {
            return self.acknowledged;
        };
        let journal = self.view.uuid().0;
        let next = |Rule { series, .. }: &Rule| {
            let has_alarm = self.settings.cidr.series.get(series).is_some_and(|series| series.alarm.is_some());
            let alarm = if has_alarm { next_record(&alarms, series, journal).unwrap_or_default() } else { u64::MAX };
            next_record(&monitors, series, journal).unwrap_or_default().min(alarm)
        };
        self.matcher.rules.iter().map(next).min().unwrap_or(u64::MAX)
    }
}

/// A wrong `timezone` makes the lines that are written now look too old for an alarm.
fn report_age(service: &Service, series: &str, age_s: i64) {
    let message = || format!("new lines of {series} seem {} minutes old: check its timezone", (age_s + 30) / 60);
    service.problems.set(LINES_OLD, series, (age_s > ZONE_STEP_S - TOLERANCE_S).then(message));
}

fn time_in(record: &Record<'_>, zone: &TimeZone) -> Option<LineTime> {
    line_time(&String::from_utf8_lossy(without_file_origin(record.payload)), (record.time_us / 1_000_000) as i64, zone)
}

/// Locks without waiting; `None` while another thread has the lock.
fn locked_now<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

/// The first record of a journal that the windows, a monitor or an alarm lack. After an error of the reader,
/// counts of the last lines may still be in memory.
pub(super) fn first_uncounted(service: &Service, log: &str, journal: [u8; 16], matcher: &Matcher) -> u64 {
    let fed = || matcher.rules.iter().map(|rule| rule.series.as_str());
    let stored = LogPosition { journal, next: service.outbox.log_position(log, journal).unwrap_or_default() };
    let first = service.with_counters(|counters, _| counters.begin_log(log, stored, fed()));
    let alarms = locked(&service.alarms);
    fed().filter_map(|series| alarms.next_record(series, journal)).fold(first, u64::min)
}

/// Reads the last lines before `first` without counting them.
fn skip_before(
    view: &View,
    first: u64,
    matcher: &mut Matcher,
    clocks: &mut Clocks,
    backlog: &mut Backlog,
) -> Result<(), JournalError> {
    let (mut times, zone) = (Vec::new(), TimeZone::system());
    let mut users = Users::new();
    let mut reader = view.reader(first.saturating_sub(SKIPPED_LINES).max(view.first()?))?;
    while reader.position().next < first
        && let Some(item) = reader.next_item()?
    {
        if let Item::Record(record) = item {
            let is_backlog = backlog.includes(&record);
            let sender = users.sender(record.sender);
            matcher.skip(&String::from_utf8_lossy(record.payload), sender, (record.time_us / 1_000_000) as i64);
            times.extend(time_in(&record, &zone).map(|time| LineTime { is_backlog, ..time }));
        }
    }
    clocks.observe(&times, times.len() == SKIPPED_LINES as usize);
    Ok(())
}

fn rules_of(settings: &Settings, log: &str) -> Vec<Rule> {
    settings.rules.iter().filter(|rule| rule.log == log).cloned().collect()
}
