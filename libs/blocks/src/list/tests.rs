#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

/// The entries as `block text`, with `!` before exceptions.
fn entries(content: &[u8]) -> Vec<String> {
    let parsed = parse(content);
    assert_eq!(parsed.errors, [], "{}", String::from_utf8_lossy(content));
    let line = |entry: &Entry| {
        let mark = if entry.excluded { "!" } else { "" };
        format!("{mark}{} {}", entry.block, parsed.texts[entry.text as usize]).trim_end().to_owned()
    };
    parsed.entries.iter().map(line).collect()
}

fn errors(content: &str) -> Vec<(usize, String)> {
    parse(content.as_bytes()).errors.into_iter().map(|error| (error.line, error.reason.to_string())).collect()
}

#[test]
fn single_lines_parse_as_they_are_published() {
    let table: &[(&str, &[&str])] = &[
        ("198.51.100.7", &["198.51.100.7/32"]),
        ("198.51.100.0/24;SBL100001", &["198.51.100.0/24 SBL100001"]),
        ("198.51.100.0/24 ; SBL100001", &["198.51.100.0/24 SBL100001"]),
        ("203.0.113.7#ssh", &["203.0.113.7/32 ssh"]),
        ("203.0.113.7 // ssh", &["203.0.113.7/32 ssh"]),
        ("203.0.113.7,ssh,2026", &["203.0.113.7/32 ssh,2026"]),
        ("\"203.0.113.7\",\"ssh\"", &["203.0.113.7/32 ssh"]),
        ("203.0.113.7:8080", &["203.0.113.7/32"]),
        ("203.0.113.7:127.0.0.2:a proxy", &["203.0.113.7/32 a proxy"]),
        ("203.0.113.7 :127.0.0.2:a proxy", &["203.0.113.7/32 a proxy"]),
        ("!203.0.113.7 friends", &["!203.0.113.7/32 friends"]),
        ("203.0.113.7 - not a range", &["203.0.113.7/32 - not a range"]),
        ("203.0.113.7 - 3 hits", &["203.0.113.7/32 - 3 hits"]),
        // Ranges.
        ("198.51.100.0 - 198.51.100.255 Example Hosting", &["198.51.100.0/24 Example Hosting"]),
        ("198.51.100.0- 198.51.100.255", &["198.51.100.0/24"]),
        ("198.51.100.0-198.51.100.255", &["198.51.100.0/24"]),
        ("198.51.100.0 – 198.51.100.255", &["198.51.100.0/24"]),
        ("198.51.100.0\t198.51.100.255\t24\tExample", &["198.51.100.0/24 24\tExample"]),
        ("198.51.100.4,198.51.100.7,Example", &["198.51.100.4/30 Example"]),
        ("2001:db8:: - 2001:db8:0:ffff:ffff:ffff:ffff:ffff", &["2001:db8::/48"]),
        ("Example: Hosting:198.51.100.0-198.51.100.255", &["198.51.100.0/24"]),
        // Networks and netmasks.
        ("198.51.100.0 255.255.255.0", &["198.51.100.0/24"]),
        ("198.51.100.0/255.255.255.0 text", &["198.51.100.0/24 text"]),
        ("198.51.100.0 0.0.0.255", &["198.51.100.0/24"]),
        ("198.51.100.0 /24 text", &["198.51.100.0/24 text"]),
        ("198.051.100.000 - 198.051.100.255 , 000 , Example", &["198.51.100.0/24 000 , Example"]),
        ("198.51.100[.]7", &["198.51.100.7/32"]),
        // The short forms of rbldnsd and hosts.allow.
        ("127.0.0", &["127.0.0.0/24"]),
        ("127/24", &["127.0.0.0/24"]),
        ("127-127.0.0", &["127.0.0.0/24"]),
        ("127.0.0.0-255", &["127.0.0.0/24"]),
        ("172.16-31 dialup", &["172.16.0.0/12 dialup"]),
        ("172.16-172.31", &["172.16.0.0/12"]),
        ("172.16.0-172.31.255", &["172.16.0.0/12"]),
        ("172.16/12", &["172.16.0.0/12"]),
        ("127.16.0-31", &["127.16.0.0/19"]),
        ("192.168.", &["192.168.0.0/16"]),
        ("192.0.2.*", &["192.0.2.0/24"]),
        ("2001:db8:c000/36", &["2001:db8:c000::/36"]),
        ("2001:db8:def7:4242", &["2001:db8:def7:4242::/64"]),
        ("!2001:db8::bead # exclusion", &["!2001:db8::bead/128 exclusion"]),
        // The formats of other programs.
        ("add drop 198.51.100.0/24 timeout 0", &["198.51.100.0/24 timeout 0"]),
        ("add drop 198.51.100.0/25 timeout 0 nomatch comment \"x\"", &["!198.51.100.0/25 timeout 0 nomatch comment x"]),
        ("add drop 198.51.100.0/25 comment \"has nomatch\"", &["198.51.100.0/25 comment has nomatch"]),
        ("deny 198.51.100.0/24;", &["198.51.100.0/24"]),
        ("Deny from 198.51.100.0/24", &["198.51.100.0/24"]),
        ("Require not ip 198.51.100.0/24", &["198.51.100.0/24"]),
        ("route:          198.51.100.0/24", &["198.51.100.0/24"]),
        ("inetnum:        198.51.100.0 - 198.51.100.255", &["198.51.100.0/24"]),
        ("ALL: 198.51.100.", &["198.51.100.0/24"]),
        // Several blocks, and what only looks like it.
        ("Deny from 198.51.100.0/24 192.0.2.1", &["198.51.100.0/24", "192.0.2.1/32"]),
        ("deny 192.0.2.1 192.0.2.9;", &["192.0.2.1/32", "192.0.2.9/32"]),
        ("198.51.100.0/24,203.0.113.0/24", &["198.51.100.0/24", "203.0.113.0/24"]),
        ("Require not ip 192.0.2.1 192.0.2.9 198.51.100.0/24", &["192.0.2.1/32", "192.0.2.9/32", "198.51.100.0/24"]),
        ("2001:db8::1, 2001:db8::7, 192.0.2.1", &["2001:db8::1/128", "2001:db8::7/128", "192.0.2.1/32"]),
        ("198.51.100.0/24 192.0.2.1", &["198.51.100.0/24 192.0.2.1"]),
        ("198.51.100.0 255.255.255.0 192.0.2.1", &["198.51.100.0/24 192.0.2.1"]),
        ("198.51.100.0 198.51.100.255 192.0.2.1", &["198.51.100.0/24 192.0.2.1"]),
    ];
    for (line, expected) in table {
        assert_eq!(entries(line.as_bytes()), *expected, "{line}");
    }
    assert_eq!(entries(b"198.51.100.1-99").len(), 8);
}

#[test]
fn whole_files_parse_as_they_are_published() {
    let table: &[(&[u8], &[&str])] = &[
        (b"\xef\xbb\xbf198.51.100.7\r\n203.0.113.9\r\n", &["198.51.100.7/32", "203.0.113.9/32"]),
        (b"\xff\xfe1\x000\x00/\x008\x00\n\x00", &["10.0.0.0/8"]),
        (b"198.51.100.7\r203.0.113.9\r", &["198.51.100.7/32", "203.0.113.9/32"]),
        (b"create drop hash:net\nadd drop 10.0.0.0/8\n", &["10.0.0.0/8"]),
        (b":127.0.0.2:Listed\n10.1.2.0/24\n10.1 a /16\n11.0.0.0/8 ; why", &[
            "10.1.2.0/24 Listed",
            "10.1.0.0/16 a /16",
            "11.0.0.0/8 Listed",
        ]),
        (b"# top 20\nStart\tEnd\tNetblock\tAttacks\tName\n198.51.100.0\t198.51.100.255\t24\t77\tEXAMPLE\n", &[
            "198.51.100.0/24 24 77 EXAMPLE",
        ]),
        (b"# botnets\n\"first_seen_utc\",\"dst_ip\",\"dst_port\",\"last_online\"\n\"2026-01-17 07:30:05\",\"198.51.100.33\",\"4643\",\"2026-02-01\"\n", &[
            "198.51.100.33/32 2026-01-17 07:30:05 4643 2026-02-01",
        ]),
        (b"# Firstseen,DstIP,DstPort\n2026-01-17 07:30:05,198.51.100.33,4643\n", &[
            "198.51.100.33/32 2026-01-17 07:30:05 4643",
        ]),
        (b"start_ip,end_ip,country\n198.51.100.0,198.51.100.255,DE\n2001:db8::,2001:db8::ffff,FR\n", &[
            "198.51.100.0/24 DE",
            "2001:db8::/112 FR",
        ]),
        (b"end_ip,start_ip,country\n198.51.100.255,198.51.100.0,DE\n", &["198.51.100.0/24 DE"]),
        (b"to_ip,from_ip\n203.0.113.9,198.51.100.1\n", &["198.51.100.1/32 203.0.113.9"]),
        (b"network;asn\n198.51.100.0/24;64500\n", &["198.51.100.0/24 64500"]),
        (b"Name;Network;Mask\nX;198.51.100.0;255.255.255.0\nY;203.0.113.0;24\n", &["198.51.100.0/24 X", "203.0.113.0/24 Y"]),
        (b"date,range\n2026-01-01,198.51.100.0 - 198.51.100.255\n", &["198.51.100.0/24 2026-01-01"]),
        (b"id,source,ip,reason\n1,crowdsec,Ip:198.51.100.7,ssh-bf\n", &["198.51.100.7/32 1 crowdsec ssh-bf"]),
        (b"sep=,\n,,,\nreason,ip,,\nspam,198.51.100.1,,\n,,,\n", &["198.51.100.1/32 spam"]),
        (b"ip\n198.51.100.1\n", &["198.51.100.1/32"]),
        (b"# lists, IP ranges\n198.51.100.0/24, SBL7\n", &["198.51.100.0/24 SBL7"]),
        (b"{\"cidr\":\"198.51.100.0/24\",\"sblid\":\"SBL1\"}", &["198.51.100.0/24 SBL1"]),
        (b"{\"cidr\":\"198.51.100.0/24\",\"sblid\":\"SBL1\",\"rir\":\"ripencc\"}\n{\"cidr\":\"2001:db8::/32\",\"sblid\":\"SBL2\"}\n{\"type\":\"metadata\",\"timestamp\":1797544800,\"records\":2}\n", &[
            "198.51.100.0/24 SBL1",
            "2001:db8::/32 SBL2",
        ]),
        (b"{\"syncToken\":\"17\",\"prefixes\":[{\"ip_prefix\":\"198.51.100.0/24\",\"region\":\"eu-1\",\"service\":\"EC2\"}],\"ipv6_prefixes\":[{\"ipv6_prefix\":\"2001:db8::/32\",\"region\":\"eu-1\",\"service\":\"S3\"}]}", &[
            "198.51.100.0/24 EC2 eu-1",
            "2001:db8::/32 S3 eu-1",
        ]),
        (b"{\n \"prefixes\": [ { \"ipv4Prefix\": \"198.51.100.0/24\", \"scope\": \"eu\" } ]\n}\n", &["198.51.100.0/24 eu"]),
        (b"{\"values\":[{\"name\":\"Storage\",\"properties\":{\"addressPrefixes\":[\"198.51.100.0/24\",\"2001:db8::/32\"]}}]}", &[
            "198.51.100.0/24 Storage",
            "2001:db8::/32 Storage",
        ]),
        (b"{\"items\":[{\"network\":\"198.51.100.0\",\"mask_len\":24,\"cidr\":\"198.51.100.0/24\",\"mask\":\"255.255.255.0\"}]}", &["198.51.100.0/24"]),
        (b"[{\"source\":{\"ip\":\"198.51.100.7\",\"range\":\"198.51.100.0/24\"}}]", &["198.51.100.7/32"]),
        (b"[\"198.51.100.0/24\",\"203.0.113.7\"]", &["198.51.100.0/24", "203.0.113.7/32"]),
        (b"[{\"start\":\"198.51.100.0\",\"end\":\"198.51.100.255\",\"country\":\"DE\"}]", &["198.51.100.0/24 DE"]),
        (b"# nothing is listed today\n", &[]),
        (b"", &[]),
    ];
    for (content, expected) in table {
        assert_eq!(entries(content), *expected, "{}", String::from_utf8_lossy(content));
    }
}

#[test]
fn ambiguous_and_foreign_lines_are_refused_with_their_number() {
    let table = [
        ("# a\n42 198.51.100.7\n", 2, "may be a count"),
        ("     42 198.51.100.7\n", 1, "may be a count"),
        ("10\n", 1, "may be a count"),
        ("20-30\n", 1, "may be a count"),
        ("192.0.2.1 203.0.113.9\n", 1, "192.0.2.1-203.0.113.9"),
        ("10.0.0.9-10.0.0.1\n", 1, "not a range"),
        ("10.0.0.0/33\n", 1, "0 to 32 bits"),
        ("10.0.0.0/8\nnonsense\n", 2, "\"nonsense\" is not"),
        ("10.0.0.0/8\nRequire ip 198.51.100.7\n", 2, "198.51.100.7\" is not"),
        ("You can fetch this list every 30 minutes only.\n", 1, "is not an address"),
        ("Sorry, your IP has no access\n", 1, "no entries"),
        ("12:30:45 restarted\n", 1, "is not an address"),
        ("<!DOCTYPE html>\n<p>10.0.0.1</p>\n", 1, "web page"),
        ("{\"error\":\"too many requests\"}", 1, "no entries"),
        ("{\"prefixes\":[{\"ip_prefix\":\"198.51.100.0/24\"", 1, "not valid JSON"),
        ("{\"cidr\":\"10.0.0.0/8\"}\n{\"cidr\":\"11.0", 2, "not valid JSON"),
        ("{\"cidr\":\"10.0.0.0/8\"}\n{\"type\":\"metadata\",\"records\":9}\n", 2, "announces 9 entries and has 1"),
    ];
    for (content, line, reason) in table {
        let errors = errors(content);
        assert!(errors.len() == 1 && errors[0].0 == line && errors[0].1.contains(reason), "{content}: {errors:?}");
    }
}

#[test]
fn ranges_split_into_the_fewest_blocks() {
    let split = |family, first, last| split_range(family, first, last).iter().map(Block::to_string).collect::<Vec<_>>();
    assert_eq!(split(Family::V6, 0, u128::MAX), ["::/0"]);
    assert_eq!(split(Family::V4, 0, u128::from(u32::MAX)), ["0.0.0.0/0"]);
    assert_eq!(split(Family::V4, 1, 6).len(), 4);
    assert_eq!(split(Family::V6, u128::MAX, u128::MAX).len(), 1);
}

proptest! {
    #[test]
    fn ranges_keep_exactly_their_addresses(first in 0_u32..5_000, more in 0_u32..900, form in 0..4) {
        let (first, last) = (crate::Address::V4(first), crate::Address::V4(first + more));
        let line = match form {
            0 => format!("{first}-{last}"),
            1 => format!("{first} - {last} text"),
            2 => format!("start,end\n{first},{last}"),
            _ => format!("[{{\"start\":\"{first}\",\"end\":\"{last}\"}}]"),
        };
        let parsed = parse(line.as_bytes());
        prop_assert_eq!(parsed.refused, 0, "{}", line);
        let mut next = first.number();
        for entry in parsed.entries {
            prop_assert_eq!(entry.block.first(), next);
            next = entry.block.last() + 1;
        }
        prop_assert_eq!(next, last.number() + 1);
    }

    #[test]
    fn arbitrary_content_never_panics(
        text in "([!:;#0-9a-f./ ,–\"{}\\[\\]-]{0,20}\n){0,6}|\\PC{0,80}",
        bytes in proptest::collection::vec(any::<u8>(), 0..80),
    ) {
        let _ = (parse(text.as_bytes()), parse(&bytes));
    }
}
