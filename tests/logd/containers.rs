//! The files of container runtimes: lines are unwrapped and joined, also across a crash and a rotation.

use std::fs;

use lab::logs::{Lab, text};
use lab::{eventually, ok};
use serde_json::{Value, json};

use super::followed_files::{append, compress};

/// Lines of a file that Podman's conmon has written.
const OF_CONMON: &str = "2026-12-31T09:30:59.405659960+00:00 stdout F {\"level\":\"error\",\"msg\":\"Grüße\"}
2026-12-31T09:30:59.405791704+00:00 stdout F \n\
2026-12-31T09:30:59.405816853+00:00 stdout P working... \n\
2026-12-31T09:30:59.608774207+00:00 stderr F warning
2026-12-31T09:30:59.815397831+00:00 stdout F done
2026-12-31T09:31:00.612054484+00:00 stdout F tty\r
2026-12-31T09:31:00.612137820+00:00 stdout P last
";

fn conf(keys: &str) -> String {
    format!("[log.a]\ninput = \"file:{{dir}}/c-*.log\"\n{keys}\n[managers.n1]\nlogfile = \"{{out}}/%{{l}}\"\n")
}

fn docker(stream: &str, text: &str) -> String {
    format!("{}\n", json!({ "log": text, "stream": stream, "time": "2026-12-18T21:25:06.123456789Z" }))
}

#[track_caller]
fn expect(lab: &Lab, lines: &[&str]) {
    eventually("the lines arrive", || (lab.lines("a").len() >= lines.len()).then_some(()));
    assert_eq!(lab.lines("a"), lines);
}

#[test]
fn podman_lines_are_joined_within_their_stream() {
    let mut lab = Lab::new(&["n1"], &conf("container = \"cri\""));
    append(&lab.path("c-web.log"), &OF_CONMON.replace("P last", "F last"));
    lab.start("n1");
    expect(&lab, &[r#"{"level":"error","msg":"Grüße"}"#, "", "warning", "working... done", "tty", "last"]);
}

#[test]
#[ignore = "release tier"]
fn unfinished_line_arrives_after_max_quiet() {
    let mut lab = Lab::new(&["n1"], &conf("container = \"docker\"\nmax_quiet = \"5s\""));
    append(&lab.path("c-json.log"), &docker("stdout", "last"));
    lab.start("n1");
    expect(&lab, &["last"]);
}

#[test]
fn parts_are_joined_across_crash() {
    let mut lab = Lab::new(&["n1"], &conf("container = \"docker\""));
    let file = lab.path("c-json.log");
    append(&file, &(docker("stdout", "be") + &docker("stderr", "one\n")));
    lab.start("n1");
    lab.wait_committed("n1", 1);
    lab.kill("n1");
    append(&file, &docker("stdout", "gun\n"));
    lab.start("n1");
    expect(&lab, &["one", "begun"]);
}

#[test]
#[ignore = "release tier"]
fn long_line_survives_crash_and_rotations() {
    let mut lab = Lab::new(&["n1"], &conf("container = \"docker\""));
    let file = lab.path("c-json.log");
    let parts = ["a", "\"", "c"].map(|letter| letter.repeat(16 << 10));
    append(&file, &(docker("stdout", &parts[0]) + &docker("stderr", "one\n")));
    lab.start("n1");
    expect(&lab, &["one"]);

    fs::rename(&file, lab.path("c-json.log.1")).unwrap();
    append(&file, &(docker("stdout", &parts[1]) + &docker("stderr", "two\n")));
    expect(&lab, &["one", "two"]);
    lab.wait_committed("n1", 2);

    lab.kill("n1");
    append(&file, &docker("stdout", &parts[2]));
    fs::rename(lab.path("c-json.log.1"), lab.path("c-json.log.2")).unwrap();
    fs::rename(&file, lab.path("c-json.log.1")).unwrap();
    compress(&lab.path("c-json.log.1"));
    append(&file, &docker("stdout", "end\n"));
    lab.start("n1");
    expect(&lab, &["one", "two", &(parts.concat() + "end")]);
}

#[test]
fn multiline_and_max_line_apply_to_unwrapped_lines() {
    let mut lab = Lab::new(&["n1"], &conf("container = \"docker\"\nmultiline = \"auto\"\nmax_line = \"128B\""));
    let long = "x".repeat(200);
    for (stream, text) in [("stderr", "failed\n"), ("stdout", &long), ("stderr", "\tat a.B\n"), ("stdout", "y\n")] {
        append(&lab.path("c-json.log"), &docker(stream, text));
    }
    lab.start("n1");
    lab.wait_committed("n1", 2);
    let mut lines = lab.lines("a");
    lines.sort();
    assert_eq!(lines, ["failed#012\tat a.B", &format!("{} [logd: cut, the line had 201 bytes]", &long[..128])]);
}

#[test]
fn json_has_time_origin_container_and_bare_line() {
    let mut lab = Lab::new(&["n1"], &conf("container = \"docker\"\norigin = true"));
    let file = lab.path("c-json.log");
    fs::write(lab.path("config.v2.json"), r#"{"Name":"/web"}"#).unwrap();
    append(&file, &docker("stdout", "{\"a\":1}\n"));
    lab.start("n1");
    lab.wait_committed("n1", 1);
    assert_eq!(ok(lab.command("n1").args(["cat", "a", "--bare", "--origin", "web"])), "{\"a\":1}\n");
    let printed = ok(lab.command("n1").env("TZ", "UTC").args(["cat", "a", "--json"]));
    let row: Value = serde_json::from_str(&printed).unwrap();
    assert!(row["time"].as_str().unwrap().starts_with("2026-12-18T21:25:06.123"), "{row}");
    assert_eq!(row["line"], format!("[origin@32473 file=\"{}\" container=\"web\"] {{\"a\":1}}", file.display()));
    assert_eq!([&row["bare"], &row["origin"], &row["container"]], ["{\"a\":1}", file.to_str().unwrap(), "web"]);
}

#[test]
fn other_format_is_kept_with_a_warning() {
    let mut lab = Lab::new(&["n1"], &conf("container = \"docker\""));
    append(&lab.path("c-web.log"), "2026-12-18T21:25:06Z stdout F a\n");
    lab.start("n1");
    expect(&lab, &["2026-12-18T21:25:06Z stdout F a"]);
    let shown = text(&lab.run("n1", &["logs"]));
    assert!(shown.contains("c-web.log: the line that begins with") && shown.contains("container = \"cri\""), "{shown}");
}

/// Appends a text 30 times, each for a read of its own. Returns the lengths of the long lines that have arrived by then.
fn trickle(lab: &Lab, text: &str) -> Vec<usize> {
    for step in 0..30 {
        // The second line ends the entry of the first one.
        let mark = format!("step {step}");
        let marks = docker("stderr", &format!("{mark}\n")) + &docker("stderr", "-\n");
        append(&lab.path("c-json.log"), &[text, &marks].concat());
        eventually("the step is read", || lab.lines("a").contains(&mark).then_some(()));
    }
    lab.lines("a").iter().map(String::len).filter(|bytes| *bytes > 10_000).collect()
}

#[test]
#[ignore = "release tier"]
fn endless_entry_and_line_arrive_in_pieces() {
    for (line_break, step_bytes) in [("\n", 6), ("", 2)] {
        let mut lab = Lab::new(&["n1"], &conf("container = \"docker\"\nmultiline = \"auto\""));
        lab.start("n1");
        append(&lab.path("c-json.log"), &docker("stdout", &("x".repeat(60_000) + line_break)));
        let lengths = trickle(&lab, &docker("stdout", &format!(" y{line_break}")));
        // The limit is reached with the 18th copy. The first step may be read together with the beginning.
        assert!(matches!(lengths[..], [bytes] if bytes <= 60_000 + 19 * step_bytes), "{lengths:?}");
    }
}

#[test]
#[ignore = "release tier"]
fn other_stream_does_not_copy_waiting_line() {
    let mut lab = Lab::new(&["n1"], &conf("container = \"docker\""));
    lab.start("n1");
    append(&lab.path("c-json.log"), &docker("stdout", &"x".repeat(60_000)));
    trickle(&lab, "");
    let files = fs::read_dir(lab.path("n1/data/journal/a")).unwrap();
    let bytes = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap_or_default());
    let copies = bytes.filter(|byte| *byte == b'x').count() / 60_000;
    // On a slow machine, the line has become a record meanwhile.
    assert!((1..=2).contains(&copies), "{copies}");
}
