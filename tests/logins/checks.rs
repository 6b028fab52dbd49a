//! What a server accepts from the provider and from the browser. Each case differs from a correct login in one thing.

use serde_json::{Value, json};

use super::scripted::{Answer, Signer, now_s};
use super::site::{CLIENT_ID, CLIENT_SECRET, Site};

fn correct() -> Answer {
    Answer::about("ann", &["web-team"])
}

#[test]
fn each_check_of_a_token_refuses_alone() {
    let site = Site::start("");
    let cases = [
        (correct().signer(Signer::OtherKey), "its signature is wrong"),
        (correct().signer(Signer::Unsigned), "its signature is wrong"),
        (correct().header("alg", "none").signer(Signer::Unsigned), "its algorithm &quot;none"),
        (
            correct().header("alg", "HS256").header("kid", "shared").signer(Signer::SharedSecret),
            "algorithm &quot;HS256",
        ),
        (correct().header("alg", Value::Null), "no signed JSON Web Token"),
        (correct().header("kid", "withdrawn"), "lists no key"),
        (correct().header("kid", "for-encryption"), "lists no key"),
        (correct().header("kid", "for-es384"), "lists no key"),
        (correct().header("kid", "rsa"), "lists no key"),
        (correct().header("crit", json!(["b64"])), "critical extension"),
        (correct().claim("iss", "https://other.example"), "of another issuer"),
        (correct().claim("iss", Value::Null), "no valid claim iss"),
        (correct().claim("aud", "other"), "its audience is another client"),
        (correct().claim("aud", json!(["other"])), "its audience is another client"),
        (correct().claim("aud", Value::Null), "no valid claim aud"),
        (correct().claim("aud", json!([CLIENT_ID, "other"])), "no valid claim azp"),
        (correct().claim("azp", "other"), "issued to another client"),
        (correct().claim("nonce", "other"), "nonce is that of another login"),
        (correct().claim("nonce", Value::Null), "no valid claim nonce"),
        (correct().claim("exp", now_s() - 90), "has expired"),
        (correct().claim("exp", Value::Null), "no valid claim exp"),
        (correct().claim("exp", "never"), "no valid claim exp"),
        (correct().claim("iat", now_s() + 500), "not valid yet"),
        (correct().claim("iat", Value::Null), "no valid claim iat"),
        (correct().claim("nbf", now_s() + 500), "not valid yet"),
        (correct().claim("nbf", "later"), "no valid claim nbf"),
        (correct().claim("sub", ""), "no valid claim sub"),
        (correct().claim("groups", Value::Null).userinfo("sub", "id-of-bob"), "about another subject"),
    ];
    for (answer, reason) in cases {
        let (mut visitor, page) = site.try_login(answer);
        assert!(page.status == 403 && page.text.contains(reason), "{reason}: {} {}", page.status, page.text);
        assert_eq!(visitor.whoami(), None, "{reason}");
    }
    assert!(!site.admin("user list").contains("@sso"));

    let other_forms = [
        correct(),
        correct().header("kid", Value::Null),
        correct().claim("aud", json!([CLIENT_ID])),
        correct().claim("aud", json!([CLIENT_ID, "other"])).claim("azp", CLIENT_ID),
        correct().claim("iat", now_s() + 30),
        correct().claim("groups", "web-team"),
        correct().claim("groups", Value::Null).userinfo("groups", json!(["web-team"])),
    ];
    for answer in other_forms {
        assert_eq!(site.login(answer).whoami().as_deref(), Some("ann@sso reader"));
    }

    // Claims that cannot be read are not claims that the person has lost.
    let mut earlier = site.login(correct());
    let (_, page) = site.try_login(correct().claim("groups", Value::Null).failing_userinfo());
    assert!(page.status == 503 && page.text.contains("this login needs userinfo"), "{}", page.text);
    assert!(earlier.whoami().is_some() && site.admin("user show ann@sso").contains("group web"));
    site.login(correct().claim("email", "ann@example.com").claim("email_verified", true).failing_userinfo());

    let log = site.server.log() + &site.admin("audit list");
    assert!(![CLIENT_SECRET, "acce55", "eyJ"].iter().any(|secret| log.contains(secret)), "{log}");
}

#[test]
fn only_the_beginning_browser_completes_a_login() {
    let site = Site::start("");
    let mut own = site.visitor();
    let back = site.provider.authorize(&own.get("/login/provider?next=//evil.example").location, correct());
    let mut with_own_attempt = site.visitor();
    with_own_attempt.get("/login/provider");
    let refusals = [site.visitor().get(&back), with_own_attempt.get(&back), own.get(&format!("{back}x"))];
    for page in refusals {
        assert!(page.status == 403 && page.text.contains("has not begun this login"), "{}", page.text);
    }
    let denied = own.get(&format!("{back}&error=access_denied"));
    assert!(denied.text.contains("the provider has refused the login: access_denied"), "{}", denied.text);
    assert_eq!(own.whoami(), None);

    assert_eq!(own.get(&back).location, "/");
    assert_eq!(own.whoami().as_deref(), Some("ann@sso reader"));
    assert_eq!(own.get(&back).status, 403, "the attempt has ended");

    let mut with_tabs = site.visitor();
    let first = with_tabs.get("/login/provider?next=/nodes").location;
    let second = with_tabs.get("/login/provider?next=/accounts").location;
    assert_eq!(with_tabs.get(&site.provider.authorize(&first, correct())).location, "/nodes");
    assert_eq!(with_tabs.get(&site.provider.authorize(&second, correct())).location, "/accounts");

    // The provider refuses the code of another attempt, by PKCE.
    let link = with_own_attempt.get("/login/provider").location;
    let foreign = site.provider.authorize(&link, correct());
    site.provider.authorize(&site.visitor().get("/login/provider").location, correct());
    assert!(with_own_attempt.get(&foreign).text.contains("status 400, invalid_grant"));
    assert!((0..20).any(|_| with_own_attempt.get(&foreign).status == 429));
}

#[test]
fn interrupted_form_survives_a_new_login() {
    let site = Site::start("");
    let mut visitor = site.visitor();
    let form = visitor.post("/accounts/tokens", "name=half-typed");
    assert!(form.text.contains("in a new tab") && form.text.contains("form=\"continue\""), "{}", form.text);
    let kept = "step=continue&next=/accounts/tokens&kept.name=half-typed";
    let too_early = visitor.post("/login", kept);
    assert!(too_early.status == 401 && too_early.text.contains("half-typed"), "{}", too_early.text);

    let link = visitor.get(&form.link()).location;
    visitor.get(&site.provider.authorize(&link, correct()));
    assert_eq!(visitor.post_from("cross-site", "/login", kept).status, 403);
    let resumed = visitor.post("/login", kept);
    assert_eq!(resumed.value_after("name=\"name\" value=\""), "half-typed");
    assert_eq!(resumed.value_after("name=\"csrf\" value=\""), visitor.csrf());
}
