//! Whom the nodes trust, and the rotation that replaces the cluster's CA.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The header in which a node that asks for its [`Trust`] lists its running programs: [`ProgramTrust`]s as JSON.
pub const X_PROGRAMS: &str = "x-programs";
/// The most programs of a node that are reported. Their list has to fit into a header.
pub const MAX_PROGRAMS: usize = 32;

/// The CAs that a running program has in effect.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProgramTrust {
    pub program: String,
    /// SHA-256 in hex of each trusted CA. The first one has issued the program's own certificate.
    pub cas: Vec<String>,
}

/// A program that is not known to have the cluster's present CAs in effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ProgramBehind {
    pub node: String,
    /// Absent if the node has not reported on its programs since the CAs have changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
}

impl fmt::Display for ProgramBehind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.program {
            Some(program) => write!(f, "{program} on {}", self.node),
            None => write!(f, "the programs on {} (no report)", self.node),
        }
    }
}

/// The certificates that a node has to accept and to refuse.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Trust {
    /// The cluster's CA. During a rotation the new one follows it.
    pub ca_pem: String,
    /// SHA-256 in hex of the certificates and public keys of machines that were removed or replaced.
    pub refused: Vec<String>,
    /// Absent unless a rotation is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<EndingCa>,
    /// The node that asks has to renew its certificate now.
    pub renew: bool,
}

/// The old CA of a rotation. Its key may be stolen, so only the certificates that the servers know still count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct EndingCa {
    /// SHA-256 in hex of its subject.
    pub subject: String,
    /// For each key or certificate on record: SHA-256 in hex of that, a space, and the name of its node.
    pub on_record: Vec<String>,
}

/// A rotation of the CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CaRotation {
    pub step: RotationStep,
    /// The trusted CAs. During a rotation the new one follows the old one.
    pub ca_pem: String,
    /// The SHA-256 fingerprint of the newest CA.
    pub fingerprint: String,
    /// The nodes that have not used a certificate of the new CA. The last step cuts them off.
    pub lacking: Vec<String>,
    /// The programs that have not followed the last step.
    #[serde(default)]
    pub behind: Vec<ProgramBehind>,
    /// The nodes whose key is not on record. They may have to enrol again.
    pub unrecorded: Vec<String>,
    /// Whether all values of secrets are encrypted with the new key.
    pub secrets_encrypted: bool,
    /// Why the last step is refused at present.
    pub obstacles: Vec<String>,
    /// What was created since the rotation began.
    pub made_meanwhile: MadeMeanwhile,
    /// The secrets that the holder of the old key could read, as `REPO:NAME`.
    pub secrets: Vec<String>,
    /// The accounts whose password hashes the holder of the old key could read.
    pub accounts: Vec<String>,
    /// All API tokens, each with its id and its owner. They outlast the rotation.
    pub tokens: Vec<String>,
    /// The pools. The first and the last step of a rotation end their tokens.
    #[serde(default)]
    pub pools: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum RotationStep {
    /// No rotation is running.
    Idle,
    /// The nodes learn the new CA, and the voters fetch its key.
    Trusting,
    /// The nodes get new keys and certificates.
    Renewing,
    /// The old CA has just ended.
    Finished,
}

/// What an intruder may have created in order to stay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MadeMeanwhile {
    pub accounts: Vec<String>,
    /// Each with its id and its owner.
    pub tokens: Vec<String>,
    pub nodes: Vec<String>,
}

/// Ends the old CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FinishRotationRequest {
    /// The nodes that may be cut off. The request is refused if another one lacks the new CA.
    #[serde(default)]
    pub cut_off: Vec<String>,
}
