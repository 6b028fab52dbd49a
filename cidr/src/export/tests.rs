//! Compares exports with the store by means of DuckDB: every count, and the results of queries that
//! both can execute.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use cidr_engine::{Counts, DAY_S, Owner, QueryOptions, RetentionPolicy, StoreOptions, Window};

use super::*;

/// 2026-01-01.
const START: i64 = 20_454 * DAY_S;

/// A store with single windows, a condensed day, late windows, and more rows than fit into a row group.
fn sample_store(dir: &Path) -> Store {
    let store = Store::open(dir, StoreOptions::owned_by(Owner::current("cidr", "n1"))).unwrap();
    let window = |series: &str, node: &str, end: i64, v4: Vec<(u32, i64)>| {
        let v6 = vec![((0x2001_0db8_u128 << 96) + end as u128, -5)];
        let counts = Counts::from_rows(v4, v6);
        Window { series: series.into(), node: node.into(), start: end - 3_600, end, counts }
    };
    for day in 0..3 {
        for hour in 1..=4 {
            let end = START + day * DAY_S + hour * 3_600;
            let rows = |seed: u32| (0..50).map(|n| (0x0a00_0000 + n * seed, i64::from(n * seed) + hour)).collect();
            store.commit(None, &[window("spam", "n1", end, rows(7)), window("virus", "n2", end, rows(11))]).unwrap();
            store.commit(None, &[window("spam", "n2", end, rows(13))]).unwrap();
        }
    }
    let many = (0..150_000_u32).map(|n| (n * 97, i64::from(n) << 20)).collect();
    store.commit(None, &[window("spam", "n1", START + 2 * DAY_S + 9_000, many)]).unwrap();
    let policy = RetentionPolicy { retention_days: None, condense_days: Some(1) };
    store.maintain(START + 2 * DAY_S + 80_000, |_| policy, &|| false).unwrap();
    // Arrives after its day was condensed.
    store.commit(None, &[window("spam", "n3", START + 7_200, vec![(0x0a00_0001, 1_000)])]).unwrap();
    store
}

/// All counts, by the text that [`READ`] prints for them.
fn stored_counts(store: &Store) -> BTreeMap<String, i64> {
    let mut rows = BTreeMap::new();
    for (series, ..) in store.available() {
        for day in store.days(&series) {
            let each = &mut |row: StoredCount<'_>| {
                let key = format!("{series},{day},{},{},{},{}", row.start, row.end, row.node, row.address);
                assert_eq!(rows.insert(key, row.count), None);
                Ok::<(), cidr_engine::Error>(())
            };
            store.dump(&series, day, &|| false, each).unwrap();
        }
    }
    rows
}

// DuckDB prints a progress bar among the rows of a query that takes longer than two seconds.
const READ: &str = r"
import duckdb, sys
duckdb.execute('set enable_progress_bar = false')
rows = duckdb.execute('''
  select series, day::varchar, epoch_ms(window_start) // 1000, epoch_ms(window_end) // 1000, node, address, count, hex(ip)
  from read_parquet(? || '/**/*.parquet', hive_partitioning = true)''', [sys.argv[1]]).fetchall()
import ipaddress
for *key, address, count, ip in rows:
    full = ipaddress.ip_address(bytes.fromhex(ip))
    assert str(full.ipv4_mapped or full) == address, (address, ip)
    print(','.join(map(str, key)) + ',' + address + '=' + str(count))
";

#[test]
#[ignore = "release tier"]
fn duckdb_reads_every_exported_count() {
    let dir = tempfile::tempdir().unwrap();
    let store = sample_store(&dir.path().join("store"));
    let expected = stored_counts(&store);
    let days = (Day(0), Day(100_000));
    let to = dir.path().join("parquet");
    let exported = export(&store, &to, &[], days, &|| false).unwrap();
    assert_eq!(exported, Exported { files: 6, rows: expected.len() as u64 });
    assert_eq!(export(&store, &to, &["virus".into()], (Day(20_455), Day(20_455)), &|| false).unwrap().files, 1);
    let python = lab::python();
    let read = Command::new(&python).args(["-c", READ]).arg(&to).output().unwrap();
    assert!(read.status.success(), "{}", String::from_utf8_lossy(&read.stderr));
    let text = String::from_utf8(read.stdout).unwrap();
    let found: BTreeMap<String, i64> = text
        .lines()
        .map(|line| line.rsplit_once('=').map(|(key, count)| (key.to_owned(), count.parse().unwrap())).unwrap())
        .collect();
    assert!(found == expected, "{} rows read, {} stored", found.len(), expected.len());
    drop(store);
    compare_queries(&dir.path().join("large"), &python);
}

/// A store with half a million counts: a series with single windows, one whose days are condensed into their
/// month, and one in between.
fn large_store(dir: &Path) -> Store {
    let store = Store::open(dir, StoreOptions::owned_by(Owner::current("cidr", "n1"))).unwrap();
    let mut state = 0x5eed_u64;
    let mut random = move |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    for window in 1..=48 {
        for series in ["spam", "virus", "rbl"] {
            let rows = (0..4_000).map(|_| {
                // Some networks and hosts are much more frequent than others.
                let network = [random(20), random(400), random(4_000)][random(3) as usize] as u32;
                let host = random(256).min(random(256)) as u32;
                ((10 << 24) + (network << 8) + host, 1 + random(9) as i64 * random(2) as i64)
            });
            let end = START + 19 * DAY_S + window * DAY_S / 4;
            let counts = Counts::from_rows(rows.collect(), Vec::new());
            let window = Window { series: series.into(), node: "n1".into(), start: end - 3_600, end, counts };
            store.commit(None, &[window]).unwrap();
        }
    }
    let policy = |series: &str| {
        let condense_days = match series {
            "virus" => Some(0),
            "rbl" => Some(8),
            _ => None,
        };
        RetentionPolicy { retention_days: None, condense_days }
    };
    let report = store.maintain(START + 33 * DAY_S, policy, &|| false).unwrap();
    assert!(report.months == 1 && report.condensed > 48, "{report:?}");
    store
}

/// Queries in both languages. Rows are a block and a count, after the day if the query has one.
const QUERIES: [(&str, &str); 7] = [
    (
        "show count for 0.0.0.0/0 in union(spam, virus, rbl)",
        "select ip, 32, sum(count) from t group by 1, 2 order by 1",
    ),
    (
        "show count for 0.0.0.0/0 in virus order by count limit 100",
        "select ip, 32, sum(count) n from t where series = 'virus' group by 1, 2 order by n desc, 1 limit 100",
    ),
    (
        "show count for 0.0.0.0/0 in union(spam, virus) on 20260125 cidrsize 24 order by count limit 50",
        "select ip // 256 * 256, 24, sum(count) n from t where series != 'rbl' and day = '2026-01-25'
         group by 1, 2 order by n desc, 1 limit 50",
    ),
    (
        "show count for 10.0.0.0/12 in rbl from 20260123 to 20260129 cidrsize 12 to 24",
        "select ip >> (32 - b) << (32 - b), b, sum(count) from t, range(12, 25) s(b)
         where series = 'rbl' and day between '2026-01-23' and '2026-01-29' and ip < 168820736
         group by 1, 2 order by 1, 2",
    ),
    (
        "show count for 10.1.0.0/16 in virus cidrsize 16 aggregate daily",
        "select strftime(day::date, '%Y%m%d'), 167837696, 16, sum(count) from t
         where series = 'virus' and ip >> 16 = 2561 group by 1 order by 1",
    ),
    (
        "show count for 0.0.0.0/0 in spam cidrsize 28 threshold 40",
        "select ip >> 4 << 4, 28, sum(count) n from t where series = 'spam' group by 1, 2 having n >= 40 order by 1",
    ),
    (
        "show count for 10.0.0.7 in union(virus, spam) from 20260122 to 20260130",
        "select ip, 32, sum(count) from t where series != 'rbl' and ip = 167772167
         and day between '2026-01-22' and '2026-01-30' group by 1",
    ),
];

const EXECUTE: &str = r"
import duckdb, sys, ipaddress
duckdb.execute('set enable_progress_bar = false')
duckdb.execute('''create table t as select series, day::varchar as day, count,
  list_sum([split_part(address, '.', n)::bigint << (32 - 8 * n) for n in range(1, 5)])::bigint as ip
  from read_parquet(? || '/**/*.parquet', hive_partitioning = true)''', [sys.argv[1]])
for sql in sys.argv[2:]:
    for *day, ip, bits, count in duckdb.execute(sql).fetchall():
        print(' '.join([*day, f'{ipaddress.ip_address(ip)}/{bits}', str(count)]))
    print('.')
";

/// Executes the [`QUERIES`] in both.
fn compare_queries(dir: &Path, python: &Path) {
    let store = large_store(&dir.join("store"));
    let to = dir.join("parquet");
    let exported = export(&store, &to, &[], (Day(0), Day(100_000)), &|| false).unwrap();
    assert!(exported.rows > 400_000, "{exported:?}");
    let mut command = Command::new(python);
    command.args(["-c", EXECUTE]).arg(&to).args(QUERIES.map(|(_, sql)| sql));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let mut results = text.split_inclusive("\n.\n");
    for (query, _) in QUERIES {
        let mut ours = Vec::new();
        store.query(query, &QueryOptions::at(0), &mut ours).unwrap();
        let ours: Vec<String> = String::from_utf8(ours).unwrap().lines().map(without_alignment).collect();
        let theirs = results.next().unwrap().lines().filter(|line| *line != ".").collect::<Vec<_>>();
        assert!(!ours.is_empty() && ours == theirs, "{query}: {} rows, DuckDB {}", ours.len(), theirs.len());
    }
}

fn without_alignment(line: &str) -> String {
    line.split_whitespace().filter(|field| *field != ":").collect::<Vec<_>>().join(" ")
}
