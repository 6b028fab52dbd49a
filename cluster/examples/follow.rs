//! An example of a daemon that subscribes to the cluster's configuration.
//!
//! It reads `greeter.toml`, a document without a schema in eccluster, along the node's search path (node,
//! groups, default, global), and has a command on its control socket:
//!
//! ```text
//! cargo run -p cluster --example follow -- --node n1 --conf /etc/eccluster/conf --data /tmp/greeter
//! echo '{"command":"greet","args":{"name":"Ada"}}' | socat - /run/eccluster/greeter.sock
//! ```
//! An invalid configuration is refused as a whole: the previous one remains in use, and the cluster gets the
//! reason.

use std::sync::{Arc, RwLock};
use std::time::Duration;

use clap::Parser;
use cluster::control::{Router, Server, ServerOptions};
use cluster::documents::EffectiveFile;
use cluster::error::Failure;
use cluster::os::shutdown::{Drained, Shutdown};
use cluster::subscription::{Daemon, DaemonOptions, Snapshot, Wanted};
use cluster::telemetry::{self, Metrics, TelemetryOptions};
use prometheus_client::metrics::counter::Counter;
use serde_json::{Value, json};

const PROGRAM: &str = "greeter";

/// Greets as configured
#[derive(Debug, Parser)]
struct Options {
    #[command(flatten)]
    daemon: DaemonOptions,
    #[command(flatten)]
    telemetry: TelemetryOptions,
}

/// The content of `greeter.toml`. With `deny_unknown_fields`, a misspelt key is an error with file, line and
/// hint.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Greeter {
    greeting: String,
}

/// Validates a configuration as a whole, or returns the reason to refuse it.
fn read(snapshot: &Snapshot) -> Result<Greeter, String> {
    match snapshot.effective("greeter.toml").map_err(|error| error.to_string())? {
        EffectiveFile::Document(document) => {
            let greeter: Greeter = document.decode().map_err(|mistakes| mistakes.to_string())?;
            if greeter.greeting.is_empty() { Err("the greeting is empty".into()) } else { Ok(greeter) }
        }
        _ => Err("there is no greeter.toml along the search path".into()),
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    telemetry::init(&options.telemetry)?;
    let outcome = run(&options.daemon, &Shutdown::on_signals()?).await;
    // If the reader of stderr is blocked, printing an error would block too.
    if !telemetry::flush() {
        std::process::exit(i32::from(outcome.is_err()));
    }
    outcome
}

/// Applies configurations until the shutdown begins, then drains.
async fn run(options: &DaemonOptions, shutdown: &Shutdown) -> anyhow::Result<()> {
    let wanted = Wanted::documents(["greeter.toml"]);
    let Daemon { node, mut subscription, lock, .. } = options.open(PROGRAM, wanted, shutdown).await?;

    let metrics = Metrics::new(PROGRAM, &node);
    let greeted = Counter::<u64>::default();
    metrics.register(|registry| registry.register("greeter_greetings", "Greetings given", greeted.clone()));

    let settings: Arc<RwLock<Option<Greeter>>> = Arc::default();
    let in_use = settings.clone();
    let router = Router::new()
        .command("greet", "Returns a greeting for `name`", move |args: Value, _| {
            let (settings, greeted) = (in_use.clone(), greeted.clone());
            async move {
                let settings = settings.read().map_err(|_| Failure::new("a command panicked"))?.clone();
                let greeter = settings.ok_or_else(|| Failure::new("not configured yet"))?;
                greeted.inc();
                Ok(json!(format!("{}, {}!", greeter.greeting, args["name"].as_str().unwrap_or("stranger"))))
            }
        })
        .command("metrics", "Returns the metrics in Prometheus' format", move |_, _| {
            let text = metrics.render();
            async move { Ok(json!(text)) }
        });
    let control = Server::bind(&ServerOptions::new(PROGRAM, &node))?;
    shutdown.spawn(control.serve(router, shutdown.token()));

    while let Some(snapshot) = subscription.next().await {
        match read(&snapshot) {
            Ok(greeter) => {
                *settings.write().map_err(|_| anyhow::anyhow!("a command panicked"))? = Some(greeter);
                snapshot.applied().await;
            }
            Err(reason) => snapshot.refused(reason).await,
        }
    }
    match shutdown.run(Duration::from_secs(5)).await {
        Drained::Clean => drop(lock),
        unfinished => anyhow::bail!("{unfinished}"),
    }
    Ok(())
}
