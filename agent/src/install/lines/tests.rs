#![allow(clippy::unwrap_used)]

use super::*;

fn line(name: &str, line: &str, matching: &str) -> Rule {
    let matching = Some(matching.to_owned()).filter(|pattern| !pattern.is_empty());
    Rule { name: name.into(), goal: Goal::Line { line: line.into(), matching }, before: None }
}

fn no_lines(name: &str, matching: &str) -> Rule {
    Rule { name: name.into(), goal: Goal::NoLines { matching: matching.into() }, before: None }
}

fn block(name: &str, lines: &[&str]) -> Rule {
    let lines = lines.iter().map(|line| (*line).to_owned()).collect();
    Rule { name: name.into(), goal: Goal::Block { lines }, before: None }
}

/// A file with its accepted edits.
#[derive(Clone, Default)]
struct File {
    data: Vec<u8>,
    accepted: EditedFile,
}

impl File {
    fn of(data: impl Into<Vec<u8>>) -> Self {
        Self { data: data.into(), ..Self::default() }
    }

    fn text(&self) -> Text {
        Text::decode(&self.data, self.accepted.encoding).unwrap()
    }

    fn edit(&mut self, rules: &[Rule]) -> Result<String, LineError> {
        let mut text = Text::decode(&self.data, self.accepted.encoding)?;
        let accepted = transition(&mut text, &self.accepted, rules)?;
        *self = Self { data: text.encode()?, accepted };
        Ok(String::from_utf8_lossy(&self.data).into_owned())
    }

    fn by_hand(&mut self, old: &str, new: &str) {
        self.data = String::from_utf8_lossy(&self.data).replace(old, new).into_bytes();
    }
}

#[test]
fn edits_apply_once_and_are_undone_exactly() {
    let in_front = Rule { before: Some("^Match".into()), ..line("a", "X 1", "^X ") };
    for (original, rule, expected) in [
        ("a\nX=1\nb\n", line("a", "X=2", "^X="), "a\nX=2\nb\n"),
        ("a\r\nX=1\r\nb", line("a", "X=2", "^X=1$"), "a\r\nX=2\r\nb"),
        ("#Port 22\nb\n", line("a", "Port 2", "^#Port"), "Port 2\nb\n"),
        ("X=2\nX=1\nX=1\n", line("a", "X=2", "^X=1"), "X=2\nX=2\nX=2\n"),
        ("a\r\nb", line("a", "X=2", "^X="), "a\r\nb\r\nX=2\r\n"),
        ("", line("a", "X=$1", ""), "X=$1\n"),
        ("X=2\n", line("a", "X=2", "^X="), "X=2\n"),
        ("a\nMatch 1\nMatch 2\n", in_front, "a\nX 1\nMatch 1\nMatch 2\n"),
        ("m1\na\nm2\nm2\na\nm3", no_lines("a", "^m"), "a\na\n"),
        ("a\n", block("h", &["1", "2"]), "a\n# BEGIN eccluster h\n1\n2\n# END eccluster h\n"),
    ] {
        let mut file = File::of(original);
        assert_eq!(file.edit(std::slice::from_ref(&rule)).unwrap(), expected);
        assert_eq!(File::of(expected).edit(&[rule]).unwrap(), expected);
        assert_eq!(file.edit(&[]).unwrap(), original);
    }
}

#[test]
fn file_keeps_its_encoding() {
    let utf16 = |text: &str| [vec![0xff, 0xfe], text.encode_utf16().flat_map(u16::to_le_bytes).collect()].concat();
    for (original, expected) in [
        (b"X=\xe4\n".to_vec(), b"X=\xfc\n".to_vec()),
        ("\u{feff}X=ä\n".into(), "\u{feff}X=ü\n".into()),
        (utf16("X=ä\r\n"), utf16("X=ü\r\n")),
    ] {
        let mut file = File::of(original.clone());
        file.edit(&[line("a", "X=ü", "^X=")]).unwrap();
        assert_eq!(file.data, expected);
        // The file has only ASCII in between.
        file.edit(&[line("a", "X=u", "^X=")]).unwrap();
        file.edit(&[]).unwrap();
        assert_eq!(file.data, original);
    }
    assert_eq!(File::of(*b"\xe4\n").edit(&[line("a", "€", "")]), Err(LineError::Unencodable('€')));
    assert_eq!(File::of("a\0b").edit(&[line("a", "x", "")]), Err(LineError::NoText));
    assert_eq!(File::of("a\0b\0").edit(&[line("a", "x", "")]), Err(LineError::Unmarked));
}

#[test]
fn unclear_edits_are_refused() {
    let refusal = |original: &str, rules: &[Rule]| File::of(original).edit(rules).unwrap_err();
    let edit = || "a".to_owned();
    let ambiguous = LineError::Ambiguous { edit: edit(), numbers: vec![1, 3] };
    assert_eq!(refusal("X=1\nb\nX=2\n", &[line("a", "X=2", "^X=")]), ambiguous);
    assert_eq!(refusal("# END eccluster a\n", &[block("a", &[])]), LineError::BrokenBlock { edit: edit() });
    assert_eq!(refusal("", &[line("a", "X=1", ""), no_lines("b", "^X")]), LineError::Contradicted { edit: edit() });
}

#[test]
fn changed_edit_keeps_its_place() {
    let mut file = File::of("a\n");
    file.edit(&[line("x", "X=1", ""), block("h", &["1"])]).unwrap();
    file.data.extend(b"b\n");
    let expected = "a\nX=2\n# BEGIN eccluster h\n2\n# END eccluster h\nb\n";
    assert_eq!(file.edit(&[line("x", "X=2", ""), block("h", &["2"])]).unwrap(), expected);
}

#[test]
fn removed_line_returns_beside_its_neighbour() {
    for (old, new, expected) in [("a\n", "0\n1\na\n", "0\n1\na\nm\nb\n"), ("a\n", "0\n1\n", "0\n1\nm\nb\n")] {
        let mut file = File::of("a\nm\nb\n");
        file.edit(&[no_lines("a", "^m")]).unwrap();
        file.by_hand(old, new);
        assert_eq!(file.edit(&[]).unwrap(), expected);
    }
}

#[test]
fn line_changed_by_hand_stays_until_committed() {
    let mut file = File::of("X=0\n");
    let first = line("x", "X=1", "^X=");
    file.edit(std::slice::from_ref(&first)).unwrap();
    file.by_hand("X=1", "X=5");
    assert_eq!(file.accepted.in_the_way(&file.text(), &[line("x", "X=2", "^X=")]), [&first]);
    assert_eq!(file.edit(&[first, line("y", "Y=1", "")]).unwrap(), "X=5\nY=1\n");

    let committed = [line("x", "X=5", "^X=")];
    assert!(file.accepted.in_the_way(&file.text(), &committed).is_empty());
    assert_eq!(file.edit(&committed).unwrap(), "X=5\n");
    assert_eq!(file.edit(&[]).unwrap(), "X=0\n");
}

#[test]
fn repair_removes_a_second_setting() {
    let rule = line("x", "X=1", "^X=");
    let mut text = File::of("X=1\nb\nX=5\n").text();
    repair(&mut text, &[&rule]).unwrap();
    assert_eq!(text.encode().unwrap(), b"X=1\nb\n");
}

fn random_rules(random: &mut fastrand::Rng) -> Vec<Rule> {
    let value = random.u8(..3);
    let mut rules = vec![
        line("present", &format!("P={value}"), "^P="),
        line("commented", &format!("C={}", random.u8(..3)), "^#C="),
        line("new", &format!("N={}", random.u8(..3)), ""),
        no_lines("removed", ["^m", "^m1"][random.usize(..2)]),
        block("block", &["b1", "b2", "b3"][..random.usize(..4)]),
    ];
    rules.retain(|_| random.bool());
    random.shuffle(&mut rules);
    rules
}

/// Another program adds its line behind one that it knows, or at either end.
fn add_foreign(data: &mut Vec<u8>, place: usize, new: &str) {
    let text = String::from_utf8_lossy(data);
    *data = match place {
        0 => format!("{new}{text}"),
        1 => format!("{text}{new}"),
        _ => text.replacen("centre\n", &format!("centre\n{new}"), 1),
    }
    .into_bytes();
}

#[test]
fn random_edits_leave_all_other_lines_alone() {
    edit_at_random(0..50);
}

#[test]
#[ignore = "release tier"]
fn random_edits_of_many_seeds_leave_other_lines_alone() {
    edit_at_random(50..500);
}

/// The model is the file as it would be if only the other program had changed it.
fn edit_at_random(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut model = b"first\nm1\nP=1\nsecond\nm2\nm1\nthird\n#C=0\ncentre\nlast\n".to_vec();
        let mut file = File::of(model.clone());
        for step in 0..8 {
            let rules = random_rules(&mut random);
            let edited = file.edit(&rules).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(File::of(edited.clone()).edit(&rules).unwrap(), edited, "seed {seed}");
            let place = random.usize(..3);
            for data in [&mut file.data, &mut model] {
                add_foreign(data, place, &format!("foreign {step}\n"));
            }
            assert!(file.accepted.drifted(&file.text()).is_empty(), "seed {seed}");
        }
        assert_eq!(file.edit(&[]).unwrap(), String::from_utf8(model).unwrap(), "seed {seed}");
    }
}
