//! Two real providers, with Chromium, in a network without a way out. The manual's sections on single sign-on
//! are played as they stand, with the addresses of this network.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use lab::Need::Tool;
use lab::network::in_own_network;
use lab::{Program, Server, clean, eventually, fails, needs, ok};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::site::{CLIENT_SECRET, Laptop, Settings, provider_certificate};
use crate::console::browser::{Browser, PHONE};
use crate::console::tour::{check_accessibility, check_width};
use crate::first_steps::manual::{Block, blocks, list, page};

/// The network is the test's own.
const PORT: u16 = 3000;
const ISSUER: &str = "https://localhost:3000";

/// What the guide's commands need on this machine. `eccfg connect` shows its code to the test, too.
const SHELL: &str = r#"
eccfg() {
  if [ "$1" = connect ]; then "$E" eccfg "$@" 2>&1 | tee "$HOME/login"; else "$E" eccfg "$@"; fi
}
on_terminal() { script --quiet --return --command "$E $1" /dev/null < /dev/null | tr -d '\r'; }
chown() { :; }
systemctl() {
  kill -HUP "$SERVER_PID"
  eventually 'curl --silent --cacert "$CA" "$URL/login" | grep "Log in with"'
}
"#;

/// A server with oidc-provider, and Alice with her browser and her laptop.
struct Team {
    server: Server,
    provider_files: TempDir,
    provider: Option<Program>,
    browser: Browser,
    laptop: Laptop,
}

impl Team {
    fn start() -> Team {
        needs(&[Tool("node"), Tool("curl")]);
        let mut team = Team {
            server: Server::start(),
            provider_files: provider_certificate(),
            provider: None,
            browser: Browser::start(),
            laptop: Laptop::new(),
        };
        team.set_groups(&["web-team"]);
        team.start_provider("RS256");
        team.browser.show_on(PHONE);
        std::fs::write(team.server.dir.path().join("client-secret"), CLIENT_SECRET).unwrap();
        team
    }

    /// Each start has a new key.
    fn start_provider(&mut self, algorithm: &str) {
        self.provider = None;
        let mut node = Command::new("node");
        clean(&mut node, self.provider_files.path());
        node.env("NODE_PATH", lab::node_modules()).arg(tiers::checkout().join("tests/node/openid_provider.js"));
        node.arg(self.provider_files.path()).args([&PORT.to_string(), algorithm, CLIENT_SECRET]);
        self.provider = Some(Program::start(node.arg(format!("{}/login/back", self.server.url()))));
        eventually("oidc-provider listens", || TcpStream::connect(("127.0.0.1", PORT)).ok());
    }

    fn set_groups(&self, groups: &[&str]) {
        let alice = json!({ "name": "Alice", "email": "alice@example.com", "email_verified": true, "groups": groups });
        std::fs::write(self.provider_files.path().join("people.json"), json!({ "alice": alice }).to_string()).unwrap();
    }

    /// Follows a link to the provider, and fills in its forms.
    fn sign_in(&self, link: &str) {
        self.browser.choose(link);
        self.browser.wait_for("Sign-in");
        self.browser.run("document.querySelector('[name=login]').focus()", &[]);
        self.browser.press("alice\u{e004}any-password\n");
        self.browser.wait_for("Authorize");
        self.browser.choose("Continue");
    }

    /// Logs in to the console as a new browser would.
    fn log_in(&self, expected: &str) {
        self.browser.forget_cookies();
        self.browser.open(&format!("{}/accounts", self.server.url()));
        self.sign_in("Log in with localhost");
        self.browser.wait_for(expected);
    }

    /// Creates a local account with the browser's session.
    fn create_account(&self, name: &str) {
        const SCRIPT: &str = "return fetch('/api/v1/users/' + arguments[0], { method: 'POST', body: arguments[1], \
            headers: { 'content-type': 'application/json', 'x-csrf-token': document.body.dataset.csrf } }) \
            .then(response => response.status)";
        let account = json!({ "role": "reader", "password": "a-long-password" }).to_string();
        assert_eq!(self.browser.run(SCRIPT, &[json!(name), json!(account)]), 201);
    }

    fn check_page(&self) {
        check_accessibility(&self.browser, PHONE);
        check_width(&self.browser, PHONE);
    }

    fn play(&self, block: &Block) {
        let home = if block.machine == "laptop" { self.laptop.home.path() } else { self.server.dir.path() };
        let commands = block
            .commands
            .replace("/var/lib/eccluster/ecconfigd", &self.server.data().to_string_lossy())
            .replace("/etc/ssl/company-ca.pem", &self.provider_files.path().join("ca.pem").to_string_lossy())
            .replace("https://web1:2027", &self.server.url())
            .replace("https://id.example.com", ISSUER)
            .replace("id.example.com", "localhost")
            .replace("10.0.0.0/8", "127.0.0.1/32")
            .replace("INVITATION", &self.invitation(block));
        let mut bash = Command::new("bash");
        clean(&mut bash, home);
        bash.arg("-ec").arg(page("tests/first_steps/helpers.sh") + SHELL + &commands).current_dir(home);
        bash.env("E", lab::binary()).env("SERVER_PID", self.server.pid().to_string());
        bash.env("URL", self.server.url()).env("CA", self.server.ca());
        if block.machine != "laptop" {
            bash.env("ECCFG_SERVER", self.server.url()).env("ECCFG_CA", self.server.ca());
            bash.env("ECCFG_PASSWORD_FILE", self.server.password_file());
        }
        let shell = bash.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        if commands.contains("eccfg connect ecinvite_") && block.machine == "laptop" {
            self.type_code(&home.join("login"));
        }
        lab::assert_success(&shell.wait_with_output().unwrap());
    }

    /// The invitation that the reader has copied from the block before.
    fn invitation(&self, block: &Block) -> String {
        if !block.commands.contains("INVITATION") {
            return String::new();
        }
        let mut eccfg = self.server.eccfg(Path::new(""));
        let line =
            ok(eccfg.env_remove("ECCFG_WC").current_dir(self.server.dir.path()).args(["user", "invite", "--provider"]));
        line.split_whitespace().last().unwrap().to_owned()
    }

    fn type_code(&self, output: &Path) {
        let line = eventually("eccfg connect prints", || {
            std::fs::read_to_string(output).ok().filter(|text| text.ends_with('\n'))
        });
        let words: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(words[0], "Open", "{line}");
        self.browser.forget_cookies();
        self.browser.open(words[1]);
        self.check_page();
        self.browser.tab_to("The code that eccfg login has printed");
        self.browser.press(&format!("{}\n", words[words.len() - 1]));
        self.browser.wait_for("The address 127.0.0.1 asks for all your permissions");
        self.check_page();
        self.sign_in("Log this eccfg in");
        self.browser.wait_for("now acts as alice@sso");
        std::fs::remove_file(output).unwrap();
    }

    fn play_section(&self, name: &str) {
        blocks(&page(name)).iter().for_each(|block| self.play(block));
    }

    fn play_story(&self, name: &str) {
        list(name).iter().for_each(|section| self.play_section(section));
    }
}

#[test]
#[ignore = "system tier"]
fn guide_works_with_oidc_provider() {
    in_own_network(|| {
        let mut team = Team::start();
        team.play_story("single_sign_on_begins");
        team.log_in("group web (committer)");
        team.check_page();

        // During an outage, only new logins through the provider fail.
        team.provider = None;
        team.browser.open(&format!("{}/accounts", team.server.url()));
        team.browser.wait_for("group web (committer)");
        ok(&mut team.laptop.eccfg("user show"));
        team.server.terminate();
        team.server.run();
        ok(&mut team.laptop.eccfg("user show"));
        team.browser.forget_cookies();
        team.browser.open(&format!("{}/login/provider", team.server.url()));
        team.browser.wait_for("the provider cannot be reached");
        team.check_page();

        // The provider comes back with another key, and changes it once more while the server runs.
        team.start_provider("PS256");
        team.log_in("group web (committer)");
        team.start_provider("ES256");
        team.set_groups(&["platform"]);
        team.log_in("own role (admin)");
        team.check_page();
        let permissions = ok(&mut team.laptop.eccfg("user show"));
        assert!(permissions.contains("administer") && !permissions.contains("group web"), "{permissions}");

        team.create_account("reports");
        team.play_story("single_sign_on_ends");
        team.browser.open(&format!("{}/accounts", team.server.url()));
        team.browser.wait_for("Log in with localhost");

        // A leaver who tries to log in loses the logins from before.
        team.set_groups(&["web-team"]);
        team.play_section("docs/run/access.md#log-in-through-the-provider");
        team.play_section("tests/first_steps/situations/single-sign-on.md#permissions");
        team.set_groups(&["alumni"]);
        team.log_in("no mapping admits you. The provider has sent sub: alice; groups: alumni");
        assert!(fails(&mut team.laptop.eccfg("user show")).contains("wrong user, password or token"));
    });
}

/// Gitea sends the audience as a list, and its organisations as groups.
#[test]
#[ignore = "release tier"]
fn login_works_with_gitea() {
    needs(&[Tool("gitea"), Tool("setpriv"), Tool("curl")]);
    in_own_network(|| {
        let server = Server::start();
        let certificate = provider_certificate();
        let home = tempfile::tempdir().unwrap();
        let _gitea = start_gitea(home.path(), certificate.path());
        let ca = certificate.path().join("ca.pem");
        gitea_api(&ca, "orgs", &json!({ "username": "ops" }));
        let way_back = format!("{}/login/back", server.url());
        let application = json!({ "name": "eccluster", "redirect_uris": [way_back], "confidential_client": true });
        let application = gitea_api(&ca, "user/applications/oauth2", &application);
        let settings = Settings {
            issuer: ISSUER.to_owned(),
            ca,
            client_id: application["client_id"].as_str().unwrap().to_owned(),
            secret: application["client_secret"].as_str().unwrap().to_owned(),
        };
        settings.apply(&server.data(), server.pid(), &server.url(), "scopes = ['profile', 'email', 'groups']");
        ok(server.eccfg(Path::new("")).env_remove("ECCFG_WC").args([
            "provider",
            "map",
            "--claim",
            "ops:owners",
            "--admin",
        ]));

        let browser = Browser::start();
        browser.open(&format!("{}/accounts", server.url()));
        browser.choose("Log in with localhost");
        browser.wait_for("Username or Email Address");
        browser.run("document.querySelector('[name=user_name]').focus()", &[]);
        browser.press("alice");
        browser.run("document.querySelector('[name=password]').focus()", &[]);
        browser.press("a-long-password\n");
        browser.choose("Authorize Application");
        browser.wait_for("own role (admin)");

        let laptop = Laptop::new();
        let login = laptop.begin_login(&server.url(), &server.ca());
        browser.open(&login.link);
        browser.tab_to("The code that eccfg login has printed");
        browser.press(&format!("{}\n", login.code));
        browser.choose("Log this eccfg in");
        browser.wait_for("now acts as alice@sso");
        login.finish();
        assert!(ok(&mut laptop.eccfg("audit list --user alice@sso")).contains("<alice@example.com>"));
    });
}

/// Gitea does not run as root. The user nobody may be unable to read the checkout, so it gets a copy of the program.
fn start_gitea(home: &Path, certificate: &Path) -> Program {
    let settings = format!(
        "RUN_USER = nobody\n[server]\nPROTOCOL = https\nHTTP_ADDR = 127.0.0.1\nHTTP_PORT = {PORT}\nROOT_URL = {ISSUER}/\n\
         CERT_FILE = {0}/cert.pem\nKEY_FILE = {0}/key.pem\nDISABLE_SSH = true\nOFFLINE_MODE = true\n\
         [database]\nDB_TYPE = sqlite3\n[security]\nINSTALL_LOCK = true\n[cron.update_checker]\nENABLED = false\n",
        home.display()
    );
    std::fs::write(home.join("app.ini"), settings).unwrap();
    let copy = r#"cp "$(command -v gitea)" "$0/cert.pem" "$0/key.pem" . && chown -R nobody ."#;
    ok(Command::new("sh").args(["-c", copy]).arg(certificate).current_dir(home));
    let gitea = |words: &str| {
        let mut command = Command::new("setpriv");
        clean(&mut command, home);
        command.args(["--reuid", "nobody", "--regid", "nogroup", "--clear-groups"]).arg(home.join("gitea"));
        command.arg("--work-path").arg(home).arg("--config").arg(home.join("app.ini")).args(words.split(' '));
        command.env("USER", "nobody").env("PATH", "/usr/bin:/bin").current_dir(home);
        command
    };
    ok(&mut gitea("migrate"));
    ok(&mut gitea(
        "admin user create --username alice --email alice@example.com --password a-long-password --must-change-password=false",
    ));
    let running = Program::start(&mut gitea("web"));
    eventually("Gitea listens", || TcpStream::connect(("127.0.0.1", PORT)).ok());
    running
}

fn gitea_api(ca: &Path, path: &str, body: &Value) -> Value {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--user", "alice:a-long-password"]);
    curl.arg("--cacert").arg(ca).args(["--json", &body.to_string(), &format!("{ISSUER}/api/v1/{path}")]);
    serde_json::from_str(&ok(&mut curl)).unwrap()
}
