//! The base of every daemon. It knows neither git, Raft nor templates.
//!
//! The modules form layers without import rings. From the bottom:
//!
//! * [`os`], [`clock_leaps`], [`proxy`], [`own_address`], [`telemetry`]: the machine.
//! * [`local_time`], [`typed_time`]: the calendar, and times as people type them.
//! * [`identity`], `backup`: keys, certificates and TLS; the file of a backup.
//! * [`client`]: requests to the servers.
//! * [`control`], [`delegation`], [`usage`], [`command_line`]: commands for a program.
//! * [`program_trust`], [`invitation`], [`enroll`]: getting an identity, and keeping it up to date.
//! * [`user_invitation`]: the same first step for a person.
//! * [`subscription`], [`relocation`], `http_server`: what a daemon is built from.

#[cfg(feature = "backup")]
pub mod backup;
pub mod client;
pub mod clock_leaps;
pub mod command_line;
pub mod continuity;
pub mod control;
pub mod delegation;
pub mod enroll;
#[cfg(feature = "http-server")]
pub mod http_server;
pub mod identity;
pub mod invitation;
pub mod local_time;
pub mod os;
pub mod own_address;
pub mod program_trust;
pub mod proxy;
pub mod relocation;
pub mod subscription;
pub mod telemetry;
pub mod typed_time;
pub mod usage;
pub mod user_invitation;
