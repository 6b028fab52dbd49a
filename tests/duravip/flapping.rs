//! A flapping member: failovers are never delayed, but addresses move back later each time.

use std::time::{Duration, Instant};

use lab::addresses::Lab;

use crate::duravip::{SETTINGS, owned_by, vips};

#[test]
#[ignore = "release tier"]
fn a_flapping_member_gets_addresses_back_later() {
    let mut lab = Lab::new(3, &format!("{SETTINGS}{}", vips(4, 0)));
    lab.start_all();
    let victim = lab.names().into_iter().find(|name| *name != lab.leader()).unwrap();
    for departures in 1..=3_u32 {
        lab.kill(&victim);
        lab.wait_settled_with("everything on the others", |after| owned_by(after, &victim).is_empty());
        let restarted = Instant::now();
        lab.start(&victim);
        lab.wait_settled_with("addresses given back", |after| !owned_by(after, &victim).is_empty());
        // Half a second at first, doubled with each departure. A busy machine can only make it longer.
        let least = Duration::from_millis(500) * (1 << (departures - 1));
        assert!(restarted.elapsed() >= least, "given back after {:?}, departure {departures}", restarted.elapsed());
        let shown = lab.json(&lab.leader(), "members").unwrap();
        let member = shown["members"].as_array().unwrap().iter().find(|member| member["name"] == *victim).unwrap();
        assert!(member["departures"].as_u64().is_some_and(|counted| counted >= departures.into()), "{shown}");
    }
}
