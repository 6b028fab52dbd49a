//! What differs between machines: alternative names of interfaces, forwarding, and the permission to a priority.

use lab::addresses::Lab;
use lab::network::ip;
use lab::{eventually, ok};

use crate::duravip::{PATIENT, is_pinged, shell, vips, wait_for_state, wait_for_symptom, wait_for_text};

#[test]
#[ignore = "release tier"]
fn an_alternative_name_works_once_it_exists() {
    let name = "longer-than-a-primary-name";
    let mut lab = Lab::new(1, &format!("{PATIENT}[topology.'10.77.1.0/24']\ninterface = '{name}'\n{}", vips(1, 0)));
    lab.start("n1");
    wait_for_text(&lab, "n1", "explain 10.77.1.1", "the interface is missing");
    ip(&format!("-n {} link property add dev eth0 altname {name} altname other", lab.machine("n1").namespace));
    wait_for_state(&lab, "n1", "safe");
    eventually("an answer", || is_pinged(&lab, "10.77.1.1").then_some(()));
}

#[test]
#[ignore = "release tier"]
fn ipv6_announcements_continue_and_follow_forwarding() {
    let mut lab = Lab::new(1, &format!("{PATIENT}{}", vips(0, 2)));
    lab.start_all();
    // More rounds than an acquisition has announcements.
    for forwarding in [1, 0, 1, 0, 1] {
        ok(&mut shell(
            &lab.machine("n1").namespace,
            &format!("echo {forwarding} > /proc/sys/net/ipv6/conf/eth0/forwarding"),
        ));
        ip(&format!("-n {} neigh replace fd77::1:2 dev eth0 lladdr 02:00:00:00:00:99 nud stale", lab.outside()));
        eventually("a corrected neighbour", || {
            let entry = ok(&mut shell(&lab.outside(), "ip neigh show fd77::1:2"));
            (entry.contains("02:77:") && entry.contains("router") == (forwarding == 1)).then_some(())
        });
    }
}

#[test]
#[ignore = "release tier"]
fn a_missing_priority_is_reported() {
    let mut lab = Lab::new(1, &format!("{PATIENT}{}", vips(1, 0)));
    lab.wrap("n1", "prlimit --rtprio=0 setpriv --bounding-set -sys_nice --inh-caps -sys_nice");
    lab.start_all();
    wait_for_text(&lab, "n1", "show", "CAP_SYS_NICE");
    assert!(wait_for_symptom(&lab, "duravip-no-priority").contains("real-time"));
}
