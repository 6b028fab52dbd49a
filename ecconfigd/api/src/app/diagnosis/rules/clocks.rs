//! Which machines have a wrong clock.
//!
//! No machine knows the right time, so the servers vote, and a tie names both sides. A server that reaches no other
//! one is compared with its clients instead. A client is never blamed for differing from a server whose clock is wrong.

use std::collections::BTreeMap;
use std::time::Duration;

use ec_wire::clock::{WRONG_CODE, WRONG_MS, describe_lead};
use ecconfigd_replica::entry::{NodeKind, rfc3339};

use crate::app::diagnosis::date_refusals::Source;
use crate::app::diagnosis::facts::{Facts, NodeFacts};
use crate::app::diagnosis::findings::{Found, Verdicts, codes};

/// Clocks that differ by more make logs hard to correlate.
const SKEWED_MS: u64 = 2_000;
/// 2020-01-01, from which on CAs are valid. A machine with a dead battery boots in an earlier year.
const EARLIEST_MS: u64 = 1_577_836_800_000;
/// An agent that can connect is heard more often.
const HEARD_WITHIN: Duration = Duration::from_secs(10);

/// How the clock of another server differs from this server's.
#[derive(Debug, Clone, Copy)]
enum Difference {
    /// It is ahead by so many milliseconds.
    Lead(i64),
    /// So much that TLS fails.
    Unmeasured,
}

/// What is known about a client's clock.
enum ClientClock<'a> {
    Agrees,
    Differs { server: &'a str, message: String },
}

/// The nodes with a wrong clock, each with the reason.
type Blamed<'a> = BTreeMap<&'a str, String>;

pub(super) fn judge(facts: &Facts, verdicts: &mut Verdicts) {
    let own = facts.own.as_str();
    let servers = other_servers(facts);
    let clients: BTreeMap<_, _> =
        facts.nodes.iter().filter_map(|node| Some((node.name(), of_client(facts, node)?))).collect();
    let mut blamed = blame(own, &servers, &clients);
    if facts.now_ms < EARLIEST_MS {
        blamed.insert(own, format!("its clock shows {}", rfc3339(facts.now_ms)));
    }
    for (node, difference) in &servers {
        if let Difference::Lead(lead_ms) = difference
            && (SKEWED_MS..WRONG_MS).contains(&lead_ms.unsigned_abs())
        {
            verdicts.add(Found::new(&codes::CLOCK_SKEWED, describe_lead(*lead_ms, own)).on(node));
        }
    }
    for (node, message) in blamed {
        verdicts.add(Found::new(&codes::CLOCK_WRONG, message).on(node));
    }
}

/// Passes the check of a server whose clock has no finding. Runs after [`judge`].
pub(super) fn pass(facts: &Facts, node: &str, verdicts: &mut Verdicts) {
    let agrees = facts.survey.clock_leads_ms.get(node).is_some_and(|lead_ms| lead_ms.unsigned_abs() < SKEWED_MS);
    if agrees && !is_wrong(verdicts, node) {
        verdicts.pass(node, "clock", "it agrees with this server's clock");
    }
}

/// Replaces the remedies that a wrong clock makes harmful, such as enrolling a node again. Runs last.
pub(super) fn correct_remedies(facts: &Facts, verdicts: &mut Verdicts) {
    if !is_wrong(verdicts, &facts.own) {
        return;
    }
    for found in verdicts.found.iter_mut().filter(|found| found.kind.topic.check == "certificate") {
        found.own_remedy = Some(format!("Correct the clock of {} first: it has judged this date.", facts.own));
    }
}

fn is_wrong(verdicts: &Verdicts, node: &str) -> bool {
    verdicts.found.iter().any(|found| found.kind.code == WRONG_CODE && found.node.as_deref() == Some(node))
}

/// Returns the other servers about whose clocks something is known.
fn other_servers(facts: &Facts) -> BTreeMap<&str, Difference> {
    let mut servers = BTreeMap::new();
    for member in facts.survey.members.iter().filter(|member| member.node != facts.own) {
        let node = member.node.as_str();
        if super::servers::answers(facts, node) {
            servers.extend(facts.survey.clock_leads_ms.get(node).map(|lead_ms| (node, Difference::Lead(*lead_ms))));
        } else if facts.date_refusals.contains_key(node) {
            servers.insert(node, Difference::Unmeasured);
        }
    }
    servers
}

fn of_client<'a>(facts: &'a Facts, node: &'a NodeFacts) -> Option<ClientClock<'a>> {
    if node.record.kind != NodeKind::Client {
        return None;
    }
    let is_heard = node.agent.heard().is_some_and(|ago| ago.get() <= HEARD_WITHIN);
    let condition = node.agents_condition.as_ref().filter(|_| is_heard).map(|stored| &stored.condition);
    let mut symptoms = condition.into_iter().flat_map(|condition| &condition.symptoms);
    if let Some(symptom) = symptoms.find(|symptom| symptom.code == WRONG_CODE) {
        return Some(ClientClock::Differs { server: &symptom.subject, message: symptom.message.clone() });
    }
    match facts.date_refusals.get(node.name()) {
        Some(Source::SharedAddress) if is_heard => Some(ClientClock::Agrees),
        Some(_) => {
            Some(ClientClock::Differs { server: &facts.own, message: Difference::Unmeasured.describe(&facts.own) })
        }
        None => condition.map(|_| ClientClock::Agrees),
    }
}

fn blame<'a>(
    own: &'a str,
    servers: &BTreeMap<&'a str, Difference>,
    clients: &BTreeMap<&'a str, ClientClock<'a>>,
) -> Blamed<'a> {
    let mut blamed = blame_servers(own, servers);
    let mut differing = Vec::new();
    for (node, clock) in clients {
        if let ClientClock::Differs { server, message } = clock
            && !blamed.contains_key(server)
        {
            differing.push((*node, message.clone()));
        }
    }
    // The directions are unknown, so the clients may each be wrong in their own way. They stay blamed.
    if servers.is_empty() && differing.len() * 2 > clients.len() {
        let names: Vec<&str> = differing.iter().map(|(node, _)| *node).collect();
        blamed.insert(own, format!("its clock differs from that of most of its clients: {}", names.join(", ")));
    }
    blamed.extend(differing);
    blamed
}

fn blame_servers<'a>(own: &'a str, servers: &BTreeMap<&'a str, Difference>) -> Blamed<'a> {
    let mut blamed = Blamed::new();
    let (mut ahead, mut behind) = (Vec::new(), Vec::new());
    for (&node, &difference) in servers {
        match difference {
            Difference::Lead(lead_ms) if lead_ms.unsigned_abs() < WRONG_MS => continue,
            Difference::Lead(1..) => ahead.push(node),
            Difference::Lead(_) => behind.push(node),
            Difference::Unmeasured => {
                ahead.push(node);
                behind.push(node);
            }
        }
        blamed.insert(node, difference.describe(own));
    }
    // This server and those that agree with it stand against the most that may agree with each other.
    let agreeing = 1 + servers.len() - blamed.len();
    let opposing = if ahead.len() >= behind.len() { ahead } else { behind };
    if opposing.len() > agreeing {
        blamed.retain(|node, _| !opposing.contains(node));
    }
    if opposing.len() >= agreeing {
        blamed.insert(own, servers[opposing[0]].reversed().describe(&opposing.join(", ")));
    }
    blamed
}

impl Difference {
    fn reversed(self) -> Self {
        match self {
            Self::Lead(lead_ms) => Self::Lead(-lead_ms),
            Self::Unmeasured => Self::Unmeasured,
        }
    }

    fn describe(self, other: &str) -> String {
        match self {
            Self::Lead(lead_ms) => describe_lead(lead_ms, other),
            Self::Unmeasured => {
                format!("its clock differs so much from that of {other} that certificates are refused for their dates")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Difference::{Lead, Unmeasured};
    use super::*;

    const DAYS: i64 = 3 * 24 * 3600 * 1000;

    /// Returns the nodes that `n1` blames. Each client has the server that it differs from, or none.
    fn blamed(servers: &[Difference], clients: &[Option<&'static str>]) -> String {
        let clock = |server: &Option<&'static str>| match *server {
            Some(server) => ClientClock::Differs { server, message: String::new() },
            None => ClientClock::Agrees,
        };
        let servers: BTreeMap<_, _> = ["n2", "n3"].into_iter().zip(servers.iter().copied()).collect();
        let clients: BTreeMap<_, _> = ["a1", "a2"].into_iter().zip(clients.iter().map(clock)).collect();
        blame("n1", &servers, &clients).into_keys().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn minority_of_the_servers_is_blamed() {
        assert_eq!(blamed(&[Lead(0), Lead(59_000)], &[]), "");
        assert_eq!(blamed(&[Lead(0), Lead(DAYS)], &[]), "n3");
        assert_eq!(blamed(&[Lead(0), Unmeasured], &[]), "n3");
        assert_eq!(blamed(&[Lead(-DAYS), Unmeasured], &[]), "n1");
        assert_eq!(blamed(&[Lead(-DAYS), Lead(DAYS)], &[]), "n1 n2 n3");
        assert_eq!(blamed(&[Lead(DAYS)], &[]), "n1 n2");
        let servers = BTreeMap::from([("n2", Lead(-DAYS)), ("n3", Lead(-DAYS))]);
        assert_eq!(blame_servers("n1", &servers)["n1"], "its clock is 3d ahead of that of n2, n3");
    }

    #[test]
    fn clients_of_wrong_server_are_not_blamed() {
        assert_eq!(blamed(&[Lead(0), Lead(DAYS)], &[Some("n3"), Some("n2")]), "a2 n3");
    }

    #[test]
    fn single_server_is_compared_with_its_clients() {
        assert_eq!(blamed(&[], &[]), "");
        assert_eq!(blamed(&[], &[Some("n1"), None]), "a1");
        assert_eq!(blamed(&[], &[Some("n1")]), "a1 n1");
    }
}
