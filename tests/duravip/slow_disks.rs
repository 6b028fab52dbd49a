//! Disks on which a write takes longer than a promise lasts.

use std::time::Duration;

use lab::addresses::Lab;

use crate::duravip::{owned_by, vips, wait_for_text};

#[test]
#[ignore = "release tier"]
fn elections_and_leases_survive_slow_disks() {
    // The default lease and 300 ms per sync, both times twenty: a busy test machine has to keep the lease.
    let mut lab = Lab::new(3, &format!("{}{}", super::PATIENT, vips(3, 0)));
    lab.disks = lab.names().into_iter().map(|name| (name, Default::default())).collect();
    lab.start_all_with(1);
    lab.disks.values().for_each(|disk| disk.set(Duration::from_secs(6)));
    let leader = lab.leader();
    let others: Vec<String> = lab.names().into_iter().filter(|name| *name != leader).collect();
    lab.kill(&leader);
    lab.wait_settled_with("everything on the others", |owners| owned_by(owners, &leader).is_empty());
    lab.run_command(&others[0], &format!("drain {}", others[0]));
    lab.wait_settled_with("everything on the last one", |owners| owned_by(owners, &others[1]).len() == 3);
    wait_for_text(&lab, &others[0], "show", "is slow: a sync takes");
    wait_for_text(&lab, &others[0], "members", &format!("a round trip to {} takes", others[1]));
    assert_eq!(others.iter().map(|name| lab.lapses(name)).sum::<u64>(), 0);
    lab.disks.values().for_each(|disk| disk.set(Duration::ZERO));
}
