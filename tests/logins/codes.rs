//! The link and the code of `eccfg login`, and `eccfg logout`.

use lab::voters::Ecconfigd;
use lab::{Server, eventually, fails, ok};
use serde_json::{Value, json};

use super::scripted::{Answer, Scripted};
use super::site::{Laptop, Site, Visitor};

/// As behind a load balancer, each step reaches another server than the one before.
#[test]
fn any_server_continues_a_login() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let servers = runtime.block_on(Ecconfigd::start());
    let provider = Scripted::start();
    for number in 0..3 {
        provider.settings().apply(&servers.data(number), servers.pid(number), &servers.url(number), "");
    }
    eventually("the cluster takes mappings", || {
        let mut map = servers.eccfg(0, &["provider", "map", "--claim", "/ops", "--admin"]);
        map.output().unwrap().status.success().then_some(())
    });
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
    assert_eq!(visitor.post_json("/api/v1/login-codes/poll", &poll).text, "{}");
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
    let of_program = ok(&mut laptop.eccfg("token create job"));
    std::fs::copy(laptop.token_file(), laptop.home.path().join("copy")).unwrap();
    assert_eq!(ok(&mut laptop.eccfg("logout")), "Logged out\n");
    assert!(!laptop.token_file().exists());
    assert!(fails(&mut laptop.eccfg("token list --token-file copy")).contains("wrong user, password or token"));
    assert_eq!(ok(&mut laptop.eccfg("logout")), "");

    // A login that has ended is forgotten, too.
    ok(&mut login);
    std::fs::copy(laptop.home.path().join("copy"), laptop.token_file()).unwrap();
    assert_eq!(ok(&mut laptop.eccfg("logout")), "Logged out\n");

    ok(&mut login);
    std::fs::write(laptop.token_file(), of_program).unwrap();
    assert!(fails(&mut laptop.eccfg("logout")).contains("is not of `eccfg login`"));
    assert!(ok(&mut laptop.eccfg("token list")).contains("job"));
}
