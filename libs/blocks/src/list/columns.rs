//! Tables whose header names the column with the addresses.

/// Words in the names that published tables give to a column of addresses or networks.
const ADDRESS_WORDS: &[&str] =
    &["ip", "ips", "ipv", "addr", "address", "cidr", "network", "netblock", "prefix", "subnet", "range"];
/// Names of a column with the start of a range, and words in that of its end.
const START_NAMES: &[&str] = &["start", "first", "from", "begin"];
const END_WORDS: &[&str] = &["end", "last", "to"];
/// Words in the name of a column with the netmask or prefix length of the address.
const LENGTH_WORDS: &[&str] = &["mask", "netmask", "masklen", "prefixlen", "prefixlength", "cidr", "prefix"];
const SEPARATORS: [char; 4] = ['\t', ',', ';', '|'];

/// The columns of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Columns {
    separator: char,
    address: usize,
    /// The end of a range that starts in `address`.
    end: Option<usize>,
    /// The netmask or prefix length of `address`.
    length: Option<usize>,
}

/// The fields of a row.
pub(super) struct Row {
    pub(super) address: String,
    pub(super) end: Option<String>,
    pub(super) length: Option<String>,
    /// The other fields.
    pub(super) text: String,
}

impl Columns {
    /// Recognizes a header: every field is a name, and one names an address.
    pub(super) fn of_header(line: &str) -> Option<Self> {
        let separator = SEPARATORS.into_iter().find(|separator| line.contains(*separator));
        let mut fields = split(line, separator.unwrap_or(','));
        // Spreadsheets add empty columns.
        while fields.last().is_some_and(String::is_empty) {
            fields.pop();
        }
        let is_name = |field: &String| {
            field.len() <= 40
                && field.starts_with(|c: char| c.is_ascii_alphabetic())
                && !field.contains(['.', ':', '/'])
                && (separator.is_some() || !field.contains(' '))
        };
        if !fields.iter().all(is_name) {
            return None;
        }
        let address = fields.iter().position(|field| is_address(field) && !is_end(field))?;
        let end = fields.iter().position(|field| is_end(field)).filter(|end| *end > address);
        let end = end.or_else(|| fields.iter().position(|field| is_end_of(field, &fields[address])));
        let is_length = |(index, field): (usize, &String)| index > address && has_word(field, LENGTH_WORDS);
        let length = fields.iter().enumerate().position(is_length);
        Some(Self { separator: separator.unwrap_or(','), address, end, length })
    }

    pub(super) fn select(&self, line: &str) -> Option<Row> {
        let fields = split(line, self.separator);
        let address = fields.get(self.address)?.clone();
        let field = |index: Option<usize>| index.and_then(|index| fields.get(index).cloned());
        let used = |index: &usize| [Some(self.address), self.end, self.length].contains(&Some(*index));
        let rest: Vec<&str> =
            fields.iter().enumerate().filter(|(index, _)| !used(index)).map(|(_, f)| f.as_str()).collect();
        Some(Row { address, end: field(self.end), length: field(self.length), text: rest.join(" ") })
    }
}

/// Also finds the last word of `DstIP`.
fn has_word(field: &str, words: &[&str]) -> bool {
    if field.ends_with("IP") && words.contains(&"ip") {
        return true;
    }
    field.to_ascii_lowercase().split(|c: char| !c.is_ascii_alphabetic()).any(|word| words.contains(&word))
}

/// `dst_ip`, `IP Address`, `Netblock`, `Start`; not `first_seen`.
fn is_address(field: &str) -> bool {
    has_word(field, ADDRESS_WORDS) || START_NAMES.iter().any(|name| field.eq_ignore_ascii_case(name))
}

/// `End`, `end_ip`; not `last_online`.
fn is_end(field: &str) -> bool {
    has_word(field, END_WORDS) && (has_word(field, ADDRESS_WORDS) || !field.contains(['_', ' ']))
}

/// `end_ip` for `start_ip`. Only such a pair is a range in either order: `to_ip,from_ip` may be a connection.
fn is_end_of(field: &str, start: &str) -> bool {
    let start = start.to_ascii_lowercase();
    start.contains("start") && field.eq_ignore_ascii_case(&start.replace("start", "end"))
}

/// Splits a row into its fields, without quotes and surrounding blanks.
pub(super) fn split(line: &str, separator: char) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut quoted = false;
    for c in line.chars() {
        match c {
            '"' => quoted = !quoted,
            c if c == separator && !quoted => fields.push(String::new()),
            c => fields.last_mut().expect("there is always a field").push(c),
        }
    }
    fields.iter_mut().for_each(|field| *field = field.trim().to_owned());
    fields
}
