//! `eccfg cluster version`.

use ec_wire::version::{self, FIRST, NEWEST};
use serde::Serialize;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Show the cluster's version, and the programs that you still have to upgrade
///
/// The cluster version is the number of the format of the cluster's data. Each release works at one version, and the
/// servers raise the cluster to it when you have upgraded them.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg cluster version")]
pub struct VersionArgs {}

#[derive(Serialize)]
struct Shown {
    /// The version of the cluster's data.
    reached: u32,
    /// The version of the answering server's release.
    known: u32,
    /// The programs with an older release, such as `agent of web1`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    older: Vec<String>,
}

pub async fn run(_: &VersionArgs, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let cluster = client.cluster().await?;
    let (reached, known) = cluster.cluster_version.map_or((FIRST, FIRST), |version| (version.reached, version.known));
    let mut older = Vec::new();
    if known < NEWEST {
        // Only old servers answer until the last one is upgraded. The others say that they are not ready.
        let members = client.member_states().await?;
        let ready = members.iter().filter(|member| member.trouble.is_none());
        older.extend(ready.map(|member| format!("ecconfigd of {}", member.node)));
    } else {
        for finding in client.findings().await?.iter().filter(|finding| finding.code == version::OLD_CODE) {
            older.push(format!("{} of {}", finding.subject, finding.node.as_deref().unwrap_or_default()));
        }
    }

    if cx.ui.json() {
        cx.ui.json_document(&Shown { reached, known, older })?;
        return Ok(0);
    }
    cx.ui.line(format!("The cluster is at version {reached}"))?;
    if known < NEWEST {
        cx.ui
            .line(format!("It rises to {NEWEST} once all servers are upgraded. These still have an older release:"))?;
    } else if older.is_empty() {
        cx.ui.line("All programs have this release")?;
    } else {
        cx.ui.line("These programs still have an older release:")?;
    }
    for program in &older {
        cx.ui.line(format!("  {program}"))?;
    }
    Ok(0)
}
