//! Whether this node can serve an address: the checks of its services, and whether clients reach it. The results go
//! to the core, which decides.

pub mod check_tls;
pub mod checks;
pub mod fault;
pub mod owner_checks;
pub mod reach;
pub mod source_check;
