//! What hosted providers and company networks need: further CAs, a proxy, several hosts, and other claims.

use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use lab::{Program, eccluster, eventually, ok, reserve_port};
use serde_json::Value;

use super::findings::{doctor, reload};
use super::scripted::{Answer, Scripted};
use super::site::{Site, Visitor};

fn ann() -> Answer {
    Answer::about("ann", &["web-team"])
}

fn settings_of(site: &Site) -> String {
    std::fs::read_to_string(site.server.data().join("ecconfigd.toml")).unwrap()
}

#[track_caller]
fn await_finding(site: &Site, words: &str) -> String {
    eventually(words, || {
        Some(doctor(site)).filter(|report| report.contains("provider-unusable") && report.contains(words))
    })
}

#[test]
fn userinfo_is_asked_only_for_a_mapping() {
    let site = Site::start("");
    let without_groups = || Answer::about("bob", &[]).claim("groups", Value::Null);
    site.login(ann().failing_userinfo());

    site.admin("provider map --mail bob@example.com --admin");
    site.login(ann().claim("email", "ann@example.com").failing_userinfo());
    for (answer, missing) in [
        (ann(), "lacks email:"),
        (ann().claim("email", "Bob@example.com"), "lacks email_verified or xms_edov:"),
        (without_groups(), "lacks groups and email:"),
    ] {
        let (_, page) = site.try_login(answer.failing_userinfo());
        assert!(page.status == 503 && page.text.contains(missing), "{missing} {}", page.text);
    }
    let in_userinfo = without_groups().userinfo("email", "bob@example.com").userinfo("email_verified", true);
    assert_eq!(site.login(in_userinfo).whoami().as_deref(), Some("bob@sso admin"));

    site.admin("provider unmap --claim web-team");
    site.login(without_groups().claim("email", "bob@example.com").claim("email_verified", true).failing_userinfo());
}

#[test]
fn entra_verifies_an_address_with_xms_edov() {
    let site = Site::start("");
    site.admin("provider map --mail bob@example.com --admin");
    let bob = || Answer::about("bob", &[]).claim("email", "bob@example.com");
    for (answer, missing) in [
        (bob(), Some("email_verified or xms_edov")),
        (bob().claim("email", Value::Null).claim("groups", Value::Null), Some("groups and email")),
        (bob().claim("xms_edov", false), None),
        (bob().claim("xms_edov", "false"), None),
        (bob().claim("xms_edov", true).claim("email_verified", false), None),
        (bob().userinfo("email", "own@example.com").userinfo("xms_edov", true), None),
    ] {
        let (_, page) = site.try_login(answer);
        let named = page.text.split_once("what is missing: ").and_then(|(_, rest)| rest.split(['<', '.', ';']).next());
        assert_eq!((page.status, named), (403, missing), "{}", page.text);
    }
    for verdict in [Value::from(true), Value::from("1"), Value::from("true")] {
        let mut admitted = site.login(bob().claim("xms_edov", verdict).failing_userinfo());
        assert_eq!(admitted.whoami().as_deref(), Some("bob@sso admin"));
    }
}

#[test]
#[ignore = "release tier"]
fn extra_ca_adds_to_the_trusted_authorities() {
    let public = Scripted::start();
    let company = Scripted::start();
    let unknown = Scripted::start();
    let machine_ca = public.settings().ca;
    let extra = format!("extra_ca = {:?}", company.settings().ca);
    let replaced = format!("ca = {:?}\n{extra}", unknown.settings().ca);
    for (keys, provider, refusal) in [
        (extra.as_str(), &public, None),
        (&extra, &company, None),
        (&extra, &unknown, Some("invalid peer certificate")),
        (&replaced, &company, None),
        (&replaced, &unknown, None),
        (&replaced, &public, Some("invalid peer certificate")),
        ("extra_ca = 'typo.pem'", &public, None),
        ("extra_ca = 'typo.pem'", &company, Some("data/typo.pem")),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let address = reserve_port(Ipv4Addr::LOCALHOST).to_string();
        ok(eccluster(dir.path())
            .args(["ecconfigd", "init", "--node", "n1", "--listen", &address, "--data"])
            .arg(&data));
        let file = data.join("ecconfigd.toml");
        let tables = format!(
            "[outbound]\nhosts = ['localhost']\nnetworks = ['127.0.0.1/32']\n{keys}\n\
             [oidc]\nissuer = '{}'\nclient_id = 'eccluster'\nsecret_file = 'admin-password'\n",
            provider.settings().issuer
        );
        std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + &tables).unwrap();
        let mut run = eccluster(dir.path());
        run.env("SSL_CERT_FILE", &machine_ca).args(["ecconfigd", "run", "--data"]).arg(&data);
        let _server = Program::start(&mut run);
        eventually("the server listens", || TcpStream::connect(&address).ok());

        let mut visitor = Visitor::new(&format!("https://{address}"), &data.join("ca.pem"));
        let page = eventually("the server asks the provider", || {
            let page = visitor.get("/login/provider");
            (!page.location.is_empty() || page.text.contains("the provider cannot be reached")).then_some(page)
        });
        match refusal {
            None => assert!(page.location.starts_with(&provider.settings().issuer), "{keys}: {}", page.text),
            Some(words) => assert!(page.text.contains(words), "{keys}: {}", page.text),
        }
    }
}

#[test]
#[ignore = "release tier"]
fn doctor_names_the_hosts_that_logins_need() {
    let site = Site::start("");
    let settings = settings_of(&site);
    let issuer = site.provider.settings().issuer;
    site.provider.announce("token_endpoint", "https://token.example/token");
    site.provider.announce("jwks_uri", "https://keys.example:8443/keys");
    site.provider.announce("userinfo_endpoint", "https://graph.example/userinfo");
    site.provider.announce("end_session_endpoint", "https://logout.example/");
    reload(&site, &settings);
    let report = await_finding(&site, "token.example (token endpoint), keys.example (signing keys), graph.example (");
    assert!(!report.contains("logout.example"), "{report}");

    // A login shows that the ID token suffices, and a later one that it does not.
    site.provider.announce("token_endpoint", &format!("{issuer}/token"));
    site.provider.announce("jwks_uri", &format!("{issuer}/keys"));
    reload(&site, &settings);
    await_finding(&site, "lacks: graph.example (userinfo");
    site.login(ann());
    eventually("the finding has ended", || (!doctor(&site).contains("provider-unusable")).then_some(()));
    assert_eq!(site.try_login(ann().claim("groups", Value::Null)).1.status, 503);
    await_finding(&site, "lacks: graph.example (userinfo");
}

#[test]
#[ignore = "release tier"]
fn proxy_keeps_the_rules_for_hosts() {
    lab::needs(&[lab::Need::Tool("tinyproxy")]);
    let site = Site::start("");
    let direct = settings_of(&site);
    let address = reserve_port(Ipv4Addr::LOCALHOST);
    let file = site.server.dir.path().join("proxy.conf");
    let log = site.server.dir.path().join("proxy.log");
    let text =
        format!("Listen 127.0.0.1\nPort {}\nTimeout 600\nLogFile {log:?}\nBasicAuth ec hush-right\n", address.port());
    std::fs::write(&file, text).unwrap();
    let _proxy = Program::start(Command::new("tinyproxy").args(["-d", "-c"]).arg(file));
    eventually("the proxy listens", || TcpStream::connect(address).ok());
    let tunnels = || std::fs::read_to_string(&log).unwrap().matches("CONNECT localhost:").count();
    let with_proxy = |keys: &str| direct.replace("[outbound]\n", &format!("[outbound]\n{keys}\n"));
    let right = with_proxy(&format!("proxy = 'http://ec:hush-right@{address}'"));

    reload(&site, &right.replace("127.0.0.1/32", "10.0.0.0/8"));
    await_finding(&site, "is not public");
    site.provider.announce("token_endpoint", &site.provider.settings().issuer.replace("localhost", "127.0.0.1"));
    assert_eq!(tunnels(), 0);
    reload(&site, &right);
    await_finding(&site, "127.0.0.1 (token endpoint)");
    assert!(site.try_login(ann()).1.text.contains("127.0.0.1 is not among the hosts"));
    assert!(!std::fs::read_to_string(&log).unwrap().contains("CONNECT 127.0.0.1:"));

    site.provider.announce("token_endpoint", &format!("{}/token", site.provider.settings().issuer));
    reload(&site, &right.replace("hush-right", "hush-wrong"));
    let report = await_finding(&site, &format!("through the proxy {address}"));
    std::fs::write(site.server.data().join("proxy-password"), "hush-right\n").unwrap();
    reload(&site, &with_proxy(&format!("proxy = 'http://ec@{address}'\nproxy_password_file = 'proxy-password'")));
    eventually("the finding has ended", || (!doctor(&site).contains("provider-unusable")).then_some(()));
    let before = tunnels();
    site.login(ann());
    assert!(tunnels() >= before + 2, "the code and the keys go through the proxy");

    let written = report + &site.server.log() + &site.admin("audit list");
    assert!(!written.contains("hush-"), "{written}");
}
