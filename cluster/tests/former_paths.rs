//! Programs that were written against former releases still compile: every name that has moved is at its old path.

#![allow(unused_imports)]

use cluster::accounts::Accounts;
use cluster::command_line::shell_word;
use cluster::control::Failure;
use cluster::delegation::{ANSWER_LIMIT_BYTES, Argument, Declaration, Kind, PROGRAMS, Position, Program};
use cluster::delegation::{covers, programs};
use cluster::documents::schema::names;
use cluster::http_client::{ApiClient, ApiError, Attempt, Backoff, ClientError, ServerUrl};
use cluster::identity::{Renewer, enroll, enroll_with_note, reissue, renew};
use cluster::{epoch, files, gate, installed_units, listen, new_files, node_connection, node_files};
use cluster::{program_error, recipes, service_manager, shutdown, templates, tls, watch_dir};
