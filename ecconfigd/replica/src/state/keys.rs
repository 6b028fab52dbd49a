//! The keys of the state's table.
//!
//! A prefix names the kind of record. Names contain no `/`, and numbers are big-endian, so that keys sort by
//! them. Values are postcard unless stated otherwise (`entry/` has the types).
//!
//! ```text
//! m/…                              single records: see the constants
//! repo/<repo>                      head (revision, commit), default branch, creation, frozen
//! ref/<repo>/<full name>           20 bytes; git's refs are a projection of these
//! rev/<repo>/<u64>                 a revision: commit, author, message, time, changed paths, truncated
//! oid/<repo>/<20 bytes>            the revision at which `main` stood at this commit
//! parts/<repo>/<u64>               all parts of the commit to several repositories that made this revision
//! vetted/<repo>/<20 bytes>         for which services this commit without `control` was judged
//! target/<subcluster>              serial, repository → (revision, commit)
//! rollouts/<subcluster>            the running rollout, the stops and the unconfirmed commits; target/ is then stable
//! replaced/<subcluster>/<repo>/<u64>   the revision that has corrected this failed one
//! committer/<repo>/<u64>           the account and token that have made this revision
//! rollout/  witness/  carried/  together/                     the rollouts up to cluster version 6
//! source/<repo>                    the only writer and the URL of a repository with a source
//! deployed/<repo>/<u64>            a deployment: the source's commit, and the revision with its tree
//! details/<repo>/<u64>             the date of that commit, and the absent nodes without which it was healthy
//! ancestors/<repo>                 the newest ancestors of the commit that was deployed last
//! auditor/<name>                   whether an account has the permission to read the audit log
//! filesonly/<name>                 the account is limited to the files
//! user/<name>  account/<name>  group/<name>                   accounts; their limits; groups
//! person/<name>                    the issuer and subject of a provider's account, and the claims that give permissions
//! mapping/<kind> <value>           the permissions that a claim or a mail address gives
//! mappingissuer/<kind> <value>     the provider at which a person has first logged in since that mapping was set
//! maker/<name>                     who has created a local account, and who has set its password
//! invitation/<name>                the id of the account's latest invitation among the tokens, and who has created it
//! token/<id>  tokenlimit/<id>  ntoken/<id>                    API tokens; their limits; one-time tokens
//! tokenuse/<id>                    the day of an API token's last use
//! ntokenterms/<id>                 the date and the scope of a one-time token
//! parent/<id>                      the id of the API token that created this API token or one-time token
//! creator/<id>                     the same for a token without a parent: the token of `eccfg login` that created it
//! endedlogin/<id>                  such a login after its expiry or logout, while tokens that it created are valid
//! enrolment/<node>                 how a node was admitted, and the names that it gave
//! pool/<name>                      the terms and tokens of a pool
//! poolmember/<node>                its pool and address, and whether it has been healthy
//! approved/<node>                  the time of the enrolment for which an administrator has allowed secrets
//! secret/<repo>/<name>/<version>   who has stored a version of a secret, and when it expires
//! sealed/<repo>/<name>/<version>   its encrypted value
//! nodekeys/<node>                  its latest public keys, and which of them it has used
//! servernames/<node>               the names in a server's certificate
//! address/<node>                   its latest addresses in cluster.toml, and whether each was set with `control`
//! audit/<u64>  auditpart/<u64>     an entry as text; the last entry of the file that begins with this one
//! member/<node>                    the target record of a member of the Raft group
//! node/<name>  removed/<node>      a node; one that was removed from a restored cluster
//! report/<node>/<program>          the newest report, as JSON inside the record
//! report/<node>/+<program>         the condition of the machine, as its agent or server has observed it
//! finding/<id>  silence/<selector> since when a finding holds; a silence
//! findingtext/<id>                 what that finding said when it was recorded
//! endedfinding/<u64>               the latest findings that have ended, numbered in that order
//! silencelife/<selector>           when a silence was set, and its end by the cluster clock
//! alert/<key>                      until what it is about has ended
//! command/<20 bytes>               a command that changed something on nodes; the id sorts by time
//! idem/<user> 0x00 <key>           a fingerprint and the response; for creations and copies <key> is `once `
//!                                  and a hash of key and request
//! idemq/<u64>                      the queue by which the oldest keys are removed; the value is such a key
//! upload/<16 bytes>                length so far, cluster clock of the newest chunk
//! ```
//!
//! A second table, `local`, belongs to this node. It is neither hashed nor in snapshots.

use std::ops::Range;

use repos::{Oid, RefName};

use crate::entry::{Claim, NodeName, RepoName, SecretId, Selector, UploadId};

/// The format of the records, which is the cluster version.
pub(super) const FORMAT: &[u8] = b"m/format";
/// The last applied log id.
pub(super) const APPLIED: &[u8] = b"m/applied";
/// The last membership with its log id, as JSON.
pub(super) const MEMBERS: &[u8] = b"m/members";
/// The running hash, 32 bytes.
pub(super) const HASH: &[u8] = b"m/hash";
/// The cluster clock in milliseconds.
pub(super) const CLOCK: &[u8] = b"m/clock";
/// The cluster's name.
pub(super) const CLUSTER: &[u8] = b"m/cluster";
/// The counter of changes of accounts and tokens.
pub(super) const ACCOUNTS: &[u8] = b"m/accounts";
/// The node that the leadership is pinned to, if any.
pub(super) const PIN: &[u8] = b"m/pin";
/// The first and the next number in the queue of idempotency keys.
pub(super) const IDEMPOTENCY: &[u8] = b"m/idempotency";
/// The highest Raft id that was ever assigned.
pub(super) const RAFT_IDS: &[u8] = b"m/raft-ids";
/// The requests whose commits will need a confirmation.
pub(super) const ANNOUNCEMENTS: &[u8] = b"m/announcements";

/// Up to version 6: what the cluster had to revert, and the commits that waited for their confirmation.
pub(super) const REVERTS: &[u8] = b"m/reverts";

/// The lock for the maintenance of machines.
pub(super) const MAINTENANCE: &[u8] = b"m/maintenance";

/// The CA and its rotation, from the first rotation on.
pub(super) const AUTHORITY: &[u8] = b"m/authority";
/// The certificates and keys of machines that were removed or replaced.
pub(super) const REFUSED: &[u8] = b"m/refused";

/// The newest entry of the audit log, and the oldest one that is in the table.
pub(super) const AUDIT: &[u8] = b"m/audit";

/// The number of the audit log's last entry from before cluster version 4.
pub(super) const AUDIT_OLD: &[u8] = b"m/audit-old";

/// The scheduled backups.
pub(super) const BACKUP: &[u8] = b"m/backup";
/// The servers that make them. A restore drops all keys that begin with [`BACKUP`].
pub(super) const BACKUP_SERVERS: &[u8] = b"m/backup-servers";
/// When a client last received a backup.
pub(super) const BACKUP_TAKEN: &[u8] = b"m/backup-taken";
/// When the cluster version last rose, until a secret is destroyed or the CA is replaced.
pub(super) const WAY_BACK: &[u8] = b"m/way-back";
/// The newest rebuild of each server that had one.
pub(super) const REBUILDS: &[u8] = b"m/rebuilds";
/// The restores from backups, in order.
pub(super) const RESTORES: &[u8] = b"m/restores";

pub(super) const REPOS: &[u8] = b"repo/";
pub(super) const REFS: &[u8] = b"ref/";
pub(super) const COMMITS: &[u8] = b"oid/";
pub(super) const REVISIONS: &[u8] = b"rev/";
const PARTS: &[u8] = b"parts/";
pub(super) const TARGETS: &[u8] = b"target/";
pub(super) const ROLLOUTS: &[u8] = b"rollouts/";
pub(super) const OLD_ROLLOUTS: &[u8] = b"rollout/";
const AFFECTED_NODES: &[u8] = b"witness/";
const CARRIED: &[u8] = b"carried/";
pub(super) const SECRETS: &[u8] = b"secret/";
pub(super) const SEALED: &[u8] = b"sealed/";
pub(super) const USERS: &[u8] = b"user/";
pub(super) const TOKENS: &[u8] = b"token/";
pub(super) const NODE_TOKENS: &[u8] = b"ntoken/";
pub(super) const NODE_TOKEN_TERMS: &[u8] = b"ntokenterms/";
pub(super) const NODES: &[u8] = b"node/";
pub(super) const NODE_KEYS: &[u8] = b"nodekeys/";
pub(super) const POOLS: &[u8] = b"pool/";
pub(super) const POOL_MEMBERS: &[u8] = b"poolmember/";
pub(super) const UPLOADS: &[u8] = b"upload/";
pub(super) const DESIRED_MEMBERS: &[u8] = b"member/";
pub(super) const REPORTS: &[u8] = b"report/";
pub(super) const ALERTS: &[u8] = b"alert/";
pub(super) const FINDINGS: &[u8] = b"finding/";
pub(super) const ENDED_FINDINGS: &[u8] = b"endedfinding/";
pub(super) const SILENCES: &[u8] = b"silence/";
pub(super) const COMMANDS: &[u8] = b"command/";

/// What accounts have beside the records under [`USERS`].
pub(super) const ACCOUNT_RECORDS: &[u8] = b"account/";
pub(super) const GROUPS: &[u8] = b"group/";
pub(super) const PEOPLE: &[u8] = b"person/";
pub(super) const MAPPINGS: &[u8] = b"mapping/";
pub(super) const INVITATIONS: &[u8] = b"invitation/";
/// The records under [`TOKENS`] that are invitations.
pub(super) const INVITATION_TOKENS: &[u8] = b"token/i";
pub(super) const MAKERS: &[u8] = b"maker/";
/// The only accounts that may log in with a password. Without this record, all local accounts may.
pub(super) const PASSWORD_ACCOUNTS: &[u8] = b"m/passwordaccounts";
/// What tokens are limited to.
pub(super) const TOKEN_LIMITS: &[u8] = b"tokenlimit/";
pub(super) const TOKEN_USES: &[u8] = b"tokenuse/";
pub(super) const TOKEN_PARENTS: &[u8] = b"parent/";
pub(super) const TOKEN_CREATORS: &[u8] = b"creator/";
pub(super) const ENDED_LOGINS: &[u8] = b"endedlogin/";
/// Exists from the upgrade to version 7 until the first token for metrics is created.
pub(super) const OPEN_METRICS: &[u8] = b"m/open-metrics";
/// The older parts of the audit log, which are files.
pub(super) const AUDIT_PARTS: &[u8] = b"auditpart/";

fn join(parts: &[&[u8]]) -> Vec<u8> {
    parts.concat()
}

pub(super) fn repo(name: &RepoName) -> Vec<u8> {
    join(&[REPOS, name.as_str().as_bytes()])
}

pub(super) fn reference(repo: &RepoName, name: &RefName) -> Vec<u8> {
    join(&[REFS, repo.as_str().as_bytes(), b"/", name.as_str().as_bytes()])
}

/// The prefix of [`reference`].
pub(super) fn refs(repo: &RepoName) -> Vec<u8> {
    join(&[REFS, repo.as_str().as_bytes(), b"/"])
}

pub(super) fn revision(repo: &RepoName, number: u64) -> Vec<u8> {
    join(&[REVISIONS, repo.as_str().as_bytes(), b"/", &number.to_be_bytes()])
}

/// The prefix of [`revision`].
pub(super) fn revisions(repo: &RepoName) -> Vec<u8> {
    join(&[REVISIONS, repo.as_str().as_bytes(), b"/"])
}

/// For the parts of the commit to several repositories that has made this revision.
pub(super) fn parts(repo: &RepoName, revision: u64) -> Vec<u8> {
    join(&[PARTS, repo.as_str().as_bytes(), b"/", &revision.to_be_bytes()])
}

pub(super) fn vetting(repo: &RepoName, commit: Oid) -> Vec<u8> {
    join(&[&vettings(repo), commit.as_bytes()])
}

/// The prefix of [`vetting`].
pub(super) fn vettings(repo: &RepoName) -> Vec<u8> {
    join(&[b"vetted/", repo.as_str().as_bytes(), b"/"])
}

/// The prefix of [`parts`].
pub(super) fn parts_of(repo: &RepoName) -> Vec<u8> {
    join(&[PARTS, repo.as_str().as_bytes(), b"/"])
}

/// For the revision at which `main` pointed to a commit.
pub(super) fn commit(repo: &RepoName, commit: Oid) -> Vec<u8> {
    join(&[COMMITS, repo.as_str().as_bytes(), b"/", commit.as_bytes()])
}

/// The prefix of [`commit`].
pub(super) fn commits(repo: &RepoName) -> Vec<u8> {
    join(&[COMMITS, repo.as_str().as_bytes(), b"/"])
}

pub(super) fn target(subcluster: &RepoName) -> Vec<u8> {
    join(&[TARGETS, subcluster.as_str().as_bytes()])
}

pub(super) fn rollouts(subcluster: &RepoName) -> Vec<u8> {
    join(&[ROLLOUTS, subcluster.as_str().as_bytes()])
}

pub(super) fn replacement(subcluster: &RepoName, repo: &RepoName, revision: u64) -> Vec<u8> {
    join(&[&replacements(subcluster), repo.as_str().as_bytes(), b"/", &revision.to_be_bytes()])
}

/// The prefix of [`replacement`].
pub(super) fn replacements(subcluster: &RepoName) -> Vec<u8> {
    join(&[b"replaced/", subcluster.as_str().as_bytes(), b"/"])
}

pub(super) fn committer(repo: &RepoName, revision: u64) -> Vec<u8> {
    join(&[&committers(repo), &revision.to_be_bytes()])
}

/// The prefix of [`committer`].
pub(super) fn committers(repo: &RepoName) -> Vec<u8> {
    join(&[b"committer/", repo.as_str().as_bytes(), b"/"])
}

pub(super) fn old_rollout(subcluster: &RepoName) -> Vec<u8> {
    join(&[OLD_ROLLOUTS, subcluster.as_str().as_bytes()])
}

pub(super) fn affected_nodes(subcluster: &RepoName) -> Vec<u8> {
    join(&[AFFECTED_NODES, subcluster.as_str().as_bytes()])
}

pub(super) fn carried(subcluster: &RepoName) -> Vec<u8> {
    join(&[CARRIED, subcluster.as_str().as_bytes()])
}

pub(super) fn together(subcluster: &RepoName) -> Vec<u8> {
    join(&[b"together/", subcluster.as_str().as_bytes()])
}

pub(super) fn source(repo: &RepoName) -> Vec<u8> {
    join(&[b"source/", repo.as_str().as_bytes()])
}

pub(super) fn source_ancestors(repo: &RepoName) -> Vec<u8> {
    join(&[b"ancestors/", repo.as_str().as_bytes()])
}

pub(super) fn deployment(repo: &RepoName, number: u64) -> Vec<u8> {
    join(&[&deployments(repo), &number.to_be_bytes()])
}

/// The prefix of [`deployment`].
pub(super) fn deployments(repo: &RepoName) -> Vec<u8> {
    join(&[b"deployed/", repo.as_str().as_bytes(), b"/"])
}

pub(super) fn deployment_details(repo: &RepoName, number: u64) -> Vec<u8> {
    join(&[&details_of_deployments(repo), &number.to_be_bytes()])
}

/// The prefix of [`deployment_details`].
pub(super) fn details_of_deployments(repo: &RepoName) -> Vec<u8> {
    join(&[b"details/", repo.as_str().as_bytes(), b"/"])
}

pub(super) fn files_only(user: &str) -> Vec<u8> {
    join(&[b"filesonly/", user.as_bytes()])
}

pub(super) fn auditor(user: &str) -> Vec<u8> {
    join(&[b"auditor/", user.as_bytes()])
}

pub(super) fn user(name: &str) -> Vec<u8> {
    join(&[USERS, name.as_bytes()])
}

pub(super) fn token(id: &str) -> Vec<u8> {
    join(&[TOKENS, id.as_bytes()])
}

pub(super) fn account(user: &str) -> Vec<u8> {
    join(&[ACCOUNT_RECORDS, user.as_bytes()])
}

pub(super) fn person(account: &str) -> Vec<u8> {
    join(&[PEOPLE, account.as_bytes()])
}

pub(super) fn mapping(claim: &Claim) -> Vec<u8> {
    join(&[MAPPINGS, claim.to_string().as_bytes()])
}

pub(super) fn mapping_issuer(claim: &Claim) -> Vec<u8> {
    join(&[b"mappingissuer/", claim.to_string().as_bytes()])
}

pub(super) fn maker(account: &str) -> Vec<u8> {
    join(&[MAKERS, account.as_bytes()])
}

pub(super) fn invitation(user: &str) -> Vec<u8> {
    join(&[INVITATIONS, user.as_bytes()])
}

pub(super) fn group(name: &str) -> Vec<u8> {
    join(&[GROUPS, name.as_bytes()])
}

pub(super) fn token_limit(id: &str) -> Vec<u8> {
    join(&[TOKEN_LIMITS, id.as_bytes()])
}

pub(super) fn token_use(id: &str) -> Vec<u8> {
    join(&[TOKEN_USES, id.as_bytes()])
}

pub(super) fn token_parent(id: &str) -> Vec<u8> {
    join(&[TOKEN_PARENTS, id.as_bytes()])
}

pub(super) fn token_creator(id: &str) -> Vec<u8> {
    join(&[TOKEN_CREATORS, id.as_bytes()])
}

pub(super) fn ended_login(id: &str) -> Vec<u8> {
    join(&[ENDED_LOGINS, id.as_bytes()])
}

pub(super) fn enrolment(node: &NodeName) -> Vec<u8> {
    join(&[b"enrolment/", node.as_str().as_bytes()])
}

pub(super) fn pool(name: &str) -> Vec<u8> {
    join(&[POOLS, name.as_bytes()])
}

pub(super) fn pool_member(node: &NodeName) -> Vec<u8> {
    join(&[POOL_MEMBERS, node.as_str().as_bytes()])
}

pub(super) fn approval(node: &NodeName) -> Vec<u8> {
    join(&[b"approved/", node.as_str().as_bytes()])
}

/// `kind` is [`SECRETS`] or [`SEALED`].
pub(super) fn secret(kind: &[u8], id: &SecretId) -> Vec<u8> {
    join(&[&secrets(kind, &id.repo), id.name.as_bytes(), b"/", id.version.as_bytes()])
}

/// The prefix of [`secret`].
pub(super) fn secrets(kind: &[u8], repo: &RepoName) -> Vec<u8> {
    join(&[kind, repo.as_str().as_bytes(), b"/"])
}

/// The version that a key under [`SEALED`] belongs to.
pub(super) fn sealed_id(key: &[u8]) -> Option<SecretId> {
    let (repo, rest) = std::str::from_utf8(key.strip_prefix(SEALED)?).ok()?.split_once('/')?;
    let (name, version) = rest.rsplit_once('/')?;
    Some(SecretId { repo: repo.parse().ok()?, name: name.to_owned(), version: version.to_owned() })
}

pub(super) fn node_keys(node: &NodeName) -> Vec<u8> {
    join(&[NODE_KEYS, node.as_str().as_bytes()])
}

pub(super) fn server_names(node: &NodeName) -> Vec<u8> {
    join(&[b"servernames/", node.as_str().as_bytes()])
}

pub(super) fn addresses(node: &NodeName) -> Vec<u8> {
    join(&[b"address/", node.as_str().as_bytes()])
}

/// For a line of the audit log.
pub(super) fn audit(number: u64) -> Vec<u8> {
    join(&[b"audit/", &number.to_be_bytes()])
}

/// For the part of the audit log that begins with this entry.
pub(super) fn audit_part(first: u64) -> Vec<u8> {
    join(&[AUDIT_PARTS, &first.to_be_bytes()])
}

pub(super) fn node_token(id: &str) -> Vec<u8> {
    join(&[NODE_TOKENS, id.as_bytes()])
}

pub(super) fn node_token_terms(id: &str) -> Vec<u8> {
    join(&[NODE_TOKEN_TERMS, id.as_bytes()])
}

pub(super) fn node(name: &NodeName) -> Vec<u8> {
    join(&[NODES, name.as_str().as_bytes()])
}

/// For a node that was removed from a restored cluster.
pub(super) fn removed_node(name: &NodeName) -> Vec<u8> {
    join(&[b"removed/", name.as_str().as_bytes()])
}

pub(super) fn member(name: &NodeName) -> Vec<u8> {
    join(&[DESIRED_MEMBERS, name.as_str().as_bytes()])
}

pub(super) fn report(node: &NodeName, program: &str) -> Vec<u8> {
    join(&[REPORTS, node.as_str().as_bytes(), b"/", program.as_bytes()])
}

/// The rest is the alert's own key.
pub(super) fn alert(key: &str) -> Vec<u8> {
    join(&[ALERTS, key.as_bytes()])
}

pub(super) fn finding(id: &str) -> Vec<u8> {
    join(&[FINDINGS, id.as_bytes()])
}

pub(super) fn finding_description(id: &str) -> Vec<u8> {
    join(&[b"findingtext/", id.as_bytes()])
}

pub(super) fn ended_finding(number: u64) -> Vec<u8> {
    join(&[ENDED_FINDINGS, &number.to_be_bytes()])
}

pub(super) fn silence(selector: &Selector) -> Vec<u8> {
    join(&[SILENCES, selector.to_string().as_bytes()])
}

pub(super) fn silence_lifetime(selector: &Selector) -> Vec<u8> {
    join(&[b"silencelife/", selector.to_string().as_bytes()])
}

/// For a recorded command, by its id as bytes that sort by time.
pub(super) fn command(id: [u8; 20]) -> Vec<u8> {
    join(&[COMMANDS, &id])
}

/// The prefix of [`report`].
pub(super) fn reports(node: &NodeName) -> Vec<u8> {
    join(&[REPORTS, node.as_str().as_bytes(), b"/"])
}

pub(super) fn idempotency(user: &str, key: &str) -> Vec<u8> {
    join(&[b"idem/", user.as_bytes(), b"\0", key.as_bytes()])
}

/// For an idempotency key's position in the queue by which the oldest are removed.
pub(super) fn idempotency_queue(number: u64) -> Vec<u8> {
    join(&[b"idemq/", &number.to_be_bytes()])
}

pub(super) fn upload(id: UploadId) -> Vec<u8> {
    join(&[UPLOADS, &id.0])
}

/// All keys that begin with the prefix.
pub(super) fn prefix(prefix: &[u8]) -> Range<Vec<u8>> {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1; // No overflow: a prefix ends with `/`.
    }
    prefix.to_vec()..end
}
