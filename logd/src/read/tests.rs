#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::io::Write as _;
use std::num::NonZeroU32;

use ec_daemon::local_time::{interval_around, rfc3339_local};
use ec_wire::daemons::logd::Counts;
use proptest::prelude::*;
use tokio_util::sync::CancellationToken;

use super::count::{By, MAX_ROWS, Question};
use super::matcher::Options;
use super::*;
use crate::manager::catalog::{find, with_extension};
use crate::manager::index::{build, index_path};
use crate::manager::time_index::TimeIndex;

fn write(path: &Path, lines: &[(u64, &str)]) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    let mut times = TimeIndex::open(path, 0, 0o640).unwrap();
    let mut text = String::new();
    for (second, line) in lines {
        times.add(text.len() as u64, second * 1_000_000);
        text.push_str(line);
        text.push('\n');
    }
    times.flush(text.len() as u64).unwrap();
    std::fs::write(path, text).unwrap();
}

#[test]
fn lines_of_many_nodes_are_merged_by_time() {
    let dir = tempfile::tempdir().unwrap();
    let pattern: PathPattern = format!("{}/%Y/%{{l}}/%{{n}}", dir.path().display()).parse().unwrap();
    write(&dir.path().join("1970/main/a"), &[(1, "a1"), (1, "a1 again"), (5, "a5")]);
    write(&dir.path().join("1970/main/b"), &[(2, "b2"), (6, "b6")]);
    write(&dir.path().join("1969/main/a"), &[(0, "old")]);
    write(&dir.path().join("1970/other/a"), &[(3, "other")]);
    let read = |filter: &Filter| {
        let mut out = Vec::new();
        let each = |line: Line<'_>| {
            out.push(String::from_utf8_lossy(line.text).into_owned());
            Ok(true)
        };
        merge(files(&pattern, filter), filter, each, |path, error| panic!("{path:?}: {error}")).unwrap();
        out
    };
    let all = Filter { log: "main".into(), ..Filter::default() };
    assert_eq!(read(&all), ["old", "a1", "a1 again", "b2", "a5", "b6"]);
    let part = Filter { since_us: Some(2_000_000), until_us: Some(6_000_000), ..all.clone() };
    assert_eq!(read(&part), ["b2", "a5"]);
    let until = Filter { since_us: None, ..part.clone() };
    let last = newest_until(files(&pattern, &until), &until, 2).unwrap();
    assert_eq!(last.iter().map(|line| &line.text[..]).collect::<Vec<_>>(), [b"b2", b"a5"]);
    assert_eq!(read(&Filter { nodes: vec!["b".into()], ..all.clone() }), ["b2", "b6"]);

    let rows = |selection: page::Selection| {
        let page = selection.page(&pattern).unwrap();
        let rows: Vec<_> = page.lines.into_iter().map(|row| (row.line.clone(), row.context)).collect();
        (rows, page.has_earlier)
    };
    let mut newest_lines = page::Selection::new(all.clone(), 2, None).unwrap();
    newest_lines.newest = true;
    assert_eq!(rows(newest_lines), (vec![("a5".into(), false), ("b6".into(), false)], true));
    write(&dir.path().join("1970/burst/a"), &[(1, "one"), (1, "two"), (1, "three")]);
    let mut burst = page::Selection::new(Filter { log: "burst".into(), ..Filter::default() }, 2, None).unwrap();
    burst.newest = true;
    assert_eq!(rows(burst), (vec![("two".into(), false), ("three".into(), false)], true));
    let search = page::Search { regex: "a5", ignore_case: false, invert: false };
    let mut around = page::Selection::new(all.clone(), 10, Some(search)).unwrap();
    around.context = 1;
    assert_eq!(rows(around), (vec![("a1 again".into(), true), ("a5".into(), false)], false));

    let (last, mut positions) = newest(files(&pattern, &all), 2).unwrap();
    assert_eq!(last.iter().map(|line| &line.text[..]).collect::<Vec<_>>(), [b"a5", b"b6"]);
    write(&dir.path().join("1970/main/b"), &[(2, "b2"), (6, "b6"), (7, "b7")]);
    write(&dir.path().join("1970/main/c"), &[(6, "c6")]);
    let new_lines = positions.new_lines(&files(&pattern, &all)).unwrap();
    assert_eq!(new_lines.iter().map(|line| &line.text[..]).collect::<Vec<_>>(), [b"c6", b"b7"]);
}

#[test]
fn lines_of_the_future_hide_no_newer_ones() {
    let dir = tempfile::tempdir().unwrap();
    let pattern: PathPattern = format!("{}/%Y/%{{l}}/%{{n}}", dir.path().display()).parse().unwrap();
    let now_s = crate::path::now_us() / 1_000_000;
    let ahead_s = now_s + 1_826 * DAY_S;
    let write_at = |name: &str, modified_s: u64, lines: &[(u64, &str)]| {
        let path = dir.path().join(name);
        write(&path, lines);
        let modified = std::time::UNIX_EPOCH + std::time::Duration::from_secs(modified_s);
        std::fs::File::options().write(true).open(path).unwrap().set_modified(modified).unwrap();
    };
    write_at("2031/main/a", ahead_s, &[(ahead_s, "both clocks"), (ahead_s, "were ahead")]);
    write_at("2031/main/b", now_s - 20, &[(ahead_s, "the node was ahead")]);
    write_at("2026/main/c", ahead_s, &[(now_s - 10, "the manager was ahead")]);
    write_at("2026/main/a", now_s, &[(now_s, "today")]);
    let all = Filter { log: "main".into(), ..Filter::default() };
    let tail = |lines: usize| -> Vec<String> {
        let (last, _) = newest(files(&pattern, &all), lines).unwrap();
        last.into_iter().map(|line| String::from_utf8(line.text).unwrap()).collect()
    };
    assert_eq!(tail(1), ["today"]);
    assert_eq!(tail(4), ["were ahead", "the node was ahead", "the manager was ahead", "today"]);
}

const DAY_S: u64 = 86_400;

/// What became of a file after its last line.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Plain,
    Indexed,
    /// It got a late line after it was indexed.
    Grown,
    Compressed(&'static str),
    /// By a former release; indexed later, or not yet.
    CompressedWhole(bool),
    /// A copy without its time.
    Copied,
}

const FATES: [Fate; 8] = [
    Fate::Plain,
    Fate::Indexed,
    Fate::Grown,
    Fate::Compressed(".gz"),
    Fate::Compressed(".zst"),
    Fate::CompressedWhole(false),
    Fate::CompressedWhole(true),
    Fate::Copied,
];

/// Files with known lines.
struct Archive {
    dir: tempfile::TempDir,
    pattern: PathPattern,
    /// In the order of a search: latest time of the file, path, number; then time and text.
    lines: Vec<(u64, String, usize, u64, String)>,
}

impl Archive {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let pattern = format!("{}/%F/%{{l}}/%{{n}}", dir.path().display()).parse().unwrap();
        Self { dir, pattern, lines: Vec::new() }
    }

    /// Adds a file whose lines have these seconds of a day in January 1970.
    fn add(&mut self, day: u64, node: &str, lines: &[(u64, String)], fate: Fate) {
        let name = format!("1970-01-{:02}/main/{node}", day + 1);
        let path = self.dir.path().join(&name);
        let lines: Vec<(u64, &str)> = lines.iter().map(|(second, text)| (day * DAY_S + second, &**text)).collect();
        let is_late = matches!(fate, Fate::Grown) && lines.len() > 1;
        write(&path, &lines[..lines.len() - usize::from(is_late)]);
        let file = || find(&self.pattern).into_iter().find(|file| file.plain == path).unwrap();
        let stop = CancellationToken::new();
        match fate {
            Fate::Plain => {}
            Fate::Indexed | Fate::Grown => build::index(&file(), 0o640, &stop).unwrap(),
            Fate::Compressed(extension) => build::compress(&file(), extension, 0o640, &stop).unwrap(),
            Fate::CompressedWhole(is_indexed) => {
                let compressed = zstd::encode_all(&std::fs::read(&path).unwrap()[..], 1).unwrap();
                std::fs::write(with_extension(&path, ".zst"), compressed).unwrap();
                std::fs::remove_file(&path).unwrap();
                if is_indexed {
                    build::index(&file(), 0o640, &stop).unwrap();
                }
            }
            Fate::Copied => {
                build::compress(&file(), ".zst", 0o640, &stop).unwrap();
                std::fs::File::open(file().path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            }
        }
        if is_late {
            write(&path, &lines);
        }
        let mut latest = 0;
        for (number, (second, text)) in lines.into_iter().enumerate() {
            latest = latest.max(second);
            self.lines.push((latest, name.clone(), number, second * 1_000_000, text.into()));
        }
        self.lines.sort();
    }

    /// What testing every line gives.
    fn expected(&self, filter: &Filter, matcher: &Matcher) -> Vec<(u64, String)> {
        let lines = self.lines.iter().map(|(.., time_us, text)| (*time_us, text.clone()));
        lines.filter(|(time_us, text)| filter.in_time(*time_us) && matcher.matches(text.as_bytes())).collect()
    }

    /// The lines that a search finds, and the number of files that it cannot read.
    fn search(&self, filter: &Filter, matcher: &Matcher) -> (Vec<(u64, String)>, usize) {
        let (mut found, mut unread) = (Vec::new(), 0);
        let each = |line: Line<'_>| {
            found.push((line.time_us, String::from_utf8(line.text.into()).unwrap()));
            Ok(true)
        };
        let scan = Scan { files: &files(&self.pattern, filter), filter, matcher: Some(matcher) };
        scan.run(each, |_, _| unread += 1).unwrap();
        (found, unread)
    }

    fn count(&self, question: Question<'_>) -> Counts {
        let counted = question.count(&files(&self.pattern, question.filter), &CancellationToken::new());
        assert!(counted.unread.is_empty(), "{:?}", counted.unread);
        counted.counts
    }

    /// The texts of all pages, as a client gets them that passes `more` as `since`.
    fn pages(&self, filter: &Filter, matcher: &Matcher, limit: usize) -> Vec<String> {
        let (mut found, mut selection) = (Vec::new(), page::Selection::new(filter.clone(), limit, None).unwrap());
        selection.matcher = Some(matcher.clone());
        for _ in 0..=self.lines.len() {
            let page = selection.page(&self.pattern).unwrap();
            found.extend(page.lines.iter().map(|row| row.line.clone()));
            let Some(more) = page.more else { return found };
            selection.filter.since_us = None;
            selection.continue_at(Cursor::parse(&more));
        }
        panic!("the pages do not end");
    }
}

fn all() -> Filter {
    Filter { log: "main".into(), ..Filter::default() }
}

fn question<'a>(filter: &'a Filter, matcher: &'a Matcher) -> Question<'a> {
    Question { filter, matcher, origins: &[], per_s: None, by: None, top: None }
}

#[test]
fn intervals_without_lines_count_zero() {
    let mut archive = Archive::new();
    archive.add(0, "a", &[(61, "x".into()), (62, "x".into()), (180, "x".into())], Fate::Plain);
    let filter = Filter { since_us: Some(0), until_us: Some(300_000_000), ..all() };
    let counts = archive.count(Question { per_s: NonZeroU32::new(60), ..question(&filter, &word("x")) });
    assert_eq!(counts.rows.iter().map(|row| row.count).collect::<Vec<_>>(), [0, 2, 0, 1, 0]);
}

#[test]
fn rows_stay_exact_beyond_the_limit() {
    let mut archive = Archive::new();
    let values = MAX_ROWS as u64 + 500;
    let lines: Vec<(u64, String)> = (0..values).map(|number| (1, number.to_string())).collect();
    archive.add(0, "a", &lines, Fate::Plain);
    archive.add(0, "b", &lines.into_iter().rev().collect::<Vec<_>>(), Fate::Plain);
    let matcher = Matcher::new("(?<n>[0-9]+)", Options::default()).unwrap();
    let counts = archive.count(Question { by: By::parse("n", &matcher).ok(), ..question(&all(), &matcher) });
    assert_eq!((counts.total, counts.rows.len(), counts.overflow, counts.other), (2 * values, MAX_ROWS, 1_000, 1_000));
    assert!(counts.rows.iter().all(|row| row.count == 2));
}

fn word(text: &str) -> Matcher {
    Matcher::new(text, Options { word: true, fixed: true, ..Options::default() }).unwrap()
}

/// Pieces of lines: tokens that contain each other, what separates them, and letters with strange cases.
const PIECES: [&str; 18] =
    ["a", "ab", "B", "k", "s", "1", "2", "1.2.1.2", ".", " ", " ", "@", "_", "-", "ü", "\u{212a}", "\r", ":"];
const SYNTAX: [&str; 16] = [
    r"\b",
    r"\b",
    r"\B",
    "^",
    "$",
    r"\.",
    r"\s+",
    r"\s*",
    r"\W",
    "[^a]",
    ".*",
    "|",
    "(a|ab)",
    "(?:b+)?",
    r"(?-u:\b)",
    "[kK]",
];

fn text(pieces: Vec<&'static str>, most: usize) -> impl Strategy<Value = String> {
    proptest::collection::vec(proptest::sample::select(pieces), 0..=most).prop_map(|pieces| pieces.concat())
}

fn options() -> impl Strategy<Value = Options> {
    let flags = (any::<bool>(), proptest::bool::weighted(0.1), any::<bool>(), proptest::bool::weighted(0.2));
    flags.prop_map(|(ignore_case, invert, word, fixed)| Options { ignore_case, invert, word, fixed })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn searches_and_pages_equal_a_full_scan(
        files in proptest::collection::vec(
            (proptest::collection::vec((0..4_u64, text(PIECES.into(), 5)), 1..6), proptest::sample::select(&FATES[..])),
            1..7,
        ),
        searches in proptest::collection::vec(
            (text([&PIECES[..], &SYNTAX].concat(), 3), options(), proptest::option::of((0..3_u64, 0..4_u64, 0..9_u64))),
            8,
        ),
        limit in 1..9_usize,
    ) {
        let mut archive = Archive::new();
        for (number, (lines, fate)) in (0..).zip(&files) {
            archive.add(number / 2, ["a", "b"][number as usize % 2], lines, *fate);
        }
        for (pattern, options, range) in searches {
            let matcher = Matcher::new(&pattern, options).unwrap();
            let since_us = range.map(|(day, second, _)| (day * DAY_S + second) * 1_000_000);
            let until_us = range.filter(|range| range.2 < 4).map(|(day, _, second)| (day * DAY_S + second) * 1_000_000);
            let filter = Filter { since_us, until_us, ..all() };
            let expected = archive.expected(&filter, &matcher);
            prop_assert_eq!(archive.search(&filter, &matcher), (expected.clone(), 0), "{:?} {:?}", pattern, options);
            for per_s in [None, NonZeroU32::new(2)] {
                let question = Question { per_s, ..question(&filter, &matcher) };
                let mut sums = BTreeMap::new();
                for (time_us, _) in &expected {
                    let start_us = |per_s| interval_around(time_us / 1_000_000, per_s).start * 1_000_000;
                    *sums.entry(per_s.map(start_us).map(rfc3339_local)).or_insert(0) += 1;
                }
                let rows = archive.count(Question { by: Some(By::Origin), ..question }).rows;
                prop_assert_eq!(rows.into_iter().map(|row| (row.time, row.count)).collect::<BTreeMap<_, _>>(), sums);
            }
            let texts: Vec<String> = expected.into_iter().map(|(_, text)| text).collect();
            prop_assert_eq!(archive.pages(&filter, &matcher, limit), texts, "{:?} {:?}", pattern, options);
        }
    }
}

proptest! {
    /// The same for the two shortcuts alone, with many more lines for each pattern.
    #[test]
    fn shortcuts_miss_no_matching_line(
        lines in proptest::collection::vec(text(PIECES.into(), 4), 200),
        pattern in text([&PIECES[..], &SYNTAX].concat(), 4),
        options in options(),
    ) {
        let matcher = Matcher::new(&pattern, options).unwrap();
        let text = lines.iter().map(|line| format!("{line}\n")).collect::<String>();
        let next = |from: usize| matcher.next_line(text.as_bytes(), from);
        let found: Vec<&str> = std::iter::successors(next(0), |line| next(line.end + 1)).map(|line| &text[line]).collect();
        let expected: Vec<&str> = lines.iter().map(String::as_str).filter(|line| matcher.matches(line.as_bytes())).collect();
        prop_assert_eq!(&found, &expected);
        for line in expected.iter().filter(|line| !line.contains('\u{212a}') && !matcher.needles().is_empty()) {
            let mut own = Vec::new();
            crate::manager::index::tokens::tokens(line.as_bytes(), |token| own.push(token));
            prop_assert!(matcher.needles().iter().any(|all| all.iter().all(|token| own.contains(token))), "{:?}", line);
        }
    }
}

/// Lines for so many blocks. Every 500th has a time before that of its neighbours.
fn long_lines(blocks: u64) -> Vec<(u64, String)> {
    let second = |number: u64| if number % 500 == 499 { number / 4 - 100 } else { number / 4 };
    (0..blocks * 520).map(|number| (second(number), format!("id{number}: {}", "x".repeat(2_000)))).collect()
}

#[test]
fn parts_of_large_files_count_each_line_once() {
    let mut archive = Archive::new();
    archive.add(0, "a", &long_lines(5), Fate::Plain);
    archive.add(0, "b", &long_lines(5), Fate::Compressed(".zst"));
    let matcher = Matcher::new("id", Options::default()).unwrap();
    let rows = archive.count(Question { by: Some(By::Node), ..question(&all(), &matcher) }).rows;
    let rows: Vec<_> = rows.iter().map(|row| (row.value.as_deref().unwrap(), row.count)).collect();
    assert_eq!(rows, [("a", 2_600), ("b", 2_600)]);
}

#[test]
#[ignore = "release tier"]
fn searches_begin_and_end_within_large_files() {
    let mut archive = Archive::new();
    for (number, fate) in FATES.into_iter().enumerate() {
        archive.add(0, &format!("n{number}"), &long_lines(if number == 4 { 10 } else { 3 }), fate);
    }
    for (since_s, until_s, pattern) in [(0, 9_999, "id5000"), (270, 280, "id1499"), (255, 275, "x+")] {
        let filter = Filter { since_us: Some(since_s * 1_000_000), until_us: Some(until_s * 1_000_000), ..all() };
        let matcher = Matcher::new(pattern, Options { word: pattern != "x+", ..Options::default() }).unwrap();
        let expected = archive.expected(&filter, &matcher);
        assert!(!expected.is_empty() && archive.search(&filter, &matcher) == (expected.clone(), 0), "{pattern}");
        assert_eq!(archive.count(question(&filter, &matcher)).total, expected.len() as u64, "{pattern}");
        assert!(archive.pages(&filter, &matcher, 300).iter().eq(expected.iter().map(|(_, text)| text)), "{pattern}");
    }
}

#[test]
fn files_without_the_word_or_time_stay_closed() {
    let mut archive = Archive::new();
    for (day, text) in [(0, "from 192.0.2.7"), (1, "from 192.7.2.0"), (9, "from 192.0.2.7")] {
        archive.add(day, "a", &[(5, text.into())], Fate::Compressed(".zst"));
    }
    // Damage that keeps length and time shows whether a file is read.
    let damage = |path: &Path| {
        let mut file = std::fs::File::options().write(true).open(path).unwrap();
        let found = file.metadata().unwrap();
        file.write_all(&vec![0; if found.len() > 256 { 280 } else { 8 }]).unwrap();
        file.set_modified(found.modified().unwrap()).unwrap();
    };
    let second = archive.dir.path().join("1970-01-02/main/a");
    damage(&with_extension(&second, ".zst"));
    let counts = |filter: &Filter, matcher: &Matcher| {
        let (found, unread) = archive.search(filter, matcher);
        (found.len(), unread)
    };
    assert_eq!(counts(&all(), &word("192.0.2.7")), (2, 0));
    assert_eq!(counts(&all(), &word("from")), (2, 1));
    assert_eq!(counts(&Filter { until_us: Some(DAY_S * 1_000_000), ..all() }, &word("from")), (1, 0));
    assert_eq!(files(&archive.pattern, &Filter { since_us: Some(8 * DAY_S * 1_000_000), ..all() }).len(), 1);
    // A damaged filter excludes nothing.
    damage(&index_path(&second));
    assert_eq!(counts(&all(), &word("192.0.2.7")), (2, 1));
}

#[test]
fn former_releases_read_compressed_files_whole() {
    let (mut archive, lines) = (Archive::new(), long_lines(3));
    archive.add(0, "a", &lines, Fate::Compressed(".gz"));
    let path = archive.dir.path().join("1970-01-01/main/a");
    // This decoder stops behind the first member, and checks its sum.
    let text =
        io::read_to_string(flate2::read::GzDecoder::new(std::fs::File::open(path.with_extension("gz")).unwrap()));
    assert!(text.unwrap().lines().eq(lines.iter().map(|(_, text)| text)));
    let coarse = crate::manager::time_index::read(&path);
    assert!(coarse[0] == (0, 0) && (5..20).contains(&coarse.len()), "{coarse:?}");
}

#[test]
fn truncated_files_are_named_and_not_indexed_again() {
    for (fate, kept_bytes, lines) in [(Fate::Plain, 5, 1), (Fate::Indexed, 5, 1), (Fate::Compressed(".zst"), 0, 0)] {
        let mut archive = Archive::new();
        archive.add(0, "a", &[(5, "id 1".into()), (5, "id 2".into())], fate);
        let file = find(&archive.pattern).remove(0);
        std::fs::File::options().write(true).open(&file.path).unwrap().set_len(kept_bytes).unwrap();
        assert!(build::index(&file, 0o640, &CancellationToken::new()).is_err(), "{fate:?}");
        let (found, unread) = archive.search(&all(), &word("id"));
        assert_eq!((found.len(), unread), (lines, 1), "{fate:?}");
    }
}
