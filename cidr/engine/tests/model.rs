//! Compares the store with a naive model: random windows of several nodes, late data, clock jumps,
//! interleaved maintenance, and queries of every kind. Failures print their seed.

use cidr_engine::language::{CountQuery, Statement, parse};
use cidr_engine::{DAY_S, MaintenanceReport, QueryError, QueryOptions, RetentionPolicy, Store};

use crate::common;
use crate::common::{Model, NODES, Random, SERIES, first_day, open, random_query, window};

/// Runs a query on the store and the model. Returns false if it needs the counts of single nodes on a condensed
/// day.
fn compare(store: &Store, model: &Model, text: &str, now: i64, memory_bytes: usize, seed: u64) -> bool {
    let Statement::Count(query) = parse(text).unwrap_or_else(|e| panic!("seed {seed}: {}", e.render(text))) else {
        panic!("{text}")
    };
    let mut out = Vec::new();
    let options = QueryOptions { memory_bytes, ..QueryOptions::at(now) };
    match store.query(text, &options, &mut out) {
        Ok(outcome) => {
            let found = String::from_utf8(out).unwrap();
            let (found, query) = asked_and_answered(&found, &query);
            let expected = model.result(&query, now);
            assert_eq!(found, expected, "seed {seed}, query: {text}");
            assert!(outcome.memory_bytes <= memory_bytes, "seed {seed}: {text} took {outcome:?}");
            true
        }
        Err(QueryError::Condensed { .. }) => false,
        Err(error) => panic!("seed {seed}: {text}: {error}"),
    }
}

/// The rows of a result, and the query that they answer: a result with a note covers other times.
fn asked_and_answered<'a>(found: &'a str, query: &CountQuery) -> (&'a str, CountQuery) {
    let mut query = query.clone();
    let Some((note, rows)) = found.strip_prefix("# ").and_then(|found| found.split_once('\n')) else {
        return (found, query);
    };
    let words: Vec<&str> = note.split([' ', ',']).map(|word| word.trim_end_matches(':')).collect();
    let after = |word: &str| words.iter().position(|found| *found == word).map(|at| words[at + 1]);
    let (from, until) = (after("from").unwrap_or("1970-01-01"), after("until").unwrap_or("9999-12-31"));
    let text = format!("show count for ::/0 in x from {from} to {until}");
    let Statement::Count(answered) = parse(&text).unwrap() else { panic!("{text}") };
    assert_ne!(answered.range, query.range, "a note without a reason");
    query.range = answered.range;
    (rows, query)
}

/// Adds random windows within `days` to the store and the model.
fn fill(store: &Store, model: &mut Model, random: &mut Random, days: i64, windows: u64) {
    for _ in 0..windows {
        let series = *random.pick(&SERIES);
        let node = *random.pick(&NODES);
        if random.one_in(12) {
            import_day(store, model, random, series, node, days);
            continue;
        }
        let length = *random.pick(&[900, 900, 900, 60, 3_600]);
        let start = first_day().start() + random.below((days * DAY_S / length) as u64) as i64 * length;
        // Windows that end at midnight are a boundary case.
        let start = if random.one_in(10) { start - start.rem_euclid(DAY_S) - length } else { start };
        let rows = *random.pick(&[0, 1, 3, 40, 400]);
        let window = window(random, series, node, start, start + length, rows);
        store.commit(None, std::slice::from_ref(&window)).unwrap();
        model.add(&window);
    }
}

/// Commits many windows of one day at once, and of the midnight after it.
fn import_day(store: &Store, model: &mut Model, random: &mut Random, series: &str, node: &str, days: i64) {
    let start = first_day().start() + random.below(days as u64) as i64 * DAY_S;
    let ends =
        (0..6 + random.below(8) as i64).map(|n| start + (n + 1) * 900).chain([start + DAY_S, start + DAY_S + 60]);
    let rows = *random.pick(&[1, 20, 100]);
    let batch: Vec<cidr_engine::Window> = ends.map(|end| window(random, series, node, end - 60, end, rows)).collect();
    let now = first_day().start() + random.below(days as u64 + 2) as i64 * DAY_S;
    store.commit_at(now, None, &batch).unwrap();
    batch.iter().for_each(|window| model.add(window));
}

fn run_scenario(seed: u64, days: i64, rounds: u64, queries: u64) {
    let mut random = Random(seed);
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path());
    let mut model = Model::default();
    // All series exist, so that every query is valid.
    for series in SERIES {
        let window = window(&mut random, series, "n1", first_day().start(), first_day().start() + 900, 50);
        store.commit(None, std::slice::from_ref(&window)).unwrap();
        model.add(&window);
    }
    let mut condensed = false;
    for round in 0..rounds {
        fill(&store, &mut model, &mut random, days, 20);
        // The clock is mostly at the time of the data. Sometimes it has stepped back, and maintenance has
        // nothing to do.
        let passed = if random.one_in(5) { 0 } else { random.below(days as u64 + 2) as i64 };
        let now = first_day().start() + passed * DAY_S + random.below(DAY_S as u64) as i64;
        let condense_days = random.one_in(3).then_some(1);
        if random.one_in(2) {
            let done =
                store.maintain(now, |_| RetentionPolicy { retention_days: None, condense_days }, &|| false).unwrap();
            condensed |= done.condensed > 0;
        } else if random.one_in(2) {
            store.finish_import(now, &|| false).unwrap();
        }
        if random.one_in(4) {
            drop(store);
            store = open(dir.path());
        }
        let mut executed = 0;
        for _ in 0..queries {
            let text = random_query(&mut random, days, true);
            // A trend shows condensed days as single rows, which another test covers.
            if condensed && text.contains(" trend") {
                executed += 1;
                continue;
            }
            let memory = *random.pick(&[1 << 26, 1 << 26, 1 << 26, 600 << 10]);
            executed += u64::from(compare(&store, &model, &text, now, memory, seed));
        }
        assert!(executed > queries / 4, "seed {seed}, round {round}: most queries were refused");
        let verified = store.verify(&|| false).unwrap();
        assert!(verified.damage.is_empty(), "seed {seed}: {:?}", verified.damage);
    }
}

#[test]
fn random_histories_match_the_model() {
    for seed in 0..12 {
        run_scenario(seed, 40, 4, 40);
    }
}

#[test]
fn histories_within_one_day_match_the_model() {
    for seed in 100..104 {
        run_scenario(seed, 1, 4, 40);
    }
}

/// A month of windows from three nodes.
#[test]
fn maintenance_does_not_change_daily_results() {
    let seed = 4_711;
    let mut random = Random(seed);
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut model = Model::default();
    for series in SERIES {
        let window = window(&mut random, series, "n1", first_day().start(), first_day().start() + 900, 50);
        store.commit(None, std::slice::from_ref(&window)).unwrap();
        model.add(&window);
    }
    fill(&store, &mut model, &mut random, 40, 300);
    let now = first_day().start() + 60 * DAY_S;
    let queries: Vec<String> = (0..60).map(|_| random_query(&mut random, 40, false)).collect();
    let care = [RetentionPolicy::default(), RetentionPolicy { retention_days: None, condense_days: Some(0) }];
    for care in care {
        for _ in 0..2 {
            for text in &queries {
                assert!(compare(&store, &model, text, now, 1 << 26, seed), "{text} was refused");
            }
            store.maintain(now, |_| care, &|| false).unwrap();
        }
    }
    // All windows are condensed now. Late ones must still count.
    fill(&store, &mut model, &mut random, 40, 50);
    for text in &queries {
        assert!(compare(&store, &model, text, now, 1 << 26, seed), "{text} was refused");
    }
    let again = store.maintain(now, |_| RetentionPolicy::default(), &|| false).unwrap();
    assert!(again.days > 0 && again.months > 0, "{again:?}");
    assert_eq!(store.maintain(now, |_| RetentionPolicy::default(), &|| false).unwrap(), MaintenanceReport::default());
    for text in &queries {
        assert!(compare(&store, &model, text, now, 1 << 26, seed), "{text} was refused");
    }
}

/// Condensed days are packed into months, late windows are merged into them, and expired days are removed.
#[test]
fn packed_months_follow_late_and_expired_days() {
    for seed in 500..503 {
        let mut random = Random(seed);
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path());
        let mut model = Model::default();
        for series in SERIES {
            let window = window(&mut random, series, "n1", first_day().start(), first_day().start() + 900, 50);
            store.commit(None, std::slice::from_ref(&window)).unwrap();
            model.add(&window);
        }
        let (mut months, mut late, mut expired) = (0, 0, 0);
        for passed in 1..70 {
            let today = first_day().start() + passed * DAY_S;
            for series in SERIES {
                let start = today - DAY_S + random.below(96) as i64 * 900;
                let node = *random.pick(&NODES);
                let of_day = window(&mut random, series, node, start, start + 900, 30);
                store.commit(None, std::slice::from_ref(&of_day)).unwrap();
                model.add(&of_day);
            }
            if random.one_in(4) {
                fill(&store, &mut model, &mut random, passed, 3);
                late += 1;
            }
            // From the fiftieth day on, 30 days are kept.
            let retention_days = (passed > 50).then_some(30);
            let care = |_: &str| RetentionPolicy { retention_days, condense_days: Some(0) };
            let done = store.maintain(today + 3_600, care, &|| false).unwrap();
            (months, expired) = (months + done.months, expired + done.expired);
            if retention_days.is_some() {
                let newest = model.windows.iter().map(|window| window.end).max().unwrap();
                let clock = cidr_engine::Day::of_moment((today + 3_600).min(newest + DAY_S)).0;
                model.windows.retain(|window| clock - cidr_engine::Day::of_end(window.end).0 <= 30);
            }
            if random.one_in(8) {
                drop(store);
                if random.one_in(2) {
                    std::fs::remove_file(dir.path().join("manifest")).unwrap();
                    let repaired = Store::repair(dir.path(), &common::QuickDisk, &common::options().owner).unwrap();
                    assert!(repaired.damaged.is_empty(), "seed {seed}: {repaired:?}");
                }
                store = open(dir.path());
            }
            for _ in 0..3 {
                let text = random_query(&mut random, passed, false);
                assert!(compare(&store, &model, &text, today, 1 << 26, seed), "seed {seed}, day {passed}: {text}");
            }
        }
        let verified = store.verify(&|| false).unwrap();
        assert!(verified.damage.is_empty(), "seed {seed}: {:?}", verified.damage);
        assert!(months > 30 && late > 5 && expired > 30, "seed {seed}: {months} {late} {expired}");
        let kept = std::fs::read_dir(dir.path().join("condensed")).unwrap().count();
        assert!(kept < 3 * 16, "{kept} files of at most 30 days each");
    }
}

#[test]
#[ignore = "release tier"]
fn results_beyond_memory_need_several_passes() {
    let seed = 99;
    let mut random = Random(seed);
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut model = Model::default();
    let rows = (0..30_000).map(|_| {
        let bits = 10 << 24 | random.below(1 << 18) as u32;
        (cidr_engine::Address::V4(bits), 1 + random.below(50) as i64)
    });
    let rows: Vec<_> = rows.collect();
    let start = first_day().start();
    let counts = rows.into_iter().collect();
    let window = cidr_engine::Window { series: "spam".into(), node: "n1".into(), start, end: start + 900, counts };
    store.commit(None, std::slice::from_ref(&window)).unwrap();
    model.add(&window);
    for text in [
        "show count for 10.0.0.0/8 in spam order by count",
        "show count for 10.0.0.0/8 in spam cidrsize 8 to 32",
        "show count for 10.0.0.0/8 in spam cidrsize 20 to 32 order by count",
        "show count for 10.0.0.0/8 in spam cidrsize 8 to 32 exclude 10.0.17.3/32 exclude 10.2.0.0/16",
    ] {
        compare(&store, &model, text, start, 200 << 10, seed);
    }
}

#[test]
fn trend_has_one_row_per_condensed_day() {
    let mut random = Random(5);
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    fill(&store, &mut Model::default(), &mut random, 6, 120);
    let now = first_day().start() + 30 * DAY_S;
    store.maintain(now, |_| RetentionPolicy { retention_days: None, condense_days: Some(0) }, &|| false).unwrap();
    let run = |text: &str| {
        let mut out = Vec::new();
        store.query(text, &QueryOptions::at(now), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    };
    let trend = run("show count for 10.0.0.0/8 in union(spam, virus) trend threshold 1");
    let daily = run("show count for 10.0.0.0/8 in union(spam, virus) cidrsize 8 aggregate daily threshold 1");
    assert!(daily.lines().count() >= 6, "{daily}");
    let counts = |text: &str| text.lines().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect::<Vec<_>>();
    assert_eq!(counts(&trend), counts(&daily));
    assert!(trend.starts_with("2026"), "{trend}");
    let refused = store.query(
        "show count for 10.0.0.0/8 in spam node n1 since 20260101",
        &QueryOptions::at(now),
        &mut Vec::new(),
    );
    assert!(refused.unwrap_err().to_string().contains("the day was condensed"));
}

#[test]
fn condensed_days_are_answered_as_a_whole() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let day = |n: i64| first_day().start() + n * DAY_S;
    // One event at 00:15, 12:00 and 23:45 on each of five days, whose count names the day.
    for (n, time) in (0..5).flat_map(|n| [900, DAY_S / 2, DAY_S - 900].map(|time| (n, time))) {
        let end = day(n) + time;
        let counts = [(cidr_engine::Address::V4(7), 10_i64.pow(n as u32))].into_iter().collect();
        let window = cidr_engine::Window { series: "spam".into(), node: "n1".into(), start: end - 900, end, counts };
        store.commit(None, &[window]).unwrap();
    }
    let ask = |now: i64, range: &str| {
        let mut out = Vec::new();
        let text = format!("show count for 0.0.0.0/0 in spam {range} cidrsize 0");
        store.query(&text, &QueryOptions::at(now), &mut out).unwrap();
        let out = String::from_utf8(out).unwrap();
        let (note, rows) = out.rsplit_once("0.0.0.0/0").map_or(("", "0"), |(note, rows)| (note, rows));
        (rows.trim_matches([' ', ':', '\n']).to_owned(), note.trim().to_owned())
    };
    // Twenty minutes after midnight of the fifth day.
    let now = day(4) + 1_200;
    let policy = RetentionPolicy { retention_days: None, condense_days: Some(1) };
    store.maintain(now, |_| policy, &|| false).unwrap();
    // The last day is not condensed: its last window is younger than a day.
    assert_eq!(ask(now, "last 40m"), ("31000".to_owned(), String::new()));
    assert_eq!(ask(now, "last 24h"), ("32000".to_owned(), String::new()));
    let (count, note) = ask(now, "last 3d");
    assert_eq!(count, "33330", "{note}");
    let first = cidr_engine::Day::of_moment(day(1));
    assert!(note.contains(&format!("from {first}T00:00:00Z:")), "{note}");
    let (count, note) = ask(now, &format!("from {first}T11:00:00 to {first}T13:00:00"));
    assert_eq!(count, "30", "{note}");
    assert!(note.contains(" until "), "{note}");
}

/// The first query after an import reads no more than one after maintenance.
#[test]
fn imports_end_with_everything_that_queries_need() {
    let mut random = Random(7);
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut model = Model::default();
    let ends = (0..40 * 12).map(|n| first_day().start() + (n + 1) * 7_200);
    let windows: Vec<_> = ends.map(|end| window(&mut random, "spam", "n1", end - 900, end, 60)).collect();
    windows.iter().for_each(|window| model.add(window));
    // The last day is not over.
    let now = first_day().start() + 40 * DAY_S - 60;
    for delivery in windows.chunks(100) {
        store.commit_at(now, None, delivery).unwrap();
    }
    let report = store.finish_import(now, &|| false).unwrap();
    assert!(report.spans >= 4, "{report:?}");
    let text = "show count for 0.0.0.0/0 in spam order by count limit 10";
    let blocks = || store.query(text, &QueryOptions::at(now), &mut Vec::new()).unwrap().blocks;
    let first = blocks();
    assert!(first > 0 && first == blocks());
    assert!(compare(&store, &model, text, now, 1 << 26, 7));
    assert_eq!(store.maintain(now, |_| RetentionPolicy::default(), &|| false).unwrap(), MaintenanceReport::default());
}

/// Small blocks are read from the windows of large days, and give the same counts as the merged day.
#[test]
fn large_days_answer_before_maintenance() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for window in 0..24 {
        let end = first_day().start() + 900 * (window + 1);
        let rows = (0..10_000_u32).map(|host| ((10 << 24) + host * 7 + window as u32, 1 + i64::from(host % 3)));
        let counts = cidr_engine::Counts::from_rows(rows.collect(), vec![(window as u128, 5)]);
        let window = cidr_engine::Window { series: "spam".into(), node: "n1".into(), start: end - 900, end, counts };
        store.commit(None, &[window]).unwrap();
    }
    let now = first_day().end() + 900;
    let ask = |text: &str| {
        let mut out = Vec::new();
        store.query(&format!("show count for {text}"), &QueryOptions::at(now), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    };
    let queries = [
        "10.0.0.0/16 in spam cidrsize 16",
        "10.0.0.7 in spam",
        "10.0.1.0/24 in spam order by count limit 5",
        "10.0.0.0/16 in spam cidrsize 20 to 24 threshold 100",
        "10.0.1.0/24, ::/64 in spam aggregate daily",
    ];
    let before = queries.map(ask);
    ask("all in spam cidrsize 0, 0");
    assert_eq!(queries.map(ask), before, "the merged day");
    store.maintain(now, |_| RetentionPolicy::default(), &|| false).unwrap();
    assert_eq!(queries.map(ask), before, "the day's rollup");
    assert!(before.iter().all(|result| !result.is_empty()));
}

#[test]
fn clock_jump_does_not_expire_recent_days() {
    let mut random = Random(6);
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let mut model = Model::default();
    fill(&store, &mut model, &mut random, 40, 400);
    let care = |_: &str| RetentionPolicy { retention_days: Some(10), condense_days: Some(2) };
    // The newest window is of day 39 or the midnight before, and the clock is in the year 2039.
    let newest = model.windows.iter().map(|window| window.end).max().unwrap();
    store.maintain(first_day().start() + 5_000 * DAY_S, care, &|| false).unwrap();
    let oldest_kept = cidr_engine::Day::of_moment(newest + DAY_S).0 - 10;
    model.windows.retain(|window| cidr_engine::Day::of_end(window.end).0 >= oldest_kept);
    assert!(!model.windows.is_empty());
    for text in [
        "show count for 0.0.0.0/0 in union(spam, virus, invalid_recipients) cidrsize 8 aggregate daily",
        "show count for ::/0 in spam, virus order by count limit 20",
    ] {
        assert!(compare(&store, &model, text, newest, 1 << 26, 6));
    }
}
