//! The client of a daemon: of this machine's through its control socket, or of another one over HTTPS.

use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use config_documents::schema::cluster::Ports;
use ec_daemon::client::{ApiClient, Call, ClientError, Credentials, Payload, ServerUrl};
use ec_daemon::command_line::Failure;
use ec_daemon::control;
use serde_json::Value;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use crate::coverage;
use crate::daemon::control::{CountArgs, LookupArgs, PUBLIC, QueryArgs, RemoveArgs};
use crate::service::Count;

const PROGRAM: &str = "cidr";
/// The timeout of a response's head. Longer than the daemon's own limits: it only detects a dead daemon.
const HEAD_TIMEOUT: Duration = Duration::from_secs(120);

/// The daemon to use.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Remote daemon")]
pub struct ClientOptions {
    /// Use this daemon over HTTPS instead of the one on this machine: HOST, HOST:PORT or a URL such as https://n1:9000
    #[arg(long, value_name = "URL", global = true, requires = "ca", value_parser = daemon_url)]
    server: Option<ServerUrl>,
    /// The cluster's CA certificate
    #[arg(long, value_name = "FILE", global = true, env = "ECCFG_CA")]
    ca: Option<PathBuf>,
    /// Log in as this user, with the password in ECCFG_PASSWORD or in a file
    #[arg(long, value_name = "NAME", global = true, env = "ECCFG_USERNAME")]
    username: Option<String>,
    /// The file with the user's password
    #[arg(long, value_name = "FILE", global = true, env = "ECCFG_PASSWORD_FILE")]
    password_file: Option<PathBuf>,
    /// The file with an API token, which is used instead of a user
    #[arg(long, value_name = "FILE", global = true, env = "ECCFG_TOKEN_FILE")]
    token_file: Option<PathBuf>,
}

/// Longer queries are the body of their request.
const MAX_URL_BYTES: usize = 4_096;
/// The response to one call of `lookup`.
const MAX_LOOKUP_BYTES: u64 = 64 << 20;

pub enum Client {
    /// Through a control socket: that of root, or the one for all users.
    Local(&'static str),
    /// Over HTTPS.
    Remote(ApiClient),
}

/// A host without scheme and port means cidr's port, not that of ecconfigd.
fn daemon_url(text: &str) -> Result<ServerUrl, ClientError> {
    let is_host_alone = text.ends_with(']') || !text.contains([':', '/', '#']);
    if is_host_alone { format!("{text}:{}", Ports::default().cidr).parse() } else { text.parse() }
}

fn read_secret(path: &Path) -> Result<Zeroizing<String>, Failure> {
    let text = ec_daemon::os::files::read_text(path);
    let text = text.map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())).usage())?;
    Ok(Zeroizing::new(text.trim_end_matches(['\n', '\r']).to_owned()))
}

impl ClientOptions {
    /// For commands that only root may give, through the control socket.
    pub fn require_local(&self) -> Result<(), Failure> {
        match &self.server {
            None => Ok(()),
            Some(server) => Err(Failure::new(format!("this command does not work over HTTPS, on {server}"))
                .usage()
                .hint("run the command on that machine, as root")),
        }
    }

    pub fn client(&self) -> Result<Client, Failure> {
        let (Some(server), Some(ca)) = (&self.server, &self.ca) else { return Ok(Client::Local(local_socket())) };
        let ca = ec_daemon::os::files::read_text(ca)
            .map_err(|error| Failure::new(format!("cannot read {}: {error}", ca.display())).usage())?;
        let client = ApiClient::of_daemon(server.clone(), &ca, self.credentials()?).map_err(|error| failure(&error))?;
        Ok(Client::Remote(client))
    }

    /// Not checked with the options: the variables may be set for `eccfg`, and this machine's daemon needs none.
    fn credentials(&self) -> Result<Credentials, Failure> {
        if let Some(file) = &self.token_file {
            return Ok(Credentials::Bearer(read_secret(file)?));
        }
        let Some(username) = self.username.clone() else { return Ok(Credentials::None) };
        let password = match (&self.password_file, std::env::var("ECCFG_PASSWORD")) {
            (Some(file), _) => read_secret(file)?,
            (None, Ok(password)) => Zeroizing::new(password),
            (None, Err(_)) => {
                let missing = Failure::new(format!("no password of {username} was given")).usage();
                return Err(missing.hint("name its file with --password-file, or set ECCFG_PASSWORD"));
            }
        };
        Ok(Credentials::Basic { username, password })
    }
}

/// The control socket that this user may open.
pub fn local_socket() -> &'static str {
    match UnixStream::connect(control::socket_path(PROGRAM)) {
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => PUBLIC,
        _ => PROGRAM,
    }
}

/// A query that the daemon rejects as invalid is wrong usage, as with the control socket.
fn failure(error: &ClientError) -> Failure {
    let failure = Failure::of(error);
    if error.status() == Some(400) { failure.usage() } else { failure }
}

fn note_incomplete(since: Option<&str>) {
    if let Some(since) = since {
        let _ = writeln!(std::io::stderr(), "note: {}", coverage::note(since));
    }
}

fn note_lacks(why: Option<&str>) {
    if let Some(why) = why {
        let _ = writeln!(std::io::stderr(), "note: the newest counts may be missing: {why}");
    }
}

impl Client {
    /// Runs a query and passes each part of the response to `write`. An error of `write` cancels the query.
    pub async fn query(
        &self,
        query: &str,
        format: &str,
        write: &mut dyn FnMut(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        match self {
            Self::Local(socket) => {
                let args = QueryArgs { query: query.into(), format: format.into() };
                let (cancel, mut cancelled) = oneshot::channel();
                let mut cancel = Some(cancel);
                let write_part = |part: Value| {
                    if let (Some(text), true) = (part.as_str(), cancel.is_some())
                        && let Err(failure) = write(text)
                    {
                        let _ = cancel.take().map(|cancel| cancel.send(failure));
                    }
                };
                // Returning early drops the connection, and the daemon cancels the query.
                tokio::select! {
                    biased;
                    Ok(failure) = &mut cancelled => return Err(failure),
                    result = control::call_streaming(socket, "query", args, write_part) => {
                        let notes = result?;
                        note_incomplete(notes["complete_since"].as_str());
                        note_lacks(notes["lacks"].as_str());
                    }
                }
                // The last part may have failed to be written.
                cancelled.try_recv().map_or(Ok(()), Err)
            }
            Self::Remote(client) => {
                let call = match query.len() {
                    ..MAX_URL_BYTES => Call::get("/query").query("q", query),
                    _ => Call::post("/query").body("text/plain", Payload::Bytes(query.as_bytes().to_vec().into())),
                };
                let call = call.query("format", format).streaming(HEAD_TIMEOUT);
                let mut reply = client.send(call).await.map_err(|error| failure(&error))?;
                note_incomplete(reply.header(coverage::HEADER));
                note_lacks(reply.header(crate::arrivals::HEADER));
                let mut received = Vec::new();
                while let Some(chunk) = reply.chunk().await.map_err(|error| failure(&error))? {
                    received.extend_from_slice(&chunk);
                    // A chunk of the transport may end within a character.
                    let complete = match std::str::from_utf8(&received) {
                        Err(error) if error.error_len().is_none() => error.valid_up_to(),
                        _ => received.len(),
                    };
                    write(&String::from_utf8_lossy(&received[..complete]))?;
                    received.drain(..complete);
                }
                Ok(())
            }
        }
    }

    /// Counts lines of the text protocol.
    pub async fn add(&self, text: String) -> Result<Value, Failure> {
        match self {
            Self::Local(socket) => Ok(control::call(socket, "add", text).await?),
            Self::Remote(client) => {
                let call = Call::post("/events").body("text/plain", Payload::Bytes(text.into_bytes().into()));
                let reply = client.send(call).await.map_err(|error| failure(&error))?;
                reply.json().await.map_err(|error| failure(&error))
            }
        }
    }

    /// The recent count of a block, or of `all` addresses, as queries have it.
    pub async fn count(&self, args: CountArgs) -> Result<Count, Failure> {
        if !args.block.eq_ignore_ascii_case("all") {
            return self.count_block(args).await;
        }
        let v4 = self.count_block(CountArgs { block: "0.0.0.0/0".into(), ..args.clone() }).await?;
        let v6 = self.count_block(CountArgs { block: "::/0".into(), ..args }).await?;
        Ok(v4.plus(v6))
    }

    async fn count_block(&self, args: CountArgs) -> Result<Count, Failure> {
        let response: Value = match self {
            Self::Local(socket) => control::call(socket, "count", args).await?,
            Self::Remote(client) => {
                let call = Call::get("/count").query("series", args.series).query("block", args.block);
                let reply = client.send(call.query("last", args.last)).await.map_err(|error| failure(&error))?;
                reply.json().await.map_err(|error| failure(&error))?
            }
        };
        serde_json::from_value(response).map_err(|error| Failure::of(&error))
    }

    /// Removes an address from all nodes' counters.
    pub async fn remove(&self, args: RemoveArgs) -> Result<Value, Failure> {
        match self {
            Self::Local(socket) => Ok(control::call(socket, "remove", args).await?),
            Self::Remote(client) => {
                let call = Call::post("/remove").query("series", args.series).query("address", args.address);
                let reply = client.send(call).await.map_err(|error| failure(&error))?;
                reply.json().await.map_err(|error| failure(&error))
            }
        }
    }

    /// Looks up one address per line. The result has one JSON line for each.
    pub async fn lookup(&self, args: LookupArgs) -> Result<String, Failure> {
        match self {
            Self::Local(socket) => {
                let mut rows = String::new();
                control::call_streaming(socket, "lookup", args, |part| rows += part.as_str().unwrap_or_default())
                    .await?;
                Ok(rows)
            }
            Self::Remote(client) => {
                let mut call = Call::post("/lists/lookup");
                if let Some(list) = args.list {
                    call = call.query("list", list);
                }
                let call = call.body("text/plain", Payload::Bytes(args.addresses.into_bytes().into()));
                let reply = client.send(call).await.map_err(|error| failure(&error))?;
                let rows = reply.bytes(MAX_LOOKUP_BYTES).await.map_err(|error| failure(&error))?;
                Ok(String::from_utf8_lossy(&rows).into_owned())
            }
        }
    }

    /// The lists with their sizes and age.
    pub async fn lists(&self) -> Result<Value, Failure> {
        match self {
            Self::Local(socket) => Ok(control::call(socket, "lists", Value::Null).await?),
            Self::Remote(client) => client.get_json("/lists").await.map_err(|error| failure(&error)),
        }
    }

    /// The blocked addresses.
    pub async fn blocks(&self) -> Result<Value, Failure> {
        match self {
            Self::Local(socket) => Ok(control::call(socket, "blocks", Value::Null).await?),
            Self::Remote(client) => client.get_json("/blocks").await.map_err(|error| failure(&error)),
        }
    }

    pub async fn series(&self) -> Result<Value, Failure> {
        match self {
            Self::Local(socket) => Ok(control::call(socket, "series", Value::Null).await?),
            Self::Remote(client) => client.get_json("/series").await.map_err(|error| failure(&error)),
        }
    }
}
