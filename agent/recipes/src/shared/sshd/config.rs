//! The lines of sshd's configuration, in the order in which sshd reads them.
//!
//! `sshd -T` prints values without their origin, which this module supplies. It interprets no value.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_machine::files;

pub(crate) const MAIN: &str = "/etc/ssh/sshd_config";
const DIRECTORY: &str = "/etc/ssh";
/// sshd's own limit for nested `Include` lines.
const MAX_DEPTH: usize = 16;

#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) main: PathBuf,
    /// Without `Include` and `Match`. The options of the command line come first.
    pub(crate) lines: Vec<Line>,
    files: BTreeSet<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// `None` for an option of the command line.
    pub(crate) file: Option<PathBuf>,
    pub(crate) number: usize,
    /// As it is written.
    pub(crate) keyword: String,
    /// The keyword as `sshd -T` prints it.
    pub(crate) setting: String,
    pub(crate) value: String,
    /// The `Match` lines that it depends on, the outermost first.
    pub(crate) blocks: Vec<Line>,
    /// An edit of the service owns it, in a file of the machine.
    pub(crate) is_edited: bool,
}

impl Config {
    /// `options` are the lines that the command line stands for.
    pub(crate) fn read(main: &Path, options: &[String]) -> Config {
        let lines = options.iter().filter_map(|option| Line::parse(option)).collect();
        let mut config = Config { main: main.to_owned(), lines, files: BTreeSet::new() };
        config.include(main, &[], 0);
        config
    }

    /// `edited` has the lines that edits own, by file.
    pub(crate) fn mark_edited(&mut self, edited: &BTreeMap<PathBuf, Vec<String>>) {
        for line in &mut self.lines {
            let texts = line.file.as_ref().and_then(|file| edited.get(file));
            let mut owned = texts.into_iter().flatten().filter_map(|text| Line::parse(text));
            line.is_edited = owned.any(|own| own.keyword == line.keyword && own.value == line.value);
        }
    }

    pub(crate) fn lines_of(&self, keyword: &str) -> impl Iterator<Item = &Line> {
        self.lines.iter().filter(move |line| line.setting.eq_ignore_ascii_case(keyword))
    }

    /// True if sshd reads the file, perhaps through a link.
    pub(crate) fn reads(&self, file: &Path) -> bool {
        self.files.iter().any(|read| read.canonicalize().ok() == file.canonicalize().ok())
    }

    /// A `Match` block ends at the next one, or with its file.
    fn include(&mut self, file: &Path, outer: &[Line], depth: usize) {
        if depth > MAX_DEPTH {
            return;
        }
        self.files.insert(file.to_owned());
        let mut blocks = outer.to_vec();
        for (number, text) in (1..).zip(files::text(file).lines()) {
            let Some(line) = Line::parse(text) else {
                continue;
            };
            let line = Line { file: Some(file.to_owned()), number, ..line };
            match line.setting.as_str() {
                "match" => {
                    blocks.truncate(outer.len());
                    blocks.push(line);
                }
                "include" => {
                    for included in line.words().flat_map(|word| files::matching(&Path::new(DIRECTORY).join(word))) {
                        self.include(&included, &blocks, depth + 1);
                    }
                }
                _ => self.lines.push(Line { blocks: blocks.clone(), ..line }),
            }
        }
    }
}

impl Line {
    /// Returns `None` for a comment or an empty line.
    pub(crate) fn parse(text: &str) -> Option<Line> {
        let (keyword, value) = text.trim().split_once([' ', '\t', '='])?;
        if keyword.starts_with('#') {
            return None;
        }
        let words = value.trim_start_matches([' ', '\t', '=']).split_whitespace();
        let words: Vec<&str> = words.take_while(|word| !word.starts_with('#')).collect();
        Some(Line {
            file: None,
            number: 0,
            keyword: keyword.to_owned(),
            setting: setting_of(keyword),
            value: words.join(" "),
            blocks: Vec::new(),
            is_edited: false,
        })
    }

    pub(crate) fn origin(&self) -> String {
        match &self.file {
            Some(file) => format!("{}:{}", file.display(), self.number),
            None => "the command line of sshd".to_owned(),
        }
    }

    /// True if it is committed: in one of these installed files, or as an edit.
    pub(crate) fn is_in(&self, paths: &BTreeSet<PathBuf>) -> bool {
        let Some(file) = &self.file else { return false };
        self.is_edited || paths.contains(file) || file.canonicalize().is_ok_and(|real| paths.contains(&real))
    }

    pub(crate) fn words(&self) -> impl Iterator<Item = &str> {
        self.value.split(' ').map(|word| word.trim_matches(['"', '\'']))
    }

    /// The criteria of its blocks, such as `("user", "alice")`. `Match all` has none.
    pub(crate) fn criteria(&self) -> BTreeSet<(String, &str)> {
        let mut criteria = BTreeSet::new();
        for block in &self.blocks {
            let mut words = block.words().flat_map(|word| word.split('='));
            while let Some(name) = words.next() {
                if !name.eq_ignore_ascii_case("all") {
                    criteria.insert((name.to_ascii_lowercase(), words.next().unwrap_or_default()));
                }
            }
        }
        criteria
    }

    /// True if criteria with these names decide whether it applies.
    pub(crate) fn depends_only_on(&self, names: &[&str]) -> bool {
        self.criteria().iter().all(|(name, _)| names.contains(&name.as_str()))
    }
}

fn setting_of(keyword: &str) -> String {
    let keyword = keyword.to_ascii_lowercase();
    let setting = match keyword.as_str() {
        "challengeresponseauthentication" | "skeyauthentication" => "kbdinteractiveauthentication",
        "dsaauthentication" => "pubkeyauthentication",
        "hostbasedacceptedkeytypes" => "hostbasedacceptedalgorithms",
        "hostdsakey" => "hostkey",
        "keepalive" => "tcpkeepalive",
        "pubkeyacceptedkeytypes" => "pubkeyacceptedalgorithms",
        other => other,
    };
    setting.to_owned()
}
