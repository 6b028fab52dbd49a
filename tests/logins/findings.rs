//! What `eccfg doctor` reports about a server's `[oidc]`.

use lab::{eventually, signal};
use nix::sys::signal::Signal;

use super::scripted::Answer;
use super::site::Site;

pub fn doctor(site: &Site) -> String {
    String::from_utf8(site.admin_command("doctor --json").output().unwrap().stdout).unwrap()
}

pub fn reload(site: &Site, settings: &str) {
    std::fs::write(site.server.data().join("ecconfigd.toml"), settings).unwrap();
    signal(site.server.pid(), Signal::SIGHUP);
}

#[test]
#[ignore = "release tier"]
fn doctor_reports_wrong_and_missing_provider() {
    let site = Site::start("");
    let mut ann = site.login(Answer::about("ann", &["web-team"]));
    let settings = std::fs::read_to_string(site.server.data().join("ecconfigd.toml")).unwrap();
    let issuer = site.provider.settings().issuer;
    let cases = [
        (settings.replace(&issuer, &format!("{issuer}/")), "provider-unusable", "the provider calls itself"),
        (settings.replace(&issuer, &format!("{issuer}/typo")), "provider-unusable", "discovery document"),
        (settings.replace("oidc.secret", "typo"), "provider-unusable", "secret_file of [oidc] cannot be read"),
        (settings.rsplit_once("[oidc]").unwrap().0.to_owned(), "provider-missing", "logins are still valid"),
    ];
    for (changed, code, reason) in cases {
        reload(&site, &changed);
        eventually(reason, || Some(doctor(&site)).filter(|report| report.contains(code) && report.contains(reason)));
        assert!(ann.whoami().is_some());
    }

    site.admin("provider unmap --claim web-team");
    assert_eq!(ann.whoami(), None);
    eventually("the findings have ended", || (!doctor(&site).contains("\"provider-")).then_some(()));
}
