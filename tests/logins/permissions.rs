//! Who a person is, what the mappings allow, and what ends with a login.

use std::process::Command;

use lab::{eventually, fails, ok};
use serde_json::{Value, json};

use super::findings::reload;
use super::scripted::{Answer, Scripted};
use super::site::{Laptop, Site, single_spaced};

fn with_password(mut command: Command, site: &Site) -> Command {
    let file = site.server.dir.path().join("password");
    std::fs::write(&file, "a-long-password\n").unwrap();
    command.arg("--password-stdin").stdin(std::fs::File::open(file).unwrap());
    command
}

#[track_caller]
fn assert_warns(mut command: Command, warning: &str) {
    let output = command.output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && stderr.contains(warning), "{stderr}");
}

/// `eccfg` as a local account with that password.
fn as_local(site: &Site, name: &str, words: &str) -> Command {
    let mut command = lab::eccluster(&site.server.dir.path().join("elsewhere"));
    command.args(["eccfg", "--username", name, "--server", &site.server.url(), "--ca"]).arg(site.server.ca());
    command.arg("--password-file").arg(site.server.dir.path().join("password"));
    command.current_dir(site.server.dir.path()).args(words.split(' '));
    command
}

#[test]
fn only_mappings_give_permissions() {
    let site = Site::start("");
    let (_, refusal) = site.try_login(Answer::about("eve", &["web", "admin"]).claim("email", "eve@example.com"));
    let sent = "sub: id-of-eve; groups: web, admin; email: eve@example.com (not verified); all claims: aud, email, exp";
    assert!(refusal.status == 403 && refusal.text.contains(sent), "{}", refusal.text);
    eventually("the refusal is audited", || site.admin("audit list --denied").contains(sent).then_some(()));

    site.server.commit("default", "Files", &[("default/web/a", "a"), ("default/db/a", "a")]).unwrap();
    let mut ann = site.login(Answer::about("ann", &["web-team", "ops"]).claim("name", "Ann <Lee>"));
    assert_eq!(ann.get("/api/v1/repos/default/files/default/web/a").status, 200);
    assert_eq!(ann.get("/api/v1/repos/default/files/default/db/a").status, 404);
    assert_eq!(ann.get("/api/v1/mappings").status, 403);
    let permissions = "PERMISSION FROM WHERE\nread group web (committer) default:default/web\n\
                  write group web (committer) default:default/web\n";
    assert_eq!(site.admin("user show ann@sso"), permissions);
    let audit = site.admin("audit list --user ann@sso");
    assert!(
        audit.contains("login ann@sso done: Ann Lee <") && audit.contains("subject id-of-ann of https://"),
        "{audit}"
    );
    assert!(site.admin("audit list --action mapping").contains("mapping.set claim web-team done: group web"));

    // Neither a hand nor a limited administrator changes that.
    assert!(fails(&mut site.admin_command("user set ann@sso --role admin")).contains("provider's mappings"));
    assert!(fails(&mut with_password(site.admin_command("user set ann@sso"), &site)).contains("has no password"));
    assert!(fails(&mut as_local(&site, "ann@sso", "user show")).contains("wrong user"));
    assert!(fails(&mut site.admin_command("provider map --claim x --group typo")).contains("no group typo"));
    let limited = site.admin("token create job --role committer");
    let mut map = Laptop::new().eccfg(&format!("provider map --claim x --admin --server {} --ca", site.server.url()));
    map.arg(site.server.ca()).env("ECCFG_TOKEN", limited).current_dir(site.server.dir.path());
    assert!(fails(&mut map).contains("may not manage"));

    // A new mapping counts from the next login on. A changed one counts at once.
    site.admin("provider map --claim ops --admin");
    assert_eq!(ann.whoami().as_deref(), Some("ann@sso reader"));
    site.login(Answer::about("ann", &["web-team", "ops"]));
    assert_eq!(ann.whoami().as_deref(), Some("ann@sso admin"));
    assert!(fails(&mut site.admin_command("user remove admin")).contains("the last administrator"));
    site.admin("provider unmap --claim ops");
    assert_eq!(ann.whoami().as_deref(), Some("ann@sso reader"));

    // A later group of the same name has neither the mapping nor its people.
    assert_warns(site.admin_command("group remove web"), "the mapping of the claim web-team is removed");
    site.admin("group set web --role committer");
    assert_eq!(ann.whoami(), None);
    assert_eq!(site.admin("provider list"), "KIND VALUE BOUND TO PERMISSIONS\n");
}

#[test]
fn subject_decides_who_a_person_is() {
    let site = Site::start("");
    let name_of = |answer: Answer| site.login(answer).whoami().unwrap();
    let member = |name: &str| Answer::about(name, &["web-team"]);
    assert_eq!(name_of(member("admin")), "admin@sso reader");
    assert_eq!(name_of(member("ann")), "ann@sso reader");
    assert_eq!(name_of(member("ann").claim("preferred_username", "bob")), "ann@sso reader");
    site.admin("user remove ann@sso");
    assert_eq!(name_of(member("other").claim("preferred_username", "Ann")), "ann-2@sso reader");
    assert!(
        fails(&mut with_password(site.admin_command("user add bob@sso --role reader"), &site)).contains("not a name")
    );

    site.admin("provider map --mail Cy@example.com --admin");
    let with_mail = |name: &str| Answer::about(name, &[]).claim("email", "cy@Example.com");
    let unverified = [
        with_mail("cy"),
        with_mail("cy").claim("email_verified", false),
        with_mail("cy").userinfo("email", "own@example.com").userinfo("email_verified", true),
    ];
    for answer in unverified {
        assert_eq!(site.try_login(answer).1.status, 403);
    }
    assert_eq!(name_of(with_mail("cy").claim("email_verified", true)), "cy@sso admin");
    assert_warns(
        site.admin_command("provider map --mail CY@example.com --group web"),
        "lost these permissions: administrator.",
    );
    let (_, refusal) = site.try_login(with_mail("heir").claim("email_verified", true));
    assert!(refusal.status == 403 && refusal.text.contains("bound to another account"), "{}", refusal.text);
    assert!(site.admin("provider list").contains("mail cy@example.com cy@sso group web"));
}

#[test]
fn tokens_end_with_their_login() {
    let site = Site::start("");
    site.admin("provider map --claim ops --admin");
    let ann = || Answer::about("ann", &["ops"]);
    let mut browser = site.login(ann());
    assert_eq!(
        browser.post_json("/api/v1/tokens", &json!({ "name": "of-session", "role": "admin", "ttl": "90d" })).status,
        201
    );
    assert_eq!(browser.post_json("/api/v1/node-tokens", &json!({})).status, 201);
    let laptop = site.laptop(ann());
    assert_warns(laptop.eccfg("token create of-laptop --role admin --ttl 90d"), "despite --ttl, this token ends at 20");
    ok(&mut laptop.eccfg("node token"));
    let join_tokens = || site.admin("node token list").matches("ann@sso").count();
    assert_eq!(join_tokens(), 2);
    let tokens: Vec<Value> = serde_json::from_str(&site.admin("token list --json")).unwrap();
    assert_eq!(tokens.len(), 4);
    for token in &tokens {
        if let Some(parent) = tokens.iter().find(|other| other["id"] == token["parent"]) {
            assert_eq!(token["expires"], parent["expires"]);
        } else {
            assert_eq!((hour_of(&token["expires"]) + 24 - hour_of(&token["created"])) % 24, 12, "{token}");
        }
    }

    let csrf = browser.csrf();
    browser.post("/logout", &format!("csrf={csrf}"));
    let left = site.admin("token list");
    assert!(!left.contains("of-session") && left.contains("of-laptop") && join_tokens() == 1, "{left}");

    // What outlasts the login is listed, also through an account that is gone.
    ok(&mut with_password(laptop.eccfg("user add helper --role admin"), &site));
    ok(&mut with_password(as_local(&site, "helper", "user add hidden --role reader"), &site));
    ok(&mut with_password(site.admin_command("user add job --role reader"), &site));
    ok(&mut with_password(laptop.eccfg("user set job"), &site));
    ok(&mut laptop.eccfg("user set job --role committer"));
    ok(&mut laptop.eccfg("provider map --mail ann@private.example --admin"));
    let private = Answer::about("private", &[]).claim("email", "ann@private.example").claim("email_verified", true);
    let spare = json!({ "role": "reader", "password": "a-long-password" });
    assert_eq!(site.login(private).post_json("/api/v1/users/spare", &spare).status, 201);
    site.admin("user remove helper");
    let mut browser = site.login(ann());
    site.admin("user set ann@sso --end-tokens");
    assert!(browser.whoami().is_none() && !site.admin("token list").contains("ann@sso") && join_tokens() == 0);
    assert!(fails(&mut laptop.eccfg("user show")).contains("eccfg login"));
    site.admin("user remove ann@sso");
    let made = "KIND NAME MADE BY\naccount hidden helper\npassword job ann@sso\naccount spare private@sso\n\
                mapping mail ann@private.example ann@sso\n";
    assert_eq!(site.admin("user made ann@sso"), made);
    let note = String::from_utf8(site.admin_command("user made ann@sso").output().unwrap().stderr).unwrap();
    let suggested = note.split('`').nth(1).unwrap().strip_prefix("eccfg ").unwrap();
    assert!(site.admin(suggested).contains("user.set job done: role committer"));
    assert!(site.admin("audit list --user admin --action token.revoke").contains("done: of ann@sso"));
    assert!(fails(&mut site.admin_command("user made anne@sso")).contains("no such user"));

    // A replaced password is listed until its tokens have ended.
    ok(&mut as_local(&site, "job", "token create old"));
    ok(&mut with_password(site.admin_command("user set job --keep-tokens"), &site));
    assert_eq!(site.admin("user made ann@sso"), made);
    site.admin("user set job --end-tokens");
    ok(&mut as_local(&site, "job", "token create new"));
    assert_eq!(site.admin("user made ann@sso"), made.replace("password job ann@sso\n", ""));
}

fn hour_of(time: &Value) -> u32 {
    time.as_str().unwrap()[11..13].parse().unwrap()
}

#[test]
fn only_listed_accounts_keep_password_logins() {
    const FORM: &str = "username=bob&password=a-long-password";
    let site = Site::start("");
    ok(&mut with_password(site.admin_command("user add bob --role admin"), &site));
    ok(&mut with_password(site.admin_command("user add job --role reader"), &site));
    let mut browser = site.visitor();
    browser.post("/login", FORM);
    assert!(site.admin("token list").contains("session of the console"));
    ok(&mut with_password(site.admin_command("user set bob"), &site));
    assert!(!site.admin("token list").contains("session of the console"), "a new password has ended it");

    browser.post("/login", FORM);
    ok(&mut as_local(&site, "bob", "login"));
    ok(&mut as_local(&site, "bob", "token create of-program --role reader"));
    for (options, refusal) in [
        ("admin bbo --end-tokens", "no local account bbo"),
        ("job --end-tokens", "an administrator must keep"),
        ("admin job", "have tokens: of-program ("),
    ] {
        assert!(fails(&mut site.admin_command(&format!("provider passwords --only {options}"))).contains(refusal));
    }
    assert_eq!(browser.whoami().as_deref(), Some("bob admin"));

    assert_warns(
        site.admin_command("provider passwords --only admin job --keep-tokens"),
        "may not log in with a password: bob\n",
    );
    assert!(site.admin("audit list --action password").contains("password.allow done: admin, job"));
    assert!(fails(&mut as_local(&site, "bob", "user list")).contains("only some accounts may log in with a password"));
    assert_eq!(site.visitor().post("/login", FORM).status, 401);
    let left = site.admin("token list");
    assert!(left.lines().count() == 2 && left.contains("of-program"), "{left}");
    let mut reset = Laptop::new().eccfg(&format!("password --reset bob --server {}", site.server.url()));
    reset.env("ECCFG_IDENTITY", site.server.data().join("identity")).current_dir(site.server.dir.path());
    let refusal = fails(&mut with_password(reset, &site));
    assert!(refusal.contains("an account that may: admin, job"), "{refusal}");

    for words in ["user remove admin", "user set admin --role reader"] {
        let refusal = fails(&mut site.admin_command(words));
        assert!(refusal.contains("the last administrator who may log in"), "{refusal}");
        assert!(refusal.contains("`eccfg provider passwords`"), "{refusal}");
    }
    for words in ["user add cy --role reader", "user set cy"] {
        assert_warns(with_password(site.admin_command(words), &site), "cy may not log in with a password");
    }
    site.admin("user remove job");
    assert_eq!(site.admin("provider passwords"), "Only admin may log in with a password\n");
    site.admin("provider passwords --all");
    ok(&mut as_local(&site, "bob", "user list"));
    assert_eq!(browser.whoami(), None);
    site.admin("provider passwords --only admin --end-tokens");
    assert!(!site.admin("token list").contains("of-program"));
}

#[test]
fn another_provider_inherits_no_mapping() {
    let mut site = Site::start("");
    site.admin("provider map --claim ops --admin");
    site.login(Answer::about("ann", &["web-team"]));

    let old = site.provider.settings();
    site.provider = Scripted::start();
    let new = site.provider.settings();
    let settings = std::fs::read_to_string(site.server.data().join("ecconfigd.toml")).unwrap();
    let settings = settings.replace(&old.issuer, &new.issuer);
    reload(&site, &settings.replace(old.ca.to_str().unwrap(), new.ca.to_str().unwrap()));
    eventually("the server uses the new provider", || {
        site.visitor().get("/login/provider").location.starts_with(&new.issuer).then_some(())
    });

    let (mut eve, page) = site.try_login(Answer::about("eve", &["ops"]));
    assert!(page.status == 403 && page.text.contains("claim ops is mapped for"), "{}", page.text);
    assert_eq!(eve.whoami(), None);
    site.admin("provider map --claim web-team --group web");
    assert_eq!(site.login(Answer::about("eve", &["web-team", "ops"])).whoami().as_deref(), Some("eve@sso reader"));
}

#[test]
fn login_ends_after_its_life() {
    let site = Site::start("login_life = '1s'");
    let mut ann = site.login(Answer::about("ann", &["web-team"]));
    eventually("the login has ended", || ann.whoami().is_none().then_some(()));
}

#[test]
fn auditor_lists_access_and_changes_nothing() {
    let site = Site::start("");
    site.admin("group set readers --role reader");
    site.admin("provider map --claim audit --group readers");
    site.admin("token create job --role reader");
    let laptop = site.laptop(Answer::about("aud", &["audit"]));
    assert!(fails(&mut laptop.eccfg("user list")).contains("may not"));
    site.admin("user set aud@sso --audit");
    let lists = [
        ("user list", "admin admin"),
        ("user show admin", "administer"),
        ("group list", "readers reader aud@sso"),
        ("provider list", "claim web-team - group web"),
        ("token list", "job"),
        ("provider passwords", "All local accounts"),
        ("user made admin", "mapping claim audit admin"),
    ];
    for (words, line) in lists {
        let listed = single_spaced(&ok(&mut laptop.eccfg(words)));
        assert!(listed.contains(line), "{words}: {listed}");
    }
    let tokens = site.admin("token list");
    let job = tokens.lines().find(|line| line.ends_with("job")).unwrap().split(' ').next().unwrap();
    assert!(fails(&mut laptop.eccfg(&format!("token revoke {job}"))).contains("no such token"));
    for words in [
        "provider unmap --claim audit",
        "provider passwords --only admin",
        "group remove web",
        "user set admin --end-tokens",
    ] {
        assert!(fails(&mut laptop.eccfg(words)).contains("may not"), "{words}");
    }

    let mut browser = site.login(Answer::about("aud", &["audit"]));
    let overview = browser.get("/accounts").text;
    assert!(overview.contains("claim web-team") && !overview.contains("New account"), "{overview}");
    for path in ["/accounts/users/admin", "/accounts/groups/web"] {
        let page = browser.get(path);
        assert!(page.status == 200 && !page.text.contains("Save"), "{}", page.text);
    }

    // A person who is admitted again is no auditor.
    site.admin("provider unmap --claim audit");
    site.admin("provider map --claim audit --group readers");
    assert_eq!(site.login(Answer::about("aud", &["audit"])).get("/api/v1/users").status, 403);
}
