//! Changes that cut booted machines off from each other, and are undone without a human.

use lab::machines::{Machines, PACKAGES};

const SERVERS: [&str; 3] = ["n1", "n2", "n3"];

/// Accepts only what the machine sends to itself.
const CLOSED: &str = "flush ruleset\ntable inet filter {\n  chain input {\n    \
                      type filter hook input priority 0; policy drop;\n    iif lo accept\n  }\n}\n";
const IS_OPEN: &str = "! grep 'policy drop' /etc/nftables.conf && ! nft list ruleset | grep 'policy drop'";

/// Three servers whose firewalls follow the repository.
fn cluster() -> Machines {
    let machines = Machines::boot(&SERVERS, PACKAGES);
    for name in SERVERS {
        let place = format!(
            "--data /var/lib/eccluster/ecconfigd --node {name} --listen 0.0.0.0:2027 --advertise {name}.example:2027"
        );
        let command = match name {
            "n1" => format!("init {place}"),
            _ => format!(
                "join {place} --server https://n1.example:2027 --token {}",
                machines.run("n1", "eccfg node token --as-server").trim()
            ),
        };
        machines.run(name, &format!("/opt/eccluster install\nsystemctl enable --now nftables\necconfigd {command}"));
    }
    machines.wait("n1", "test $(eccfg node list | grep voter | grep -c 'agent healthy') = 3");
    machines
}

/// Opens the firewalls, and then gives all machines this service.
fn follow(machines: &Machines, service: &str, comment: &str) {
    put(machines, &format!("flush ruleset # {comment}\n"), "--wait");
    SERVERS.iter().for_each(|name| configure(machines, name, service));
    SERVERS.iter().for_each(|name| machines.wait(name, &format!("grep '{comment}' /etc/nftables.conf")));
}

fn configure(machines: &Machines, name: &str, service: &str) {
    machines.run(name, &format!("printf '[[service]]\\n{service}\\n' > /etc/eccluster/agent.toml"));
    machines.run(name, "systemctl restart eccfg-agent");
}

fn put(machines: &Machines, rules: &str, options: &str) {
    machines
        .run("n1", &format!("printf '%s' '{rules}' > rules\neccfg put rules default/nftables/nftables.conf {options}"));
}

#[test]
#[ignore = "system tier"]
fn firewall_that_separates_the_servers_is_undone() {
    let mut machines = cluster();

    // The recipe tests new connections.
    follow(&machines, "use = \"nftables\"\\ntimeout = \"4s\"", "first");
    put(&machines, CLOSED, "");
    machines.wait("n1", "eccfg rollout | grep 'no longer reaches'");
    SERVERS.iter().for_each(|name| drop(machines.run(name, IS_OPEN)));

    // Without that, only the time of the confirmation is left. A reboot does not lose it. The rules come into effect
    // when all machines have the file.
    let service = "name = \"nftables\"\\ninstall = [{ from = \"nftables\", to = \"/etc\" }]\\n\
                   reload = [\"sh\", \"-c\", \"grep -q drop /etc/nftables.conf || systemctl reload nftables\"]";
    follow(&machines, service, "second");
    put(&machines, CLOSED, "--confirm 20s --wait");
    SERVERS.iter().for_each(|name| drop(machines.run(name, "systemctl reload nftables; nft list ruleset | grep drop")));
    machines.reboot(&["n3"]);
    SERVERS.iter().for_each(|name| machines.wait(name, IS_OPEN));
    machines.wait("n1", "eccfg rollout | grep 'nftables stays at'");
    machines
        .run("n1", "eccfg revert --commit $(eccfg log --repo default --limit 1 | grep -o '^r[0-9]*') --repo default");
    machines.wait("n1", "eccfg wait --timeout 5s");

    // The machines' directories are in the lower layer of an overlayfs, which cannot exchange them.
    let whole = "name = \"site\"\\ninstall = [{ from = \"site\", to = \"/etc/nginx\", whole = true }]";
    configure(&machines, "n1", whole);
    machines.run("n1", "eccfg put /etc/hostname default/site/name --wait");
    machines.wait("n1", "cmp /etc/hostname /etc/nginx/name && test -s /etc/nginx/nginx.conf");
}
