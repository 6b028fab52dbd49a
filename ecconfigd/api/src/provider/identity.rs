//! What the claims of an ID token and of userinfo say about a person.

use std::collections::BTreeSet;

use ec_wire::logins::PROVIDER_SUFFIX;
use ecconfigd_replica::entry::{Author, Claim, PersonRecord};
use serde_json::Value;

use super::{Claims, excerpt};

/// Leaves room for a number and the suffix within the 63 characters of a name.
const MAX_STEM_CHARS: usize = 48;
/// A refusal lists so many groups, and so many names of claims.
const MAX_LISTED: usize = 50;
/// The claims that say whether `email` is verified. The first one that is present counts. Entra ID sends only the second.
const MAIL_VERDICTS: [&str; 2] = ["email_verified", "xms_edov"];

/// A person whom the provider has identified.
pub(crate) struct Identity {
    pub(crate) subject: String,
    /// `None` if the claim is missing.
    groups: Option<Vec<String>>,
    mail: Option<Mail>,
    user_name: Option<String>,
    full_name: Option<String>,
    /// The names of all claims that the provider has sent.
    sent: BTreeSet<String>,
}

struct Mail {
    address: String,
    /// `None` if the provider does not say.
    is_verified: Option<bool>,
}

impl Identity {
    /// Each claim comes from the first of the `sources` that has it.
    pub(super) fn new(subject: String, sources: &[Claims], groups_claim: &str) -> Self {
        let groups = first(sources, groups_claim).map(|claim| match claim {
            Value::Array(values) => values.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            Value::String(value) => vec![value.clone()],
            _ => Vec::new(),
        });
        // A verdict is about the address beside it, so both come from one source.
        let with_verdict = sources.iter().filter(|claims| mail_verdict(claims).is_some());
        Self {
            subject,
            groups,
            mail: with_verdict.chain(sources).find_map(Mail::of),
            user_name: first(sources, "preferred_username").and_then(Value::as_str).map(str::to_owned),
            full_name: first(sources, "name").and_then(Value::as_str).map(str::to_owned),
            sent: sources.iter().flat_map(Claims::keys).cloned().collect(),
        }
    }

    /// What a mapping can name.
    pub(crate) fn claims(&self) -> Vec<Claim> {
        let mut claims: Vec<Claim> = self.groups.iter().flatten().cloned().map(Claim::Group).collect();
        claims.extend(self.verified_address().map(|address| Claim::Mail(address.to_ascii_lowercase())));
        claims
    }

    /// Names the claims that the provider has not sent, and without which one of the `mapped` ones cannot be compared.
    pub(crate) fn missing_claims(&self, mapped: &[Claim], groups_claim: &str) -> Vec<String> {
        let mut missing = Vec::new();
        if self.groups.is_none() && mapped.iter().any(|claim| matches!(claim, Claim::Group(_))) {
            missing.push(groups_claim.to_owned());
        }
        match &self.mail {
            None if mapped.iter().any(|claim| matches!(claim, Claim::Mail(_))) => missing.push("email".to_owned()),
            Some(Mail { address, is_verified: None })
                if mapped.contains(&Claim::Mail(address.to_ascii_lowercase())) =>
            {
                missing.push(MAIL_VERDICTS.join(" or "));
            }
            _ => {}
        }
        missing
    }

    /// Chooses the name of a new account, which none of the `people` has.
    pub(crate) fn new_account(&self, people: &[PersonRecord]) -> String {
        let address = self.mail.as_ref().map(|mail| &mail.address);
        let names = [self.user_name.as_ref(), address, Some(&self.subject)];
        let stem = names.into_iter().flatten().map(|name| stem_of(name)).find(|stem| !stem.is_empty());
        let stem = stem.unwrap_or_else(|| "person".to_owned());
        let mut account = format!("{stem}{PROVIDER_SUFFIX}");
        let mut number = 1;
        while people.iter().any(|person| person.account == account) {
            number += 1;
            account = format!("{stem}-{number}{PROVIDER_SUFFIX}");
        }
        account
    }

    /// The name in commits; empty for that of the account.
    pub(crate) fn author_name(&self) -> String {
        let name = for_signature(self.full_name.as_deref().unwrap_or_default());
        if Author::is_reserved(&name) { String::new() } else { name }
    }

    /// The mail address in commits.
    pub(crate) fn author_address(&self) -> Option<String> {
        self.verified_address().map(for_signature)
    }

    /// What the provider has sent, for an administrator who has to find the right mapping.
    pub(crate) fn describe(&self, groups_claim: &str) -> String {
        let groups = self.groups.as_ref().filter(|groups| !groups.is_empty()).map_or_else(|| "none".to_owned(), listed);
        let mail = match &self.mail {
            Some(mail) if mail.is_verified == Some(true) => format!("{} (verified)", excerpt(&mail.address)),
            Some(mail) => format!("{} (not verified)", excerpt(&mail.address)),
            None => "none".to_owned(),
        };
        format!("sub: {}; {groups_claim}: {groups}; email: {mail}; all claims: {}", self.subject, listed(&self.sent))
    }

    fn verified_address(&self) -> Option<&str> {
        self.mail.as_ref().filter(|mail| mail.is_verified == Some(true)).map(|mail| mail.address.as_str())
    }
}

impl Mail {
    fn of(claims: &Claims) -> Option<Self> {
        let address = claims.get("email")?.as_str()?.to_owned();
        Some(Self { address, is_verified: mail_verdict(claims) })
    }
}

fn mail_verdict(claims: &Claims) -> Option<bool> {
    let present = |name: &str| claims.get(name).filter(|value| !value.is_null());
    let [standard, of_entra] = MAIL_VERDICTS;
    if let Some(verdict) = present(standard) {
        return Some(*verdict == true);
    }
    // Entra ID may send its verdict as a string.
    present(of_entra).map(|verdict| *verdict == true || matches!(verdict.as_str(), Some("1" | "true")))
}

fn first<'a>(sources: &'a [Claims], name: &str) -> Option<&'a Value> {
    sources.iter().filter_map(|claims| claims.get(name)).find(|value| !value.is_null())
}

/// The part before an `@`, with the characters that the name of an account may have.
fn stem_of(name: &str) -> String {
    let local = name.split('@').next().unwrap_or_default().to_ascii_lowercase();
    let allowed = local.chars().filter(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_' | '.'));
    allowed.skip_while(|letter| !letter.is_ascii_alphanumeric()).take(MAX_STEM_CHARS).collect()
}

/// git ends a name at `<` and `>`.
fn for_signature(text: &str) -> String {
    excerpt(text).replace(['<', '>'], "").trim().to_owned()
}

fn listed<'a>(texts: impl IntoIterator<Item = &'a String>) -> String {
    texts.into_iter().take(MAX_LISTED).map(|text| excerpt(text)).collect::<Vec<_>>().join(", ")
}
