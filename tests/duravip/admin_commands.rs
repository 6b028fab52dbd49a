//! Planned operations: moves, drains, shutdowns and reloads, and manual changes of addresses.

use std::fs;

use lab::addresses::Lab;
use lab::network::ip;

use crate::duravip::prober::Prober;
use crate::duravip::{NONE, PATIENT, owned_by, unnecessary_moves, v4_address, vips};

#[test]
#[ignore = "system tier"]
fn planned_operations_keep_exactly_one_owner() {
    let mut lab = Lab::new(3, &format!("{PATIENT}{}", vips(5, 2)));
    let log = lab.file("n1", "hooks");
    let hook = |event: &str| {
        format!(
            "{event} = [\"sh\", \"-c\", \"echo $EC_VIP_EVENT $EC_VIP_ADDRESS $EC_VIP_INTERFACE >> {}\"]\n",
            log.display()
        )
    };
    let hooks = format!("[hook]\n{}{}", hook("acquired"), hook("released"));
    lab.configure(&format!("{PATIENT}{}{hooks}", vips(5, 2)));
    ip(&format!("-n {} addr add 10.77.250.9/32 dev eth0", lab.machine("n1").namespace));
    lab.start_all();
    let owners =
        lab.wait_settled_with("shares", |owners| lab.names().iter().all(|name| !owned_by(owners, name).is_empty()));
    let prober = Prober::start(&lab, owners.keys().copied());
    let owners = prober.wait_settled(&lab, "the start", |after| *after == owners);

    // A move pins the address, and moves only one.
    let address = owned_by(&owners, "n1")[0];
    lab.run_command("n3", &format!("move {address} to n2"));
    let after = prober.wait_settled(&lab, "the move", |after| after[&address] == "n2");
    let others: Vec<_> =
        owners.iter().filter(|(other, owner)| **other != address && after[*other] != **owner).collect();
    assert!(others.len() <= 1, "rebalancing answers a move with one other at most: {others:?}");
    lab.run_command("n1", "drain n2");
    prober.wait_settled(&lab, "the drain", |after| owned_by(after, "n2").is_empty());
    lab.run_command("n1", "undrain n2");
    prober.wait_settled(&lab, "the end of the drain", |after| after[&address] == "n2");
    lab.run_command("n1", &format!("unpin {address}"));

    // Manual changes: a managed address is restored, others are not touched.
    let owners = lab.wait_settled();
    let (managed, owner) = owners.iter().find(|(address, _)| address.is_ipv4()).unwrap();
    ip(&format!("-n {} addr del {managed}/32 dev eth0", lab.machine(owner).namespace));
    prober.wait_settled(&lab, "the address that was deleted by hand", |after| after[managed] == *owner);

    // A planned shutdown hands over; the daemon confirms that with its exit status, and leaves nothing
    // behind.
    for victim in [lab.leader(), "n2".to_owned()] {
        let before = lab.wait_settled();
        lab.stop(&victim);
        let after = prober.wait_settled(&lab, "the planned end", |after| owned_by(after, &victim).is_empty());
        assert_eq!(unnecessary_moves(&before, &after, &victim), NONE);
        lab.start(&victim);
        prober.wait_settled(&lab, "the return", |after| !owned_by(after, &victim).is_empty());
    }

    // A reload during a failover removes one address and adds one; the others are not affected.
    let before = lab.wait_settled();
    lab.kill("n3");
    let new = v4_address(100);
    let fewer = vips(5, 2).replace(&format!("[vip.\"{}\"]\n", v4_address(4)), &format!("[vip.\"{new}\"]\n"));
    lab.configure(&format!("{PATIENT}{fewer}{hooks}"));
    let after =
        lab.wait_settled_with("the reload", |after| after.contains_key(&new) && !after.contains_key(&v4_address(4)));
    let mut before = before;
    before.remove(&v4_address(4));
    assert_eq!(unnecessary_moves(&before, &after, "n3"), NONE);
    prober.assert_one_owner("the reload");
    assert!(lab.held()[&"10.77.250.9".parse().unwrap()].contains("n1"), "the node's own address was touched");

    // Hooks have run for each address.
    let lines = fs::read_to_string(&log).unwrap();
    for address in owners.keys() {
        let events: Vec<&str> = lines.lines().filter(|line| line.contains(&format!(" {address} eth0"))).collect();
        assert!(!events.is_empty(), "no hook ran for {address}:\n{lines}");
    }
    let shown = lab.duravip("n1", "history");
    assert!(String::from_utf8_lossy(&shown.stdout).contains("acquire"), "{shown:?}");
    let explained = lab.json("n2", &format!("explain {new}")).unwrap();
    assert_eq!(explained["address"], new.to_string());
    assert!(
        lab.json("n2", "simulate --without n1").unwrap()["moves"].as_array().is_some_and(|moves| !moves.is_empty())
    );
    let unknown = lab.duravip("n1", "move 10.9.9.9 to n1");
    assert!(!unknown.status.success(), "an unmanaged address was moved");
}
