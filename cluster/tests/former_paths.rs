//! Programs that were written against former releases still compile: every name that has moved is at its old path.

#![allow(unused_imports)]

use cluster::api::epoch;
use cluster::client::accounts::Accounts;
use cluster::client::{ApiClient, ApiError, Attempt, Backoff, ClientError, ServerUrl, node_connection};
use cluster::command_line::shell_word;
use cluster::control::Failure;
use cluster::delegation::{
    ANSWER_LIMIT_BYTES, Argument, Declaration, Kind, PROGRAMS, Position, Program, covers, programs,
};
use cluster::documents::recipes;
use cluster::documents::schema::names;
use cluster::enroll::installed_units;
use cluster::identity::{Renewer, enroll, enroll_with_note, reissue, renew, tls};
use cluster::os::{files, listen, new_files, node_files, program_error, service_manager, shutdown, watch_dir};
use cluster::plan::{gate, templates};
