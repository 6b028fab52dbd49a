//! `eccluster join`: `eccfg node enroll --managed` or `ecconfigd join --managed`, with the servers that the token names.

mod pool;

use std::net::IpAddr;
use std::path::PathBuf;

use ec_daemon::client::ApiClient;
use ec_daemon::command_line::Failure;
use ec_daemon::identity::JoinToken;
use ec_daemon::invitation::{Invitation, candidates};
use ec_daemon::{own_address, user_invitation};
use ec_wire::invitations::{JoinName, JoinNameRequest};
use ec_wire::{ClientError, NodeRole, ServerUrl};
use eccfg::Enrolment;
use eccfg::client::ConfigClient;
use eccfg::error::CommandError;
use eccfg::settings::{Secret, read_secret};
use ecconfigd::setup::join;
use serde_json::json;

use crate::new_node::first_update::FirstUpdate;
use crate::new_node::server::{self, NewServer};
use crate::new_node::settings::Settings;
use crate::new_node::{self, NewNode, note, print_json};

const NEW_TOKEN_HINT: &str = "`eccfg node token --command` prints the whole command";

/// Make this machine a node of a cluster
///
/// Starts the agent, shows its first update, and lists the services that run and those that wait. The repository
/// decides which packages and services this machine has. A service waits if it would change one of the machine's own
/// files. The exit status is 0 then, 1 if a service has failed, and 3 if the machine is a node already.
///
/// With the token of a pool, the servers choose the name, and the machine's own files are replaced. The command tries
/// again until --timeout while no server answers or the pool is full. It exits with 0 only when all services are healthy.
#[derive(clap::Args)]
#[group(skip)]
#[command(mut_group("new_server", |group| group.requires("as_server")))]
#[command(after_help = "Examples:
  eccluster join ecjoin_…
  eccluster join --token-file token.txt --server n1.example.com")]
pub(crate) struct Options {
    /// The token of `eccluster init` or `eccfg node token`
    #[arg(required_unless_present = "token_file")]
    token: Option<String>,
    /// A file whose first line is the token
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// The address of a server; repeatable [default: those in the token]
    #[arg(long = "server", value_name = "URL")]
    servers: Vec<ServerUrl>,
    #[command(flatten)]
    proxy: new_node::proxy::Options,
    #[command(flatten)]
    node: new_node::Options,
    /// Also run a voting server; needs a token that was created with --as-server
    #[arg(long)]
    as_server: bool,
    #[command(flatten)]
    server: server::Options,
}

pub(crate) async fn run(options: Options) -> Result<(), Failure> {
    let invitation = options.invitation()?;
    if let Some(name) = &invitation.pool {
        return pool::join(&options, &invitation, name).await;
    }
    let mut node = NewNode::check(&options.node).await?;
    // Servers connect to each other directly.
    if !options.as_server {
        options.proxy.apply(&node)?;
    }
    let (client, mut servers) = options.find_servers(&invitation).await?;
    node.choose_name(bound_name(&invitation, &client).await.as_deref())?;
    let server = if options.as_server {
        check_names_resolve(&invitation).await?;
        let server = NewServer::check(&options.server, own_ip_towards(&servers[0]).await)?;
        join_as_server(&node, &server, &servers, &invitation.token).await?;
        servers.push(server.local_url()?);
        Some(server)
    } else {
        enrol(&node, &servers, &invitation.token).await?;
        None
    };

    new_node::proxy::store(&node)?;
    let update = FirstUpdate::new(&node, server.as_ref(), servers)?;
    let (started, outcome) = update.run().await?;
    node.say(&outcome.text(&node.name));
    if options.as_server && has_two_voters(&update.client).await {
        note("with two voting servers, the loss of either stops all commits; add a third");
    }
    if options.node.json {
        print_json(
            &json!({ "node": node.name, "subcluster": update.subcluster, "started": started, "services": outcome }),
        )?;
    }
    outcome.verdict(&node.name)
}

impl Options {
    fn invitation(&self) -> Result<Invitation, Failure> {
        let line = match &self.token_file {
            Some(file) => read_secret(file, "token").map_err(|error| Failure::of(&error))?,
            None => Secret::new(self.token.as_deref().unwrap_or_default()),
        };
        // A file may have the whole command.
        let text = line.expose().trim_start_matches("eccluster join ");
        if text.contains(user_invitation::PREFIX) {
            let failure = Failure::new("this is an invitation of a person, and no token for a machine");
            return Err(failure.hint("pass it to `eccfg connect`").usage());
        }
        let parsed = text.split_whitespace().next().unwrap_or_default().parse::<Invitation>();
        let invitation = parsed.map_err(|error| Failure::of(&error).hint(NEW_TOKEN_HINT).usage())?;
        if !self.as_server && text.split_whitespace().any(|word| word == "--as-server") {
            let hint = "the token was not used; add --as-server";
            return Err(Failure::new("the command in the token's file is for a server").hint(hint).usage());
        }
        Ok(invitation)
    }

    fn candidates(&self, invitation: &Invitation) -> Result<Vec<ServerUrl>, Failure> {
        let candidates = candidates(&self.servers, &invitation.servers);
        if candidates.is_empty() {
            let hint = format!("add --server ADDRESS; {NEW_TOKEN_HINT}");
            return Err(Failure::new("this token does not have the address of a server").hint(hint).usage());
        }
        Ok(candidates)
    }

    /// Returns a client, and the servers for `boot.toml`. The first has just proved that it belongs to the token's cluster.
    async fn find_servers(&self, invitation: &Invitation) -> Result<(ApiClient, Vec<ServerUrl>), Failure> {
        let candidates = self.candidates(invitation)?;
        let (client, _) =
            ApiClient::pinned(candidates.clone(), invitation.token.ca_fingerprint()).map_err(not_reached)?;
        client.get_bytes("/healthz", 1 << 16).await.map_err(not_reached)?;
        let first = client.preferred_server();
        let mut servers = vec![first.clone()];
        servers.extend(candidates.into_iter().filter(|server| *server != first));
        Ok((client, servers))
    }
}

/// Returns the only name that the token admits. A plain token lacks that name, so the server is asked.
async fn bound_name(invitation: &Invitation, client: &ApiClient) -> Option<String> {
    if !invitation.servers.is_empty() || invitation.node.is_some() {
        return invitation.node.clone();
    }
    let request = JoinNameRequest { token: invitation.token.expose().to_string() };
    // If the token is not valid, the next request reports that.
    let answer: JoinName = client.post_json("/api/v1/join-name", &request).await.ok()?;
    answer.node
}

fn not_reached(error: ClientError) -> Failure {
    let mut hints = vec!["the token was not used".to_owned()];
    hints.extend(ec_daemon::proxy::option_hint_of_process(&error));
    hints.extend(error.enrolment_hint());
    if !error.is_about_certificate() {
        hints.push("if this machine reaches a server at another address, add --server ADDRESS".to_owned());
    }
    Failure::of(&error).hint(hints.join("; "))
}

async fn enrol(node: &NewNode<'_>, servers: &[ServerUrl], token: &JoinToken) -> Result<(), Failure> {
    let settings = Settings::write(node, servers)?;
    let enrolment = Enrolment { servers, token, node: &node.name, names: &[], replace: false };
    let (identity, remark) = enrolment.obtain_identity(&node.identity_dir()).await.map_err(not_enrolled)?;
    settings.keep();
    node.say(&format!("Joined the subcluster {} as the node {}", identity.peer().subcluster, node.name));
    if let Some(remark) = remark {
        note(&remark);
    }
    Ok(())
}

fn not_enrolled(error: CommandError) -> Failure {
    let diagnostic = eccfg::error::diagnose(&error);
    let usual = "`eccfg node token` prints a new token, and --node chooses another name";
    Failure::new(diagnostic.message).hint(diagnostic.hint.as_deref().unwrap_or(usual))
}

/// Servers connect to each other only at the addresses that they advertise. A voter that cannot would cost the majority.
async fn check_names_resolve(invitation: &Invitation) -> Result<(), Failure> {
    for server in &invitation.servers {
        if own_address::resolve(server).await.is_empty() {
            let address = server.authority();
            return Err(Failure::new(format!("a server advertises {address}, which this machine cannot resolve"))
                .hint("the token was not used; add that name to DNS or to /etc/hosts"));
        }
    }
    Ok(())
}

async fn own_ip_towards(server: &ServerUrl) -> Option<IpAddr> {
    let destination = own_address::resolve(server).await.into_iter().min_by_key(|address| address.is_ipv6())?;
    own_address::source_for(destination).await
}

async fn join_as_server(
    node: &NewNode<'_>,
    server: &NewServer,
    others: &[ServerUrl],
    token: &JoinToken,
) -> Result<(), Failure> {
    let settings = Settings::write(node, &[&[server.local_url()?], others].concat())?;
    let options = join::Options {
        data: server.data.clone(),
        node: node.name.clone(),
        listen: vec![server.listen.clone()],
        advertise: Some(server.advertise.clone()),
        servers: others.to_vec(),
        token: token.clone(),
        learner: false,
        config: None,
    };
    let report = join::join(&options).await.map_err(ecconfigd::cli::join::failure)?;
    settings.keep();
    server.share_identity(node);
    node.say(&format!("Joined the subcluster {} as the server {}, at {}", report.subcluster, node.name, report.url));
    report.notes.iter().for_each(|remark| note(remark));
    Ok(())
}

async fn has_two_voters(client: &ConfigClient) -> bool {
    let Ok(cluster) = client.cluster().await else { return false };
    cluster.members.iter().filter(|member| member.role == NodeRole::Voter).count() == 2
}
