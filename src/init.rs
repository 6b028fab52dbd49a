//! `eccluster init`: `ecconfigd init --managed` with defaults, followed by a token for the second machine.

use std::path::Path;

use ec_daemon::client::{ApiClient, Credentials};
use ec_daemon::command_line::Failure;
use ec_daemon::identity::Identity;
use ec_daemon::invitation::Invitation;
use ec_daemon::os::{files, node_files};
use ec_daemon::own_address;
use ec_wire::NodeTokenRequest;
use eccfg::client::ConfigClient;
use ecconfigd::setup::init::{self, ADMIN, Report};
use serde_json::json;

use crate::new_node::first_update::FirstUpdate;
use crate::new_node::server::{self, NewServer};
use crate::new_node::settings::Settings;
use crate::new_node::{self, NewNode, note, print_json};

const SUBCLUSTER: &str = "default";

/// Create a cluster, with this machine as its first server
///
/// Starts the server and the agent, and prints the command that adds a second machine. The repository decides which
/// packages and services this machine has. The machine's own files stay until you adopt or discard them. Root on this
/// machine can use eccfg at once, as the user admin.
#[derive(clap::Args)]
#[group(skip)]
#[command(after_help = "Examples:
  eccluster init
  eccluster init --node n1 --advertise n1.example.com")]
pub(crate) struct Options {
    #[command(flatten)]
    node: new_node::Options,
    #[command(flatten)]
    server: server::Options,
}

pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let mut node = NewNode::check(&options.node).await?;
    node.choose_name(None)?;
    let server = NewServer::check(&options.server, own_address::primary())?;
    let servers = vec![server.local_url()?];
    let settings = Settings::write(&node, &servers)?;
    let report = create_cluster(&node, &server).await?;
    settings.keep();
    let names = certified_names(&report)?;
    node.say(&summary(&report, &names));

    let update = FirstUpdate::new(&node, Some(&server), servers)?;
    let (started, outcome) = update.run().await?;
    node.say(&outcome.text(&node.name));
    let invitation = invite(&update.client, &report.admin_password_file).await.map_err(|error| {
        Failure::new(format!("the cluster runs, but no token was created: {error:#}"))
            .hint("`eccfg node token` creates one")
    })?;
    let join = format!("eccluster join {}", *invitation.expose());
    if options.node.json {
        print_json(&json!({
            "cluster": report.cluster,
            "node": report.node,
            "url": report.url,
            "names": names,
            "ca": report.ca,
            "admin_password_file": report.admin_password_file,
            "started": started,
            "services": outcome,
            "token": *invitation.token.expose(),
            "join": join,
        }))?;
    } else {
        node.say(&format!("\nTo add a machine, run there:\n    {join}"));
        node.say("That works once, within a day. For further machines, run `eccfg node token`.");
        node.say("\nTo work from your own machine, create an account here. This prints a command for that machine:");
        node.say("    eccfg user add NAME --role admin --invite");
        node.say("For an account that exists, run `eccfg user invite NAME`.");
    }
    outcome.verdict(&node.name)
}

async fn create_cluster(node: &NewNode<'_>, server: &NewServer) -> Result<Report, Failure> {
    let options = init::Options {
        data: server.data.clone(),
        node: node.name.clone(),
        listen: vec![server.listen.clone()],
        advertise: Some(server.advertise.clone()),
        subcluster: SUBCLUSTER.to_owned(),
        cluster: "eccluster".to_owned(),
        config: None,
    };
    let report = init::init(&options).await.map_err(ecconfigd::cli::init::failure)?;
    server.share_identity(node);
    if let Some(problem) = node_files::write_login(&node.config, ADMIN, &report.admin_password_file) {
        note(&problem);
    }
    Ok(report)
}

/// Returns the names in the server's certificate that other machines can use.
fn certified_names(report: &Report) -> Result<Vec<String>, Failure> {
    let mut names = Identity::load(&report.identity).map_err(|error| Failure::of(&error))?.names();
    names.retain(|name| !matches!(name.as_str(), "localhost" | "127.0.0.1" | "::1"));
    names.sort();
    Ok(names)
}

fn summary(report: &Report, names: &[String]) -> String {
    let lines = [
        format!("Created the cluster {} with the server {}", report.cluster, report.node),
        format!("  console:   {}/", report.url),
        format!("  git:       {}/{SUBCLUSTER}.git", report.url),
        format!("  names:     {} (git and browsers accept only these)", names.join(", ")),
        format!("  CA:        {}", report.ca.display()),
        format!("  user:      {ADMIN}"),
        format!("  password:  in {} (save it: no other machine has it)", report.admin_password_file.display()),
    ];
    lines.join("\n")
}

/// Creates a token that admits one node without a server.
async fn invite(as_node: &ConfigClient, password_file: &Path) -> anyhow::Result<Invitation> {
    let password = files::read_text(password_file)?.trim().to_owned();
    let login = Credentials::Basic { username: ADMIN.to_owned(), password: password.into() };
    let api = ApiClient::new(as_node.api().known_servers(), as_node.ca_pem(), login)?;
    let as_admin = ConfigClient::new(api, as_node.ca_pem().to_owned());
    let request = NodeTokenRequest { subcluster: SUBCLUSTER.to_owned(), ttl: None, node: None, client: true };
    let token = as_admin.node_token(&request).await?.token.parse()?;
    Ok(Invitation::new(token, None, &as_node.cluster().await?.members).await)
}
