//! The commands that every daemon with a subscription answers on its control socket.

use std::time::Instant;

use serde_json::{Value, json};

use super::Subscription;
use super::snapshot::Shared;
use crate::control::{Router, programs};
use crate::delegation::configuration::{self, ConfigArgs};
use crate::error::Failure;
use crate::os::shutdown::Shutdown;

impl Subscription {
    /// Adds `info` and `config show | locate | reload` to a daemon's commands.
    pub fn add_commands(&self, router: Router, shutdown: &Shutdown) -> Router {
        let (started, shared, shutdown) = (Instant::now(), self.shared.clone(), shutdown.clone());
        let router = router.declare(&programs::INFO, move |_, _| {
            let info = shared.info(started);
            async { Ok(info) }
        });
        let router = router.declare(&programs::CONFIG_RELOAD, move |_, _| {
            shutdown.reload();
            async { Ok(Value::from("the configuration is read again")) }
        });
        let shared = self.shared.clone();
        configuration::add_commands(router, move |args, origins| {
            let answer = shared.describe(&args, origins);
            async { answer }
        })
    }
}

impl Shared {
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
