//! `eccfg user invite` and `eccfg connect`, on a machine that knows nothing of the cluster.

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::Command;

use ec_daemon::user_invitation::UserInvitation;
use lab::{Server, eccluster, fails, git, ok};
use nix::unistd::Uid;
use serde_json::Value;
use tempfile::TempDir;

struct Laptop {
    home: TempDir,
}

impl Laptop {
    fn new() -> Laptop {
        // The paths get into a command for a shell.
        Laptop { home: tempfile::Builder::new().prefix("ann's home").tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn eccfg(&self, line: &str) -> Command {
        let mut command = eccluster(self.home.path());
        command.current_dir(self.home.path()).arg("eccfg").args(line.split_whitespace());
        command
    }

    /// `arguments` begin with the invitation.
    fn connect(&self, arguments: &str, password: &str) -> Command {
        fs::write(self.path("password"), password).unwrap();
        let mut command = self.eccfg(&format!("connect {arguments} --password-stdin"));
        command.stdin(fs::File::open(self.path("password")).unwrap());
        command
    }

    /// Commits a new file with plain git, and returns the command that pushes it.
    fn push(&self, directory: &str, file: &str) -> Command {
        let directory = self.path(directory);
        fs::write(directory.join(file), "by git\n").unwrap();
        ok(git(&directory).args(["add", file]));
        ok(git(&directory).args(["commit", "-m", file]));
        let mut push = git(&directory);
        push.arg("push");
        push
    }
}

fn admin(server: &Server, line: &str) -> String {
    let mut eccfg = server.eccfg(server.dir.path());
    ok(eccfg.env_remove("ECCFG_WC").current_dir(server.dir.path()).args(line.split_whitespace()))
}

/// Returns the invitation in the only line that a command prints.
fn invite(server: &Server, line: &str) -> String {
    let printed = admin(server, line);
    printed.trim_end().strip_prefix("eccfg connect ").expect(&printed).to_owned()
}

#[test]
fn one_command_leads_to_commits_and_pushes() {
    let server = Server::start();
    let invitation = invite(&server, "user add ann --role committer --invite");
    let laptop = Laptop::new();
    assert!(fails(&mut laptop.connect("ecjoin_abc", "")).contains("pass it to `eccluster join`"));
    let mut join = eccluster(laptop.home.path());
    assert!(fails(join.args(["join", &invitation])).contains("pass it to `eccfg connect`"));
    let printed = ok(&mut laptop.connect(&invitation, "a-long-password"));
    assert!(printed.starts_with("Logged in as ann until "), "{printed}");

    let ca_path = ok(git(&laptop.path("conf")).args(["config", "--get-urlmatch", "http.sslCAPath", &server.url()]));
    assert!(ca_path.trim_end().ends_with("/conf/.git/refs"), "{ca_path}");
    ok(&mut laptop.push("conf", "default/one"));
    ok(&mut laptop.push("conf/global", "two"));
    fs::write(laptop.path("conf/default/three"), "by eccfg\n").unwrap();
    ok(&mut laptop.eccfg("commit --wc conf --add-all -m Three"));
    ok(&mut laptop.push("conf", "default/four"));
    let log = admin(&server, "log --repo default");
    assert!(["default/one", "Three", "default/four", "ann"].iter().all(|text| log.contains(text)), "{log}");
    assert!(!fs::read_to_string(laptop.path("conf/.git/config")).unwrap().contains("ect_"));

    let other = Laptop::new();
    assert!(fails(&mut other.connect(&invitation, "a-long-password")).contains("the invitation was used already"));
    assert!(!other.path("conf").exists() && !other.path(".config/eccluster/eccfg.toml").exists());

    // A second invitation replaces a forgotten password, and keeps the working copy.
    ok(&mut laptop.eccfg("logout"));
    let mut push = laptop.push("conf", "default/five");
    fails(&mut push);
    fs::write(laptop.path("line"), admin(&server, "user invite ann")).unwrap();
    let json: Value =
        serde_json::from_str(&ok(&mut laptop.connect("--token-file line --json", "another-one"))).unwrap();
    assert!(json["user"] == "ann" && json["working_copy"].as_str().unwrap().ends_with("/conf"), "{json}");
    ok(&mut push);

    // The working copy around the current directory comes before ./conf.
    let mut inside = laptop.connect(&invite(&server, "user invite ann"), "yet-another-one");
    ok(inside.current_dir(laptop.path("conf/default")));
    assert!(!laptop.path("conf/default/conf").exists());
}

#[test]
fn git_gets_no_token_of_another_cluster() {
    let server = Server::start();
    let other = Server::start();
    let laptop = Laptop::new();
    ok(&mut laptop.connect(&invite(&server, "user add ann --role committer --invite"), "a-long-password"));
    fs::remove_file(laptop.path(".config/eccluster/eccfg.toml")).unwrap();
    let invitation = invite(&other, "user add ann --role committer --invite");
    ok(&mut laptop.connect(&format!("{invitation} --wc second"), "a-long-password"));

    let refusal = fails(&mut laptop.push("conf", "default/one"));
    assert!(refusal.contains("the stored login is for another CA"), "{refusal}");
    assert!(refusal.contains("could not read Username"), "{refusal}");
    ok(&mut laptop.push("second", "default/one"));
}

#[test]
fn stored_cas_must_include_the_invitations() {
    let server = Server::start();
    let other = Server::start();
    let laptop = Laptop::new();
    ok(&mut laptop.connect(&invite(&server, "user add ann --role reader --invite"), "a-long-password"));
    let token = fs::read(laptop.path(".config/eccluster/token")).unwrap();
    let invitation = invite(&server, "user invite ann");

    // As after a missed rotation, both files have another CA.
    let ca_files = [".config/eccluster/ca.pem", ".conf.eccfg/ca.pem"];
    for file in ca_files {
        fs::copy(other.ca(), laptop.path(file)).unwrap();
    }
    for file in ca_files {
        let refusal = fails(&mut laptop.connect(&invitation, "another-one"));
        assert!(refusal.contains("if the cluster's CA was replaced") && refusal.contains(file), "{refusal}");
        assert_eq!(fs::read(laptop.path(file)).unwrap(), fs::read(other.ca()).unwrap());
        assert_eq!(fs::read(laptop.path(".config/eccluster/token")).unwrap(), token);
        fs::copy(server.ca(), laptop.path(file)).unwrap();
    }

    // Another cluster has sent this one's CA beside its own, and its servers must not get the new token.
    let both = [fs::read(other.ca()).unwrap(), fs::read(server.ca()).unwrap()].concat();
    fs::write(laptop.path(ca_files[0]), both).unwrap();
    assert!(fails(&mut laptop.connect(&invitation, "another-one")).contains("not those of this cluster"));
    fs::copy(server.ca(), laptop.path(ca_files[0])).unwrap();
    ok(&mut laptop.connect(&invitation, "another-one"));
}

#[test]
fn invitation_works_during_a_rotation() {
    let server = Server::start();
    assert!(admin(&server, "cluster rotate-ca").contains("All nodes have it."));
    let invitation = invite(&server, "user add ann --role reader --invite");
    let printed = ok(&mut Laptop::new().connect(&invitation, "a-long-password"));
    assert!(printed.starts_with("Logged in as ann until "), "{printed}");
}

#[test]
fn mistakes_leave_the_invitation_valid() {
    let server = Server::start();
    let stranger = Server::start();
    let invitation = invite(&server, "user add ann --role committer --invite");
    let laptop = Laptop::new();
    let refusal = |arguments: &str| fails(&mut laptop.connect(arguments, "a-long-password"));

    assert!(refusal(&invitation[..invitation.len() - 1]).contains("truncated or mistyped"));
    assert!(refusal(&format!("{invitation} --server {}", stranger.url())).contains("no server has proved"));
    let other_ca = invite(&stranger, "user invite --provider").parse::<UserInvitation>().unwrap().ca;
    let misled = UserInvitation { ca: other_ca, ..invitation.parse().unwrap() };
    assert!(refusal(&misled.expose()).contains("no server has proved"));
    assert!(fails(&mut laptop.connect(&invitation, "short")).contains("the invitation was not used"));
    let unasked = fails(&mut laptop.eccfg(&format!("connect {invitation}")));
    assert!(unasked.contains("the new password of ann goes to ") && unasked.contains("--password-stdin"), "{unasked}");

    // The laptop belongs to another cluster.
    ok(&mut laptop.connect(&invite(&stranger, "user add ann --role reader --invite"), "a-long-password"));
    let settings = laptop.path(".config/eccluster/eccfg.toml");
    assert!(refusal(&invitation).contains("has settings that are not those of this cluster"));
    fs::write(&settings, "# Mine\n").unwrap();
    assert!(refusal(&invitation).contains("is no working copy of this cluster"));

    ok(&mut laptop.connect(&format!("{invitation} --wc second"), "a-long-password"));
    assert!(fs::read_to_string(settings).unwrap().ends_with("# Mine\n"));
    ok(&mut laptop.push("second", "default/one"));
}

#[test]
fn unwritable_directory_leaves_the_invitation_valid() {
    let server = Server::start();
    let invitation = invite(&server, "user add ann --role reader --invite");
    let laptop = Laptop::new();
    fs::DirBuilder::new().mode(0o555).create(laptop.path("locked")).unwrap();
    let mut connect = laptop.eccfg(&format!("connect {invitation} --wc locked/new/conf"));
    // With this capability, root may write to any directory.
    if Uid::effective().is_root() {
        let mut limited = Command::new("setpriv");
        lab::clean(&mut limited, laptop.home.path());
        limited.current_dir(laptop.home.path()).args(["--bounding-set=-dac_override", "--inh-caps=-dac_override"]);
        limited.arg(connect.get_program()).args(connect.get_args());
        connect = limited;
    }
    let refusal = fails(&mut connect);
    assert!(refusal.contains("locked is not writable"), "{refusal}");
    ok(&mut laptop.connect(&invitation, "a-long-password"));
}

#[test]
fn working_copy_follows_the_accounts_limits() {
    let server = Server::start();
    admin(&server, "subcluster create staging");
    let tester = Laptop::new();
    let invitation = invite(&server, "user add tess --role reader --path staging:** --path global:** --invite");
    ok(&mut tester.connect(&invitation, "a-long-password"));
    assert!(fs::read_to_string(tester.path("conf/.git/config")).unwrap().contains("/staging.git"));

    let writer = Laptop::new();
    let invitation = invite(&server, "user add walt --role reader --path default:default/www --invite");
    let output = writer.connect(&invitation, "a-long-password").output().unwrap();
    assert!(output.status.success() && String::from_utf8_lossy(&output.stderr).contains("no working copy was created"));
    assert!(!writer.path("conf").exists());
    assert!(ok(&mut writer.eccfg("user show")).contains("default:default/www"));
}

#[test]
fn options_and_files_take_the_same_servers() {
    let server = Server::start();
    admin(&server, "subcluster create staging");
    let laptop = Laptop::new();
    ok(&mut laptop.connect(&invite(&server, "user add ann --role reader --invite"), "a-long-password"));
    let address = server.address();
    let forms = [address.to_string(), format!("https://{address}/"), format!("https://{address}/default.git")];
    for (number, form) in forms.iter().enumerate() {
        let settings = format!("server = \"{form}\"\nca = \"ca.pem\"\ntoken_file = \"token\"\n");
        fs::write(laptop.path(".config/eccluster/eccfg.toml"), settings).unwrap();
        assert_eq!(ok(&mut laptop.eccfg("subcluster leader")), "n1\n", "{form}");
        assert_eq!(ok(&mut laptop.eccfg(&format!("subcluster master --server {form}"))), "n1\n", "{form}");
        ok(&mut laptop.eccfg(&format!("bootstrap {form} --wc copy{number}")));
    }
    for arguments in [format!("https://{address}/staging.git --wc a"), "--subcluster staging --wc b".to_owned()] {
        assert!(ok(&mut laptop.eccfg(&format!("bootstrap {arguments}"))).contains("Checked out staging"));
    }
}
