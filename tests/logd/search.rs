//! `logd grep`, `logd count` and `logd trace`: on a manager, in an old archive, and from another machine.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use lab::logs::{Lab, text};
use lab::{Server, eccluster, eventually, fails, ok};

const LOGS: &str = "[log.mail]\n[log.web]\n";
const MAIL: &str = "postfix/smtpd[1]: 4AA11: client=a.example[192.0.2.7]
postfix/smtpd[1]: 4AA112: client=b.example[192.0.2.70]
postfix/smtp[2]: 4AA11: status=sent (250 2.0.0 Ok: queued as 9BB22)
postfix/qmgr[3]: 4AA11: removed
postfix/local[4]: 9BB22: status=sent (delivered to mailbox)
";
const BOUNCE: &str = "postfix/cleanup[5]: 5DD44: message-id=<one@a.example>
postfix/qmgr[3]: 5DD44: from=<ada@a.example>, size=298, nrcpt=1 (queue active)
postfix/smtp[2]: 5DD44: to=<bob@b.example>, relay=b.example[192.0.2.2]:25, status=bounced (no such user)
postfix/bounce[6]: 5DD44: sender non-delivery notification: 6EE55
postfix/smtp[2]: 6EE55: to=<ada@a.example>, relay=a.example[192.0.2.1]:25, status=sent (250 Ok)
";

fn send(lab: &Lab, log: &str, lines: &str) {
    let mut sender = lab.spawn_send("n1", log);
    sender.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    assert!(sender.wait().unwrap().success());
}

/// Sends lines to `n1`, and searches them with the command that `logd` makes.
fn play_searches(lab: &Lab, logd: impl Fn() -> Command) {
    send(lab, "mail", MAIL);
    send(lab, "web", "GET / from 192.0.2.7\nGET /192x0x2x7\n");
    lab.wait_committed("n1", 7);
    let run = |line: &str| ok(logd().args(line.split(' ')));
    let mail = |numbers: &[usize]| -> String {
        numbers.iter().map(|at| MAIL.split_inclusive('\n').nth(*at).unwrap()).collect()
    };
    let ids = lab.path("ids");
    fs::write(&ids, "4AA112\n9BB22\n").unwrap();
    for (line, expected) in [
        ("cat mail", MAIL.into()),
        ("grep 4AA11 mail", mail(&[0, 1, 2, 3])),
        ("grep -wi 4aa11 mail --node n1 --since 1h", mail(&[0, 2, 3])),
        ("grep -v 4AA11 mail --subcluster default", mail(&[4])),
        ("grep -c 192.0.2.7 web", "2\n".into()),
        ("grep -wF 192.0.2.7 mail web", format!("mail: {}web: GET / from 192.0.2.7\n", mail(&[0]))),
        (r"grep -o \w\.example mail", "a.example\nb.example\n".into()),
        ("grep -C1 removed mail", mail(&[2, 3, 4])),
        ("grep -A1 a.example|removed mail", format!("{}--\n{}", mail(&[0, 1]), mail(&[3, 4]))),
        ("grep -E -e removed -e b.example mail", mail(&[1, 3])),
        ("grep -m2 4AA11 mail", mail(&[0, 1])),
        ("grep -m1 -A1 status mail", mail(&[2, 3])),
        ("grep -q removed mail", String::new()),
        ("count 4AA11 mail", "4\n".into()),
        ("count 7CC33 mail", "0\n".into()),
        ("count -wF 192.0.2.7 mail web --by node --node n1", "n1\t2\n".into()),
        ("count -vi 4aa11 mail --subcluster default --since 1h", "1\n".into()),
        ("count -e removed -e b.example mail --by origin", "-\t2\n".into()),
        ("count . mail --origin *.log", "0\n".into()),
        (r"count /(?<program>\w+) mail --by program --top 2", "smtpd\t2\nlocal\t1\n".into()),
        (
            r"count /(?<program>\w+) mail --by program --top 1 --json",
            "{\"total\":5,\"rows\":[{\"value\":\"smtpd\",\"count\":2}],\"other\":3,\"overflow\":0}\n".into(),
        ),
        (&format!("grep -wF -f {} mail", ids.display()), mail(&[1, 2, 4])),
    ] {
        assert_eq!(run(line), expected, "{line}");
    }
    for id in ["4AA11", "9BB22"] {
        let traced = run(&format!("trace mail {id}"));
        let lines: String = traced.split_inclusive('\n').map(|line| line.split_once(" n1 ").unwrap().1).collect();
        assert_eq!(lines, mail(&[0, 2, 3, 4]), "{id}");
    }
    assert_eq!(fails(logd().args(["grep", "-q", "7CC33", "mail"])), "");
    assert!(fails(logd().args(["trace", "mail", "7CC33"])).contains("no line of mail has 7CC33"));
    assert!(fails(logd().args(["grep", "x", "mail", "wbe"])).contains("there is no log wbe"));
    assert!(fails(logd().args(["count", "x", "mail", "wbe"])).contains("there is no log wbe"));
    assert!(fails(logd().args(["count", "x", "mail", "--by", "to"])).contains("no group named to"));
    assert!(fails(logd().args(["count", "x", "mail", "--per=1s", "--since=9d"])).contains("100000 intervals"));
    assert!(run("count -i (?<id>4aa11) mail --by id").starts_with("4aa11\t"));
    let hours = run("count status=sent mail --since 3h --per 1h");
    let sums: Vec<u64> = hours.lines().map(|row| row.split_once('\t').unwrap().1.parse().unwrap()).collect();
    assert_eq!((&sums[..2], sums.iter().sum::<u64>()), (&[0, 0][..], 2), "{hours}");
    // More than a page, with few different times.
    send(lab, "web", &(0..12_000).map(|number| format!("burst {number}\n")).collect::<String>());
    lab.wait_committed("n1", 12_007);
    assert!(run("grep burst web").lines().eq((0..12_000).map(|number| format!("burst {number}"))));

    // More rows than a count keeps, and than one part of an answer has.
    send(lab, "web", &(0..100_010).map(|number| format!("id {number}\n")).collect::<String>());
    send(lab, "mail", BOUNCE);
    lab.wait_committed("n1", 112_022);
    let counted = logd().args(["count", "^id (?<n>.*)", "web", "--by", "n"]).output().unwrap();
    let notes = String::from_utf8_lossy(&counted.stderr);
    assert!(counted.status.success() && notes.contains("10 of 100010 lines are in none"), "{notes}");
    assert_eq!(String::from_utf8_lossy(&counted.stdout).lines().count(), 100_000);

    for address in ["ada@a.example", "bob@b.example", "<one@a.example>"] {
        let summary = run(&format!("trace mail {address} --summary"));
        let row = "n1    5DD44     ada@a.example  bob@b.example  bounced (no such user); notification to ada@a.example sent\n";
        assert!(summary.ends_with(row) && summary.lines().count() == 2, "{summary}");
    }
    // A pipe gets the lines that 0.5.0 prints, and the outcome goes to standard error.
    for (id, lines) in [("ada@a.example", 2), ("bob@b.example", 1), ("one@a.example", 1), ("5DD44", 4)] {
        let traced = logd().args(["trace", "mail", id]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&traced.stdout).lines().count(), lines, "{id}");
        let notes = String::from_utf8_lossy(&traced.stderr);
        assert_eq!(notes.contains("the newest mail: bounced (no such user)"), id.contains('@'), "{id}: {notes}");
    }
    let summary: serde_json::Value = serde_json::from_str(&run("trace mail 6EE55 --summary --json")).unwrap();
    assert_eq!([&summary["message_id"], &summary["recipients"][0]["status"]], ["one@a.example", "bounced"]);
}

#[test]
fn managers_search_their_files() {
    let mut lab =
        Lab::new(&["n1"], &format!("{LOGS}[managers.n1]\nlogfile = \"{{out}}/%Y/%m/%d/%{{l}}/%{{s}}/%{{n}}\"\n"));
    lab.start("n1");
    play_searches(&lab, || lab.command("n1"));
}

#[test]
#[ignore = "release tier"]
fn other_machines_search_with_a_login() {
    let (server, mut lab) = (Server::start(), Lab::new(&["n1"], ""));
    let conf = format!("{LOGS}[managers.n1]\nlogfile = \"{}/%{{l}}/%{{n}}\"\n", lab.path("out").display());
    server.commit("default", "Logs", &[("default/logd.toml", &conf)]).unwrap();
    lab.subscribe("n1", &server.url(), &server.data().join("identity"));
    // The server passes commands to the programs of its own node.
    fs::create_dir_all(lab.path("n1")).unwrap();
    std::os::unix::fs::symlink(server.dir.path().join("run"), lab.path("n1/run")).unwrap();
    lab.start("n1");
    let home = tempfile::tempdir().unwrap();
    let logd = || {
        let mut logd = eccluster(home.path());
        logd.env("ECCFG_SERVER", server.url()).env("ECCFG_CA", server.ca()).arg("logd");
        logd
    };
    let logged_in = || {
        let mut logd = logd();
        logd.env("ECCFG_USERNAME", "admin").env("ECCFG_PASSWORD_FILE", server.password_file());
        logd
    };
    play_searches(&lab, logged_in);
    let refused = fails(logd().args(["grep", "4AA11", "mail"]));
    assert!(refused.contains("login") && !refused.contains("postfix"), "{refused}");

    // The first manager by name does not answer.
    let conf = conf.replace(LOGS, "[log.mail]\nsubscribers = [\"a1\", \"n1\"]\n");
    let conf = format!("{conf}[managers.a1]\nlogfile = \"/nonexistent/%{{l}}\"\n");
    server.commit("default", "Two managers", &[("default/logd.toml", &conf)]).unwrap();
    let found = eventually("the other manager is asked", || {
        let found = text(&logged_in().args(["grep", "removed", "mail"]).output().unwrap());
        found.contains("asking the next manager").then_some(found)
    });
    assert!(found.contains("4AA11: removed"), "{found}");

    // A manager without its archive is passed over. Here it is searched after all, because no other one answers.
    server
        .commit(
            "default",
            "Another name",
            &[("default/logd.toml", &conf.replace("\"a1\"", "\"z1\"").replace("managers.a1", "managers.z1"))],
        )
        .unwrap();
    fs::rename(lab.path("out"), lab.path("away")).unwrap();
    let found = eventually("the manager without its archive is passed over", || {
        let found = text(&logged_in().args(["grep", "removed", "mail"]).output().unwrap());
        found.contains("lost for good; asking the next manager").then_some(found)
    });
    assert_eq!(found.matches("n1: lines may be missing").count(), 2, "{found}");
}

#[test]
fn lines_are_selected_by_their_file() {
    let conf = "[log.web]\ninput = \"file:{dir}/*.log\"\norigin = true\n[managers.n1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(&["n1"], conf);
    fs::write(lab.path("shop.log"), "GET /cart\n").unwrap();
    fs::write(lab.path("blog.log"), "GET /post\n").unwrap();
    lab.start("n1");
    lab.wait_committed("n1", 2);
    let expected = format!("[origin@32473 file=\"{}\"] GET /cart\n", lab.path("shop.log").display());
    assert_eq!(ok(lab.command("n1").args(["grep", "GET", "web", "--origin", "shop*"])), expected);
}

#[test]
fn old_archives_get_their_indexes_in_the_background() {
    let mut lab =
        Lab::new(&["n1"], "[log.mail]\n[managers.n1]\nlogfile = \"{out}/%F/%{l}/%{n}\"\ncompress = \"gzip\"\n");
    // As a former release has left it, with a time for each line.
    let (dir, first_us) = (lab.path("out/2020-09-13/mail"), 1_600_000_000_000_000_u64);
    fs::create_dir_all(&dir).unwrap();
    let mut compressed =
        flate2::write::GzEncoder::new(File::create(dir.join("n1.gz")).unwrap(), flate2::Compression::fast());
    let (mut times, mut offset) = (Vec::new(), 0);
    for number in 0..1_000 {
        let line = format!("mail M{number} is sent\n");
        compressed.write_all(line.as_bytes()).unwrap();
        times.extend([offset, first_us + number * 60_007].map(u64::to_le_bytes).concat());
        offset += line.len() as u64;
    }
    compressed.finish().unwrap().set_modified(UNIX_EPOCH + Duration::from_micros(first_us)).unwrap();
    fs::write(dir.join(".n1.times"), &times).unwrap();
    let pattern = format!("{}/%F/%{{l}}/%{{n}}", lab.path("out").display());
    let answers = |lab: &Lab| {
        let commands =
            [&["cat", "-l"][..], &["grep", "-lw", "M777"], &["tail", "-l"], &["cat", "--since", "@1600000030"]];
        commands.map(|words| text(&lab.run("n1", &[words, &["mail", "--logfile", &pattern]].concat())))
    };
    let before = answers(&lab);
    assert_eq!(before.each_ref().map(|answer| answer.lines().count()), [1_000, 1, 10, 500]);
    lab.start("n1");
    let is_small = || fs::metadata(dir.join(".n1.times")).unwrap().len() < 100;
    eventually("the index has replaced the times", || (dir.join(".n1.index").exists() && is_small()).then_some(()));
    assert_eq!(answers(&lab), before);
}
