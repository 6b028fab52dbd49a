//! The link and the code of `eccfg login`, and `eccfg logout`.

use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use lab::{Program, Server, eventually, fails, ok, reserve_port};
use serde_json::{Value, json};

use super::scripted::{Answer, Scripted};
use super::site::{Laptop, Site, Visitor, WaitingLogin, three_servers};

/// As behind a load balancer, each step reaches another server than the one before.
#[test]
fn any_server_continues_a_login() {
    let provider = Scripted::start();
    let servers = three_servers(&provider);
    let ca = servers.data(0).join("ca.pem");
    let laptop = Laptop::new();
    let login = laptop.begin_login(&servers.url(0), &ca);
    assert_eq!(login.link, format!("{}/login/code", servers.url(0)));

    let mut visitor = Visitor::new(&servers.url(1), &ca);
    let typed = format!("code={}", login.code.to_lowercase());
    let question = visitor.post("/login/code", &typed);
    assert!(question.text.contains("The address <b>127.0.0.1</b> asks"), "{}", question.text);
    visitor.go_to(&servers.url(2));
    let done = visitor.get(&provider.authorize(&question.link(), Answer::about("ann", &["/ops"])));
    assert!(done.text.contains("now acts as <b>ann@sso</b>"), "{}", done.text);
    login.finish();
    assert!(ok(&mut laptop.eccfg("user show")).contains("administer"));
    assert_eq!(visitor.whoami(), None, "the browser has got no session");
    assert!(visitor.post("/login/code", &typed).text.contains("was used already"));

    let link = visitor.get("/login/provider").location;
    visitor.go_to(&servers.url(0));
    visitor.get(&provider.authorize(&link, Answer::about("ann", &["/ops"])));
    visitor.go_to(&servers.url(1));
    assert_eq!(visitor.whoami().as_deref(), Some("ann@sso admin"));

    // A refusal at one server ends the wait at another.
    let refused = laptop.begin_login(&servers.url(0), &ca);
    assert_eq!(refused.type_code(&mut visitor, &provider, Answer::about("eve", &[])).status, 403);
    assert!(refused.failure().contains("the login in the browser has failed"));
}

#[test]
fn invitation_without_secret_leads_through_the_provider() {
    let site = Site::start("");
    site.admin("provider map --claim /ops --admin");
    let line = site.admin("user invite --provider");
    let invitation = line.trim().strip_prefix("eccfg connect ").expect(&line);
    assert!(invitation.parse::<ec_daemon::user_invitation::UserInvitation>().unwrap().account.is_none());

    let laptop = Laptop::new();
    let login = WaitingLogin::start(&mut laptop.eccfg(&format!("connect {invitation}")));
    login.type_code(&mut site.visitor(), &site.provider, Answer::about("ann", &["/ops"]));
    login.finish();
    ok(lab::git(&laptop.home.path().join("conf")).args(["push", "origin", "HEAD:refs/heads/of-ann"]));
    assert!(site.admin("audit list --action push").contains("ann@sso"));
}

#[test]
#[ignore = "release tier"]
fn logins_work_behind_haproxy() {
    lab::needs(&[lab::Need::Tool("haproxy")]);
    let provider = Scripted::start();
    let servers = three_servers(&provider);
    let laptop = Laptop::new();
    let address = reserve_port(Ipv4Addr::LOCALHOST);
    let mut settings = format!(
        "global\nmaxconn 100\nlisten eccluster\nmode tcp\nbind {address}\nbalance roundrobin\n\
         timeout connect 5s\ntimeout client 5m\ntimeout server 5m\n"
    );
    for number in 0..3 {
        settings += &format!("server s{number} {}\n", servers.url(number).trim_start_matches("https://"));
    }
    let file = laptop.home.path().join("haproxy.cfg");
    std::fs::write(&file, settings).unwrap();
    let _balancer = Program::start(Command::new("haproxy").arg("-f").arg(file));
    eventually("HAProxy listens", || TcpStream::connect(address).ok());

    // The visitor opens a connection for each request, so each reaches the next server.
    let url = format!("https://{address}");
    let ca = servers.data(0).join("ca.pem");
    let mut visitor = Visitor::new(&url, &ca);
    let link = visitor.get("/login/provider").location;
    assert!(link.contains(&format!("%3A{}%2Flogin%2Fback", address.port())), "{link}");
    visitor.get(&provider.authorize(&link, Answer::about("ann", &["/ops"])));
    for _ in 0..3 {
        assert_eq!(visitor.whoami().as_deref(), Some("ann@sso admin"));
    }

    let refused = laptop.begin_login(&url, &ca);
    refused.type_code(&mut visitor, &provider, Answer::about("eve", &[]));
    assert!(refused.failure().contains("the login in the browser has failed"));
    let login = laptop.begin_login(&url, &ca);
    assert_eq!(login.link, format!("{url}/login/code"));
    login.type_code(&mut visitor, &provider, Answer::about("ann", &["/ops"]));
    login.finish();
    assert!(ok(&mut laptop.eccfg("user show")).contains("administer"));
    assert_eq!(ok(&mut laptop.eccfg("logout")), "Logged out\n");
}

#[test]
#[ignore = "release tier"]
fn login_works_through_a_proxy() {
    lab::needs(&[lab::Need::Tool("tinyproxy")]);
    let site = Site::start("");
    let laptop = Laptop::new();
    let address = reserve_port(Ipv4Addr::LOCALHOST);
    let file = laptop.home.path().join("proxy.conf");
    let log = laptop.home.path().join("proxy.log");
    std::fs::write(&file, format!("Listen 127.0.0.1\nPort {}\nTimeout 600\nLogFile {log:?}\n", address.port()))
        .unwrap();
    let proxy = Program::start(Command::new("tinyproxy").args(["-d", "-c"]).arg(file));
    eventually("the proxy listens", || TcpStream::connect(address).ok());

    let mut command = laptop.eccfg(&format!("login --proxy http://{address} --server {} --ca", site.server.url()));
    let login = WaitingLogin::start(command.arg(site.server.ca()));
    login.type_code(&mut site.visitor(), &site.provider, Answer::about("ann", &["web-team"]));
    login.finish();
    assert!(std::fs::read_to_string(log).unwrap().contains(&format!("CONNECT {}", site.server.address())));
    assert!(ok(&mut laptop.eccfg("user show")).contains("group web"));

    // The login has stored the proxy.
    proxy.kill();
    assert!(fails(&mut laptop.eccfg("logout")).contains("the proxy cannot be reached"));
    assert_eq!(ok(&mut laptop.eccfg("logout --proxy none")), "Logged out\n");
}

#[test]
fn codes_are_typed_throttled_and_not_stored() {
    let site = Site::start("");
    let mut visitor = site.visitor();
    let begun: Value =
        serde_json::from_str(&visitor.post_json("/api/v1/login-codes", &json!({ "host": "pc" })).text).unwrap();
    let code = begun["code"].as_str().unwrap();
    assert_eq!(begun["expires_in_s"], 300);
    let poll = json!({ "token": begun["token"] });
    assert_eq!(visitor.post_json("/api/v1/login-codes/poll", &poll).text, "{}");
    assert!(!visitor.get(&format!("/login/code?code={code}")).text.contains(code), "no link has a code");
    assert_eq!(visitor.post_from("cross-site", "/login/code", &format!("code={code}")).status, 403);
    assert_eq!(visitor.post_json("/api/v1/login-codes", &json!({ "host": "is safe, go on" })).status, 422);

    // A person without a mapping makes no token valid.
    let link = visitor.post("/login/code", &format!("code={code}")).link();
    assert_eq!(visitor.get(&site.provider.authorize(&link, Answer::about("eve", &["guests"]))).status, 403);
    assert_eq!(visitor.post_json("/api/v1/login-codes/poll", &poll).text, r#"{"failed":true}"#);
    assert!(!site.admin("token list").contains("eccfg on"));

    let guesses: Vec<u16> = (0..20).map(|_| visitor.post("/login/code", "code=AAAA-AAAA").status).collect();
    assert!(guesses[0] == 403 && guesses.contains(&429), "{guesses:?}");
    let begin = |_| visitor.post_json("/api/v1/login-codes", &json!({ "host": "pc" })).status;
    let begun: Vec<u16> = (0..20).map(begin).collect();
    assert!(begun[0] == 201 && begun.contains(&429), "{begun:?}");
    site.login(Answer::about("ann", &["web-team"]));
}

#[test]
fn logout_ends_only_a_login() {
    let server = Server::start();
    let laptop = Laptop::new();
    let mut login = laptop.eccfg(&format!("login --server {} --ca", server.url()));
    login.arg(server.ca());
    assert!(fails(&mut login).contains("without a login"), "without a provider, it needs a password");
    login.args(["--username", "admin", "--password-file"]).arg(server.password_file());
    ok(&mut login);
    let of_program = ok(&mut laptop.eccfg("token create job --role admin"));
    std::fs::copy(laptop.token_file(), laptop.home.path().join("copy")).unwrap();
    assert_eq!(ok(&mut laptop.eccfg("logout")), "Logged out\n");
    assert!(!laptop.token_file().exists());
    assert!(fails(&mut laptop.eccfg("token list --token-file copy")).contains("wrong user, password or token"));
    assert_eq!(ok(&mut laptop.eccfg("logout")), "");

    // A login that has ended is forgotten, too.
    ok(&mut login);
    std::fs::copy(laptop.home.path().join("copy"), laptop.token_file()).unwrap();
    assert_eq!(ok(&mut laptop.eccfg("logout")), "Logged out\n");

    // Another cluster does not get the token.
    let other = Server::start();
    std::fs::write(laptop.token_file().with_file_name("eccfg.toml"), "").unwrap();
    ok(&mut login);
    let refusal = fails(laptop.eccfg("logout").env("ECCFG_SERVER", other.url()).env("ECCFG_CA", other.ca()));
    assert!(refusal.contains("has another CA than the issuer") && laptop.token_file().exists(), "{refusal}");
    ok(laptop.eccfg("logout").env("ECCFG_SERVER", server.url()).env("ECCFG_CA", server.ca()));
    std::fs::remove_file(laptop.token_file().with_file_name("eccfg.toml")).unwrap();

    ok(&mut login);
    std::fs::write(laptop.token_file(), of_program).unwrap();
    assert!(fails(&mut laptop.eccfg("logout")).contains("is not of `eccfg login`"));
    assert!(ok(&mut laptop.eccfg("token list")).contains("job"));
}
