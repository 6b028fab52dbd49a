//! Tests of the gate: ordinary content as people and programs save it, as tables of inputs with the message.

use std::collections::BTreeMap;

use config_documents::{DocumentKind, Files, MemoryFiles};
use config_plan::gate::{Change, ChangeKind, GateLimits, Proposal, ProposedRepo, RegisteredNode, Report};

use crate::common::check;

/// Changes the files `now` of the subcluster `default`, which had the content `before`, or none.
fn change(now: &[(&str, &[u8])], before: &[(&str, &[u8])]) -> Report {
    let owned = |files: &[(&str, &[u8])]| {
        MemoryFiles(files.iter().map(|(path, data)| ((*path).to_owned(), data.to_vec())).collect())
    };
    let (now, before) = (owned(now), owned(before));
    let global = MemoryFiles::from_texts([(
        "cluster.toml",
        "[node.web1]\ngroups = [\"web\"]\n[node.e1]\nsubcluster = \"east\"\n",
    )]);
    let changes = |files: &MemoryFiles| -> Vec<Change> {
        let file = |(path, data): (&String, &Vec<u8>)| Change {
            path: path.clone().into_bytes(),
            kind: ChangeKind::File { size: Some(data.len() as u64) },
        };
        files.0.iter().map(file).collect()
    };
    let unchanged = |files| ProposedRepo { files, before: None, changes: Vec::new() };
    let nothing = MemoryFiles::default();
    let default = ProposedRepo { files: &now, before: Some(&before as &dyn Files), changes: changes(&now) };
    let repos = BTreeMap::from([
        ("default".to_owned(), default),
        ("east".to_owned(), unchanged(&nothing as &dyn Files)),
        ("global".to_owned(), unchanged(&global as &dyn Files)),
    ]);
    let nodes = vec![RegisteredNode { name: "db.example.com".into(), subcluster: "default".into() }];
    check(&Proposal { repos, nodes, meanwhile: None }, &GateLimits::default())
}

fn utf16(text: &str, with_mark: bool) -> Vec<u8> {
    let mark = if with_mark { "\u{feff}" } else { "" };
    format!("{mark}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

const DOCUMENT: &str = "# logs\n[log.mainlog]\ntext = \"/var/log/main\"\n";

#[test]
fn document_reads_alike_however_it_is_saved() {
    let plain = DOCUMENT.to_owned();
    let same = [
        ("byte order mark", format!("\u{feff}{plain}")),
        ("CR LF", plain.replace('\n', "\r\n")),
        ("trailing blanks", plain.replace('\n', "  \t\n")),
        ("no final newline", plain.trim_end().to_owned()),
        ("empty rows", format!("\n\n{plain}\n\n\n")),
        ("indented", plain.replace("text", "\ttext")),
    ];
    let expected = config_documents::Document::parse("f", plain.as_bytes()).unwrap().root;
    for (how, text) in same {
        let document = config_documents::Document::parse("f", text.as_bytes());
        let text_at = |root: &config_documents::Table| {
            let path = config_documents::location::KeyPath::keys(["log", "mainlog", "text"]);
            root.get(&path).map(|item| item.value.clone())
        };
        assert_eq!(document.map(|document| text_at(&document.root)), Ok(text_at(&expected)), "{how}");
    }
    let refused: [(&str, Vec<u8>); 10] = [
        ("UTF-16", utf16(&plain, true)),
        ("UTF-16 without a mark", utf16(&plain, false)),
        ("Windows-1252", [plain.as_bytes(), b"# caf\xe9\n"].concat()),
        ("CR alone", plain.replace('\n', "\r").into_bytes()),
        ("no-break space", plain.replace("text =", "text\u{a0}=").into_bytes()),
        ("typographic quotes", plain.replace("\"/var/log/main\"", "“/var/log/main”").into_bytes()),
        ("conflict markers", format!("<<<<<<< HEAD\n{plain}=======\n>>>>>>> theirs\n").into_bytes()),
        ("the text of a link", b"../shared/logd.toml".to_vec()),
        ("from a Markdown page", format!("```toml\n{plain}```\n").into_bytes()),
        ("a key twice", format!("{plain}text = \"x\"\n").into_bytes()),
    ];
    let report = |(how, data): &(&str, Vec<u8>)| format!("{how}:\n{}\n", change(&[("default/logd.toml", data)], &[]));
    insta::assert_snapshot!(refused.iter().map(report).collect::<String>());
}

#[test]
fn unusable_content_is_refused_with_way_out() {
    let pointer = b"version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 300000\n";
    let files: &[(&str, &[u8])] = &[
        ("default/geo.mmdb", pointer),
        ("default/app.conf", b"a\n<<<<<<< HEAD\nb\n=======\nc\n>>>>>>> topic\n"),
        ("default/twice.yaml", b"port: 1\nhost: a\nport: 2\n"),
        ("default/twice.json", b"{\"port\": 1, \"port\": 2}"),
        ("default/template.yml", b"{% if x %}\na: {{ b }}\n{% endif %}\n"),
        ("default/comments.json", b"{\n  // a comment\n  \"a\": 1\n}\n"),
        ("default/quotes.json", "{“a”: 1}".as_bytes()),
        ("default/plain.yaml", b"a: [1\n"),
    ];
    insta::assert_snapshot!(change(files, &[]));
}

#[test]
fn ordinary_files_of_other_programs_are_accepted() {
    let files: &[(&str, &[u8])] = &[
        ("default/systemd/mnt-data\\x2dbackup.mount", b"[Unit]\n"),
        ("default/README.md", b"Title\n=======\n\nText\n"),
        ("default/merge.txt", b"<<<<<<< is what git writes first\n"),
        ("default/several.yaml", b"a: 1\n---\na: 2\n...\n"),
        // Indented less than the standard wants, but all programs read it.
        ("default/brackets.yaml", b"a: 1\nb: [\n  'x', # why\n]\nc:\n  - d: 1\n    e: {\n      f: 1\n    }\n"),
        ("default/tabs.yaml", b"name:\tvalue\ntext: \"one\ntwo\"\n"),
        ("default/empty.conf", b""),
        ("default/logo.png", b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR"),
        ("default/latin1.txt", b"caf\xe9\n"),
        ("default/site.conf.j2", b"{{ node }}\n"),
        ("default/.hidden/.gitignore", b"*.bak\n"),
        ("default/ümlaut.toml", b"a = 1\r\n"),
        ("default/lfs.md", b"version https://git-lfs.github.com/spec/v1 is a line of a pointer\n"),
    ];
    let report = change(files, &[]);
    assert_eq!((report.to_string(), report.notes), (String::new(), Vec::new()));
}

#[test]
fn former_mistakes_are_notes() {
    let old: &[(&str, &[u8])] =
        &[("default/a.yaml", b"a: 1\na: 2\n"), ("default/b", b"<<<<<<< x\n=======\n>>>>>>> y\n")];
    let edited: &[(&str, &[u8])] =
        &[("default/a.yaml", b"b: 0\na: 1\na: 2\n"), ("default/b", b"b\n<<<<<<< x\n=======\n>>>>>>> y\n")];
    let report = change(edited, old);
    assert!(report.is_pass(), "{report}");
    assert_eq!(report.notes.iter().map(|note| note.file.as_str()).collect::<Vec<_>>(), ["default/a.yaml", "default/b"]);
    let more: &[(&str, &[u8])] = &[("default/a.yaml", b"a: 1\na: 2\nb: 1\nb: 2\n")];
    let report = change(more, old);
    assert!(report.to_string().starts_with("default/a.yaml:4:1: the key \"b\" is set twice"), "{report}");
    // They do not hide new ones.
    let quoted = "a = '''\n<<<<<<< x\n=======\n>>>>>>> y\n'''\n";
    let report = |now: &str| change(&[("default/c.toml", now.as_bytes())], &[("default/c.toml", quoted.as_bytes())]);
    assert!(report(&format!("{quoted}b = 1\n")).is_pass() && !report(&format!("{quoted}b =\n")).is_pass());
    // More than one report lists: correcting the first ones moves others into it.
    let twice = |keys: std::ops::Range<u32>| keys.map(|key| format!("k{key}: 1\nk{key}: 2\n")).collect::<String>();
    let (long, shorter) = (twice(0..50), twice(5..50));
    let report = change(&[("default/a.yaml", shorter.as_bytes())], &[("default/a.yaml", long.as_bytes())]);
    assert!(report.is_pass(), "{report}");
}

#[test]
fn former_mistakes_of_block_lists_are_notes() {
    const LIST: &str = "default/cidr/lists/drop";
    let report = |now: &[u8], before: &[u8]| change(&[(LIST, now)], &[(LIST, before)]);
    let noted = report(b"10.0.0.0/8\nnonsense\n10.1.0.0/16\n", b"10.0.0.0/8\nnonsense\n");
    assert_eq!((noted.to_string(), noted.notes.len()), (String::new(), 1));
    assert!(report(b"10.0.0.0/8\nmore nonsense\n", b"10.0.0.0/8\nnonsense\n").to_string().contains(":2:1: \"more"));
    assert!(report(b"\n", b"").is_pass() && !report(b"\n", b"10.0.0.0/8\n").is_pass());
    // Over the size up to which files are read.
    assert!(report("nonsense!!\n".repeat(800_000).as_bytes(), b"").is_pass());
}

#[test]
fn unknown_placeholders_of_counts_are_notes() {
    for (dir, notes) in [("/san/%{n}", 0), ("/san/%{node}", 1), ("/san/%n", 1)] {
        let text = format!("[as_logger]\nbase_dir = \"{dir}\"\n");
        let report = change(&[("default/cidr.toml", text.as_bytes())], &[]);
        assert_eq!((report.to_string(), report.notes.len()), (String::new(), notes), "{dir}: {:?}", report.notes);
    }
}

#[test]
fn emptied_document_is_refused() {
    let full: &[(&str, &[u8])] = &[("default/logd.toml", DOCUMENT.as_bytes())];
    for empty in ["", "\n\n", "\u{feff}", "# log.mainlog\r\n# text = 1\r\n"] {
        let report = change(&[("default/logd.toml", empty.as_bytes())], full);
        let expected =
            "default/logd.toml: the document has no entries left; hint: if that is intended, delete the file";
        assert_eq!(report.to_string(), expected, "{empty:?}");
        // A new document may begin empty, and one that was empty may stay so.
        assert!(change(&[("default/logd.toml", empty.as_bytes())], &[]).is_pass());
        assert!(change(&[("default/logd.toml", empty.as_bytes())], &[("default/logd.toml", b"# later\n")]).is_pass());
    }
    assert!(change(&[("default/other.toml", b"")], &[("default/other.toml", b"a = 1")]).is_pass(), "not our document");
}

#[test]
fn listed_files_skip_the_syntax_check() {
    let rules = b"skip_syntax = [\"**/templates/*.yml\", \"**/*.json\"]\n";
    let files: &[(&str, &[u8])] = &[
        (".gate.toml", rules),
        ("default/templates/a.yml", b"{% if x %}\n- {{\n"),
        ("default/tsconfig.json", b"{ // why\n}"),
        ("default/twice.json", b"{\"a\": 1, \"a\": 2}"),
        ("default/b.yml", b"a: [\n"),
    ];
    let report = change(files, &[]).to_string();
    assert!(report.starts_with("default/b.yml:1:4: unclosed bracket") && report.lines().count() == 1, "{report}");
    // Never our own documents, nor the file itself.
    let all: &[(&str, &[u8])] = &[(".gate.toml", b"skip_syntax = [\"**\"]\n"), ("default/logd.toml", b"a = \n")];
    assert!(!change(all, &[]).is_pass());
    let report = change(&[(".gate.toml", b"skip_sintax = []\n")], &[]).to_string();
    assert!(report.contains(".gate.toml:1:1: unknown key") && report.contains("skip_syntax"), "{report}");
}

#[test]
fn documents_that_no_node_reads_get_a_note() {
    let read = ["default/logd.toml", "web1/logd.toml", "web/logd.toml", "db.example.com/logd.toml", "x/y/logd.toml"];
    for path in read {
        assert_eq!(change(&[(path, b"")], &[]).notes, [], "{path}");
    }
    let unread = ["wbe1/logd.toml", "Web1/logd.toml", "default/Logd.toml", "logd.toml", "e1/logd.toml", "zz/cidr.toml"];
    let mut notes = String::new();
    for path in unread {
        let report = change(&[(path, b"")], &[]);
        assert!(report.is_pass(), "{path}: {report}");
        report.notes.iter().for_each(|note| notes.push_str(&format!("{note}\n")));
    }
    insta::assert_snapshot!(notes);
}

#[test]
fn names_with_dots_need_quotes() {
    let text = "[node.web4.example.com]\naddress = \"10.0.0.4\"\n";
    let document = config_documents::Document::parse("global/cluster.toml", text.as_bytes()).unwrap();
    let mistakes = DocumentKind::Cluster.check_layer(&document).to_string();
    assert_eq!(
        mistakes,
        "global/cluster.toml:1:12: unknown key \"example\"; hint: a name with dots needs quotes: \"web4.example.com\""
    );
}

/// A subscriber that a log no longer names stays on the nodes; only the former document shows it.
#[test]
fn left_log_subscriber_is_noted() {
    let conf = |subscribers: &str| format!("[managers.web1]\n[log.a]\n{subscribers}");
    let (before, now) = (conf(""), conf("subscribers = [\"web1\"]\n"));
    let report = change(&[("default/logd.toml", now.as_bytes())], &[("default/logd.toml", before.as_bytes())]);
    assert!(report.is_pass(), "{report}");
    let notes: Vec<String> = report.notes.iter().map(ToString::to_string).collect();
    assert_eq!(notes.len(), 1, "{notes:?}");
    assert!(notes[0].starts_with("default/logd.toml:3:1: the nodes still keep the log a for \"master\""), "{notes:?}");
    assert!(notes[0].contains("`logd subscriber remove master --log a`"), "{notes:?}");
}

#[test]
fn secret_outside_a_template_is_noted() {
    let call = "# app\npassword = {{ secret(\"db\") }}\n";
    let note = "default/app/app.conf:2:15: this file is no template, so nodes get this text instead of the secret; \
                hint: rename it to default/app/app.conf.j2";
    for (path, text, expected) in [
        ("default/app/app.conf", call, &[note][..]),
        ("default/app/app.conf", "# app\n{% set word = secret('db') %}\n", &[note]),
        ("default/app/app.conf.j2", call, &[]),
        ("README.md", call, &[]),
        ("default/app/app.py", "word = secret('db')\nprint('{{', get_secret('db'), vault.secret('db'))\n", &[]),
    ] {
        let report = change(&[(path, text.as_bytes())], &[]);
        assert!(report.is_pass(), "{path}: {report}");
        assert_eq!(report.notes.iter().map(ToString::to_string).collect::<Vec<_>>(), expected, "{path}");
    }
}

#[test]
fn scripts_recipe_is_accepted() {
    let files = [("default/services.toml", &b"[service.tools]\nuse = \"scripts\"\n"[..])];
    assert!(change(&files, &[]).is_pass());
}

#[test]
fn only_new_credentials_are_refused() {
    let old: &[(&str, &[u8])] = &[("default/app/a.conf", b"password = hunter2\n")];
    assert!(change(old, &[]).to_string().starts_with("default/app/a.conf:1:1: this is a password"));

    let edited = change(&[("default/app/a.conf", b"port = 1\r\n\tpassword=hunter2\r\n")], old);
    assert_eq!((edited.to_string().as_str(), edited.notes[0].line), ("", 2));
    let moved = change(&[("default/app/a.conf", b"port = 1\n"), ("default/app/b.conf", old[0].1)], old);
    assert_eq!(moved.to_string(), "");
    let added = change(&[("default/app/a.conf", b"password = hunter2\npassword = hunter3\n")], old);
    assert_eq!(Vec::from_iter(added.mistakes.iter().map(|mistake| mistake.line)), [2]);
}

#[test]
fn rules_exempt_passwords_but_no_unit() {
    let password = ("default/app/a.conf", &b"password = hunter2\n"[..]);
    let unit = ("default/app/a.service.j2", &b"[Service]\nEnvironment=A={{ secret('a') }}\n"[..]);
    for (rules, notes) in [("passwords = 'note'", 1), ("allow_passwords = ['default/app/*']", 0)] {
        let rules = (".gate.toml", rules.as_bytes());
        let report = change(&[rules, password], &[rules]);
        assert_eq!((report.to_string().as_str(), report.notes.len()), ("", notes));
        assert!(change(&[rules, unit], &[]).to_string().ends_with("EnvironmentFile= or LoadCredential="));
    }
}

#[test]
fn new_line_end_in_a_fact_is_refused() {
    let path = "web1/facts.toml";
    let plain: &[(&str, &[u8])] = &[(path, b"local.wg.key = 'a'")];
    assert_eq!(change(plain, &[]).to_string(), "");
    for text in [r#"local.wg.key = "a\nPostUp = id""#, r#"local.wg.keys = ["a\r"]"#, r#"local.wg."a\nb" = 1"#] {
        let broken: &[(&str, &[u8])] = &[(path, text.as_bytes())];
        assert!(change(broken, plain).to_string().contains("the fact local.wg has a line end"), "{text}");
        assert_eq!(change(broken, broken).to_string(), "");
    }
}
