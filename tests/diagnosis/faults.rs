//! Ways to break a running cluster, each with the code of its finding and with its remedy.

use nix::sys::signal::Signal;

use super::fleet::{Fleet, SERIES, wait};

pub struct Fault {
    pub code: &'static str,
    pub cause: fn(&mut Fleet),
    /// What the remedy leaves to the operator's hands.
    pub repair: fn(&mut Fleet),
    /// Words of the remedy. If they begin one of its commands, that command is run after the repair.
    pub remedy: &'static str,
}

const fn fault(code: &'static str, cause: fn(&mut Fleet), repair: fn(&mut Fleet), remedy: &'static str) -> Fault {
    Fault { code, cause, repair, remedy }
}

const NOTHING: fn(&mut Fleet) = |_| {};
const CONF: &str = "default/app/conf";
const MISSING_CERTIFICATE: &str =
    "[console_certificate]\nnames = 'a.example'\ncertificate_file = 'none'\nkey_file = 'none'\n";

/// Runs a script, and optionally commits a new text for the service.
macro_rules! sh {
    ($script:expr $(, $text:expr)?) => {
        |fleet| {
            fleet.sh($script);
            $(fleet.commit(CONF, $text);)?
        }
    };
}

/// In a cluster of three servers.
#[rustfmt::skip]
pub const OF_SERVERS: &[Fault] = &[
    fault("server-down", |f| f.kill("n3", "ecconfigd"), NOTHING, "systemctl start"),
    fault("no-leader", |f| ["n2", "n3"].iter().for_each(|node| f.kill(node, "ecconfigd")), start_majority, "Start the voting servers"),
    fault("server-read-only", |f| f.configure("n2", FULL_DISK), |f| f.configure("n2", ""), "Free disk space on n2"),
    fault("heartbeat-missing", |f| f.configure("n2", UNHEARD_HEARTBEAT), |f| f.configure("n2", ""), "Copy `[outbound]` and `[heartbeat]`"),
    fault("clock-wrong", set_clock_ahead, |f| f.restart("n3", "ecconfigd"), "the clock is not synchronized"),
];

#[rustfmt::skip]
pub const OF_SETTINGS: &[Fault] = &[
    fault("source-differs", sh!("eccfg --wc me pull; git clone -q me source; eccfg deploy source --repo default", "direct"),
        sh!("eccfg deploy source --repo default --force"), "deploy it"),
    fault("source-lacks-writer", sh!("echo a long password | eccfg user add job --role committer --password-stdin; \
        eccfg source set global --account job; eccfg user remove job"), sh!("eccfg source unset global"), "source unset global"),
    fault("backup-failed", |f| f.configure("n1", &backups_in("/proc/none")),
        |f| f.configure("n1", &backups_in(&f.path("backups").to_string_lossy())), "correct `[backup]`"),
    fault("server-settings-refused", |f| f.configure("n1", "[["), sh!("cp n1/settings n1/ecconfigd/ecconfigd.toml"), "systemctl reload"),
    fault("console-certificate-unusable", |f| f.configure("n1", MISSING_CERTIFICATE), |f| f.configure("n1", ""), "Correct or renew"),
    fault("webhook-key-plain", sh!("echo hush hush > secret"), sh!("echo whsec_aHVzaCBodXNo > secret"), "the key in base64"),
    fault("webhook-failing", refuse_alerts, accept_alerts, "systemctl reload"),
    fault("heartbeat-failing", |f| f.configure("n1", UNHEARD_HEARTBEAT), |f| f.configure("n1", ""), "Fix the receiver"),
    fault("no-leader", |f| f.configure("n1", FULL_DISK), |f| f.configure("n1", ""), "free their disks"),
    fault("secret-expiring", |f| store_certificate(f, 1), |f| store_certificate(f, 90), "Renew the certificate"),
    fault("secret-expired", |f| store_certificate(f, 0), |f| store_certificate(f, 90), "Renew the certificate"),
    fault("secret-missing", sh!("eccfg subcluster copy default copy"), sh!("eccfg secret delete tls --repo copy"), "Store a value"),
    fault("token-expiring", sh!("eccfg token create job --role reader --ttl 1d > job.token; eccfg --token-file job.token user show"), NOTHING, "eccfg token revoke"),
    fault("program-panicked", panic_at_start, sh!("rm n1/run/ecconfigd.panic"), "ecconfigd.panic` on n1"),
    fault("repository-frozen", sh!("eccfg subcluster conflict default"), NOTHING, "eccfg subcluster thaw"),
    fault("certificate-expiring", enroll_for_a_day, sh!("eccfg node remove brief"), "Start eccfg-agent"),
];

#[rustfmt::skip]
pub const OF_CHANGES: &[Fault] = &[
    fault("update-failed", |f| { f.commit(CONF, "wrong"); f.commit("default/other", "1") }, NOTHING, "eccfg revert"),
    fault("rollout-stopped", |f| f.commit_with(CONF, "risky", "--confirm 2s"), NOTHING, "eccfg revert"),
    fault("rollout-paused", |f| { hold(f, "paused"); f.sh("eccfg rollout pause"); }, NOTHING, "eccfg rollout resume"),
    fault("rollout-stopped", sh!("eccfg rollout abort"), NOTHING, "eccfg rollout retry"),
    fault("maintenance-stopped", |f| leave_maintenance(f, Some("web has stopped")), NOTHING, "eccfg node maintain --abort"),
    fault("maintenance-abandoned", |f| leave_maintenance(f, None), NOTHING, "eccfg node maintain --abort"),
];

#[rustfmt::skip]
pub const OF_SERVICES: &[Fault] = &[
    fault("service-failing", sh!("touch web/dead"), sh!("rm web/dead"), "start or fix the service"),
    fault("program-missing", sh!("mv web/check web/away", "a"), sh!("mv web/away web/check"), "eccfg node retry"),
    fault("update-blocked-by-edits", sh!("echo mine > web/app/conf", "b"), NOTHING, "eccfg node discard"),
    fault("files-edited", sh!("echo mine > web/conf/default/app/conf; $E eccfg unicast web config reload"), NOTHING, "eccfg node discard"),
    fault("agent-settings-refused", sh!("echo '[[' >> web/etc/agent.toml"), sh!("sed -i '$d' web/etc/agent.toml"), "Correct the file"),
    fault("working-copy-open", sh!("chmod 755 web/conf web/.conf.eccfg; echo 'umask = \"022\"' >> web/etc/boot.toml"),
        sh!("sed -i /^umask/d web/etc/boot.toml"), "systemctl reload"),
    fault("facts-outdated", render_wrong_fact, NOTHING, "eccfg node facts"),
    fault("disk-full", sh!("cat /dev/zero > web/eccfg-agent/filler || true"), sh!("rm web/eccfg-agent/filler"), "web/eccfg-agent on web"),
    fault("disk-low", sh!("mkdir spool; mount -t tmpfs -o size=1000k spool spool; head -c 930k /dev/zero > spool/queue"),
        sh!("rm spool/queue; umount spool"), "spool on web"),
    fault("disk-read-only", sh!("mount --bind -o ro web/conf web/conf"), sh!("umount -l web/conf"), "web/conf for writing"),
];

#[rustfmt::skip]
pub const OF_AGENTS: &[Fault] = &[
    fault("node-silent", |f| f.kill("web", "eccfg-agent"), stays_silent_after_restart, "systemctl restart"),
    fault("node-cloned", clone_node, |f| f.kill("copy", "eccfg-agent"), "systemctl restart"),
];

/// These take long to show.
#[rustfmt::skip]
pub const OF_NODES: &[Fault] = &[
    fault("rollback-failed", sh!("echo 'timeout = \"5s\"' >> web/etc/agent.toml; $E eccfg unicast web config reload; touch web/unverified", "a"),
        sh!("rm web/unverified"), "eccfg node retry"),
    fault("node-never-reported", |f| f.enroll("idle"), NOTHING, "eccfg node remove"),
];

/// These take long to show, too.
#[rustfmt::skip]
pub const OF_ENTRIES: &[Fault] = &[
    fault("address-outdated", |f| add_to_entry(f, "address = '192.0.2.77'"), |f| remove_from_entry(f, "192.0.2.77"), "Correct the `address` of web"),
    fault("node-unlisted", |f| { add_to_entry(f, "groups = ['spare']"); f.enroll("spare") }, |f| remove_from_entry(f, "spare"), "commit the entry of spare"),
    fault("node-moved", |f| { f.kill("web", "eccfg-agent"); f.sh("eccfg subcluster copy default east; eccfg node move web east"); },
        |f| f.restart("web", "eccfg-agent"), "restart its agent"),
];

/// With the daemons on `web`.
#[rustfmt::skip]
pub const OF_DAEMONS: &[Fault] = &[
    fault("address-unowned", sh!("touch smtp-down"), sh!("rm smtp-down"), "duravip explain 192.0.2.100"),
    fault("daemon-down", |f| f.kill("web", "duravip"), NOTHING, "systemctl restart duravip"),
    fault("daemon-down", |f| f.signal("web", "logd", Signal::SIGSTOP), NOTHING, "systemctl restart logd"),
    fault("log-loses-lines", overflow_backlog, NOTHING, "systemctl restart logd"),
];

/// With the daemons, too.
#[rustfmt::skip]
pub const OF_BLOCKS: &[Fault] = &[
    fault("blocks-not-in-firewall", |f| f.commit("web/cidr.toml", &format!("{SERIES}[blocked]\nnftables = 'mistyped'")),
        |f| f.commit("web/cidr.toml", SERIES), "Fix what the message names"),
    fault("series-log-unreadable", |f| f.commit("web/cidr.toml", &SERIES.replace("'mail'", "'auth'")),
        |f| f.commit("web/logd.toml", &(f.logs() + "[log.auth]\nsubscribers = ['cidr']")), "declare the log"),
    fault("configuration-refused", sh!("cp web/conf/web/cidr.toml .; echo '[[' >> web/conf/web/cidr.toml"),
        sh!("cp cidr.toml web/conf/web"), "systemctl reload cidr"),
    fault("daemon-down", |f| f.kill("web", "cidr"), NOTHING, "systemctl restart cidr"),
    fault("ca-outdated", |f| { f.signal("web", "logd", Signal::SIGSTOP); f.sh("eccfg cluster rotate-ca || true"); },
        |f| f.restart("web", "logd"), "and restart it"),
];

/// Nothing listens at this port of the fleet's own network.
const UNHEARD_HEARTBEAT: &str = "[heartbeat]\nurl = 'https://localhost:1/'\n";
const FULL_DISK: &str = "[limits]\nmin_free_bytes = '1000TiB'\n";

fn render_wrong_fact(fleet: &mut Fleet) {
    fleet.commit(".templates.toml", "rules = 'ansible'");
    fleet.commit("web/facts.toml", "processor_vcpus = 0");
    fleet.commit("web/app/processors.j2", "{{ facts.processor_vcpus }}");
}

fn backups_in(directory: &str) -> String {
    format!("[backup]\ndirectory = '{directory}'\nrecipients = ['{}']\n", super::RECIPIENT)
}

fn set_clock_ahead(fleet: &mut Fleet) {
    let library = lab::faketime().display().to_string();
    let environment = [("LD_PRELOAD", &*library), ("FAKETIME", "+120s"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    fleet.restart_with("n3", "ecconfigd", &environment);
}

/// Tokio panics at this setting. The server's next start goes well.
fn panic_at_start(fleet: &mut Fleet) {
    let environment = [("TOKIO_WORKER_THREADS", "0"), (tiers::PANIC_LOG_VARIABLE, "/dev/null")];
    fleet.restart_with("n1", "ecconfigd", &environment);
    wait("the panic", || fleet.path("n1/run/ecconfigd.panic").exists().then_some(()));
    fleet.restart("n1", "ecconfigd");
    let is_panic = |finding: &serde_json::Value| finding["code"] == "program-panicked";
    wait("the server", || fleet.get("/readyz").contains(r#""ok""#).then_some(()));
    let finding = wait("the finding", || fleet.doctor().into_iter().find(is_panic));
    let message = finding["words"].as_str().unwrap();
    assert!(
        message.starts_with("ecconfigd has panicked at ") && message.contains("/src/loom/std/mod.rs:"),
        "{message}"
    );
}

fn stays_silent_after_restart(fleet: &mut Fleet) {
    fleet.restart("n1", "ecconfigd");
    wait("the server", || fleet.get("/readyz").contains(r#""ok""#).then_some(()));
    assert!(fleet.doctor().iter().any(|finding| finding["code"] == "node-silent"));
}

fn start_majority(fleet: &mut Fleet) {
    assert!(!fleet.sh("eccfg doctor || true").contains("app is healthy"), "no report can arrive");
    ["n2", "n3"].iter().for_each(|node| fleet.restart(node, "ecconfigd"));
}

fn refuse_alerts(fleet: &mut Fleet) {
    fleet.receiver.refuse("service-failing");
    fleet.sh("touch web/dead");
}

fn accept_alerts(fleet: &mut Fleet) {
    fleet.receiver.refuse("nothing at all");
    fleet.sh("rm web/dead");
}

fn enroll_for_a_day(fleet: &mut Fleet) {
    let reloads = |fleet: &Fleet| fleet.sh("grep -c ecconfigd.toml n1/ecconfigd.log || true");
    let before = reloads(fleet);
    fleet.configure("n1", "[limits]\ncertificate_life = '1d'\n");
    wait("the reload", || (reloads(fleet) != before).then_some(()));
    fleet.enroll("brief");
}

/// Commits a text that stays in the first ring.
fn hold(fleet: &Fleet, text: &str) {
    fleet.commit_with(".rollout.toml", "[[ring]]\nnodes = ['web']\nhold = '1h'", "--wait");
    fleet.commit_with(CONF, text, "--wait");
}

/// Writes the lock as `eccfg node maintain` does, and never renews it.
fn leave_maintenance(fleet: &Fleet, failure: Option<&str>) {
    let mut lock: serde_json::Value = serde_json::from_str(&fleet.get("/api/v1/maintenance")).unwrap();
    lock["maintenance"] = serde_json::json!({ "nodes": [{ "name": "web" }], "failure": failure });
    let options = "-sf --cacert $ECCFG_CA -u admin:$ECCFG_PASSWORD -H content-type:application/json";
    fleet.sh(&format!("curl {options} -X PUT -d '{lock}' $ECCFG_SERVER/api/v1/maintenance"));
}

/// Adds a line to the entry of `web` in `cluster.toml`.
fn add_to_entry(fleet: &Fleet, line: &str) {
    edit_entries(fleet, &format!("/^.node.web/a {line}"));
}

fn remove_from_entry(fleet: &Fleet, word: &str) {
    edit_entries(fleet, &format!("/{word}/d"));
}

fn edit_entries(fleet: &Fleet, sed: &str) {
    let edit = format!("eccfg --wc me pull; cd me; sed -i \"{sed}\" global/cluster.toml; eccfg commit -m change");
    fleet.sh(&format!("ECCLUSTER_RUN=$PWD/run; {edit}"));
}

fn clone_node(fleet: &mut Fleet) {
    fleet.sh("mkdir copy; cp -a web/etc copy; rm copy/etc/agent.toml");
    fleet.restart("copy", "eccfg-agent");
}

fn overflow_backlog(fleet: &mut Fleet) {
    let logs = "[log.flood]\nsubscribers = ['absent']\nmax_backlog = '1MiB'";
    fleet.commit("web/logd.toml", &(fleet.logs() + logs));
    wait("the new log", || fleet.sh("$E logd logs || true").contains("flood").then_some(()));
    fleet.sh("head -c 6000000 /dev/urandom | base64 -w 2000 | $E logd send flood");
}

fn store_certificate(fleet: &mut Fleet, days: u32) {
    fleet.sh(&format!(
        "openssl genpkey -algorithm ed25519 -out tls.key
        openssl x509 -new -key tls.key -subj /CN=web -days {days} | eccfg secret set tls --service app --node web"
    ));
}
