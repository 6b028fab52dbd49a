//! Whether this node can serve an address: the checks of its services, and whether clients reach it. The results go
//! to the core, which decides.

pub mod check_tls;
pub mod checks;
pub mod connect;
mod definition;
pub mod fault;
pub mod owner_checks;
pub mod ports;
mod probes;
pub mod reach;
mod record_file;
pub mod source_check;
pub mod vouchers;
mod watch;
