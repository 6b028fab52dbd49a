//! The commands that every daemon with a subscription answers on its control socket.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::snapshot::Shared;
use super::{Source, Subscription};
use crate::control::{Request, Router, programs};
use crate::delegation::configuration::{self, ConfigArgs};
use crate::os::shutdown::Shutdown;
use ec_wire::daemon_report::{self, DaemonReport};
use ec_wire::error::Failure;
use ec_wire::symptoms::{self, Symptom};
use ec_wire::sync::blocking;

/// A daemon that starts may have to wait so long for its first configuration.
const START_TIME: Duration = Duration::from_secs(10);
const REFUSED: &str = "configuration-refused";

impl Subscription {
    /// Adds `info` and `config show | locate | reload` to a daemon's commands, and a configuration that is not in use to its
    /// `symptoms`.
    pub fn add_commands(&self, router: Router, shutdown: &Shutdown) -> Router {
        let (started, shared, shutdown) = (Instant::now(), self.shared.clone(), shutdown.clone());
        let router = self.guard_outcome(self.add_symptom(router, started));
        let router = router.declare(&programs::INFO, move |_, _| {
            let info = shared.info(started);
            async { Ok(info) }
        });
        let router = router.with_reload(shutdown);
        let shared = self.shared.clone();
        configuration::add_commands(router, move |args, origins| {
            let answer = shared.describe(&args, origins);
            async { answer }
        })
    }

    /// A daemon's `outcome` is about the configuration that it was offered last. The directory may have a newer one.
    fn guard_outcome(&self, router: Router) -> Router {
        let Source::Directory(source) = &self.source else { return router };
        if !router.has(daemon_report::COMMAND) {
            return router;
        }
        let daemon = router.clone();
        let shared = self.shared.clone();
        let reader = source.reader();
        router.command(daemon_report::COMMAND, daemon_report::HELP, move |args, parts| {
            let (daemon, shared, reader) = (daemon.clone(), shared.clone(), reader.clone());
            async move {
                let digest = blocking(move || reader.digest()).await.map_err(|error| Failure::of(&error))?;
                if !shared.has_decided_on(digest) {
                    return Ok(json!(DaemonReport::pending("it has not read its new configuration yet")));
                }
                daemon.run(Request { command: daemon_report::COMMAND.into(), args }, parts).await
            }
        })
    }

    /// A daemon never sees a document that cannot be parsed, so only its subscription knows every refusal.
    fn add_symptom(&self, router: Router, started: Instant) -> Router {
        if !router.has(symptoms::COMMAND) {
            return router;
        }
        let (daemon, shared) = (router.clone(), self.shared.clone());
        router.command(symptoms::COMMAND, symptoms::HELP, move |args, parts| {
            let (daemon, refusal) = (daemon.clone(), shared.symptom(started));
            async move {
                let mut answer = daemon.run(Request { command: symptoms::COMMAND.into(), args }, parts).await?;
                if let Some(all) = answer.as_array_mut().filter(|all| all.iter().all(|one| one["code"] != REFUSED)) {
                    all.extend(refusal.map(|refusal| json!(refusal)));
                }
                Ok(answer)
            }
        })
    }
}

impl Shared {
    fn symptom(&self, started: Instant) -> Option<Symptom> {
        let program = &self.settings().program;
        let message = match self.problem() {
            Some(problem) => format!("{program} refuses its configuration: {problem}"),
            None if self.running_version().is_none() && started.elapsed() > START_TIME => {
                format!("{program} has not got any configuration")
            }
            None => return None,
        };
        Some(Symptom::new(REFUSED, "", message))
    }

    fn info(&self, started: Instant) -> Value {
        let settings = self.settings();
        let configuration = self.running_version().map_or(Value::Null, |version| json!(version));
        configuration::info(&settings.program, &settings.node, started, configuration, self.problem())
    }

    /// The documents in use are in memory, so this does not block.
    fn describe(&self, args: &ConfigArgs, origins: bool) -> Result<Value, Failure> {
        let Some(running) = self.running() else {
            let failure = Failure::new("no configuration is in use yet").code("starting");
            return Err(match self.problem() {
                Some(problem) => failure.hint(problem),
                None => failure,
            });
        };
        let names: Vec<String> = self.settings().wanted.document_names().map(str::to_owned).collect();
        if args.file.is_none() {
            return Ok(json!(names));
        }
        let conf = running.conf().map_err(|error| Failure::of(&error))?;
        configuration::describe_file(&conf, args, origins, &names)
    }
}
