//! The guide to pools, played while a client sends requests.
//!
//! The pool grows from two machines to five and shrinks to one, during a rollout and a change of the leader. `pool.sh` has
//! what surrounds the guide.

use lab::machines::{Debian, Image, Machines};

use super::player::{Guide, session};
use super::script;
use crate::first_steps::manual::{blocks, page};
use crate::first_steps::place_package;

const PAGE: &str = "docs/run/pools.md";
const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
/// They have the addresses 10.78.0.5 to 10.78.0.9.
const POOL: [&str; 5] = ["image", "second", "third", "fourth", "slow"];

#[test]
#[ignore = "release tier"]
fn pool_grows_and_shrinks_and_fails_no_request() {
    let image = Image::new(Debian::Bookworm, &["ca-certificates", "curl"]).offering(&["haproxy", "nginx"]);
    let names: Vec<&str> = SERVERS.into_iter().chain(["admin"]).chain(POOL).collect();
    let mut machines = Machines::boot_images(&names.iter().map(|name| (*name, &image)).collect::<Vec<_>>());
    place_package(&machines, &names);
    start_cluster(&machines);

    let mut guide = Guide::open(PAGE);
    guide.play_through(&machines, "Create the pool");
    for name in POOL {
        machines.copy(name, &machines.root("admin").join("root/pool.token"), "/root/eccluster/pool.token");
    }
    guide.play_through(&machines, "Prepare the image");
    for name in &POOL[1..] {
        prepare_like_the_image(&machines, name);
    }
    machines.reboot(&["image", "second"]);
    call(&machines, "n1", "backends_are 5 6");
    guide.play_through(&machines, "Start machines");
    call(&machines, "admin", "start_client");
    guide.play_through(&machines, "Roll out a change");

    call(&machines, "slow", "touch /run/warming-up");
    for name in ["third", "fourth", "slow"] {
        call(&machines, name, "systemctl start --no-block eccluster-pool");
    }
    change_leader(&machines);
    call(&machines, "slow", "is_warming_up");
    call(&machines, "n1", "backends_are 5 6 7 8");
    call(&machines, "slow", "has_had_no_request; rm /run/warming-up");
    call(&machines, "n1", "backends_are 5 6 7 8 9");
    call(&machines, "admin", "is_served_by 9");

    // Two machines of the last ring vanish. The silence of a canary would stop the rollout.
    machines.destroy("fourth");
    machines.destroy("slow");
    change_leader(&machines);
    call(&machines, "n1", "backends_are 5 6 7");
    for name in ["second", "third"] {
        machines.shell(name, "systemctl --no-block poweroff");
    }
    call(&machines, "n1", "backends_are 5");
    call(&machines, "admin", "have_left 2");

    guide.play_through(&machines, "Replace the token");
    guide.assert_finished();
    call(&machines, "admin", "no_request_failed");
}

fn start_cluster(machines: &Machines) {
    call(machines, "n1", "install_package; eccluster init");
    for file in ["admin-password", "ca.pem"] {
        let from = machines.root("n1").join("var/lib/eccluster/ecconfigd").join(file);
        machines.copy("admin", &from, &format!("/root/{file}"));
    }
    call(machines, "admin", "install_package; log_in");
    for name in &SERVERS[1..] {
        let token = call(machines, "admin", "eccfg node token --as-server");
        let join = format!("eccluster join {} --server https://10.78.0.1:2027 --as-server", token.trim());
        call(machines, name, &format!("install_package; {join}"));
    }
}

fn prepare_like_the_image(machines: &Machines, name: &str) {
    for block in blocks(&page(PAGE)).into_iter().filter(|block| block.machine == "image") {
        session(machines, name, &format!("cd /root/eccluster\n{}", block.commands));
    }
}

fn change_leader(machines: &Machines) {
    let former = call(machines, "admin", "eventually leader; leader");
    let former = former.trim();
    call(machines, former, "systemctl stop ecconfigd");
    call(machines, "admin", &format!("eventually 'leader | grep -v {former}'"));
    call(machines, former, "systemctl start ecconfigd");
}

fn call(machines: &Machines, name: &str, function: &str) -> String {
    machines.copy(name, &script("pool.sh"), "/run/pool.sh");
    session(machines, name, &format!(". /run/pool.sh; {function}"))
}
