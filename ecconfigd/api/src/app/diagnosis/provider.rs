//! Whether people can log in through the provider at this server.

use ec_wire::logins::is_provider_account;
use ec_wire::symptoms::Symptom;

use crate::app::App;
use crate::app::diagnosis::findings::codes;

/// Runs until it is dropped. It is a loop of its own, so that a slow provider delays no other symptom.
pub(super) async fn repeat_checks(app: &App) {
    loop {
        if let Some(provider) = app.provider.load_full() {
            provider.check(&app.outbound).await;
        }
        tokio::time::sleep(super::INTERVAL).await;
    }
}

pub(super) fn symptom(app: &App) -> Option<Symptom> {
    if let Some(provider) = app.provider.load_full() {
        let people = app.core.people().all().unwrap_or_default();
        let has_person_logged_in = people.iter().any(|person| person.issuer == provider.settings.issuer);
        let failure = provider.failure(&app.outbound, has_person_logged_in)?;
        return Some(Symptom::new(codes::PROVIDER_UNUSABLE.code, "", failure));
    }
    if app.core.people().mappings().ok()?.is_empty() {
        return None;
    }
    let mut message = "it has no [oidc], so no person can log in there through the provider".to_owned();
    if app.core.accounts().tokens(None).ok()?.iter().any(|token| is_provider_account(&token.user)) {
        message.push_str("; existing logins are still valid");
    }
    Some(Symptom::new(codes::PROVIDER_MISSING.code, "", message))
}
