//! Searches from a machine that is no manager: a server passes each page's request on, as for the console.
//!
//! The client is that of `eccfg`. So servers, CA and login are found in one way only, and the permissions of the
//! account apply. The manager needs to know nothing new: every option of a search is part of the regular expression
//! that it gets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use ec_daemon::client::{ApiClient, Call, Incoming, escape};
use ec_daemon::command_line::Failure;
use ec_daemon::typed_time::Moment;
use ec_wire::daemons::logd::{CountAnswer, Counts, Line as Row, Remainder};
use ec_wire::text::shell_word;
use ec_wire::{ClientError, CommandInfo, CommandRequest, EffectiveDocument, NodeAnswer};
use serde::Deserialize;

use super::print_lines::{note, note_incomplete};
use crate::control::messages::PROGRAM;
use crate::path::{now_us, rfc3339_local};
use crate::read::count::Question;
use crate::read::known::hint;
use crate::read::lacks::STALLED;
use crate::read::matcher::Matcher;
use crate::read::page::PAGE_LINES;
use crate::read::{Filter, Line};

/// How long a manager may take for a page. It ends one by itself after ten seconds, and its megabytes may
/// have to cross two thin lines.
const PAGE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a manager may take for a count, which has no pages. It may have to read a year of logs.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How long a manager may take to show that it runs, if there is another one.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the servers may take beyond a manager's timeout.
const SERVER_GRACE: Duration = Duration::from_secs(15);

/// Makes a client with the user's login. The binary provides it, so that this crate need not import `eccfg`.
pub type Login = fn() -> Pin<Box<dyn Future<Output = Result<ApiClient, Failure>>>>;

/// A manager on another machine.
pub(super) struct Remote {
    client: ApiClient,
    manager: String,
}

#[derive(Deserialize)]
struct Node {
    name: String,
    subcluster: String,
}

/// The pages of one log, of one node or of all.
struct Pages<'a> {
    log: &'a str,
    /// The words of the command, without `--since`.
    words: Vec<String>,
    /// `None` behind the last page; empty before the first one of a search without `since`.
    since: Option<String>,
    /// Each with its time.
    rows: VecDeque<(u64, Row)>,
    /// A page has arrived, and its notes were printed.
    has_begun: bool,
}

/// What a manager could not read or does not have. Each thing is reported once.
#[derive(Default)]
struct Missing {
    files: BTreeSet<String>,
    /// The logs whose first page has arrived.
    noted_logs: BTreeSet<String>,
    notes: BTreeSet<String>,
}

impl Remote {
    pub(super) async fn named(manager: &str, login: Login) -> Result<Self, Failure> {
        Ok(Self { client: login().await?, manager: manager.into() })
    }

    /// The first manager that answers and can write its archive, else the first one that answers.
    pub(super) async fn first(logs: &[String], login: Login) -> Result<Self, Failure> {
        let client = login().await?;
        let mut others = managers_of(&client, logs).await?;
        let mut first_stalled = None;
        while let Some(manager) = others.pop_first() {
            let remote = Self { client: client.clone(), manager };
            if others.is_empty() && first_stalled.is_none() {
                return Ok(remote);
            }
            if let Err(failure) = remote.ask(&["version"], PROBE_TIMEOUT).await {
                note(&format!("{}; asking the next manager", failure.message));
                continue;
            }
            if let Some(why) = remote.stalled(logs).await {
                if !others.is_empty() {
                    note(&format!("{}: {why}; asking the next manager", remote.manager));
                }
                first_stalled = first_stalled.or(Some(remote));
                continue;
            }
            if !others.is_empty() {
                let others = Vec::from_iter(others).join(", ");
                tracing::warn!(
                    "only the files of {} are searched; --manager chooses another one: {others}",
                    remote.manager
                );
            }
            return Ok(remote);
        }
        if let Some(remote) = first_stalled {
            return Ok(remote);
        }
        Err(Failure::new("no logd.toml that you may read has a manager")
            .hint("if a commit has added one, `eccfg rollout` shows whether it has reached the nodes"))
    }

    /// Why the manager cannot write its archive. Every page says so, also one that has no lines to read.
    async fn stalled(&self, logs: &[String]) -> Option<String> {
        let since = format!("--since={}", rfc3339_local(now_us()));
        let words = ["grep", "--json", "(?:)", logs.first()?.as_str(), "--lines=1", since.as_str()];
        let answer = self.ask(&words, PROBE_TIMEOUT).await.ok()?;
        let remainder = Remainder::deserialize(answer.ok?).ok()?;
        remainder.lacks.into_iter().find(|lack| lack.starts_with(STALLED))
    }

    /// Passes the lines to `each` in time order until it returns false, with so many lines around each match. Returns
    /// the number of files that could not be read.
    pub(super) fn search(
        &self,
        logs: &[String],
        filter: &Filter,
        matcher: Option<&Matcher>,
        context: usize,
        mut each: impl FnMut(Line<'_>, &Row) -> io::Result<bool>,
    ) -> Result<usize, Failure> {
        // With the empty group it is no option, whatever it begins with.
        let regex = format!("(?:){}", matcher.map_or("", |matcher| matcher.regex().as_str()));
        let nodes = wait_for(nodes_of(&self.client, filter))?;
        // The pages of all streams are in memory together.
        let lines = (PAGE_LINES.1 / (logs.len() * nodes.len()).max(1)).max(PAGE_LINES.0);
        let mut streams = Vec::new();
        for (log, node) in logs.iter().flat_map(|log| nodes.iter().map(move |node| (log, node))) {
            let mut words =
                vec![regex.clone(), log.clone(), format!("--lines={lines}"), format!("--context={context}")];
            words.extend(node.as_ref().map(|node| format!("--node={node}")));
            words.extend(filter.until_us.map(|until| format!("--until={}", rfc3339_local(until))));
            words.extend(matcher.is_some_and(Matcher::is_inverted).then(|| "--invert".into()));
            let since = Some(filter.since_us.map(rfc3339_local).unwrap_or_default());
            streams.push(Pages { log, words, since, rows: VecDeque::new(), has_begun: false });
        }
        let mut missing = Missing::default();
        let mut last = None;
        loop {
            for stream in &mut streams {
                while stream.rows.is_empty() && stream.since.is_some() {
                    self.next_page(stream, &mut missing)?;
                }
            }
            let heads = streams.iter().enumerate().filter_map(|(index, stream)| Some((stream.rows.front()?.0, index)));
            let Some((_, index)) = heads.min() else { break };
            let Some((time_us, mut row)) = streams[index].rows.pop_front() else { break };
            row.after_gap |= context > 0 && last.replace(index).is_some_and(|last| last != index);
            let (log, text) = (streams[index].log, row.line.as_bytes());
            if !each(Line { time_us, log, node: &row.node, file: Path::new(""), text }, &row)? {
                break;
            }
        }
        missing.files.iter().for_each(|path| tracing::error!(manager = self.manager, path, "a file is skipped"));
        Ok(missing.files.len())
    }

    /// Has the manager count. `by` is the name of the question's value. Also returns the number of files that could
    /// not be read.
    pub(super) async fn count(
        &self,
        logs: &[String],
        question: &Question<'_>,
        by: Option<&str>,
    ) -> Result<(Counts, usize), Failure> {
        let Question { filter, matcher, origins, per_s, top, .. } = *question;
        let nodes = nodes_of(&self.client, filter).await?;
        if nodes.is_empty() {
            return Ok((Counts::default(), 0));
        }
        let nodes: Vec<String> = nodes.into_iter().flatten().collect();
        let origins: Vec<String> = origins.iter().map(ToString::to_string).collect();
        let options = [
            Some(format!("--nodes={}", nodes.join("\n"))),
            Some(format!("--origins={}", origins.join("\n"))),
            filter.since_us.map(|since| format!("--since={}", rfc3339_local(since))),
            filter.until_us.map(|until| format!("--until={}", rfc3339_local(until))),
            per_s.map(|per_s| format!("--per-seconds={per_s}")),
            by.map(|by| format!("--by={by}")),
            top.map(|top| format!("--top={top}")),
            matcher.is_inverted().then(|| "--invert".into()),
            // The pattern has that flag already, but the values of its groups are folded too.
            matcher.ignores_case().then(|| "--ignore-case".into()),
        ];
        let mut words = vec!["count"];
        words.extend(options.iter().flatten().map(String::as_str));
        words.extend(["--", matcher.regex().as_str()]);
        words.extend(logs.iter().map(String::as_str));
        let answer = self.ask(&words, COUNT_TIMEOUT).await?;
        let CountAnswer { counts, remainder } =
            CountAnswer::read(&answer.parts, &answer.ok.unwrap_or_default()).map_err(malformed)?;
        if let Some(since) = &remainder.complete_since {
            note_incomplete(&self.manager, &logs.join(", "), since);
        }
        remainder.lacks.iter().for_each(|lack| note(&format!("{}: {lack}", self.manager)));
        remainder.unread.iter().for_each(|path| tracing::error!(manager = self.manager, path, "a file is skipped"));
        Ok((counts, remainder.unread.len()))
    }

    fn next_page(&self, stream: &mut Pages<'_>, missing: &mut Missing) -> Result<(), Failure> {
        let since = stream.since.take().unwrap_or_default();
        let option = format!("--since={since}");
        let mut words = vec!["grep", "--json"];
        words.extend(stream.words.iter().map(String::as_str).chain((!since.is_empty()).then_some(&*option)));
        let answer = wait_for(self.ask(&words, PAGE_TIMEOUT))?;
        for part in answer.parts {
            for row in Vec::<Row>::deserialize(part).map_err(malformed)? {
                stream.rows.push_back((row.time.parse::<Moment>().map_err(malformed)?.us, row));
            }
        }
        let remainder = Option::<Remainder>::deserialize(answer.ok.unwrap_or_default()).map_err(malformed)?;
        let remainder = remainder.unwrap_or_default();
        if remainder.more_since.as_ref() == Some(&since) {
            let failure = Failure::new(format!("{} cannot continue behind the lines of {since}", self.manager));
            return Err(failure.hint("search on that node"));
        }
        let is_first = missing.noted_logs.insert(stream.log.to_owned());
        if let Some(since) = remainder.complete_since.filter(|_| is_first) {
            note_incomplete(&self.manager, stream.log, &since);
        }
        for lack in remainder.lacks.iter().filter(|_| !stream.has_begun) {
            if missing.notes.insert(lack.clone()) {
                note(&format!("{}: {lack}", self.manager));
            }
        }
        missing.files.extend(remainder.unread);
        stream.has_begun = true;
        stream.since = remainder.more_since;
        Ok(())
    }

    /// Has a server pass a command to the manager's logd. Fails if that fails or is silent.
    async fn ask(&self, words: &[&str], timeout: Duration) -> Result<NodeAnswer, Failure> {
        let words: Vec<_> = [PROGRAM].iter().chain(words).map(|word| shell_word(word)).collect();
        let request = CommandRequest {
            command: words.join(" "),
            nodes: vec![self.manager.clone()],
            timeout: Some(format!("{}s", timeout.as_secs())),
            ..CommandRequest::default()
        };
        let answer = tokio::time::timeout(timeout + SERVER_GRACE, self.send(&request)).await;
        let answer = answer.map_err(|_| Failure::new("the server that collects the answer does not respond"))??;
        match &answer.error {
            Some(error) => {
                Err(Failure { hint: answer.hint.clone(), ..Failure::new(format!("{}: {error}", self.manager)) })
            }
            None if answer.ok.is_none() => Err(Failure::new(format!("{}: the answer has no end", self.manager))),
            None => Ok(answer),
        }
    }

    async fn send(&self, request: &CommandRequest) -> Result<NodeAnswer, Failure> {
        // A search changes nothing, so another server may get it again.
        let key = format!("{:016x}", getrandom::u64().map_err(|error| Failure::new(error.to_string()))?);
        let call = Call::post("/api/v1/commands").json(request).map_err(failure_of)?.idempotency_key(&key);
        let sent: CommandInfo = self.client.send(call).await.map_err(failure_of)?.json().await.map_err(failure_of)?;
        let mut events = self.client.events(&format!("/api/v1/commands/{}", escape(&sent.id)), None);
        let mut answer = NodeAnswer::default();
        loop {
            let Incoming::Event(event) = events.next().await.map_err(failure_of)? else { continue };
            if event.event == "end" {
                return Ok(answer);
            }
            answer.add(serde_json::from_str(&event.data).map_err(malformed)?);
        }
    }
}

/// The managers of the subclusters that have one of the logs, else those of all.
async fn managers_of(client: &ApiClient, logs: &[String]) -> Result<BTreeSet<String>, Failure> {
    let nodes = nodes(client).await?;
    let one_of_each: BTreeMap<&str, &str> = nodes.iter().map(|node| (&*node.subcluster, &*node.name)).collect();
    let (mut near, mut others) = (BTreeSet::new(), BTreeSet::new());
    for (subcluster, node) in one_of_each {
        let path = format!("/api/v1/effective/{}/{}/logd.toml", escape(subcluster), escape(node));
        // A subcluster may have no logs, or not be the account's.
        let Ok(document) = client.get_json::<EffectiveDocument>(&path).await else { continue };
        let has_log = logs.iter().any(|log| document.value["log"].get(log).is_some());
        let managers = document.value["managers"].as_object().into_iter().flatten().map(|(name, _)| name.clone());
        if has_log { &mut near } else { &mut others }.extend(managers);
    }
    Ok(if near.is_empty() { others } else { near })
}

/// The nodes to ask for one by one; a single `None` for all.
async fn nodes_of(client: &ApiClient, filter: &Filter) -> Result<Vec<Option<String>>, Failure> {
    let mut names: BTreeSet<String> = filter.nodes.iter().cloned().collect();
    if !filter.subclusters.is_empty() {
        let nodes = nodes(client).await?;
        let known = Vec::from_iter(nodes.iter().map(|node| node.subcluster.clone()).collect::<BTreeSet<_>>());
        if let Some(unknown) = filter.subclusters.iter().find(|name| !known.contains(name)) {
            return Err(Failure {
                hint: hint(unknown, &known),
                ..Failure::new(format!("there is no subcluster {unknown}"))
            });
        }
        let members =
            nodes.into_iter().filter(|node| filter.subclusters.contains(&node.subcluster)).map(|node| node.name);
        names = members.filter(|name| filter.nodes.is_empty() || filter.nodes.contains(name)).collect();
    } else if names.is_empty() {
        return Ok(vec![None]);
    }
    Ok(names.into_iter().map(Some).collect())
}

async fn nodes(client: &ApiClient) -> Result<Vec<Node>, Failure> {
    client.get_json("/api/v1/nodes").await.map_err(failure_of)
}

/// Runs a request within a search, which is not asynchronous.
fn wait_for<T>(request: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(request))
}

fn failure_of(error: ClientError) -> Failure {
    let failure = Failure::of(&error);
    if error.status() == Some(401) {
        return failure.hint("searching from a machine that is no manager needs an account: run `eccfg login` first");
    }
    Failure { hint: error.api().and_then(|api| api.problem.hint.clone()), ..failure }
}

fn malformed(error: impl std::fmt::Display) -> Failure {
    Failure::new(format!("a server sent a malformed answer: {error}"))
}
