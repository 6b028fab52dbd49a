//! Secrets: their versions, grants and uses. Only [`SecretBytes`] and [`SecretValue`] have a value, and no account
//! ever receives one.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// In a grant, the group that has every node.
pub const ALL_NODES: &str = "all";

/// A secret without its values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SecretInfo {
    /// The repository that it belongs to.
    pub repo: String,
    /// The name by which templates use it.
    pub name: String,
    /// The version on `main`; null if `main` does not have the secret.
    pub version: Option<String>,
    pub grant: SecretGrant,
    /// The versions whose values the servers have, newest first.
    pub versions: Vec<SecretVersion>,
    /// Where the nodes use it.
    pub uses: Vec<SecretUse>,
}

/// Who may use a secret: these services, on the nodes of these groups and on these nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SecretGrant {
    /// The names of services.
    pub services: Vec<String>,
    /// Groups of `cluster.toml`; `all` has every node.
    pub groups: Vec<String>,
    /// The names of nodes.
    pub nodes: Vec<String>,
}

impl SecretGrant {
    /// Whether it names a node that has these groups.
    pub fn covers(&self, node: &str, groups: &[String]) -> bool {
        self.nodes.iter().any(|named| named == node)
            || self.groups.iter().any(|group| group == ALL_NODES || groups.contains(group))
    }
}

impl fmt::Display for SecretGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.services.is_empty() {
            return f.write_str("no service");
        }
        let groups = self.groups.iter().map(|group| format!("group {group}"));
        let places: Vec<String> = groups.chain(self.nodes.iter().cloned()).collect();
        write!(f, "{} on {}", self.services.join(", "), places.join(", "))
    }
}

/// One stored value of a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SecretVersion {
    /// Random hex digits.
    pub id: String,
    /// When it was stored, in milliseconds since 1970.
    pub time_ms: u64,
    /// The account that has stored it.
    pub author: String,
    /// When the first of its certificates expires, in milliseconds since 1970; null if it has none.
    pub expires_ms: Option<u64>,
    /// `main`, a node, a target or a pending revert has it, so it cannot be destroyed.
    pub in_use: bool,
}

/// A file with a secret on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SecretUse {
    /// The node.
    pub node: String,
    /// The service that installs the file.
    pub service: String,
    /// The template, by its path in a working copy.
    pub file: String,
    /// The version that the node has. While that is not known, the version in its target.
    pub version: String,
    /// False while the node gets no values, because it lacks an administrator's approval.
    pub approved: bool,
}

/// A value that is text. It has the same JSON as [`SecretBytes`] with that text.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[debug("SecretValue(…)")]
pub struct SecretValue {
    /// The text.
    pub value: String,
}

/// Any value, on its way to a voter or to a node.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(into = "EncodedSecret", try_from = "EncodedSecret")]
#[debug("SecretBytes(…)")]
pub struct SecretBytes(pub Vec<u8>);

impl SecretBytes {
    /// `None` if the value is not UTF-8.
    pub fn as_text(&self) -> Option<&str> {
        std::str::from_utf8(&self.0).ok()
    }
}

/// The value of a secret. Exactly one of the fields is set.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct EncodedSecret {
    /// The text. A server answers with this field whenever the value is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The bytes in standard base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl From<SecretBytes> for EncodedSecret {
    fn from(bytes: SecretBytes) -> Self {
        match String::from_utf8(bytes.0) {
            Ok(text) => Self { value: Some(text), value_base64: None },
            Err(error) => Self { value: None, value_base64: Some(STANDARD.encode(error.as_bytes())) },
        }
    }
}

impl TryFrom<EncodedSecret> for SecretBytes {
    type Error = &'static str;

    fn try_from(encoded: EncodedSecret) -> Result<Self, Self::Error> {
        match (encoded.value, encoded.value_base64) {
            (Some(text), None) => Ok(Self(text.into_bytes())),
            // The decoder's message would quote a byte of the value.
            (None, Some(text)) => STANDARD.decode(text).map(Self).map_err(|_| "value_base64 is not standard base64"),
            _ => Err("expected exactly one of `value` and `value_base64`"),
        }
    }
}

#[cfg(feature = "schema")]
impl utoipa::PartialSchema for SecretBytes {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        <EncodedSecret as utoipa::PartialSchema>::schema()
    }
}

#[cfg(feature = "schema")]
impl utoipa::ToSchema for SecretBytes {}

/// A version of a secret whose value a node has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct HeldSecret {
    /// The secret.
    pub name: String,
    /// Its version.
    pub version: String,
}

/// A node's question which of its values a restore has lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct LostSecretsRequest {
    /// The versions whose values the node has.
    pub held: Vec<HeldSecret>,
}

/// A node's request for a value. The server verifies each field against the node's target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SecretFetch {
    /// The secret.
    pub name: String,
    /// Its version.
    pub version: String,
    /// The service that needs it.
    pub service: String,
    /// The directory of the layers in which a template uses it.
    pub from: String,
}
