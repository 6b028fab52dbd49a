//! Certificates among the secrets, and secrets without a value.

use ec_wire::SecretInfo;
use ecconfigd_replica::entry::rfc3339;

use crate::app::diagnosis::facts::Facts;
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    match &facts.secrets {
        Ok(secrets) => secrets.iter().filter_map(|secret| finding(facts, secret)).for_each(|found| verdicts.add(found)),
        Err(why) => {
            let message = format!("the secrets cannot be listed: {why}");
            verdicts.add(Found::new(&codes::EXAMINATION_INCOMPLETE, message).on(&facts.own).about("secrets"));
        }
    }
}

fn finding(facts: &Facts, secret: &SecretInfo) -> Option<Found> {
    let SecretInfo { repo, name, version, versions, .. } = secret;
    let subject = format!("{repo}:{name}");
    if version.as_ref().is_some_and(|id| versions.iter().all(|stored| stored.id != *id)) {
        let message = format!("{repo} names a version of the secret {name} that the servers do not have");
        return Some(Found::new(&codes::SECRET_MISSING, message).about(subject));
    }
    // A rotation counts once it has reached all rings, and is confirmed.
    let expires_ms = versions.iter().filter(|version| version.in_use).filter_map(|version| version.expires_ms).min()?;
    let (kind, verb) = match expires_ms.checked_sub(facts.now_ms) {
        None => (&codes::SECRET_EXPIRED, "expired"),
        Some(left_ms) if u128::from(left_ms) <= facts.secret_notice.as_millis() => (&codes::SECRET_EXPIRING, "expires"),
        Some(_) => return None,
    };
    Some(
        Found::new(kind, format!("a certificate in the secret {name} {verb} at {}", rfc3339(expires_ms)))
            .about(subject),
    )
}
