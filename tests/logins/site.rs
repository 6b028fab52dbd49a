//! What the tests of logins share: a server's settings, a browser without a screen, and a user's machine.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ec_daemon::identity::{Ca, DEFAULT_VALIDITY, KeyRequest, NodeCert, NodeRole, tls};
use lab::voters::Ecconfigd;
use lab::{Server, eccluster, eventually, ok, signal};
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::scripted::{Answer, Scripted};

pub const CLIENT_ID: &str = "eccluster";
/// With characters that HTTP Basic needs encoded.
pub const CLIENT_SECRET: &str = "a long:secret+of/the-client";

/// Returns a directory with `key.pem`, `cert.pem` and `ca.pem` for a provider at `localhost`.
pub fn provider_certificate() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let ca = Ca::create("provider").unwrap();
    let key = KeyRequest::generate("provider").unwrap();
    let names = NodeCert::new("provider", "default", NodeRole::Client);
    let chain = ca.issue(key.csr_pem(), &names, DEFAULT_VALIDITY).unwrap();
    key.into_identity(&chain.pem, &chain.ca_pem).unwrap().store(dir.path()).unwrap();
    dir
}

/// What a server needs to know of its provider.
pub struct Settings {
    pub issuer: String,
    pub ca: PathBuf,
    pub client_id: String,
    pub secret: String,
}

impl Settings {
    /// Gives them to a running server, and waits until they are in effect. `more` has further keys of `[oidc]`.
    pub fn apply(&self, data: &Path, pid: u32, url: &str, more: &str) {
        let Self { issuer, ca, client_id, secret } = self;
        std::fs::write(data.join("oidc.secret"), format!("{secret}\n")).unwrap();
        let mut file = std::fs::OpenOptions::new().append(true).open(data.join("ecconfigd.toml")).unwrap();
        writeln!(
            file,
            "[outbound]\nhosts = ['localhost']\nnetworks = ['127.0.0.1/32']\nca = {ca:?}\n\
             [oidc]\nissuer = '{issuer}'\nclient_id = '{client_id}'\nsecret_file = 'oidc.secret'\n{more}"
        )
        .unwrap();
        signal(pid, Signal::SIGHUP);
        let mut visitor = Visitor::new(url, &data.join("ca.pem"));
        eventually("the form offers the provider", || visitor.get("/login").text.contains("Log in with").then_some(()));
    }
}

/// One server with the scripted provider, and the group `web` for the claim `web-team`.
pub struct Site {
    pub server: Server,
    pub provider: Scripted,
}

impl Site {
    pub fn start(more: &str) -> Site {
        let site = Site { server: Server::start(), provider: Scripted::start() };
        site.provider.settings().apply(&site.server.data(), site.server.pid(), &site.server.url(), more);
        site.admin("group set web --role committer --path default:default/web --read default:default/web");
        site.admin("provider map --claim web-team --group web");
        site
    }

    /// `eccfg` as the local administrator.
    pub fn admin_command(&self, words: &str) -> Command {
        let mut command = self.server.eccfg(Path::new(""));
        command.env_remove("ECCFG_WC").current_dir(self.server.dir.path()).args(words.split(' '));
        command
    }

    #[track_caller]
    pub fn admin(&self, words: &str) -> String {
        single_spaced(&ok(&mut self.admin_command(words)))
    }

    pub fn visitor(&self) -> Visitor {
        Visitor::new(&self.server.url(), &self.server.ca())
    }

    /// Logs a new browser in to the console. Returns it with the page at the end of the login.
    pub fn try_login(&self, answer: Answer) -> (Visitor, Page) {
        let mut visitor = self.visitor();
        let link = visitor.get("/login/provider?next=/nodes").location;
        let page = visitor.get(&self.provider.authorize(&link, answer));
        (visitor, page)
    }

    #[track_caller]
    pub fn login(&self, answer: Answer) -> Visitor {
        let (visitor, page) = self.try_login(answer);
        assert_eq!((page.status, page.location.as_str()), (303, "/nodes"), "{}", page.text);
        visitor
    }

    /// Runs `eccfg login` on a new machine.
    pub fn laptop(&self, answer: Answer) -> Laptop {
        let laptop = Laptop::new();
        let login = laptop.begin_login(&self.server.url(), &self.server.ca());
        let page = login.type_code(&mut self.visitor(), &self.provider, answer);
        assert_eq!(page.status, 200, "{}", page.text);
        login.finish();
        laptop
    }
}

/// Starts three servers with this provider. The claim `/ops` makes administrators.
pub fn three_servers(provider: &Scripted) -> Ecconfigd {
    let servers = tokio::runtime::Runtime::new().unwrap().block_on(Ecconfigd::start());
    for number in 0..3 {
        provider.settings().apply(&servers.data(number), servers.pid(number), &servers.url(number), "");
    }
    eventually("the cluster takes mappings", || {
        let mut map = servers.eccfg(0, &["provider", "map", "--claim", "/ops", "--admin"]);
        map.output().unwrap().status.success().then_some(())
    });
    servers
}

pub fn single_spaced(table: &str) -> String {
    table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n").collect()
}

/// A client with cookies. It follows no redirect, and opens a connection for each request.
pub struct Visitor {
    url: String,
    runtime: tokio::runtime::Runtime,
    client: reqwest::Client,
    cookies: BTreeMap<String, String>,
}

pub struct Page {
    pub status: u16,
    pub location: String,
    pub text: String,
}

impl Page {
    /// The value of the attribute that follows this text.
    #[track_caller]
    pub fn value_after(&self, beginning: &str) -> String {
        let (_, rest) = self.text.split_once(beginning).unwrap_or_else(|| panic!("no {beginning} in {}", self.text));
        rest.split('"').next().unwrap().replace("&amp;", "&")
    }

    /// The link to the provider.
    #[track_caller]
    pub fn link(&self) -> String {
        self.value_after("class=\"button\" href=\"")
    }
}

impl Visitor {
    pub fn new(url: &str, ca: &Path) -> Visitor {
        let tls = tls::client_config(&std::fs::read_to_string(ca).unwrap(), None).unwrap();
        let client = reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy().pool_max_idle_per_host(0);
        Visitor {
            url: url.to_owned(),
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(),
            client: client.redirect(reqwest::redirect::Policy::none()).build().unwrap(),
            cookies: BTreeMap::new(),
        }
    }

    /// Sends the next requests to another server of the same host.
    pub fn go_to(&mut self, url: &str) {
        self.url = url.to_owned();
    }

    pub fn get(&mut self, path: &str) -> Page {
        self.send(self.client.get(format!("{}{path}", self.url)))
    }

    /// Sends a form of the console.
    pub fn post(&mut self, path: &str, fields: &str) -> Page {
        self.post_from("same-origin", path, fields)
    }

    pub fn post_from(&mut self, site: &str, path: &str, fields: &str) -> Page {
        let request = self.client.post(format!("{}{path}", self.url)).body(fields.to_owned());
        self.send(request.header("sec-fetch-site", site).header("accept", "text/html"))
    }

    pub fn post_json(&mut self, path: &str, body: &Value) -> Page {
        let csrf = if self.whoami().is_some() { self.csrf() } else { String::new() };
        self.send(self.client.post(format!("{}{path}", self.url)).header("x-csrf-token", csrf).json(body))
    }

    pub fn csrf(&mut self) -> String {
        self.get("/accounts").value_after("data-csrf=\"")
    }

    /// The name and the role of the session's account.
    pub fn whoami(&mut self) -> Option<String> {
        let whoami: Value = serde_json::from_str(&self.get("/api/v1/whoami").text).unwrap();
        Some(format!("{} {}", whoami["name"].as_str()?, whoami["account_role"].as_str()?))
    }

    fn send(&mut self, mut request: reqwest::RequestBuilder) -> Page {
        for (name, value) in &self.cookies {
            request = request.header("cookie", format!("{name}={value}"));
        }
        let response = self.runtime.block_on(async { request.send().await }).unwrap();
        for cookie in response.headers().get_all("set-cookie") {
            let (name, value) = cookie.to_str().unwrap().split(';').next().unwrap().split_once('=').unwrap();
            self.cookies.insert(name.to_owned(), value.to_owned());
        }
        let location = response.headers().get("location").map_or("", |location| location.to_str().unwrap()).to_owned();
        let status = response.status().as_u16();
        Page { status, location, text: self.runtime.block_on(response.text()).unwrap() }
    }
}

/// A machine that is no node.
pub struct Laptop {
    pub home: TempDir,
}

/// An `eccfg login` that waits for its code. Killed on drop.
pub struct WaitingLogin {
    pub link: String,
    pub code: String,
    child: Child,
}

impl Laptop {
    pub fn new() -> Laptop {
        Laptop { home: tempfile::tempdir().unwrap() }
    }

    pub fn eccfg(&self, words: &str) -> Command {
        let mut command = eccluster(self.home.path());
        command.current_dir(self.home.path()).arg("eccfg").args(words.split(' '));
        command
    }

    pub fn token_file(&self) -> PathBuf {
        self.home.path().join(".config/eccluster/token")
    }

    pub fn begin_login(&self, url: &str, ca: &Path) -> WaitingLogin {
        WaitingLogin::start(self.eccfg(&format!("login --server {url} --ca")).arg(ca))
    }
}

impl WaitingLogin {
    pub fn start(command: &mut Command) -> WaitingLogin {
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stderr.as_mut().unwrap()).read_line(&mut line).unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        let login = WaitingLogin { link: words[1].to_owned(), code: words[words.len() - 1].to_owned(), child };
        assert_eq!(words[0], "Open", "{line}");
        login
    }

    /// Plays the person's part. Returns the last page.
    pub fn type_code(&self, visitor: &mut Visitor, provider: &Scripted, answer: Answer) -> Page {
        let link = visitor.post("/login/code", &format!("code={}", self.code)).link();
        visitor.get(&provider.authorize(&link, answer))
    }

    /// Waits until the command has failed, and returns its error.
    #[track_caller]
    pub fn failure(mut self) -> String {
        assert_eq!(eventually("eccfg login ends", || self.child.try_wait().unwrap()).code(), Some(1));
        std::io::read_to_string(self.child.stderr.take().unwrap()).unwrap()
    }

    #[track_caller]
    pub fn finish(mut self) {
        assert!(eventually("eccfg login ends", || self.child.try_wait().unwrap()).success());
    }
}

impl Drop for WaitingLogin {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
