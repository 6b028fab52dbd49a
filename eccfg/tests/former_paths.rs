//! Programs that were written against former releases still compile: every name that has moved is at its old path.

#![allow(unused_imports)]

use eccfg::agent::isolate;
use eccfg::cli::{Cli, CommonOptions, command, parse};
use eccfg::commands::{Access, Context, finding_line};
use eccfg::update::UpdateError;
