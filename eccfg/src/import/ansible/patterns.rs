//! The hosts of a pattern in an inventory, such as `web[01:20]:2222`.

/// The hosts of one pattern.
const MAX_HOSTS: usize = 10_000;
const LETTERS: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Splits the port of SSH off. An IPv6 address has one only behind brackets.
pub(super) fn with_port(pattern: &str) -> (&str, Option<u16>) {
    let Some((host, Ok(port))) = pattern.rsplit_once(':').map(|(host, port)| (host, port.parse())) else {
        return (pattern, None);
    };
    if let Some(address) = host.strip_circumfix('[', ']') {
        return (address, Some(port));
    }
    let mut outside_ranges = host.split(['[', ']']).step_by(2);
    if outside_ranges.any(|part| part.contains(':')) { (pattern, None) } else { (host, Some(port)) }
}

/// Expands ranges such as `[01:20]` and `[a:f:2]`. The error is a message.
pub(super) fn expanded(pattern: &str) -> Result<Vec<String>, String> {
    let Some((head, rest)) = pattern.split_once('[') else { return Ok(vec![pattern.to_owned()]) };
    let invalid = || format!("{pattern} is no range of at most {MAX_HOSTS} hosts, such as web[01:20]");
    let (range, tail) = rest.split_once(']').ok_or_else(invalid)?;
    let members = members(range).unwrap_or_default();
    let tails = expanded(tail)?;
    if !(1..=MAX_HOSTS).contains(&(members.len() * tails.len())) {
        return Err(invalid());
    }
    Ok(members.iter().flat_map(|member| tails.iter().map(move |tail| format!("{head}{member}{tail}"))).collect())
}

fn members(range: &str) -> Option<Vec<String>> {
    let (first, rest) = range.split_once(':')?;
    let (last, step) = rest.split_once(':').unwrap_or((rest, "1"));
    let step = step.parse::<usize>().ok().filter(|step| *step > 0)?;
    let width = first.len();
    if let (Ok(first), Ok(last)) = (format!("0{first}").parse::<u32>(), last.parse::<u32>()) {
        let numbers = (first..=last).step_by(step).take(MAX_HOSTS + 1);
        return Some(numbers.map(|number| format!("{number:0width$}")).collect());
    }
    let letters =
        LETTERS.get(LETTERS.find(first.parse::<char>().ok()?)?..=LETTERS.find(last.parse::<char>().ok()?)?)?;
    Some(letters.chars().step_by(step).map(String::from).collect())
}
