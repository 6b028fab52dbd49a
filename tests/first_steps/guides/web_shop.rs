//! The guide that builds a web shop from blank machines, played while a client sends requests.
//!
//! `shop.sh` has what surrounds the guide, and what has to hold between its sections.

use lab::machines::{Debian, Image, Machines};

use super::player::{Guide, session};
use super::script;
use crate::first_steps::place_package;

const FLEET: [&str; 4] = ["web1", "web2", "web3", "db"];
const OFFERED: [&str; 8] =
    ["chrony", "curl", "haproxy", "nftables", "openssh-server", "postgresql", "python3-psycopg2", "sudo"];

#[test]
#[ignore = "release tier"]
fn web_shop_rebuilds_a_machine_and_fails_no_request() {
    let blank = Image::new(Debian::Bookworm, &["ca-certificates", "systemd-timesyncd", "ufw"]).offering(&OFFERED);
    let admin = Image::new(Debian::Bookworm, &["ca-certificates", "curl", "openssh-client"]);
    let images: Vec<(&str, &Image)> = FLEET.iter().map(|name| (*name, &blank)).chain([("admin", &admin)]).collect();
    let mut machines = Machines::boot_images(&images);
    for (name, _) in images {
        prepare(&machines, name);
    }

    let mut guide = Guide::open("docs/more/web-shop.md");
    guide.play_through(&machines, "Start the first server");
    for file in ["admin-password", "ca.pem"] {
        let from = machines.root("web1").join("var/lib/eccluster/ecconfigd").join(file);
        machines.copy("admin", &from, &format!("/root/secrets/{file}"));
    }
    for (section, check) in [
        ("Open the shop", "shop_is_open"),
        ("An administrator leaves", "bob_is_locked_out"),
        ("Patch day", "voters_have_rebooted"),
        ("Retire a service", "address_has_stayed"),
    ] {
        guide.play_through(&machines, section);
        machines.follow_reboots();
        call(&machines, "admin", check);
    }
    machines.destroy("web3");
    machines.boot_anew("web3");
    prepare(&machines, "web3");
    guide.play_through(&machines, "Replace a machine");

    assert_eq!(call(&machines, "web3", "describe"), call(&machines, "web2", "describe"));
    call(&machines, "admin", "eccfg node maintain web3 --reboot; no_request_failed");
    machines.follow_reboots();
    assert_eq!(call(&machines, "web3", "describe"), call(&machines, "web2", "describe"));

    guide.play_through(&machines, "Change the database's password");
    guide.assert_finished();
    call(&machines, "admin", "odd_password_works");

    // A maintenance ends only its own drain.
    call(&machines, "web3", "duravip members > ~/members; fails grep drained ~/members; duravip drain web3");
    call(&machines, "admin", "eccfg node maintain web3");
    call(&machines, "web3", "duravip members | grep 'web3.*drained'");
}

fn prepare(machines: &Machines, name: &str) {
    place_package(machines, &[name]);
    call(machines, name, if name == "admin" { "prepare_admin" } else { "prepare_blank" });
}

fn call(machines: &Machines, name: &str, function: &str) -> String {
    machines.copy(name, &script("shop.sh"), "/run/shop.sh");
    session(machines, name, &format!(". /run/shop.sh; {function}"))
}
