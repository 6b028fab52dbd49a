//! The records about people, accounts and tokens, in snapshots and in backups.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use ec_daemon::client::Call;
use lab::{Program, eccluster, eventually, ok, reserve_port};
use serde_json::json;

use super::scripted::{Answer, Scripted};
use super::site::{Laptop, Site, Visitor, three_servers};

/// Commands that together show all the records, each with a part of its output.
const LISTS: [(&str, &str); 5] = [
    ("provider list", "ann@sso"),
    ("provider passwords", "Only admin"),
    ("user list --json", "files_only"),
    ("user made ann@sso", "job"),
    ("token list --json", "last_used"),
];

/// Ann, who has made one record of each kind.
struct Records {
    laptop: Laptop,
    browser: Visitor,
    ca: PathBuf,
    lists: Vec<String>,
}

fn ann() -> Answer {
    Answer::about("ann", &["/ops"]).claim("email", "ann@example.com").claim("email_verified", true)
}

impl Records {
    fn make(url: &str, ca: PathBuf, provider: &Scripted) -> Records {
        let laptop = Laptop::new();
        let mut browser = Visitor::new(url, &ca);
        let login = laptop.begin_login(url, &ca);
        login.type_code(&mut browser, provider, ann());
        login.finish();
        ok(&mut laptop.eccfg("provider map --mail ann@example.com --admin"));
        let link = browser.get("/login/provider").location;
        browser.get(&provider.authorize(&link, ann()));
        let job = json!({ "role": "reader", "password": "a-long-password" });
        assert_eq!(browser.post_json("/api/v1/users/job", &job).status, 201);
        ok(&mut laptop.eccfg("user set job --files-only"));
        // The login's own use would be recorded anew after a loss.
        let token = ok(&mut laptop.eccfg("token create used-once --role admin"));
        ok(laptop.eccfg("provider passwords --only admin").env("ECCFG_TOKEN", token));
        eventually("both uses are on record", || {
            (ok(&mut laptop.eccfg("token list --json")).matches("last_used").count() == 2).then_some(())
        });
        let lists = lists_at(&laptop, url);
        Records { laptop, browser, ca, lists }
    }

    fn check(&mut self, url: &str) {
        assert_eq!(lists_at(&self.laptop, url), self.lists);
        self.browser.go_to(url);
        assert_eq!(self.browser.whoami().as_deref(), Some("ann@sso admin"));
        assert_eq!(Visitor::new(url, &self.ca).post("/login", "username=job&password=a-long-password").status, 401);
    }

    /// Only the record of the person leads from the subject to the account.
    fn check_person(&self, url: &str, provider: &Scripted) {
        let mut visitor = Visitor::new(url, &self.ca);
        let link = visitor.get("/login/provider").location;
        visitor.get(&provider.authorize(&link, ann().claim("preferred_username", "renamed")));
        assert_eq!(visitor.whoami().as_deref(), Some("ann@sso admin"));
    }
}

/// Returns the lines of the lists. Dates are left out, because they depend on the time of the request.
fn lists_at(laptop: &Laptop, url: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for (words, part) in LISTS {
        let listed = ok(laptop.eccfg(words).args(["--server", url]));
        assert!(listed.contains(part), "{words}: {listed}");
        let fields = listed.split([',', '\n']).filter(|field| !field.contains("expires"));
        lines.extend(fields.map(|field| if field.contains("last_used") { "used" } else { field }.to_owned()));
    }
    lines
}

/// `ecconfigd` with the directory `data` in `home`.
fn ecconfigd(home: &Path, words: &str) -> Command {
    let mut command = eccluster(home);
    command.current_dir(home).arg("ecconfigd").args(words.split(' ')).arg("--data").arg(home.join("data"));
    command
}

fn wait_ready(address: SocketAddr, ca: &Path) {
    eventually("the server listens", || std::net::TcpStream::connect(address).ok());
    let mut visitor = Visitor::new(&format!("https://{address}"), ca);
    eventually("the server is ready", || (visitor.get("/readyz").status == 200).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn records_survive_backup_and_restore() {
    let mut site = Site::start("");
    site.admin("provider map --claim /ops --admin");
    let mut records = Records::make(&site.server.url(), site.server.ca(), &site.provider);
    let recipient = ok(&mut records.laptop.eccfg("backup --new-key key"));
    ok(&mut records.laptop.eccfg(&format!("backup --recipient {} backup", recipient.trim())));
    site.server.kill();

    // The client's secret is in no backup, so the restored server has no `[oidc]`.
    let home = records.laptop.home.path().to_owned();
    let address = reserve_port(Ipv4Addr::LOCALHOST);
    let url = format!("https://{address}");
    ok(&mut ecconfigd(&home, &format!("restore backup --key key --node n1 --listen {address}")));
    let server = Program::start(&mut ecconfigd(&home, "run"));
    wait_ready(address, &records.ca);
    assert_eq!(Visitor::new(&url, &records.ca).get("/login/provider").status, 404);
    records.check(&url);

    fs::write(home.join("data/ecconfigd.toml"), format!("listen = '{address}'\n")).unwrap();
    site.provider.settings().apply(&home.join("data"), server.pid(), &url, "");
    records.check_person(&url, &site.provider);
}

#[test]
#[ignore = "release tier"]
fn records_reach_a_server_by_snapshot() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let provider = Scripted::start();
    let mut servers = three_servers(&provider);
    servers.kill(2);
    for number in 0..2 {
        let file = servers.data(number).join("ecconfigd.toml");
        fs::write(&file, fs::read_to_string(&file).unwrap() + "[limits]\nlog_entries = 100\n").unwrap();
        servers.kill(number);
        servers.run(number);
    }
    (0..2).for_each(|number| runtime.block_on(servers.wait_ready(number)));
    let mut records = Records::make(&servers.url(0), servers.data(0).join("ca.pem"), &provider);

    // After two more snapshots, a server's log no longer has the entries of the records.
    let client = servers.client(0);
    for number in [0, 1, 0, 1] {
        let file = servers.data(number).join("snapshot");
        let before = fs::read(&file).ok();
        eventually("the log is compacted", || {
            for _ in 0..50 {
                let call = Call::put("/api/v1/groups/filler").json(&json!({ "role": "reader" })).unwrap();
                drop(runtime.block_on(client.send(call)));
            }
            (fs::read(&file).ok() != before).then_some(())
        });
    }
    let snapshot = servers.data(2).join("snapshot");
    let before = fs::read(&snapshot).ok();
    servers.run(2);
    eventually("the snapshot has arrived", || (fs::read(&snapshot).ok() != before).then_some(()));
    runtime.block_on(servers.wait_ready(2));
    records.check(&servers.url(2));
    records.check_person(&servers.url(2), &provider);
}
