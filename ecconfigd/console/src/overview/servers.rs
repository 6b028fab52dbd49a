//! What needs a person about the servers: those that do not do everything that a member does, and the cluster as a
//! whole.

use std::collections::BTreeMap;

use cluster::api::released_texts::ServerTrouble;
use cluster::api::{ClusterInfo, MemberState, NodeRole};
use cluster::client::escape;

use crate::parts::{Concern, Tone, names};

pub(super) fn of_servers(cluster: &ClusterInfo, servers: &[MemberState]) -> Vec<Concern> {
    let mut found = Vec::new();
    let is_silent = |node: &str| {
        let trouble = servers.iter().find(|server| server.node == node).and_then(|server| server.trouble.as_ref());
        trouble.is_some_and(|trouble| ServerTrouble::of(trouble).0 == ServerTrouble::Silent)
    };
    // Without a majority, servers remember the last one.
    let has_leader = cluster.leader.as_ref().is_some_and(|leader| !is_silent(leader));
    if !has_leader {
        found.push(Concern {
            tone: Tone::Bad,
            what: format!("The server {} reaches no leader: it accepts no changes", cluster.node),
            why: Some(
                "Nodes keep the configuration that they have. A majority of the voting servers is needed.".into(),
            ),
            remedy:
                "Start those that do not answer: `systemctl start ecconfigd`. The cluster then continues by itself."
                    .into(),
            link: "#servers".into(),
        });
    }
    let mut troubled: BTreeMap<(ServerTrouble, &str), Vec<&str>> = BTreeMap::new();
    for server in servers {
        let Some(trouble) = &server.trouble else { continue };
        let (kind, why) = ServerTrouble::of(trouble);
        // Without a leader, all say so.
        if kind != ServerTrouble::Starting || has_leader {
            troubled.entry((kind, without_name(why, &server.node))).or_default().push(&server.node);
        }
    }
    found.extend(troubled.into_iter().map(|((kind, why), nodes)| advice(kind).concern(why, &nodes)));
    let learners = cluster.members.iter().filter(|member| member.role != NodeRole::Voter).count();
    if learners > 0 && cluster.members.len() - learners == 1 {
        let remedy = match learners {
            1 => "With three servers that vote, one may fail: join a third one, then `eccfg node promote NODE`.",
            _ => "Run `eccfg node promote NODE` for two others.",
        };
        found.push(Concern {
            tone: Tone::Warn,
            what: "Only one server votes".into(),
            why: Some("Without it the cluster accepts no changes.".into()),
            remedy: remedy.into(),
            link: "#servers".into(),
        });
    }
    if let Some(version) = cluster.cluster_version.as_ref().filter(|version| !version.older.is_empty()) {
        found.push(Concern {
            tone: Tone::Warn,
            what: format!("The cluster stays at version {}: new functions are off", version.reached),
            why: Some(format!(
                "Older, or without an answer: {}",
                names(&version.older.iter().map(String::as_str).collect::<Vec<_>>())
            )),
            remedy: "Install the present version there, and restart what runs. For agents and daemons that are gone: \
                     `eccfg cluster version --ignore NODE`."
                .into(),
            link: "/nodes".into(),
        });
    }
    found
}

/// What the overview says about a trouble.
struct Advice {
    tone: Tone,
    /// What is wrong with one server, and with several.
    what: [&'static str; 2],
    remedy: &'static str,
}

fn advice(trouble: ServerTrouble) -> Advice {
    match trouble {
        ServerTrouble::Silent => Advice {
            tone: Tone::Bad,
            what: ["does not answer", "do not answer"],
            remedy: "If the machine is up, start it there: `systemctl start ecconfigd`. It then catches up by itself.",
        },
        ServerTrouble::ReadOnly => Advice {
            tone: Tone::Bad,
            what: ["is read-only", "are read-only"],
            remedy: "Free disk space there: `df -h` names the full disk. It then accepts changes again by itself.",
        },
        ServerTrouble::Starting => Advice {
            tone: Tone::Warn,
            what: ["is not ready", "are not ready"],
            remedy: "It catches up by itself, once it reaches a majority of the voting servers. Its log says more: \
                     `journalctl -u ecconfigd`.",
        },
        ServerTrouble::Stopping => Advice {
            tone: Tone::Warn,
            what: ["is stopping", "are stopping"],
            remedy: "To start it again: `systemctl start ecconfigd`.",
        },
        ServerTrouble::Failed => Advice {
            tone: Tone::Bad,
            what: ["has failed", "have failed"],
            remedy: "Its log says more: `journalctl -u ecconfigd`. Then start it again: `systemctl restart ecconfigd`.",
        },
        ServerTrouble::OutOfService => Advice {
            tone: Tone::Bad,
            what: ["has left service", "have left service"],
            remedy: "It repairs itself from the others. If it cannot, its log says what to do: `journalctl -u ecconfigd`.",
        },
        ServerTrouble::Other => Advice {
            tone: Tone::Bad,
            what: ["is in trouble", "are in trouble"],
            remedy: "Its log says more: `journalctl -u ecconfigd`.",
        },
    }
}

/// Without the name that differs where the cause is the same.
fn without_name<'a>(why: &'a str, node: &str) -> &'a str {
    why.strip_prefix(node).and_then(|rest| rest.strip_prefix(' ')).unwrap_or(why)
}

impl Advice {
    fn concern(&self, why: &str, nodes: &[&str]) -> Concern {
        let [one, several] = self.what;
        let what = match nodes {
            [node] => format!("The server {node} {one}"),
            _ => format!("The servers {} {several}", names(nodes)),
        };
        Concern {
            tone: self.tone,
            what,
            why: Some(why.to_owned()).filter(|why| !why.is_empty()),
            remedy: self.remedy.to_owned(),
            link: match nodes {
                [node] => format!("/nodes/{}", escape(node)),
                _ => "#servers".into(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use ecconfigd_replica::core::Readiness;

    use super::*;

    fn cluster(roles: &[&str], more: Value) -> ClusterInfo {
        let member =
            |(id, role): (usize, &&str)| json!({ "id": id, "node": format!("n{id}"), "address": "", "role": role });
        let members: Vec<Value> = (1..).zip(roles).map(member).collect();
        let mut cluster = json!({
            "cluster": "c", "node": "n1", "leader": "n1", "term": 1, "applied": 1, "version": "", "members": members,
        });
        cluster.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(cluster).unwrap()
    }

    /// Every state that a server can report, with the sentence, the link and the remedy that the overview has for it.
    #[test]
    fn every_state_of_a_server_has_its_remedy() {
        let why = || "why".to_owned();
        let cases = [
            (Readiness::Starting(why()).problem(), "is not ready", "by itself"),
            (Readiness::ReadOnly(why()).problem(), "is read-only", "`df -h`"),
            (Readiness::DiskFull(why()).problem(), "is read-only", "`df -h`"),
            (Readiness::Failed(why()).problem(), "has failed", "`systemctl restart ecconfigd`"),
            (Readiness::Stopping.problem(), "is stopping", "`systemctl start ecconfigd`"),
            (
                Some("does not answer: n2 cannot be reached: why".into()),
                "does not answer",
                "`systemctl start ecconfigd`",
            ),
            (Some("this node is out of service: why".into()), "has left service", "repairs itself"),
            (Some("why".into()), "is in trouble", "`journalctl -u ecconfigd`"),
        ];
        for (trouble, what, remedy) in cases {
            let server = MemberState { node: "n2".into(), leads: false, trouble };
            let found = of_servers(&cluster(&["voter", "voter", "voter"], json!({})), std::slice::from_ref(&server));
            let [only] = &found[..] else { panic!("{server:?}: {found:?}") };
            assert_eq!((only.what.as_str(), only.link.as_str()), (&*format!("The server n2 {what}"), "/nodes/n2"));
            assert!(only.remedy.contains(remedy) && only.remedy.ends_with('.'), "{only:?}");
            assert!(only.why.as_ref().is_none_or(|cause| cause.ends_with("why")), "{only:?}");
        }
        let well = MemberState { node: "n1".into(), leads: true, trouble: Readiness::Ready.problem() };
        assert_eq!(of_servers(&cluster(&["voter"], json!({})), &[well]), []);
    }

    #[test]
    fn states_of_the_cluster_have_their_remedies() {
        let version =
            json!({ "cluster_version": { "reached": 1, "known": 2, "held": false, "older": ["logd of n2"] } });
        let cases = [
            (
                cluster(&["voter", "voter", "voter"], json!({ "leader": null })),
                "n1 reaches no leader",
                "#servers",
                "start ecconfigd",
            ),
            (cluster(&["voter", "learner"], json!({})), "Only one server votes", "#servers", "join a third one"),
            (
                cluster(&["voter", "learner", "learner"], json!({})),
                "Only one server votes",
                "#servers",
                "for two others",
            ),
            (cluster(&["voter"], version), "stays at version 1", "/nodes", "--ignore NODE"),
        ];
        for (cluster, what, link, remedy) in cases {
            let unready = |id: u8| MemberState {
                node: format!("n{id}"),
                leads: false,
                trouble: cluster.leader.is_none().then(|| "starting: the cluster has no leader".to_owned()),
            };
            let found = of_servers(&cluster, &[unready(1), unready(2)]);
            let [only] = &found[..] else { panic!("{what}: {found:?}") };
            assert!(only.what.contains(what) && only.remedy.contains(remedy) && only.link == link, "{only:?}");
        }
    }

    #[test]
    fn servers_with_one_cause_are_one_problem() {
        let silent = |id: u8| MemberState {
            node: format!("n{id}"),
            leads: false,
            trouble: Some(format!("does not answer: n{id} cannot be reached: refused")),
        };
        let found = of_servers(&cluster(&["voter", "voter", "voter"], json!({})), &[silent(2), silent(3)]);
        let [only] = &found[..] else { panic!("{found:?}") };
        assert_eq!(only.what, "The servers n2 and n3 do not answer");
        assert_eq!(only.why.as_deref(), Some("cannot be reached: refused"));
        let leaderless = cluster(&["voter", "voter", "voter"], json!({ "leader": "n2" }));
        let found = of_servers(&leaderless, &[silent(2), silent(3)]);
        assert_eq!(found[0].what, "The server n1 reaches no leader: it accepts no changes", "n2 is the last one");
    }
}
