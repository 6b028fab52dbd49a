//! `[console_certificate]` of `ecconfigd.toml`: the operator's own certificate, which browsers trust.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Checker;
use super::values::{Host, OneOrMany};
use crate::location::KeyPath;

/// `[console_certificate]` as written.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RawConsoleCertificate {
    pub names: Option<OneOrMany<Host>>,
    pub certificate_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
}

/// A certificate that a server presents in place of the cluster's.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsoleCertificate {
    /// The host names for which it is presented, in lower case.
    pub names: Vec<String>,
    /// PEM: the certificate, and then those of its intermediate CAs.
    pub certificate_file: PathBuf,
    /// PEM: the private key.
    pub key_file: PathBuf,
}

impl ConsoleCertificate {
    pub(super) fn resolve(raw: RawConsoleCertificate, check: &mut Checker<'_>) -> Self {
        let table = KeyPath::keys(["console_certificate"]);
        let hosts = raw.names.map(|names| names.0).unwrap_or_default();
        let required = [
            ("names", !hosts.is_empty()),
            ("certificate_file", raw.certificate_file.is_some()),
            ("key_file", raw.key_file.is_some()),
        ];
        for (key, is_given) in required {
            if !is_given {
                check.missing(&table, key);
            }
        }
        let mut names = Vec::new();
        for host in hosts {
            match host {
                Host::Name(name) => names.push(name),
                Host::Ip(address) => check.refuse_with_hint(
                    &table.key("names"),
                    format!("{address} is an address, and a browser sends only host names to the server"),
                    "list a host name that leads to this address",
                ),
            }
        }
        Self {
            names,
            certificate_file: raw.certificate_file.unwrap_or_default(),
            key_file: raw.key_file.unwrap_or_default(),
        }
    }
}
