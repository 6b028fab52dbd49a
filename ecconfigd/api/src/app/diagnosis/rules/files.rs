//! Files that a service uses although no account with `control` has seen them, files that it leaves out, and files that
//! expose a credential.

use ecconfigd_replica::access::Remark;

use crate::app::diagnosis::facts::Facts;
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

/// Files or nodes that a message names.
const NAMED: usize = 5;

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    let review = match &facts.review {
        Ok(review) => review,
        Err(why) => {
            let message = format!("the files of services cannot be read: {why}");
            return verdicts.add(Found::new(&codes::EXAMINATION_INCOMPLETE, message).on(&facts.own).about("files"));
        }
    };
    for (kind, remarks, verb) in [
        (&codes::FILES_UNREVIEWED, &review.planted, "uses files that were last changed without control"),
        (&codes::FILES_LEFT_OUT, &review.left_out, "does not install"),
    ] {
        for ((subcluster, service), Remark { nodes, files }) in remarks {
            let message = format!("{service} on {} {verb}: {}", some(nodes.iter()), some(files.iter()));
            verdicts.add(Found::new(kind, message).about(format!("{subcluster}:{service}")));
        }
    }
    for (kind, places, what) in [
        (&codes::CREDENTIAL_COMMITTED, &review.credentials, "a password or a private key"),
        (&codes::SECRET_IN_UNIT, &review.units_with_secrets, "a unit with a secret"),
    ] {
        for (repo, files) in places {
            let message = format!("{repo} has {what} in {}", some(files.iter()));
            verdicts.add(Found::new(kind, message).about(repo.as_str()));
        }
    }
}

fn some<'a>(names: impl ExactSizeIterator<Item = &'a String>) -> String {
    let more = names.len().saturating_sub(NAMED);
    let named = names.take(NAMED).map(String::as_str).collect::<Vec<_>>().join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}
