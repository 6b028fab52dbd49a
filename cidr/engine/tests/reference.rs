//! The examples of the reference, verbatim.

use cidr_engine::lists::{List, Lists};
use cidr_engine::{
    Address, Block, Day, Family, Format, GroupBy, Networks, Owner, QueryOptions, Store, StoreOptions, Window,
};

use crate::common::open;

fn add(store: &Store, series: &str, end: i64, rows: &[(&str, i64)]) {
    let counts = rows.iter().map(|(address, count)| (address.parse::<Address>().unwrap(), *count)).collect();
    let window = Window { series: series.into(), node: "n1".into(), start: end - 900, end, counts };
    store.commit(None, &[window]).unwrap();
}

fn at(date: (i64, i64, i64), hour: i64, minute: i64) -> i64 {
    Day::from_date(date.0, date.1, date.2).unwrap().start() + hour * 3_600 + minute * 60
}

fn run_as(store: &Store, text: &str, format: Format) -> String {
    let mut out = Vec::new();
    let options = QueryOptions { format, ..QueryOptions::at(at((2008, 6, 10), 21, 0)) };
    store.query(text, &options, &mut out).unwrap_or_else(|error| panic!("{text}: {error}"));
    String::from_utf8(out).unwrap()
}

fn run(store: &Store, text: &str) -> String {
    run_as(store, text, Format::Text)
}

/// A store with the data of the examples.
fn store() -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    add(&store, "spam", at((2008, 4, 23), 12, 30), &[("10.79.18.1", 35_000), ("10.79.18.2", 7), ("10.80.0.1", 50)]);
    add(&store, "spam", at((2008, 4, 24), 0, 0), &[("10.79.18.1", 217), ("2001:db8::1", 3), ("::ffff:10.79.18.2", 1)]);
    add(&store, "spam", at((2008, 4, 24), 0, 15), &[("10.79.18.2", 100)]);
    add(&store, "spam", at((2008, 6, 10), 20, 15), &[("10.79.18.3", 5), ("10.79.18.2", -8)]);
    add(&store, "virus", at((2008, 4, 23), 12, 30), &[("10.79.18.1", 1_264), ("10.79.18.9", 2)]);
    (dir, store)
}

#[test]
fn show_available() {
    let (_dir, store) = store();
    assert_eq!(
        run(&store, "show available"),
        "spam : 20080423T123000 => 20080610T201500\nvirus : 20080423T123000 => 20080423T123000\n"
    );
}

#[test]
fn results_match_the_original_format() {
    let (_dir, store) = store();
    // One series has aligned lines. Rows are single addresses by default.
    let one = run(&store, "show count for 10.79.18.1 in spam");
    assert_eq!(one, "10.79.18.1/32      :     35217\n");
    // Several series have comma-separated counts.
    let two = run(&store, "show count for 10.79.18.1/32 in spam, virus");
    assert_eq!(two, "10.79.18.1/32 : 35217,1264\n");
    // A union has one column with the sums.
    let union = run(&store, "show count for 10.79.18.1/32 in union(spam,virus)");
    assert_eq!(union, "10.79.18.1/32      :     36481\n");
    let six = run(&store, "show count for 2001:db8::/32 in spam");
    assert_eq!(six, "2001:db8::1/128    :         3\n");
}

#[test]
fn order_by_count_uses_the_first_series() {
    let (_dir, store) = store();
    let rows = run(&store, "show count for 10.79.18.0/24 in virus, spam order by count");
    assert_eq!(rows, "10.79.18.1/32 : 1264,35217\n10.79.18.9/32 : 2,0\n10.79.18.2/32 : 0,100\n10.79.18.3/32 : 0,5\n");
}

#[test]
fn threshold_applies_to_the_first_count() {
    let (_dir, store) = store();
    let rows = run(&store, "show count for 10.0.0.0/8 in spam, virus threshold 50");
    assert_eq!(rows, "10.79.18.1/32 : 35217,1264\n10.79.18.2/32 : 100,0\n10.80.0.1/32 : 50,0\n");
}

#[test]
fn window_ending_at_midnight_belongs_to_previous_day() {
    let (_dir, store) = store();
    let on = run(&store, "show count for 10.79.18.0/24 in spam on 20080423");
    assert_eq!(on, "10.79.18.1/32      :     35217\n10.79.18.2/32      :         8\n");
    let next = run(&store, "show count for 10.79.18.0/24 in spam on 2008-04-24");
    assert_eq!(next, "10.79.18.2/32      :       100\n");
    for same in [
        "from 20080424 to 20080424",
        "from 20080424T000000 to 20080425T000000",
        "from 20080424T02:00+02:00 to 20080424",
    ] {
        assert_eq!(run(&store, &format!("show count for 10.79.18.0/24 in spam {same}")), next, "{same}");
    }
}

#[test]
fn equivalent_date_formats_give_equal_results() {
    let (_dir, store) = store();
    let expected = "10.79.18.2/32      :       100\n";
    for range in [
        "from 20080424T000000 to 20080424T120000",
        "from 2008-04-24T00:00:00Z to 2008-04-24T12:00:00Z",
        "from 2008-04-24T02:00:00+02:00 to 2008-04-24T14:00:00+02:00",
        "since 20080424 threshold 1 exclude 10.79.18.3 exclude 10.79.18.1 on-is-not-a-clause",
    ] {
        let text = format!("show count for 10.79.18.0/24 in spam {range}");
        match range.contains("on-is-not") {
            false => assert_eq!(run(&store, &text), expected, "{range}"),
            true => assert!(store.query(&text, &QueryOptions::at(0), &mut Vec::new()).is_err()),
        }
    }
}

#[test]
fn cidrsize_range_returns_every_prefix_length() {
    let (_dir, store) = store();
    let rows = run(&store, "show count for 10.0.0.0/8 in spam cidrsize 8 to 10 on 20080423");
    assert_eq!(
        rows,
        "10.0.0.0/8         :     35275\n10.0.0.0/9         :     35275\n10.64.0.0/10       :     35275\n"
    );
    let rows = run(&store, "show count for 10.0.0.0/8 in spam cidrsize 15 to 16 on 20080423");
    assert_eq!(
        rows,
        "10.78.0.0/15       :     35225\n10.79.0.0/16       :     35225\n10.80.0.0/15       :        50\n10.80.0.0/16       :        50\n"
    );
}

#[test]
fn cidrsize_shorter_than_the_block_is_refused() {
    let (_dir, store) = store();
    let text = "show count for 10.0.0.0/8 in spam cidrsize 7";
    let error = store.query(text, &QueryOptions::at(0), &mut Vec::new()).unwrap_err();
    assert_eq!(error.to_string(), "cidrsize 7 is shorter than the prefix of 10.0.0.0/8; expected: 8 to 32");
}

#[test]
fn aggregate_daily_returns_rows_per_day_and_block() {
    let (_dir, store) = store();
    let rows = run(&store, "show count for 10.79.0.0/16 in spam, virus cidrsize 16 aggregate daily");
    assert_eq!(
        rows,
        "20080423 10.79.0.0/16 : 35225,1266\n20080424 10.79.0.0/16 : 100,0\n20080610 10.79.0.0/16 : -3,0\n"
    );
    let whole = run(&store, "show count for 10.79.0.0/16 in spam, virus cidrsize 16 aggregate");
    assert_eq!(whole, "10.79.0.0/16 : 35322,1266\n");
}

#[test]
fn negative_amounts_reduce_counts() {
    let (_dir, store) = store();
    let rows = run(&store, "show count for 10.79.18.2/31 in spam since 20080501 order by count");
    assert_eq!(rows, "10.79.18.3/32      :         5\n10.79.18.2/32      :        -8\n");
}

#[test]
fn keywords_ignore_case_and_whitespace() {
    let (_dir, store) = store();
    let expected = run(&store, "show count for 10.79.18.0/24 in union(spam,virus) order by count limit 2");
    assert_eq!(expected.lines().count(), 2);
    let text = " SHOW\tCount  For 10.79.18.0/24\nIN Union ( Spam ,virus )LIMIT 2 Order BY COUNT ; ";
    assert_eq!(run(&store, text), expected);
}

#[test]
fn trends_have_text_json_and_csv_formats() {
    let (_dir, store) = store();
    let text = "show count for 10.79.0.0/16 in spam, virus trend from 20080423 to 20080424";
    assert_eq!(
        run(&store, text),
        "20080423T123000 10.79.0.0/16 : 35007,1266\n20080424T000000 10.79.0.0/16 : 218,0\n20080424T001500 10.79.0.0/16 : 100,0\n"
    );
    assert_eq!(
        run_as(&store, text, Format::Csv).lines().take(2).collect::<Vec<_>>(),
        ["start,end,block,spam,virus", "2008-04-23T12:15:00Z,2008-04-23T12:30:00Z,10.79.0.0/16,35007,1266"]
    );
    let json: serde_json::Value = serde_json::from_str(&run_as(&store, text, Format::Json)).unwrap();
    assert_eq!(json["columns"], serde_json::json!(["spam", "virus"]));
    assert_eq!(json["rows"][1]["counts"], serde_json::json!([218, 0]));
    let daily = "show count for 10.79.18.1 in union(spam, virus) aggregate daily";
    assert_eq!(run_as(&store, daily, Format::Csv), "day,block,\"union(spam,virus)\"\n2008-04-23,10.79.18.1/32,36481\n");
    let json: serde_json::Value = serde_json::from_str(&run_as(&store, daily, Format::Json)).unwrap();
    assert_eq!(json["rows"][0]["day"], "2008-04-23");
    let empty: serde_json::Value =
        serde_json::from_str(&run_as(&store, "show count for 9.9.9.9 in spam", Format::Json)).unwrap();
    assert_eq!(empty["rows"], serde_json::json!([]));
    let available: serde_json::Value = serde_json::from_str(&run_as(&store, "show available", Format::Json)).unwrap();
    assert_eq!(available[0]["first"], "2008-04-23T12:30:00Z");
}

#[test]
fn lists_select_rows_of_both_families() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), StoreOptions::owned_by(Owner::current("test", "n1"))).unwrap();
    let addresses = ["10.0.0.1", "10.0.1.1", "10.0.1.2", "2001:db8::1", "2001:db8:1::1"];
    let counts = addresses.iter().zip([1, 2, 4, 8, 16]).map(|(text, count)| (text.parse::<Address>().unwrap(), count));
    let window = Window { series: "spam".into(), node: "n1".into(), start: 0, end: 900, counts: counts.collect() };
    store.commit(None, &[window]).unwrap();
    let mut lists = Lists::default();
    lists.insert("drop", std::sync::Arc::new(List::parse(b"10.0.1.0/24\n!10.0.1.2\n").list));
    lists.insert("six", std::sync::Arc::new(List::parse(b"2001:db8:1::/48").list));
    let ask = |clauses: &str| {
        let mut out = Vec::new();
        let options = QueryOptions { lists: Some(&lists), ..QueryOptions::at(1_000) };
        let result = store.query(&format!("show count for {clauses}"), &options, &mut out);
        result.map(|_| {
            let lines = String::from_utf8(out).unwrap();
            lines.lines().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect::<Vec<_>>().join(" ")
        })
    };
    for (clauses, expected) in [
        ("all in spam", "1 2 4 8 16"),
        ("all in spam order by count limit 3", "16 8 4"),
        ("all in spam cidrsize 24, 32", "1 6 24"),
        ("all in spam cidrsize 0, 0", "7 24"),
        ("all in spam cidrsize 16", "7 24"),
        ("all in spam cidrsize 33", "1 2 4 24"),
        ("2001:db8::1, 10.0.1.2, 10.0.0.1, 10.0.0.9 in spam", "1 4 8"),
        ("all in spam exclude lists", "1 4 8"),
        ("all in spam exclude lists order by count limit 1", "8"),
        ("all in spam only list drop", "2"),
        ("all in spam only lists", "2 16"),
        ("all in spam exclude 2001:db8::/32 exclude 10.0.0.0/24", "2 4"),
        ("10.0.0.0/8, 2001:db8::/32 in spam trend hourly", "7 24"),
    ] {
        assert_eq!(ask(clauses).unwrap(), expected, "{clauses}");
    }
    for (clauses, error) in [
        ("all in spam only list dorp", "there is no list \"dorp\"; expected: drop, six"),
        ("all in spam cidrsize 24, 129", "longer than an address"),
        ("10.0.0.0/8, 10.1.0.0/16 in spam", "10.1.0.0/16 is inside 10.0.0.0/8"),
    ] {
        let found = ask(clauses).unwrap_err().to_string();
        assert!(found.contains(error), "{clauses}: {found}");
    }
}

#[test]
fn rows_name_the_lists_that_have_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    add(&store, "spam", 900, &[("10.0.0.1", 1), ("10.0.1.1", 2), ("2001:db8::1", 8)]);
    let mut lists = Lists::default();
    lists.insert("drop", std::sync::Arc::new(List::parse(b"10.0.1.0/24\n2001:db8::/32\n").list));
    lists.insert("a \"b\"", std::sync::Arc::new(List::parse(b"10.0.1.1").list));
    let ask = |clauses: &str, format| {
        let mut out = Vec::new();
        let options = QueryOptions { lists: Some(&lists), format, ..QueryOptions::at(1_000) };
        store.query(&format!("show count for all in spam {clauses}"), &options, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    };
    assert_eq!(
        ask("mark lists", Format::Text),
        "10.0.0.1/32        :         1\n10.0.1.1/32        :         2  a \"b\", drop\n2001:db8::1/128    :         8  drop\n"
    );
    // A block is on a list only as a whole.
    assert_eq!(
        ask("cidrsize 23, 32 mark list drop order by count", Format::Csv),
        "block,spam,lists\n2001:db8::/32,8,\"drop\"\n10.0.0.0/23,3,\"\"\n"
    );
    let json: serde_json::Value = serde_json::from_str(&ask("mark lists exclude list drop", Format::Json)).unwrap();
    assert_eq!(json["rows"], serde_json::json!([{ "block": "10.0.0.1/32", "counts": [1], "lists": [] }]));
    let json: serde_json::Value = serde_json::from_str(&ask("mark lists limit 2", Format::Json)).unwrap();
    assert_eq!(json["rows"][1]["lists"], serde_json::json!(["a \"b\"", "drop"]));
}

/// Names by the first octet.
struct Names;

impl Networks for Names {
    fn name(&self, address: Address, by: GroupBy) -> Option<(String, Block)> {
        let Address::V4(bits) = address else { return None };
        let name = if by == GroupBy::As { format!("AS{} \"Example\"", bits >> 24) } else { "DE".to_owned() };
        Some((name, Block::new(Family::V4, bits.into(), 8)))
    }
}

#[test]
fn addresses_add_up_by_network_and_country() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    add(&store, "spam", 900, &[("10.0.0.1", 1), ("10.9.0.1", 2), ("11.0.0.1", 4), ("2001:db8::1", 8)]);
    let ask = |clauses: &str, format| {
        let mut out = Vec::new();
        let options = QueryOptions { networks: Some(&Names), format, ..QueryOptions::at(1_000) };
        store.query(&format!("show count for all in spam {clauses}"), &options, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    };
    let row = |name: &str, count: i64| format!("{name:<40} : {count:>9}\n");
    let (ten, eleven) = (row("AS10 \"Example\"", 3), row("AS11 \"Example\"", 4));
    assert_eq!(ask("by as", Format::Text), row("unknown", 8) + &eleven + &ten);
    assert_eq!(ask("by as order by cidr threshold 4 limit 1", Format::Text), eleven);
    assert_eq!(ask("by country limit 2", Format::Csv), "block,spam\n\"unknown\",8\n\"DE\",7\n");
    assert!(ask("by as", Format::Json).contains(r#"{"group":"AS10 \"Example\"","counts":[3]}"#));
    let error = store.query("show count for all in spam by as", &QueryOptions::at(1_000), &mut Vec::new()).unwrap_err();
    assert!(error.to_string().contains("no database"), "{error}");
}

#[test]
fn explain_lists_files_and_blocks_read() {
    let (_dir, store) = store();
    store.maintain(at((2008, 6, 11), 0, 0), |_| cidr_engine::RetentionPolicy::default(), &|| false).unwrap();
    let text = run(&store, "explain show count for 10.79.18.1 in spam from 20080423 to 20080424");
    let lines: Vec<&str> = text.lines().collect();
    let expected = [
        "query   show count for 10.79.18.1/32 in spam from 20080423 to 20080424",
        "windows ending after 20080423T000000, until 20080425T000000",
        // The two days are all that the series has in this span, so one rollup covers them.
        "8 days  condensed/spam.20080423.8d.",
        "read    1 blocks in 1 files",
        "gave    1 rows",
    ];
    assert_eq!(lines.len(), expected.len(), "{text}");
    for (line, start) in lines.iter().zip(expected) {
        assert!(line.starts_with(start), "{text}");
    }
    let json = run_as(&store, "cache details", Format::Json);
    assert!(serde_json::from_str::<serde_json::Value>(&json).unwrap()["open_files"].as_u64().unwrap() > 0);
    assert!(run(&store, "HELP").contains("show available"));
}
