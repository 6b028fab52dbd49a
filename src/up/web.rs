//! The small web service that `eccluster up` runs on each node, as an example of a service that the agent
//! reloads.
//!
//! It reads `web/site.toml` at its start and at each `reload`, like many daemons. So the page that it serves
//! proves that the agent has done its part. `check` reads the file without serving it; `reload` and `verify`
//! talk to the running service over its control socket. `agent.toml` has the three commands. Each request is
//! a line in the access log, which logd takes on its socket.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use axum::extract::{ConnectInfo, State};
use axum::http::{Method, StatusCode, Uri};
use axum::response::Html;
use config_documents::{DirFiles, EffectiveFile, NodeConf};
use ec_daemon::control::{self, Failure, Router, ServerOptions};
use serde::Deserialize;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::documents::ACCESS_LOG;

/// The effective document that the page shows.
const DOCUMENT: &str = "web/site.toml";

/// The name of the control socket.
const PROGRAM: &str = "web";

/// Internal: the web service of a node of `eccluster up`
#[derive(clap::Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Serve {
        #[arg(long)]
        node: String,
        #[arg(long)]
        listen: SocketAddr,
        #[arg(long)]
        wc: PathBuf,
    },
    Check {
        #[arg(long)]
        node: String,
        #[arg(long)]
        wc: PathBuf,
    },
    Reload,
    Verify,
}

/// The content of the document.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Site {
    title: String,
    message: String,
    /// A CSS colour name or `#rrggbb`.
    #[serde(default = "default_color")]
    color: String,
}

fn default_color() -> String {
    "#1f6feb".into()
}

pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    match options.verb {
        Verb::Serve { node, listen, wc } => serve(node, listen, wc).await,
        Verb::Check { node, wc } => read(&wc, &node).map(drop),
        Verb::Reload => ask("reload").await,
        Verb::Verify => ask("verify").await,
    }
}

struct Service {
    node: String,
    wc: PathBuf,
    page: watch::Sender<Page>,
    access_log: mpsc::Sender<String>,
}

/// Lines of the access log that wait for logd. Further ones are dropped: the log must not delay the service.
const ACCESS_QUEUE: usize = 1024;
/// The pause before logd is asked again.
const LOG_RETRY: Duration = Duration::from_millis(500);

#[derive(Clone, Default)]
struct Page {
    html: String,
    /// How often the document was loaded; `verify` fails before the first time.
    loads: u64,
}

impl Service {
    fn reload(&self) -> anyhow::Result<u64> {
        let html = render(&self.node, &read(&self.wc, &self.node)?);
        self.page.send_modify(|page| *page = Page { html, loads: page.loads + 1 });
        Ok(self.page.borrow().loads)
    }
}

async fn serve(node: String, listen: SocketAddr, wc: PathBuf) -> anyhow::Result<()> {
    let (access_log, lines) = mpsc::channel(ACCESS_QUEUE);
    tokio::spawn(write_access_log(lines));
    let service = Arc::new(Service { node: node.clone(), wc, page: watch::Sender::new(Page::default()), access_log });
    if let Err(error) = service.reload() {
        // At a node's first start there is no working copy yet.
        service.page.send_modify(|page| page.html = waiting(&node, &error));
    }
    let control = control(Arc::clone(&service))?;
    let app = axum::Router::new().fallback(page).with_state(Arc::clone(&service));
    let mut servers = tokio::task::JoinSet::new();
    for listener in listeners(listen)? {
        let app = app.clone().into_make_service_with_connect_info::<SocketAddr>();
        servers.spawn(async move { axum::serve(listener, app).await });
    }
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        ended = servers.join_next() => bail!("the web service ended: {ended:?}"),
        () = control => bail!("the control socket ended"),
    }
}

/// Binds the control socket for `reload` and `verify`. The returned future serves it.
fn control(service: Arc<Service>) -> anyhow::Result<impl Future<Output = ()>> {
    let socket = control::Server::bind(&ServerOptions::new(PROGRAM, &service.node))?;
    let loads = |service: &Service| service.page.borrow().loads;
    let reloading = Arc::clone(&service);
    let router = Router::new()
        .command("reload", "read the document again", move |_, _| {
            let outcome = reloading.reload().map_err(|error| Failure::new(format!("{error:#}")));
            async { Ok(json!({ "loads": outcome? })) }
        })
        .command("verify", "say whether a document is being served", move |_, _| {
            let loads = loads(&service);
            async move {
                if loads > 0 { Ok(json!({ "loads": loads })) } else { Err(Failure::new("no document has been loaded")) }
            }
        });
    Ok(socket.serve(router, CancellationToken::new()))
}

async fn ask(verb: &str) -> anyhow::Result<()> {
    let answer = control::call(PROGRAM, verb, json!({})).await.with_context(|| format!("{verb} failed"))?;
    super::show::line(&format!("{verb}: {answer}"));
    Ok(())
}

async fn page(
    State(service): State<Arc<Service>>,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    method: Method,
    uri: Uri,
) -> (StatusCode, Html<String>) {
    let (status, html) = match uri.path() {
        "/" => (StatusCode::OK, service.page.borrow().html.clone()),
        _ => (StatusCode::NOT_FOUND, "<!doctype html><title>Not found</title><p>There is only one page.</p>".into()),
    };
    let line = format!("{} - - \"{method} {uri} HTTP/1.1\" {} {}\n", client.ip(), status.as_u16(), html.len());
    let _ = service.access_log.try_send(line);
    (status, Html(html))
}

/// Passes the lines on to logd, as soon as it runs.
async fn write_access_log(mut lines: mpsc::Receiver<String>) {
    let socket = control::run_dir().join("log").join(ACCESS_LOG);
    let mut connection: Option<UnixStream> = None;
    while let Some(line) = lines.recv().await {
        loop {
            if let Some(open) = &mut connection
                && open.write_all(line.as_bytes()).await.is_ok()
            {
                break;
            }
            // After a failure there is a pause first: logd may close each connection at once.
            connection = match connection {
                Some(_) => None,
                None => UnixStream::connect(&socket).await.ok(),
            };
            if connection.is_none() {
                tokio::time::sleep(LOG_RETRY).await;
            }
        }
    }
}

/// The inherited socket, on which the host reaches the service, and the node's own address. Without a network
/// namespace both are the same.
fn listeners(listen: SocketAddr) -> anyhow::Result<Vec<TcpListener>> {
    let inherited = ec_daemon::os::listen::inherited().context("cannot take the inherited socket")?;
    let mut all = inherited.into_iter().map(TcpListener::from_std).collect::<Result<Vec<_>, _>>()?;
    match std::net::TcpListener::bind(listen) {
        Ok(own) => {
            own.set_nonblocking(true)?;
            all.push(TcpListener::from_std(own)?);
        }
        Err(taken)
            if taken.kind() == std::io::ErrorKind::AddrInUse
                && all.iter().any(|socket| socket.local_addr().is_ok_and(|address| address == listen)) => {}
        Err(cause) => return Err(cause).with_context(|| format!("cannot listen on {listen}")),
    }
    Ok(all)
}

fn read(wc: &Path, node: &str) -> anyhow::Result<Site> {
    let files = DirFiles::new(wc);
    let document = NodeConf::read(&files, node, None)?.file(DOCUMENT)?;
    let EffectiveFile::Document(document) = document else { bail!("there is no {DOCUMENT}") };
    let site: Site = document.decode()?;
    let plain = |c: char| c.is_ascii_alphanumeric() || c == '#';
    if site.color.is_empty() || site.color.len() > 32 || !site.color.chars().all(plain) {
        bail!("{DOCUMENT}: color {:?} is neither a name nor #rrggbb", site.color);
    }
    Ok(site)
}

fn render(node: &str, site: &Site) -> String {
    let mut html = String::new();
    let _ = writeln!(
        html,
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>{title}</title>\
         <body style=\"font-family:sans-serif;margin:4rem;border-top:1rem solid {color};padding:2rem\">\
         <h1>{title}</h1>\n<p>{message}</p>\n<p><small>node {node}, from {DOCUMENT}</small></p></body></html>",
        title = escaped(&site.title),
        message = escaped(&site.message),
        color = site.color,
        node = escaped(node),
    );
    html
}

fn waiting(node: &str, error: &anyhow::Error) -> String {
    let site = Site { title: "No configuration yet".into(), message: format!("{error:#}"), color: "gray".into() };
    render(node, &site)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(text: &str) -> anyhow::Result<Site> {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("default/web")).unwrap();
        std::fs::write(dir.path().join("default/web/site.toml"), text).unwrap();
        read(dir.path(), "n1")
    }

    #[test]
    fn page_escapes_the_document() {
        let page = render("n1", &site("title = \"A & B\"\nmessage = \"<script>\"\ncolor = \"#abcdef\"").unwrap());
        assert!(
            page.contains("<h1>A &amp; B</h1>") && page.contains("&lt;script&gt;") && page.contains("solid #abcdef"),
            "{page}"
        );
    }

    #[test]
    fn check_refuses_invalid_documents() {
        for (text, word) in
            [("title = \"t\"", "message"), ("title='t'\nmessage='m'\ncolor='red;x'", "color"), ("titel='t'", "titel")]
        {
            let message = format!("{:#}", site(text).unwrap_err());
            assert!(message.contains(word), "{message}");
        }
    }
}
