//! `config reload`, which every daemon answers alike.

use serde_json::Value;

use super::{Router, programs};
use crate::os::service_manager::Reload;
use crate::os::shutdown::Shutdown;
use ec_wire::error::Failure;

impl Router {
    /// Adds `config reload`. With the argument `wait` it answers when the reload has ended, and fails if that has.
    pub fn with_reload(self, shutdown: Shutdown) -> Self {
        self.declare(&programs::CONFIG_RELOAD, move |args, _| {
            let outcome = Reload::next_outcome();
            shutdown.reload();
            async move {
                if args["wait"] == true {
                    outcome.await.map_err(|why| Failure::new(why).hint("the configuration in use remains"))?;
                }
                Ok(Value::from("the configuration is read again"))
            }
        })
    }
}
