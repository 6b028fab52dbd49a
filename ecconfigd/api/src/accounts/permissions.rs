//! Authorization: whether a caller may do an [`Action`]. An account's permissions decide for users, this module for
//! nodes.

use ec_wire::NodeRole;
use ecconfigd_replica::entry::{NodeName, RepoName};

use super::{Caller, Principal};
use crate::problem::{ApiError, Code};
pub use ecconfigd_replica::state::{Action, refusal};

/// Decides every permission of the server; an error says what the caller may not do, and how to grant that.
pub fn authorize(caller: &Caller, action: Action<'_>) -> Result<(), ApiError> {
    let allowed = match &caller.principal {
        Principal::User { permissions, .. } => permissions.allow(action),
        Principal::Node { name, subcluster, role } => node_may(name, subcluster, *role, action),
    };
    if allowed {
        return Ok(());
    }
    let error = ApiError::new(Code::Forbidden, refusal(caller.name(), action));
    let Principal::User { name, permissions, .. } = &caller.principal else { return Err(error) };
    Err(match permissions.advice(name, &[action]) {
        Some(advice) => error.hint(advice),
        None => error,
    })
}

fn node_may(name: &NodeName, subcluster: &RepoName, role: NodeRole, action: Action<'_>) -> bool {
    match action {
        Action::Read(repo) | Action::ReadSome(repo) | Action::ReadPath(repo, _) => {
            role != NodeRole::Client || repo == subcluster || repo.is_global()
        }
        Action::ReadCluster | Action::Renew => true,
        Action::ReadReports(node) => role != NodeRole::Client || node == name,
        Action::Follow(node) | Action::Report(node) | Action::RetryTarget(node) | Action::FetchSecret(node) => {
            node == name
        }
        // Its root could as well switch it off.
        Action::RemoveNode(node) => node == name,
        Action::ResetPassword => role == NodeRole::Voter,
        Action::Commit(_)
        | Action::Command(_)
        | Action::RunDeclared
        | Action::WritePath(..)
        | Action::Control(..)
        | Action::GrantSecrets(_)
        | Action::CreateRepo
        | Action::ManageRepo(_)
        | Action::SetSource(_)
        | Action::PinLeader
        | Action::IssueNodeToken
        | Action::ManageJoinTokens
        | Action::CreatePool
        | Action::ManageNodes
        | Action::MoveNode
        | Action::OwnAccount
        | Action::AllAccounts
        | Action::ListAccounts
        | Action::ReadAudit
        | Action::RotateCa
        | Action::Backup => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;

    use ec_daemon::identity::{Fingerprint, Peer};
    use ec_wire::AccountRole;
    use ecconfigd_replica::entry::{Author, GrantRecord, Limits, Role};
    use ecconfigd_replica::state::Permissions;

    use super::super::Authentication;
    use super::*;

    fn user(permissions: Permissions) -> Caller {
        let author = Author { user: "u".into(), name: "u".into(), email: "u@c".into() };
        Caller {
            principal: Principal::User {
                name: "u".into(),
                role: permissions.role(),
                author,
                permissions: Arc::new(permissions),
            },
            authentication: Authentication::Password { generation: 0 },
            address: [10, 0, 0, 5].into(),
        }
    }

    fn node(role: NodeRole) -> Caller {
        let principal = Principal::Node { name: "n1".parse().unwrap(), subcluster: "default".parse().unwrap(), role };
        let peer = Peer {
            cluster_id: String::new(),
            node: "n1".into(),
            subcluster: "default".into(),
            role,
            fingerprint: Fingerprint([0; 32]),
            not_before: jiff::Timestamp::UNIX_EPOCH,
            not_after: jiff::Timestamp::UNIX_EPOCH,
            key: Fingerprint([0; 32]),
            issuer: Fingerprint([0; 32]),
        };
        let authentication = Authentication::Certificate { peer: Arc::new(peer) };
        Caller { principal, address: [10, 0, 0, 5].into(), authentication }
    }

    fn repo(text: &str) -> RepoName {
        text.parse().unwrap()
    }

    fn grant(role: Role, paths: &[&str], read: &[&str], control: bool) -> GrantRecord {
        let texts = |patterns: &[&str]| patterns.iter().map(|pattern| (*pattern).to_owned()).collect();
        GrantRecord { role, limits: Limits { paths: texts(paths), read: texts(read), control } }
    }

    #[test]
    fn permissions_of_every_role_and_action() {
        let (default, global, east) = (repo("default"), repo("global"), repo("east"));
        let (n1, n2): (NodeName, NodeName) = ("n1".parse().unwrap(), "n2".parse().unwrap());
        let callers = [
            user(Permissions::of_role(Role::Admin)),
            user(Permissions::of_role(Role::Committer)),
            user(Permissions::of_role(Role::Reader)),
            node(NodeRole::Client),
            node(NodeRole::Learner),
        ];
        let table = [
            (Action::Read(&default), [true, true, true, true, true]),
            (Action::Read(&global), [true, true, true, true, true]),
            (Action::Read(&east), [true, true, true, false, true]),
            (Action::ReadSome(&default), [true, true, true, true, true]),
            (Action::ReadSome(&east), [true, true, true, false, true]),
            (Action::ReadPath(&default, b"a"), [true, true, true, true, true]),
            (Action::ReadPath(&east, b"a"), [true, true, true, false, true]),
            (Action::Commit(&default), [true, true, false, false, false]),
            (Action::Command(AccountRole::Reader), [true, true, true, false, false]),
            (Action::Command(AccountRole::Committer), [true, true, false, false, false]),
            (Action::Command(AccountRole::Admin), [true, false, false, false, false]),
            (Action::WritePath(&default, b"a"), [true, true, false, false, false]),
            (Action::Control(&default, b"a"), [true, false, false, false, false]),
            (Action::CreateRepo, [true, false, false, false, false]),
            (Action::ManageRepo(&default), [true, false, false, false, false]),
            (Action::SetSource(&default), [true, false, false, false, false]),
            (Action::PinLeader, [true, false, false, false, false]),
            (Action::ReadCluster, [true, true, true, true, true]),
            (Action::ReadReports(&n1), [true, true, true, true, true]),
            (Action::ReadReports(&n2), [true, true, true, false, true]),
            (Action::Follow(&n1), [true, true, true, true, true]),
            (Action::Follow(&n2), [true, true, true, false, false]),
            (Action::Report(&n1), [true, false, false, true, true]),
            (Action::Report(&n2), [true, false, false, false, false]),
            (Action::RetryTarget(&n1), [true, true, false, true, true]),
            (Action::RetryTarget(&n2), [true, true, false, false, false]),
            (Action::IssueNodeToken, [true, false, false, false, false]),
            (Action::ManageJoinTokens, [true, false, false, false, false]),
            (Action::CreatePool, [true, false, false, false, false]),
            (Action::ManageNodes, [true, false, false, false, false]),
            (Action::RemoveNode(&n1), [true, false, false, true, true]),
            (Action::RemoveNode(&n2), [true, false, false, false, false]),
            (Action::MoveNode, [true, false, false, false, false]),
            (Action::RunDeclared, [true, true, true, false, false]),
            (Action::OwnAccount, [true, true, true, false, false]),
            (Action::AllAccounts, [true, false, false, false, false]),
            (Action::ListAccounts, [true, false, false, false, false]),
            (Action::ResetPassword, [true, false, false, false, false]),
            (Action::ReadAudit, [true, false, false, false, false]),
            (Action::Renew, [false, false, false, true, true]),
            (Action::Backup, [true, false, false, false, false]),
            (Action::RotateCa, [true, false, false, false, false]),
        ];
        for (action, expected) in table {
            let got = callers.each_ref().map(|caller| authorize(caller, action).is_ok());
            assert_eq!(got, expected, "{action:?}");
        }
    }

    /// The columns are: a committer of web/, the same with `control`, a committer who reads only docs/ besides, a
    /// reader of web/, a reader who is in a group of committers of web/, and an administrator's token for web/.
    #[test]
    fn limits_hold_for_every_action_on_files() {
        let web = &["default:web/**"][..];
        let committer = grant(Role::Committer, web, &[], false);
        let alone = |record: GrantRecord| Permissions::new(vec![record], None);
        let callers = [
            alone(committer.clone()),
            alone(grant(Role::Committer, web, &[], true)),
            alone(grant(Role::Committer, web, &["default:docs"], false)),
            alone(grant(Role::Reader, web, &[], true)),
            Permissions::new(vec![grant(Role::Reader, &["default:docs"], &[], false), committer.clone()], None),
            Permissions::new(vec![grant(Role::Admin, &[], &[], false)], Some(committer)),
        ]
        .map(user);
        let (default, east) = (repo("default"), repo("east"));
        let node: NodeName = "n1".parse().unwrap();
        let table = [
            (Action::Read(&default), [true, true, false, false, true, true]),
            (Action::Read(&east), [true, true, false, false, true, true]),
            (Action::ReadSome(&default), [true, true, true, true, true, true]),
            (Action::ReadSome(&east), [true, true, false, false, true, true]),
            (Action::ReadPath(&default, b"web/a"), [true, true, true, true, true, true]),
            (Action::ReadPath(&default, b"docs/a"), [true, true, true, false, true, true]),
            (Action::ReadPath(&default, b"db/a"), [true, true, false, false, true, true]),
            (Action::ReadReports(&node), [true, true, false, false, true, true]),
            (Action::Command(AccountRole::Reader), [true, true, false, false, true, true]),
            (Action::Command(AccountRole::Committer), [false, false, false, false, false, false]),
            (Action::Commit(&default), [true, true, true, false, true, true]),
            (Action::RetryTarget(&node), [false, false, false, false, false, false]),
            (Action::Commit(&east), [false, false, false, false, false, false]),
            (Action::WritePath(&default, b"web/a"), [true, true, true, false, true, true]),
            (Action::WritePath(&default, b"docs/a"), [false, false, false, false, false, false]),
            (Action::Control(&default, b"web/a"), [false, true, false, false, false, false]),
            (Action::Control(&default, b"db/a"), [false, false, false, false, false, false]),
            (Action::ManageNodes, [false, false, false, false, false, false]),
            (Action::OwnAccount, [true, true, true, true, true, false]),
        ];
        for (action, expected) in table {
            let got = callers.each_ref().map(|caller| authorize(caller, action).is_ok());
            assert_eq!(got, expected, "{action:?}");
        }
    }

    #[test]
    fn limited_token_lowers_the_role() {
        let of = |role| grant(role, &[], &[], false);
        for (account, limit, expected) in [
            (Role::Admin, None, Role::Admin),
            (Role::Admin, Some(Role::Committer), Role::Committer),
            (Role::Committer, Some(Role::Admin), Role::Committer),
            (Role::Reader, Some(Role::Committer), Role::Reader),
            (Role::Admin, Some(Role::Reader), Role::Reader),
        ] {
            assert_eq!(Permissions::new(vec![of(account)], limit.map(of)).role(), expected, "{account:?} {limit:?}");
        }
        let web = grant(Role::Committer, &["default:web"], &[], false);
        assert_eq!(Permissions::new(vec![of(Role::Admin)], Some(web)).role(), Role::Reader, "daemons know no paths");
        let token = Permissions::new(vec![of(Role::Admin)], Some(of(Role::Admin)));
        assert!(token.allow(Action::ManageNodes) && !token.allow(Action::ResetPassword));
        assert!(!token.allow(Action::MoveNode));
    }

    #[test]
    fn auditor_needs_all_files_and_whole_login() {
        let audits = |read: &[&str], limit: Option<GrantRecord>| {
            let mut permissions = Permissions::new(vec![grant(Role::Reader, &[], read, false)], limit);
            permissions.is_auditor = true;
            permissions.allow(Action::ReadAudit)
        };
        assert!(audits(&[], None));
        assert!(!audits(&["default:**"], None));
        assert!(!audits(&[], Some(grant(Role::Reader, &[], &[], false))));
    }

    #[test]
    fn limited_token_sets_no_source() {
        let admin = grant(Role::Admin, &[], &[], false);
        assert!(!Permissions::new(vec![admin.clone()], Some(admin)).allow(Action::SetSource(&repo("default"))));
    }

    #[test]
    fn refusals_name_the_command_that_grants() {
        let default = repo("default");
        let web = grant(Role::Committer, &["default:web"], &[], false);
        let reader = grant(Role::Reader, &[], &[], false);
        let web_reader = grant(Role::Reader, &["default:web"], &[], false);
        for (record, action, options) in [
            (&web, Action::WritePath(&default, b"db/a"), "--path default:web --path default:db/a"),
            (&web, Action::WritePath(&default, b"**"), "--path default:web --path default:FILE"),
            (&web, Action::Commit(&repo("east")), "--path default:web --path 'east:**'"),
            (&web, Action::Control(&default, b"web/a"), "--control"),
            (&web, Action::GrantSecrets(&default), "--path default:web --path 'default:**' --control"),
            (&web, Action::Command(AccountRole::Committer), "--path '*:**'"),
            (&web, Action::Backup, "--role admin"),
            (&reader, Action::Commit(&default), "--role committer --path 'default:**'"),
            (&reader, Action::ReadAudit, "--audit"),
            (&web_reader, Action::Read(&default), "--read 'default:**'"),
            (&web_reader, Action::WritePath(&default, b"a"), "--role committer --path default:a --read default:web"),
        ] {
            let error = authorize(&user(Permissions::new(vec![record.clone()], None)), action).unwrap_err();
            let expected = format!("an administrator can grant that with `eccfg user set u {options}`");
            assert_eq!(error.problem().hint, Some(expected), "{action:?}");
        }
    }

    #[test]
    fn refusals_name_other_limits() {
        let hint = |permissions, action| authorize(&user(permissions), action).unwrap_err().problem().hint.clone();
        let token =
            Permissions::new(vec![grant(Role::Admin, &[], &[], false)], Some(grant(Role::Reader, &[], &[], false)));
        assert_eq!(hint(token, Action::Backup), None, "the account lacks nothing");
        let mut files_only = Permissions::of_role(Role::Committer);
        files_only.is_files_only = true;
        assert!(hint(files_only, Action::Command(AccountRole::Reader)).unwrap().ends_with("set u --files-only=false`"));
    }

    #[test]
    fn refusals_name_the_path() {
        let caller = user(Permissions::new(vec![grant(Role::Committer, &["default:web"], &[], false)], None));
        let error = authorize(&caller, Action::WritePath(&repo("default"), b"db/\n")).unwrap_err();
        assert_eq!(error.problem().detail, "u may not change default:db/\\n");
    }
}
