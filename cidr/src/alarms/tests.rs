#![allow(clippy::unwrap_used)]
use super::*;

fn alarms_with(node: &str, rule: Alarm, limits: Blocked) -> Alarms {
    let mut alarms = Alarms::new(node);
    let never = ["10.0.0.11", "192.0.2.0/24"].map(|block| block.parse::<Block>().unwrap()).into();
    let limits = Blocked { block_private: true, ..limits };
    alarms.configure(BTreeMap::from([("fail".into(), rule)]), never, &limits, 0);
    alarms
}

fn alarms(prefix: u8, max_blocks: u32) -> Alarms {
    alarms_with("n1", Alarm { prefix, ..Alarm::default() }, Blocked { max_blocks, ..Blocked::default() })
}

/// Counts an event now.
fn count(alarms: &mut Alarms, address: &str, amount: i64, now: Timestamp) -> Option<String> {
    alarms.count("fail", address.parse().unwrap(), amount, now, now).map(|raised| raised.entry.block)
}

fn running(alarms: &Alarms, now: Timestamp) -> Vec<String> {
    alarms.running(now).map(|(block, _)| block.to_string()).collect()
}

fn by_hand(alarms: &mut Alarms, block: &str, for_s: i64, now: Timestamp) -> Result<BlockedEntry, BlockRefused> {
    alarms.block(block.parse().unwrap(), for_s, "by hand".into(), now)
}

#[test]
fn events_within_the_time_block_an_address() {
    let mut alarms = alarms(32, 100);
    for now in [1_000, 1_100, 1_200, 1_300] {
        assert_eq!(count(&mut alarms, "10.0.0.1", 1, now), None);
    }
    assert_eq!(count(&mut alarms, "10.0.0.1", 1, 1_601), None, "the first event is too old");
    assert_eq!(count(&mut alarms, "10.0.0.1", 1, 1_602).as_deref(), Some("10.0.0.1/32"));
    assert_eq!(count(&mut alarms, "2001:db8::1", 3, 1_700), None);
    assert_eq!(count(&mut alarms, "2001:db8::2", 3, 1_700).as_deref(), Some("2001:db8::/64"));
    // Lines of a log that is read late, and series without an alarm.
    assert_eq!(alarms.count("fail", "10.0.0.2".parse().unwrap(), 9, 1_000, 1_700), None);
    assert_eq!(alarms.count("spam", "10.0.0.2".parse().unwrap(), 9, 1_700, 1_700), None);
    assert_eq!(alarms.running(1_700).next().unwrap().1.reason, "fail: 5 within 10m");
    assert_eq!((running(&alarms, 1_700).len(), running(&alarms, 1_602 + 3_600).len()), (2, 1));
}

#[test]
fn late_and_early_events_do_not_count_for_longer() {
    let mut alarms = alarms(32, 100);
    let address = "10.0.0.1".parse().unwrap();
    let mut count = |time, now| alarms.count("fail", address, 2, time, now).is_some();
    assert!(!count(1_000, 1_000));
    assert!(!count(500, 1_001), "late, and over at 1100");
    assert!(!count(1_200, 1_200));
    assert!(!count(9_000, 1_700), "the clock of the log was ahead; those of 500 and 1000 are over");
    assert!(!count(2_400, 2_400), "all others are over");
}

#[test]
fn running_blocks_are_extended_from_time_to_time() {
    let mut alarms = alarms(32, 100);
    for (now, changes) in [(1_000, true), (1_001, false), (2_799, false), (2_800, true), (9_000, true)] {
        assert_eq!(count(&mut alarms, "10.0.0.1", 9, now).is_some(), changes, "{now}");
    }
}

#[test]
fn neighbours_of_protected_addresses_are_blocked_singly() {
    let mut alarms = alarms(24, 100);
    for address in ["10.0.0.11", "192.0.2.7"] {
        assert_eq!(count(&mut alarms, address, 9, 1_000), None, "{address}");
    }
    assert_eq!(count(&mut alarms, "10.0.0.1", 4, 1_000), None);
    assert_eq!(count(&mut alarms, "10.0.0.2", 1, 1_000), None, "it does not answer for its neighbour");
    assert_eq!(count(&mut alarms, "10.0.0.1", 1, 1_000).as_deref(), Some("10.0.0.1/32"));
    let foreign = BlockedEntry { block: "0.0.0.0/0".into(), until: 99_999, changed: 1_000, ..Default::default() };
    assert!(!alarms.merge(&foreign, 1_000));
    assert_eq!(
        by_hand(&mut alarms, "10.0.0.0/8", 9, 1_000),
        Err(BlockRefused::Protected("10.0.0.11".parse().unwrap()))
    );
}

#[test]
fn block_that_ends_first_makes_room() {
    let (mut one, mut other) = (alarms(32, 3), alarms(32, 3));
    by_hand(&mut one, "10.0.1.9", 100, 1_000).unwrap();
    for (now, address) in [(1_000, "10.0.1.1"), (1_001, "10.0.1.2"), (1_002, "10.0.1.3")] {
        let before = other.all(now);
        count(&mut one, address, 9, now).unwrap();
        one.changes_after(0, 10).0.iter().for_each(|entry| _ = other.merge(entry, now));
        assert!(!before.iter().any(|entry| one.merge(entry, now)), "a displaced block does not return");
    }
    for alarms in [&one, &other] {
        assert_eq!(running(alarms, 1_002), ["10.0.1.2/32", "10.0.1.3/32", "10.0.1.9/32"]);
        assert_eq!(alarms.usage().overflow, Overflow { displaced: 1, refused: 0, last: Some(1_002) });
    }
    assert!(count(&mut one, "10.0.1.1", 5, 1_003).is_some(), "it can be blocked again");
    for block in ["10.0.2.1", "10.0.2.2"] {
        by_hand(&mut one, block, 100, 1_003).unwrap();
    }
    assert_eq!(by_hand(&mut one, "10.0.2.3", 100, 1_003), Err(BlockRefused::NoRoom));
    assert_eq!(one.count("fail", "10.0.3.1".parse().unwrap(), 9, 1_003, 1_003).unwrap().outcome, Outcome::NoRoom);
}

#[test]
fn removed_blocks_stay_removed_on_all_nodes() {
    let (mut one, mut other) = (alarms(32, 100), alarms(32, 100));
    count(&mut one, "10.0.0.1", 9, 1_000).unwrap();
    by_hand(&mut one, "10.0.0.1", 9_999, 1_000).unwrap();
    one.all(1_000).iter().for_each(|entry| assert!(other.merge(entry, 1_000)));
    // Nothing uses the list, and events go on.
    for alarms in [&mut one, &mut other] {
        assert_eq!(count(alarms, "10.0.0.1", 4, 1_000), None);
    }
    let removed = one.unblock(&"10.0.0.1".parse().unwrap(), 1_000);
    assert_eq!(removed.len(), 1);
    // The other node reports its version once more before it learns of the removal.
    other.all(1_000).iter().for_each(|entry| assert!(!one.merge(entry, 1_000)));
    assert!(other.merge(&removed[0], 1_000));
    assert!(running(&one, 1_001).is_empty() && running(&other, 1_001).is_empty());
    for alarms in [&mut one, &mut other] {
        assert_eq!(count(alarms, "10.0.0.1", 1, 1_001), None, "former events count again");
    }
    assert!(count(&mut other, "10.0.0.1", 4, 1_001).is_some());
}

#[test]
fn no_alarm_shortens_a_block_by_hand() {
    let mut alarms = alarms(32, 100);
    by_hand(&mut alarms, "10.0.0.1", 86_400, 1_000).unwrap();
    count(&mut alarms, "10.0.0.1", 9, 2_000).unwrap();
    assert_eq!(running(&alarms, 80_000), ["10.0.0.1/32"]);
}

#[test]
fn block_by_hand_goes_only_when_it_is_named() {
    let mut alarms = alarms(32, 100);
    for block in ["198.51.0.0/16", "198.51.100.0/24", "198.51.100.7"] {
        by_hand(&mut alarms, block, 999, 1_000).unwrap();
    }
    count(&mut alarms, "198.51.100.8", 9, 1_000).unwrap();
    alarms.unblock(&"198.51.100.0/24".parse().unwrap(), 1_000);
    assert_eq!(running(&alarms, 1_001), ["198.51.0.0/16", "198.51.100.7/32"]);
}

#[test]
fn clients_behind_nat64_are_blocked_singly() {
    assert_eq!(count(&mut alarms(32, 100), "64:ff9b::cb00:714d", 9, 1_000).unwrap(), "64:ff9b::cb00:714d/128");
}

#[test]
fn repeat_offenders_get_longer_blocks() {
    let rule = Alarm { max_block_for: Some(HumanDuration::from_secs(5 * 3_600)), ..Alarm::default() };
    let mut alarms = alarms_with("n1", rule, Blocked::default());
    let mut hours = |now| {
        let raised = alarms.count("fail", "10.0.0.1".parse().unwrap(), 5, now, now).unwrap();
        (raised.entry.until - now) / 3_600
    };
    assert_eq!([0, 20_000, 40_000, 60_000, 80_000, 900_000].map(&mut hours), [1, 2, 4, 5, 5, 1]);
}

#[test]
fn reporting_alarm_blocks_nothing() {
    let mut alarms = alarms_with("n1", Alarm { report_only: true, ..Alarm::default() }, Blocked::default());
    assert_eq!(alarms.count("fail", "10.0.0.1".parse().unwrap(), 5, 9, 9).unwrap().outcome, Outcome::Reported);
    assert_eq!(count(&mut alarms, "10.0.0.1", 5, 10), None, "it is reported once");
    assert_eq!((alarms.reported(10).count(), alarms.all(10), alarms.changes_after(0, 9).0), (1, vec![], vec![]));
}

#[test]
fn flood_neither_grows_memory_nor_hides_an_offender() {
    let limits = Blocked { max_watched: 10_000, ..Blocked::default() };
    let rule = Alarm { across: Across::Subcluster, ..Alarm::default() };
    let [mut one, mut other] = ["n1", "n2"].map(|node| alarms_with(node, rule, limits.clone()));
    let mut cursor = Cursor::default();
    count(&mut one, "203.0.113.9", 2, 1_000);
    for number in 0..100_000 {
        one.count("fail", Address::V4(0x2000_0000 + number), 1, 1_001, 1_001);
        if number % 10_000 == 0 {
            let page = one.page(cursor, 1_001);
            assert!(page.rows.len() <= 2_001 && other.merge_page("n1", &page, 1_001).is_empty());
            cursor = page.next;
        }
    }
    assert!([&one, &other].iter().all(|alarms| alarms.usage().watched <= 10_000 && alarms.usage().forgotten > 0));
    count(&mut other, "203.0.113.9", 2, 1_002);
    count(&mut one, "203.0.113.9", 1, 1_002);
    let raised = other.merge_page("n1", &one.page(cursor, 1_002), 1_002);
    assert_eq!(raised.len(), 1, "the next page has it, although thousands wait");
    assert_eq!(raised[0].entry.nodes, ["n1", "n2"]);
}

#[test]
fn blocks_keep_their_time_when_the_clock_returns() {
    const AHEAD: Timestamp = 1_826 * 86_400;
    let mut alarms = alarms(32, 100);
    by_hand(&mut alarms, "10.0.0.1", 86_400, 1_000).unwrap();

    alarms.follow_clock(AHEAD);
    by_hand(&mut alarms, "10.0.0.2", 600, AHEAD).unwrap();
    assert!(count(&mut alarms, "10.0.0.3", 9, AHEAD).is_some());
    assert_eq!(count(&mut alarms, "10.0.0.4", 4, AHEAD), None);
    alarms.saved(AHEAD);
    assert_eq!(running(&alarms, AHEAD), ["10.0.0.2/32", "10.0.0.3/32"]);

    alarms.follow_clock(2_000);
    let ends: Vec<Timestamp> = alarms.running(2_000).map(|(_, entry)| entry.until).collect();
    assert_eq!(ends, [87_400, 2_600, 5_600]);
    assert_eq!(count(&mut alarms, "10.0.0.4", 1, 2_001), None, "events of the future would count for years");
    alarms.unblock(&"10.0.0.3".parse().unwrap(), 2_001);
    assert_eq!(running(&alarms, 2_601), ["10.0.0.1/32"]);
}

fn addresses(own: &[&str], others: &[&str]) -> NodeAddresses {
    let all: BlockSet = own.iter().chain(others).map(|address| address.parse::<Block>().unwrap()).collect();
    NodeAddresses { own: own.iter().map(|address| address.parse::<Block>().unwrap()).collect(), all: Arc::new(all) }
}

fn in_effect(alarms: &Alarms, now: Timestamp) -> Vec<String> {
    alarms.in_effect(now).map(|(block, _)| block.to_string()).collect()
}

#[test]
fn reported_address_exempts_only_itself() {
    let mut alarms = alarms(30, 100);
    alarms.set_interfaces(addresses(&[], &["10.1.0.1"]), 1_000);
    assert_eq!(count(&mut alarms, "10.1.0.1", 9, 1_000), None);
    assert_eq!(count(&mut alarms, "10.1.0.2", 3, 1_000), None);
    assert_eq!(count(&mut alarms, "10.1.0.3", 2, 1_000).as_deref(), Some("10.1.0.0/30"));
    assert_eq!(in_effect(&alarms, 1_000), ["10.1.0.0/32", "10.1.0.2/31"]);
    by_hand(&mut alarms, "10.1.0.0/24", 600, 1_000).unwrap();
    by_hand(&mut alarms, "10.1.0.1", 600, 1_000).unwrap_err();
}

#[test]
fn reported_address_suspends_block_made_by_hand() {
    let mut first = alarms(32, 100);
    let mut second = alarms(32, 100);
    let entry = by_hand(&mut first, "10.1.0.1", 600, 1_000).unwrap();
    first.set_interfaces(addresses(&[], &["10.1.0.1"]), 1_001);
    second.set_interfaces(addresses(&[], &["10.1.0.1"]), 1_001);
    assert!(second.merge(&entry, 1_001));
    assert!(in_effect(&first, 1_001).is_empty());

    first.set_interfaces(NodeAddresses::default(), 1_002);
    assert_eq!(in_effect(&first, 1_002), ["10.1.0.1/32"]);

    let removed = first.unblock(&"10.1.0.1".parse().unwrap(), 1_003);
    assert!(second.merge(&removed[0], 1_003));
    assert!(running(&second, 1_003).is_empty(), "a suspended block can be removed");
}

#[test]
fn node_never_drops_its_own_network() {
    let mut alarms = alarms(24, 100);
    alarms.set_interfaces(addresses(&["10.1.0.1"], &[]), 1_000);
    let entry = BlockedEntry { block: "10.1.0.0/24".into(), until: 9_000, changed: 1_000, ..Default::default() };
    assert!(!alarms.merge(&entry, 1_000));
    assert!(alarms.merge(&BlockedEntry { by_hand: true, ..entry }, 1_000));
    assert!(in_effect(&alarms, 1_000).is_empty());
    assert_eq!(count(&mut alarms, "10.1.0.2", 5, 1_000).as_deref(), Some("10.1.0.2/32"));
}

/// A node that expects three lines in ten minutes, and has started at this time.
fn expecting_lines(node: &str, started: Timestamp) -> Alarms {
    let across = Across::Subcluster;
    let rule = Alarm { count: 3, across, report_only: true, counts_lines: true, is_minimum: true, ..Alarm::default() };
    let mut alarms = Alarms::new(node);
    alarms.follow_clock(started);
    alarms.configure(BTreeMap::from([("fail".into(), rule)]), Vec::new(), &Blocked::default(), started);
    alarms
}

fn lacks_lines(alarms: &mut Alarms, now: Timestamp) -> bool {
    !alarms.below_minimum(now).is_empty()
}

#[test]
fn minimum_counts_the_lines_of_all_nodes() {
    let mut busy = expecting_lines("n1", 1_000);
    let mut spare = expecting_lines("n2", 1_000);
    assert!(!lacks_lines(&mut spare, 1_599), "it has just started");
    assert!(lacks_lines(&mut spare, 1_600));
    assert_eq!(count(&mut busy, "0.0.0.0", 2, 1_700), None);
    spare.merge_page("n1", &busy.page(Cursor::default(), 1_700), 1_700);
    assert!(lacks_lines(&mut spare, 1_700));
    assert_eq!(count(&mut spare, "0.0.0.0", 1, 1_800), None, "enough lines raise nothing");
    assert!(!lacks_lines(&mut spare, 2_299));
    assert!(lacks_lines(&mut spare, 2_300));
}

#[test]
fn restart_neither_begins_nor_ends_a_shortage() {
    for (stopped, was_short) in [(1_500, false), (1_700, true)] {
        let saved = expecting_lines("n1", 1_000).saved(stopped);
        let mut restarted = expecting_lines("n1", 9_000);
        restarted.restore(saved, 9_000);
        assert_eq!(lacks_lines(&mut restarted, 9_000), was_short);
    }
}

#[test]
fn time_without_counting_is_no_shortage() {
    let mut alarms = expecting_lines("n1", 1_000);
    alarms.interrupt("fail", 1_500);
    assert!(!lacks_lines(&mut alarms, 2_099) && lacks_lines(&mut alarms, 2_100));
    alarms.follow_clock(9_000);
    assert!(!lacks_lines(&mut alarms, 9_599) && lacks_lines(&mut alarms, 9_600));
}

fn login(address: &str, time: Timestamp) -> Login {
    Login { address: address.parse().unwrap(), time }
}

#[test]
fn only_operators_block_private_networks_by_default() {
    let mut alarms = alarms(32, 100);
    count(&mut alarms, "10.0.0.1", 5, 1_000).unwrap();
    by_hand(&mut alarms, "10.0.0.2", 600, 1_000).unwrap();
    let entries = alarms.all(1_000);
    let saved = alarms.saved(1_000);

    let rules = BTreeMap::from([("fail".to_owned(), Alarm::default())]);
    let mut upgraded = Alarms::new("n2");
    upgraded.configure(rules.clone(), Vec::new(), &Blocked::default(), 1_000);
    upgraded.restore(saved, 1_000);
    alarms.configure(rules, Vec::new(), &Blocked::default(), 1_000);
    for mut alarms in [alarms, upgraded] {
        assert!(!alarms.merge(&entries[0], 1_001), "the block of a node that blocks private networks");
        for address in ["10.0.0.3", "172.16.0.1", "192.168.0.1", "100.64.0.1", "fd00::1"] {
            assert_eq!(count(&mut alarms, address, 5, 1_001), None, "{address}");
        }
        assert_eq!(running(&alarms, 1_001), ["10.0.0.2/32"]);
    }
}

#[test]
fn login_spares_its_client_for_a_week() {
    let mut alarms = alarms(32, 100);
    count(&mut alarms, "203.0.113.1", 5, 1_000).unwrap();
    let logins = [login("203.0.113.1", 1_000), login("2001:db8::1", 1_000), login("203.0.113.2", 9_000)];
    alarms.add_own_logins(&logins, 1_000);
    assert_eq!(running(&alarms, 1_000), [""; 0]);
    assert!(count(&mut alarms, "203.0.113.2", 5, 1_000).is_some(), "its login is in the future");

    let mut restarted = self::alarms(32, 100);
    restarted.restore(serde_json::from_slice(&alarms.saved(1_000).encode()).unwrap(), 1_000);
    let end = 1_000 + 7 * 86_400;
    for address in ["203.0.113.1", "2001:db8::2"] {
        assert_eq!(count(&mut restarted, address, 5, end - 1), None, "{address}");
        assert!(count(&mut restarted, address, 5, end).is_some(), "{address}");
    }
}

#[test]
fn login_leaves_a_gap_in_a_blocked_network() {
    let mut alarms = alarms(30, 100);
    let in_effect = |alarms: &Alarms| Vec::from_iter(alarms.in_effect(1_000).map(|(block, _)| block.to_string()));
    count(&mut alarms, "203.0.113.2", 5, 1_000).unwrap();
    let version = alarms.version(1_000);
    alarms.merge_logins(&[login("203.0.113.1", 1_000), login("203.0.113.5", 1_000)], 1_000);
    assert!(alarms.version(1_000) > version);
    assert_eq!(count(&mut alarms, "203.0.113.5", 5, 1_000), None);
    assert_eq!(in_effect(&alarms), ["203.0.113.0/32", "203.0.113.2/31"]);

    by_hand(&mut alarms, "203.0.113.5", 600, 1_000).unwrap();
    assert_eq!(in_effect(&alarms), ["203.0.113.0/32", "203.0.113.2/31", "203.0.113.5/32"]);
}

#[test]
fn only_new_logins_of_this_node_are_sent() {
    let mut alarms = alarms(32, 100);
    let logins = [login("203.0.113.1", 1_000), login("203.0.113.1", 1_300), login("203.0.113.1", 5_000)];
    alarms.add_own_logins(&logins, 5_000);
    alarms.merge_logins(&[login("203.0.113.2", 5_000)], 5_000);
    assert_eq!(alarms.spared().own_after(0), (vec![logins[0], logins[2]], 2));
    assert_eq!(alarms.spared().own_after(1), (vec![logins[2]], 2));
    assert_eq!(alarms.spared().own_after(2), (Vec::new(), 2));
}
