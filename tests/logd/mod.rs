//! logd with real processes: nodes and managers that are killed, disconnected, or have a full disk. Most
//! tests check that managers write every line exactly once.

mod aggregated_files;
mod archives;
mod backlog_limit;
mod certificates;
mod check_mount;
mod commands;
mod followed_files;
mod full_disks;
mod http;
mod http_sinks;
mod inputs;
mod journald;
mod late_mounts;
mod logrotate;
mod many_nodes;
mod nats_client;
mod nats_sink;
mod object_store_sink;
mod otlp_sink;
mod programs;
mod random_faults;
mod random_kills;
mod reload;
mod replaced_manager;
mod restored_journals;
mod rotation_model;
mod rsyslog_sink;
mod rsyslog_source;
mod search;
mod shared_directory;
mod symptoms;
mod syslog_limits;
mod unread_subscribers;
mod unwritable_files;
mod with_ecconfigd;
