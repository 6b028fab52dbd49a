//! `eccfg subcluster followers`.

use crate::context::Context;
use crate::error::CommandError;

/// Print the followers, on one line
///
/// These are the voters and learners that do not lead; each has all repositories.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster followers")]
pub struct Args {
    /// The subcluster; all have the same leader
    #[arg(value_name = "NAME")]
    name: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let group = super::group(cx, args.name.as_deref()).await?;
    let followers = group.members.iter().filter(|member| Some(&member.node) != group.leader.as_ref());
    let mut followers: Vec<&str> = followers.map(|member| member.node.as_str()).collect();
    followers.sort_unstable();
    if cx.ui.json() {
        cx.ui.json_document(&serde_json::json!({ "slaves": followers }))?;
    } else {
        cx.ui.line(followers.join(" "))?;
    }
    Ok(0)
}
