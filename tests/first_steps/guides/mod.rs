//! The guide that builds a mail relay from blank machines, played while mail flows.
//!
//! The machine `admin` is also the applications, the mail provider and the CA. `checks.sh` runs there, and sees
//! the relays only as a client and through the cluster.

mod player;
mod pool;
mod pool_boot;
mod web_shop;

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use lab::eventually;
use lab::machines::{Debian, Image, Machines};
use tiers::Need::Tool;
use tiers::needs;

use super::place_package;
use player::{Guide, session};

const PAGE: &str = "docs/more/mail-relay.md";
const RELAYS: [&str; 3] = ["mx1", "mx2", "mx3"];

/// The files in `~/secrets` on `admin` that nobody else may learn.
const SECRETS: [&str; 5] = ["app", "dkim.key", "new.key", "provider", "tls.key"];

/// The files of a relay that have a secret, with their modes.
const INSTALLED: [&str; 6] = [
    "/etc/dkimkeys/mail.private 600",
    "/etc/postfix/sasl_passwd 600",
    "/etc/postfix/sasl_passwd.db 600",
    "/etc/postfix/tls.pem 600",
    "/etc/sasldb2 600",
    "/etc/smtp-users/app@example.com 600",
];

/// Puts the spool on a file system with less free space than a mail may need.
const FILL_SPOOL: &str = "systemctl stop postfix postfix@-; mount -t tmpfs -o size=12m,mode=755 spool /mnt
    cp -a /var/spool/postfix/. /mnt; mount --bind /mnt /var/spool/postfix; systemctl start postfix";

#[test]
#[ignore = "release tier"]
fn mail_relay_loses_no_mail_and_no_secret() {
    let (mut site, mut guide) = Site::with_relays();
    guide.play_through(&site.machines, "Send a mail");
    site.check("first_mail_has_arrived");
    eventually("the alert for stopped mail sees deliveries", || site.has_counted_delivery("mx2").then_some(()));
    guide.play_through(&site.machines, "Change a table");
    site.check("table_is_changed");
    guide.play_through(&site.machines, "Rotate the certificate");
    site.check("certificate_is_rotated");
    guide.play_through(&site.machines, "Make a mistake");
    site.check("mistake_is_reverted");

    guide.skip_through("Restart the relays");
    site.check("empty_queue_of_mx3");
    eventually("the queue of mx3 is empty", || site.has_empty_queue("mx3").then_some(()));
    site.machines.destroy("mx3");
    site.check("address_is_taken_over");
    guide.play_through(&site.machines, "Lose a machine");
    site.machines.boot_anew("mx3");
    site.prepare_blank("mx3");
    guide.play_through(&site.machines, "Replace the machine");
    site.check("replacement_serves");
    site.check("all_mail_has_arrived");

    site.check("collect_answers");
    assert_eq!(site.files_with_secrets("admin", "/root/secrets/"), Vec::<String>::new());
    for relay in RELAYS {
        assert_eq!(site.files_with_secrets(relay, "/var/lib/eccluster/agent/"), INSTALLED, "on {relay}");
    }
}

#[test]
#[ignore = "release tier"]
fn relays_are_flushed_and_restarted_without_loss() {
    let (site, mut guide) = Site::with_relays();
    guide.skip_through("Make a mistake");
    site.check("provider_defers");
    guide.play_through(&site.machines, "See what waits in the queues");
    site.check("queues_are_listed");
    site.check("mails_are_held_and_deleted");
    site.check("provider_recovers");
    guide.play_through(&site.machines, "Flush the queues");
    site.check("queues_are_flushed");
    site.check("before_restart");
    guide.play_through(&site.machines, "Restart the relays");
    site.check("relays_are_restarted");
    site.check("all_mail_has_arrived");
}

#[test]
#[ignore = "release tier"]
fn acme_client_certifies_the_virtual_addresses() {
    let (site, mut guide) = Site::with_relays();
    guide.skip_through("Replace the machine");
    guide.play_through(&site.machines, "Install the ACME client");
    site.check("tokens_are_limited");
    site.check("start_pebble");
    guide.play_through(&site.machines, "Get the certificate");
    site.check("issued 1");
    guide.play_through(&site.machines, "Renew the certificate");
    site.check("issued 2");
    site.check("all_mail_has_arrived");
}

#[test]
#[ignore = "release tier"]
fn relays_choose_sources_and_avoid_full_spools() {
    let (site, mut guide) = Site::with_relays();
    guide.skip_through("Renew the certificate");
    site.check("deliver_to_port_25");
    guide.play_through(&site.machines, "Send from the virtual addresses");
    site.check("owners_send_from_their_addresses");
    guide.play_through(&site.machines, "Warm up a new address");
    site.check("new_address_sends_a_share");
    site.check("all_mail_has_arrived");

    site.machines.run("mx2", FILL_SPOOL);
    guide.play_through(&site.machines, "When a spool fills");
    guide.assert_finished();
    site.check("full_relay_has_no_address");
    for relay in ["mx1", "mx3"] {
        site.machines.run(relay, FILL_SPOOL);
    }
    site.check("full_relays_keep_the_addresses");
}

struct Site {
    machines: Machines,
    /// A script that gives a new machine the provider's address and CA.
    surroundings: String,
}

impl Site {
    /// Plays the guide of the mail relay until mail flows. Returns the rest of that guide.
    fn with_relays() -> (Site, Guide) {
        needs(&[Tool("python3"), Tool("git"), Tool("journalctl")]);
        let blank = Image::new(Debian::Bookworm, &["ca-certificates"]);
        let blank =
            blank.offering(&["libsasl2-modules", "nftables", "nginx-light", "opendkim", "postfix", "sasl2-bin"]);
        let admin = Image::new(Debian::Bookworm, &["ca-certificates", "curl", "python3-aiosmtpd", "python3-dkim"]);
        let admin = admin.offering(&["certbot", "pebble"]);
        let machines = Machines::boot_images(&[("mx1", &blank), ("mx2", &blank), ("mx3", &blank), ("admin", &admin)]);
        place_package(&machines, &["admin"]);
        machines.run("admin", "mkdir /root/test");
        for name in ["answers.py", "checks.sh", "mail.py"] {
            machines.copy("admin", &script(name), &format!("/root/test/{name}"));
        }
        let mut site = Site { machines, surroundings: String::new() };
        site.surroundings = site.check("prepare");
        for relay in RELAYS {
            site.prepare_blank(relay);
        }

        let mut guide = Guide::open(PAGE);
        guide.play_through(&site.machines, "Add the relays");
        site.check("addresses_have_owners");
        (site, guide)
    }

    fn prepare_blank(&self, relay: &str) {
        assert!(!self.machines.root(relay).join("etc/postfix").exists(), "{relay} is not blank");
        self.machines.run(relay, &self.surroundings);
        place_package(&self.machines, &[relay]);
    }

    /// Calls a function of `checks.sh`.
    fn check(&self, call: &str) -> String {
        let begun = Instant::now();
        let printed = session(&self.machines, "admin", &format!("cd /root/test; . ./checks.sh; {call}"));
        println!("{call} ({} s)", begun.elapsed().as_secs());
        printed
    }

    fn has_counted_delivery(&self, relay: &str) -> bool {
        let status: serde_json::Value = serde_json::from_str(&self.machines.run(relay, "cidr status --json")).unwrap();
        status["logs"]["mail_sent"]["matched"].as_u64().unwrap() > 0
    }

    fn has_empty_queue(&self, relay: &str) -> bool {
        let spool = self.machines.root(relay).join("var/spool/postfix");
        let queues = ["maildrop", "incoming", "active", "deferred", "hold"].map(|queue| spool.join(queue));
        let found = Command::new("find").args(queues).args(["-type", "f"]).output().unwrap();
        found.status.success() && found.stdout.is_empty()
    }

    /// What `search.py` finds on a machine, apart from a directory in which it must find something.
    fn files_with_secrets(&self, machine: &str, private: &str) -> Vec<String> {
        let secrets = self.machines.root("admin").join("root/secrets");
        let mut search = Command::new("python3");
        search.arg(script("search.py")).arg(self.machines.root(machine)).args(SECRETS.map(|name| secrets.join(name)));
        let found = lab::ok(&mut search);
        assert!(found.contains(private), "nothing in {private} on {machine}:\n{found}");
        let mut others: Vec<String> =
            found.lines().filter(|line| !line.starts_with(private)).map(str::to_owned).collect();
        others.sort();
        others
    }
}

fn script(name: &str) -> PathBuf {
    tiers::checkout().join("tests/first_steps/guides").join(name)
}
