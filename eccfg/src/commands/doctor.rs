//! `eccfg doctor`.

use std::collections::{BTreeMap, BTreeSet};

use ec_daemon::local_time::rfc3339_local;
use ec_daemon::typed_time::Moment;
use ec_wire::diagnosis::{ClusterFinding, DoctorEvent, grouped};
use ec_wire::error::Chain;
use ec_wire::text::printable;
use ec_wire::{DoctorLine, Level};

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::findings;
use crate::output::Ui;

/// Examine the cluster
///
/// Shows what is wrong with the servers, the nodes and their services, rollouts, virtual addresses, logs, blocks,
/// certificates and backups. Each finding has a code, a start time, and a remedy.
///
/// With --deep, every server also reads and compares every object and every row, at a rate that leaves capacity for its
/// clients. A server that finds damage stops serving and rebuilds itself from the others.
///
/// Exits with 1 if a finding is BAD, otherwise with 0. Findings that `eccfg silence` covers do not count.
///
/// With --since, it examines nothing. It lists the findings and commits since that time, and exits with 0. The servers
/// keep the last 1000 findings that have ended.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg doctor
  eccfg doctor --since tuesday
  eccfg doctor --nagios")]
pub struct Args {
    /// Read and verify every object on every server
    #[arg(long)]
    deep: bool,
    /// Give every node a line of its own
    #[arg(long)]
    all: bool,
    /// Answer as a monitoring plugin: exit with 0 OK, 1 WARNING, 2 CRITICAL or 3 UNKNOWN. Any account may do this
    #[arg(long, conflicts_with_all = ["deep", "all"])]
    nagios: bool,
    /// List what has happened since this time, such as tuesday, 21:40, "2026-12-18 21:40" or 2h. Any account may do this
    #[arg(long, value_name = "TIME", conflicts_with_all = ["deep", "all", "nagios"])]
    since: Option<Moment>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    if let Some(since) = args.since {
        return show_timeline(since, cx).await;
    }
    if args.nagios {
        let (status, text) = plugin_answer(read_findings(cx).await);
        cx.ui.line(text)?;
        return Ok(status);
    }
    let client = cx.connect_as(Access::User).await?;
    let mut reply = client.doctor(args.deep).await?;
    let (mut rest, mut results, mut end) = (Vec::new(), Vec::new(), None);
    while let Some(piece) = reply.chunk().await? {
        rest.extend_from_slice(&piece);
        while let Some(at) = rest.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = rest.drain(..=at).collect();
            let event: DoctorEvent = serde_json::from_slice(&line)
                .map_err(|error| CommandError::caused_by("the server's answer cannot be read", error))?;
            show_at_once(&event, cx.ui)?;
            if let DoctorLine::End { bad, warned } = event.line {
                end = Some((bad, warned));
            }
            results.extend(event.into_finding());
        }
    }
    if !cx.ui.json() {
        let summary = end.map(|end| summary(end, &results));
        let lines = report(&results, args.all, cx.ui);
        cx.ui.lines(lines.into_iter().chain(summary))?;
    }
    let cut_off =
        || CommandError::caused_by("the server's answer was cut off", std::io::Error::other("its end is missing"));
    end.map(|(bad, _)| u8::from(bad > 0)).ok_or_else(cut_off)
}

async fn show_timeline(since: Moment, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let timeline = cx.connect_as(Access::Read).await?.timeline(&rfc3339_local(since.us)).await?;
    if cx.ui.json() {
        cx.ui.json_document(&timeline)?;
        return Ok(0);
    }
    if let Some(time) = &timeline.complete_since {
        cx.ui.note(format!("the servers no longer have the findings that ended before {}", printable(time)));
    }
    if timeline.entries.is_empty() {
        cx.ui.line("No finding and no commit since then")?;
    }
    for entry in &timeline.entries {
        let line = findings::timeline_line(entry, cx.ui);
        cx.ui.line(line)?;
    }
    if let Some(time) = &timeline.more_since {
        cx.ui.warning(format!("there is more; `eccfg doctor --since {}` lists it", printable(time)));
    }
    Ok(0)
}

fn show_at_once(event: &DoctorEvent, ui: &mut Ui) -> Result<(), CommandError> {
    if ui.json() {
        ui.json_line(event)?;
    } else if let DoctorLine::Progress { node, repo, objects, .. } = &event.line {
        ui.progress(format!("      {node}: {objects} objects read, now {repo}"))?;
    }
    Ok(ui.flush()?)
}

/// The passed checks, then the findings.
fn report(results: &[ClusterFinding], all: bool, ui: &Ui) -> Vec<String> {
    if all {
        return results.iter().flat_map(|result| findings::lines(&[result], ui)).collect();
    }
    let mut passed: BTreeMap<_, Vec<&ClusterFinding>> = BTreeMap::new();
    let troubled = results.iter().filter(|result| result.code.starts_with("service-"));
    let troubled: BTreeSet<_> = troubled.map(|result| &result.node).collect();
    for result in results.iter().filter(|result| result.level == Level::Ok) {
        // The shared line would call this node's failing service healthy, if it is so on another node.
        if result.check == "services" && troubled.contains(&result.node) {
            continue;
        }
        // A measurement says little without its machine.
        let apart = matches!(result.check.as_str(), "disk" | "sync" | "network").then_some(&result.node);
        passed.entry((&result.check, apart)).or_default().push(result);
    }
    let groups = grouped(results.iter().filter(|result| result.level != Level::Ok).collect::<Vec<_>>());
    let passed = passed.values().filter_map(|passed| findings::passed_line(passed, ui));
    passed.chain(groups.into_iter().flat_map(|group| findings::lines(&group, ui))).collect()
}

fn summary((bad, warned): (u32, u32), results: &[ClusterFinding]) -> String {
    match (bad + warned, results.iter().filter(|result| result.silenced.is_some()).count()) {
        (0, 0) => "Nothing is wrong".to_owned(),
        (_, 0) => format!("errors: {bad}, warnings: {warned}"),
        (_, silenced) => format!("errors: {bad}, warnings: {warned}, silenced: {silenced}"),
    }
}

async fn read_findings(cx: &mut Context<'_>) -> Result<Vec<ClusterFinding>, CommandError> {
    Ok(cx.connect_as(Access::Read).await?.findings().await?)
}

/// The exit status and the text of a monitoring plugin. There, `|` begins the performance data.
fn plugin_answer(findings: Result<Vec<ClusterFinding>, CommandError>) -> (u8, String) {
    let clean = |text: String| printable(&text).replace('|', "/");
    let findings = match findings {
        Ok(findings) => findings,
        Err(error) => return (3, clean(format!("ECCLUSTER UNKNOWN - {}", Chain(&error)))),
    };
    let counted = grouped(findings.iter().filter(|finding| finding.silenced.is_none())).concat();
    let bad = counted.iter().filter(|finding| finding.level == Level::Bad).count();
    let (warned, silenced) = (counted.len() - bad, findings.len() - counted.len());
    let (status, word) = match (bad, warned) {
        (0, 0) => (0, "OK"),
        (0, _) => (1, "WARNING"),
        _ => (2, "CRITICAL"),
    };
    let mut codes: Vec<&str> = counted.iter().map(|finding| finding.code.as_str()).collect();
    codes.dedup();
    let codes = if codes.is_empty() { "no open findings".to_owned() } else { clean(codes.join(", ")) };
    let mut lines = vec![format!("ECCLUSTER {word} - {codes} | errors={bad} warnings={warned} silenced={silenced}")];
    for finding in counted {
        lines.push(clean(format!("{} {}: {}", finding.code, findings::place(finding), finding.message)));
    }
    (status, lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_hundred_nodes_fit_on_a_screen() {
        let result = |number: usize, check: &str, level, code: &str| {
            let (node, check) = (format!("n{number}"), check.to_owned());
            let line = DoctorLine::Finding { node, check, level, message: number.to_string() };
            ClusterFinding { code: code.into(), ..DoctorEvent::from(line).into_finding().unwrap() }
        };
        let of_node =
            |number| [result(number, "certificate", Level::Ok, ""), result(number, "target", Level::Bad, "x")];
        let results: Vec<_> = (0..300).flat_map(of_node).collect();
        let ui = Ui::with_streams(Box::new(std::io::sink()), Box::new(std::io::sink()), None);
        let lines = report(&results, false, &ui);
        assert_eq!(lines[..2], ["ok    300 nodes  certificate: 0; 1; 10; …", "BAD   n0  target: 0"]);
        assert!(lines.len() == 5 && lines[2].contains("n10, n11 and 288 more"), "{lines:?}");
        assert_eq!(report(&results, true, &ui).len(), 1200);
    }
}
