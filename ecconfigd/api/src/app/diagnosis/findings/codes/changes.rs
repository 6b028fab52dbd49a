//! The findings about commits on their way to the nodes.

use super::{Kind, bad, kinds, topic, warn};

kinds! {
    FILES_UNREVIEWED = warn("files-unreviewed", topic::SERVICES,
        "A new node or service uses files that were committed without `control`",
        "Read the files, and their history with `eccfg log`. Then commit a change to each of them with an account \
         that has `control`. A comment is enough.");
    FILES_LEFT_OUT = warn("files-left-out", topic::SERVICES,
        "Files in the directory of a service are not installed",
        "Remove them from the repository, or add them to `files` in the service's `install`. Copies \
         that were installed earlier stay on the machines until you remove them.");
    CREDENTIAL_COMMITTED = warn("credential-committed", topic::SERVICES,
        "A committed file has a password, a token or a private key",
        "Replace the credential, and store the new one with `eccfg secret set`. If it is meant to be public, list its \
         file under `allow_passwords` or `allow_private_keys` in `.gate.toml`.");
    SECRET_IN_UNIT = warn("secret-in-unit", topic::SERVICES,
        "A unit or a quadlet has a secret, which every user of its nodes can read",
        "Put the secret into a file of its own, and name that file in `EnvironmentFile=` or `LoadCredential=`. Then \
         give the secret a new value.");
    SECRET_EXPIRING = warn("secret-expiring", topic::SERVICES,
        "A certificate stored as a secret expires within `secret_notice`",
        "Renew the certificate, and store it together with its key using `eccfg secret set`.");
    SECRET_EXPIRED = bad("secret-expired", topic::SERVICES,
        "A certificate stored as a secret has expired",
        "Renew the certificate, and store it together with its key using `eccfg secret set`.");
    SECRET_MISSING = warn("secret-missing", topic::SERVICES,
        "A repository names a secret without a value, for example after a restore or in a copy of another repository",
        "Store a value with `eccfg secret set`, or run `eccfg secret delete`. Name the repository with `--repo`.");
    REPOSITORY_FROZEN = warn("repository-frozen", topic::ROLLOUT,
        "A repository is frozen, and accepts no commits",
        "Run `eccfg subcluster thaw {REPO}`.");
    ROLLOUT_STOPPED = bad("rollout-stopped", topic::ROLLOUT,
        "A rollout has stopped, and services are pinned to an earlier revision",
        "Commit a fix, or run `eccfg revert --commit {REV} --repo {REPO}`. To send the change again as it is, run \
         `eccfg rollout retry --repo {REPO}`.");
    ROLLOUT_PAUSED = warn("rollout-paused", topic::ROLLOUT,
        "A rollout is paused, and later commits wait for it",
        "Run `eccfg rollout resume --repo {REPO}`, or `eccfg rollout abort {REV} --repo {REPO}`.");
    SOURCE_DIFFERS = warn("source-differs", topic::ROLLOUT,
        "A repository differs from the last commit deployed from its git host",
        "Commit the desired configuration on the git host, and deploy it. `eccfg source show {REPO}` lists the \
         direct commits.");
    SOURCE_LACKS_WRITER = warn("source-lacks-writer", topic::ROLLOUT,
        "The only writer of a repository was removed, or has lost its permissions",
        "Restore that account, or name another with `eccfg source set {REPO} --account NAME`. \
         `eccfg source unset {REPO}` opens the repository to all committers.");
    CONFIRMATION_AWAITED = warn("confirmation-awaited", topic::ROLLOUT,
        "A commit will be rolled back unless it is confirmed",
        "Run `eccfg confirm {REV} --repo {REPO}`, or `eccfg rollout abort {REV} --repo {REPO}`.")
        .sent_after(300);
}
