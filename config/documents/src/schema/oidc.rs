//! `[oidc]` of `ecconfigd.toml`: the OpenID provider through which people log in.

use std::path::PathBuf;

use ec_wire::units::HumanDuration;
use serde::{Deserialize, Serialize};

use super::Checker;
use super::outbound::Outbound;
use crate::location::KeyPath;

/// `[oidc]` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawOidc {
    pub issuer: Option<String>,
    pub client_id: Option<String>,
    pub secret_file: Option<PathBuf>,
    pub scopes: Option<Vec<String>>,
    pub groups_claim: Option<String>,
    pub login_life: Option<HumanDuration>,
}

/// The provider, and what this cluster is to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Oidc {
    /// The provider's URL, exactly as its tokens have it.
    pub issuer: String,
    pub client_id: String,
    /// Its first line is the client's secret.
    pub secret_file: PathBuf,
    /// What the servers ask for, beginning with `openid`.
    pub scopes: Vec<String>,
    /// The claim that lists a person's groups.
    pub groups_claim: String,
    /// How long a login through the provider lasts.
    pub login_life: HumanDuration,
}

impl Oidc {
    pub(super) fn resolve(raw: RawOidc, outbound: &Outbound, check: &mut Checker<'_>) -> Self {
        let table = KeyPath::keys(["oidc"]);
        let required = [
            ("issuer", raw.issuer.is_some()),
            ("client_id", raw.client_id.as_ref().is_some_and(|id| !id.is_empty())),
            ("secret_file", raw.secret_file.is_some()),
        ];
        for (key, is_given) in required {
            if !is_given {
                check.missing(&table, key);
            }
        }
        if let Some(why) = raw.issuer.as_deref().and_then(|issuer| outbound.refusal(issuer)) {
            check.refuse_with_hint(&table.key("issuer"), why, "[outbound] needs hosts = [\"HOST\"]");
        }
        let login_life = raw.login_life.unwrap_or(HumanDuration::from_secs(12 * 3600));
        if login_life < HumanDuration::from_secs(1) || login_life > HumanDuration::from_days(30) {
            check.refuse(&table.key("login_life"), "login_life must be at least 1s and at most 30d");
        }
        let mut scopes = raw.scopes.unwrap_or_else(|| vec!["profile".to_owned(), "email".to_owned()]);
        scopes.retain(|scope| scope != "openid");
        scopes.insert(0, "openid".to_owned());
        Self {
            issuer: raw.issuer.unwrap_or_default(),
            client_id: raw.client_id.unwrap_or_default(),
            secret_file: raw.secret_file.unwrap_or_default(),
            scopes,
            groups_claim: raw.groups_claim.unwrap_or_else(|| "groups".to_owned()),
            login_life,
        }
    }
}
