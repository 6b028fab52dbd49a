//! How to work on a repository with plain git, for people whose machines cannot run `eccfg`.

use axum::response::Response;
use ec_daemon::client::escape;
use ec_daemon::identity::Fingerprint;
use ec_wire::logins::is_provider_account;
use ec_wire::text::shell_word;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::extract::Path;
use ecconfigd_api::problem::{ApiError, Code};
use ecconfigd_api::terms::RepoName;
use maud::{Html, html};
use serde::Serialize;

use super::{head_of, tabs};
use crate::frame::{Page, Section};
use crate::parts::{breadcrumbs, command};
use crate::visit::Visit;

const CA: &str = "/api/v1/ca";
/// git expands the tilde itself, so the option works in every shell.
const TRUST: &str = "--config http.sslCAInfo=~/ca.pem";

#[derive(Serialize)]
struct Instructions {
    repo: RepoName,
    /// With the visitor's account.
    url: String,
    ca_pem: String,
    /// SHA-256 of each certificate. There are two during a rotation.
    fingerprints: Vec<String>,
}

pub(super) async fn page(visit: Visit, Path(repo): Path<RepoName>) -> Result<Response, ApiError> {
    authorize(&visit.caller, Action::Read(&repo))?;
    head_of(&visit, &repo).await?;
    let server = visit.console.app.git_url().ok_or_else(|| {
        ApiError::new(Code::NotPossible, "all names of the servers have your own certificate, so git needs no CA")
    })?;
    let url = format!("https://{}@{}/{repo}.git", escape(visit.caller.name()), server.trim_start_matches("https://"));
    let ca_pem = String::from_utf8_lossy(&visit.get_raw(CA, "*/*").await?.body).into_owned();
    let fingerprints = Fingerprint::of_pem_bundle(&ca_pem).iter().map(ToString::to_string).collect();
    Ok(visit.show(&Instructions { repo, url, ca_pem, fingerprints }))
}

impl Page for Instructions {
    fn title(&self) -> String {
        format!("Clone {}", self.repo)
    }

    fn section(&self) -> Section {
        Section::Configuration
    }

    fn main(&self, visit: &Visit) -> Html {
        let url = shell_word(&self.url);
        html! {
            (breadcrumbs(self.repo.as_str(), "", ""))
            h1 { (self.title()) }
            (tabs(visit, &self.repo, "Clone"))
            p { "You need only git, on any system. A push passes the same checks as every other commit." }
            ol.steps {
                li { (self.certificate()) }
                li {
                    p { "Clone the repository. On macOS or Linux:" }
                    p.shell { (command(&format!("git clone {TRUST} {url}"))) }
                    p { "On Windows:" }
                    p.shell { (command(&format!("git clone --config http.sslBackend=openssl {TRUST} {url}"))) }
                    p {
                        @if is_provider_account(visit.caller.name()) { "When git asks for a password, enter an " }
                        @else { "When git asks, enter your password or an " }
                        a href="/accounts" { "API token" } "."
                    }
                }
                @if authorize(&visit.caller, Action::Commit(&self.repo)).is_ok() {
                    li {
                        p { "Edit files in the new directory, and commit them. The push shows the result of each node." }
                        @for line in ["git add --all", "git commit", "git push -o wait"] { p.shell { (command(line)) } }
                    }
                }
            }
        }
    }
}

impl Instructions {
    fn certificate(&self) -> Html {
        html! {
            p { "Save the certificate of the cluster's CA in your home directory, as " code { "ca.pem" } "." }
            p { a.button href=(CA) download="ca.pem" { "Download ca.pem" } }
            p.hint {
                "If your browser has warned you about this site, have an administrator confirm the SHA-256 fingerprint: "
                @for fingerprint in &self.fingerprints { span.item { code { (fingerprint) } } }
            }
            details { summary { "Show the certificate" } pre.message { (self.ca_pem) } }
        }
    }
}
