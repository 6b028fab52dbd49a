//! The manual, played by users of booted machines: the commands are read from its pages, so that text and
//! product cannot diverge. `manual.rs` says which ones, and finds those that nothing plays.
//!
//! A block of commands that begins with `# on NAME` runs on the machine of that name, in the order of the
//! page. Blocks that follow each other on one machine are one session. `TOKEN` stands for the last join token that
//! the previous session printed, or else its last line. `transcript.rs` compares the output that a block shows.

mod firewalls;
mod guides;
mod leaving;
mod links;
pub mod manual;
mod packages;
mod plays;
mod portable;
mod stories;
mod transcript;

use lab::machines::{Debian, Image, Machines, PACKAGES};
use manual::{Block, blocks, page};

/// What the pages leave to the user, by machine: files, answers to questions, and typing on a terminal.
fn preamble(machine: &str, password: &str) -> String {
    let helpers = page("tests/first_steps/helpers.sh");
    if machine != "laptop" {
        return format!("{helpers}echo 'a long password' > alice.txt\n");
    }
    format!(
        "{helpers}export ECCFG_USERNAME=admin ECCFG_PASSWORD={password} GIT_ASKPASS=/run/askpass EDITOR=/run/editor\n\
         printf '#!/bin/sh\\necho {password}\\n' > /run/askpass\n\
         printf '#!/bin/sh\\necho \"# none yet\" > \"$1\"\\n' > /run/editor\n\
         chmod +x /run/askpass /run/editor\n"
    )
}

/// Runs the blocks of pages in their order. Returns what the last one printed.
pub fn run(machines: &Machines, names: &[&str], pages: &[String]) -> String {
    run_blocks(machines, names, blocks_of(pages))
}

fn blocks_of(pages: &[String]) -> Vec<Block> {
    pages.iter().flat_map(|name| blocks(&page(name))).collect()
}

fn run_blocks(machines: &Machines, names: &[&str], blocks: Vec<Block>) -> String {
    let preamble = |machine: &str| {
        let password = match machine {
            "laptop" => machines.run("n1", "cat /var/lib/eccluster/ecconfigd/admin-password 2>/dev/null || true"),
            _ => String::new(),
        };
        preamble(machine, password.trim())
    };
    let mut printed = String::new();
    for block in blocks {
        let join_token = printed.split_whitespace().rfind(|word| word.starts_with("ecjoin_"));
        let token = join_token.or(printed.lines().last()).unwrap_or("TOKEN");
        let invitation = printed.split_whitespace().rfind(|word| word.starts_with("ecinvite_"));
        let commands = block.commands.replace("TOKEN", token).replace("INVITATION", invitation.unwrap_or("INVITATION"));
        printed = if block.machine == "every machine" {
            on_all(names, |name| machines.run(name, &format!("{}cd /root/eccluster\n{commands}", preamble(name))))
        } else if block.machine == "every node" {
            let nodes: Vec<&str> = names.iter().copied().filter(|name| *name != "laptop").collect();
            on_all(&nodes, |name| machines.run(name, &format!("{}{commands}", preamble(name))))
        } else {
            machines.run(&block.machine, &format!("{}{commands}", preamble(&block.machine)))
        };
        println!("# on {}\n{printed}", block.machine);
    }
    printed
}

/// Does the same on all machines at once. Returns what all of them printed.
fn on_all(names: &[&str], action: impl Fn(&str) -> String + Sync) -> String {
    std::thread::scope(|scope| {
        let action = &action;
        let threads: Vec<_> = names.iter().map(|name| scope.spawn(move || action(name))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Puts the package to where the pages expect it: into the current directory.
pub fn place_package(machines: &Machines, names: &[&str]) {
    let package = packages::package();
    for machine in names {
        machines.run(machine, "mkdir /root/eccluster");
        machines.copy(machine, &package, "/root/eccluster/eccluster_1.deb");
    }
}

fn nginx_and_others() -> (Vec<&'static str>, Vec<&'static str>) {
    PACKAGES.iter().partition(|name| name.starts_with("nginx"))
}

fn without_nginx() -> Image {
    let (nginx, others) = nginx_and_others();
    Image::new(Debian::Bookworm, &others).offering(&nginx)
}

#[test]
#[ignore = "system tier"]
fn quickstart_leads_to_own_pages() {
    let names = ["web1", "web2"];
    let machines =
        Machines::boot_images(&[("web1", &without_nginx()), ("web2", &Image::new(Debian::Bookworm, PACKAGES))]);
    place_package(&machines, &names);
    let pages = manual::list("web");
    let (quickstart, situations) = pages.split_at(1);
    let printed = run(&machines, &names, quickstart);
    for (name, address) in [("web1", "10.78.0.1"), ("web2", "10.78.0.2")] {
        let page = machines.outside(&format!("curl --silent http://{address}/"));
        assert!(page.contains(&format!("This is {name}")) && printed.contains(&page), "{page}\n{printed}");
    }
    run(&machines, &names, situations);
}

#[test]
#[ignore = "release tier"]
fn documented_commands_work_in_their_order() {
    let names = ["n1", "n2", "web1", "laptop"];
    let mut machines = Machines::boot(&names, PACKAGES);
    place_package(&machines, &names);
    run(&machines, &names, &manual::list("commands_of_cluster"));
    // "On every node". A count lacks those that take longer than a second.
    on_all(&packages::NODES, |name| machines.run(name, "systemctl enable --now logd cidr"));
    machines.wait("n1", "cidr add first 10.0.0.1; cidr count 10.0.0.1 in first last 30m");
    run(&machines, &names, &manual::list("commands_of_daemons"));

    // What the commands were for: every node follows the configuration, also that of the restored cluster.
    machines.wait("web1", "test \"$(cat /etc/eccluster/conf/default/motd/text)\" = 'Good night'");
    machines.wait("n1", "test $(eccfg node list | grep -c 'agent healthy') = 3");
    machines.run(
        "n1",
        "cd /usr/lib/systemd/system; systemd-analyze verify --man=no {cidr,duravip,eccfg-agent,ecconfigd,logd}.service",
    );
    // Of 100, where root without limits has 96.
    machines.run("n1", "systemd-analyze security --threshold=30 ecconfigd logd cidr");
    // Root's login is on the first server only, for root only.
    machines.run("n1", "test $(stat -c %a /etc/eccluster/eccfg.toml) = 600");
    machines.run("n2", "! test -e /etc/eccluster/eccfg.toml");
    // A unit that stops leaves the sockets of the others.
    machines
        .run("n1", "systemctl stop eccfg-agent; test -S /run/eccluster/ecconfigd.sock; systemctl start eccfg-agent");

    packages::live_through_crashes_reboots_and_removal(&mut machines);
    let members = ["n2", "web1", "laptop"];
    on_all(&members, |name| machines.run(name, "dpkg --purge eccluster"));
    run(&machines, &members, &manual::list("commands_of_members"));
}

#[test]
#[ignore = "release tier"]
fn containers_are_updated_rolled_back_and_retired() {
    let with_registry =
        ["podman", "aardvark-dns", "busybox-static", "catatonit", "curl", "docker-registry", "nftables"];
    let web1 = Image::new(Debian::Trixie, &with_registry).offering(&["ca-certificates"]);
    let web2 =
        Image::new(Debian::Trixie, &["ca-certificates"]).offering(&["podman", "aardvark-dns", "catatonit", "nftables"]);
    let names = ["web1", "web2"];
    let mut machines = Machines::boot_images(&[("web1", &web1), ("web2", &web2)]);
    machines.run("web1", &format!("apt-get update\n{}", page("tests/recipes/scripts/registry.sh")));
    place_package(&machines, &names);
    for name in manual::list("containers") {
        run(&machines, &names, &[name]);
        machines.follow_reboots();
    }
}

#[test]
fn blocks_name_their_machine() {
    let page = "text\n\n    ignored\n\n    # on n1\n    one\n    two\n\n    # on n2\n    three\n\ntext\n\n    ignored\n\n\
                text\n\n    # on n2\n    four\n";
    let block = |machine: &str, commands: &str| Block { machine: machine.into(), commands: commands.into() };
    assert_eq!(blocks(page), [block("n1", "one\ntwo\n"), block("n2", "three\nfour\n")]);
}
