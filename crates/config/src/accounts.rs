//! The `[tokens]` and `[accounts]` sections.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tokens {
    /// The `iss` claim of every token: `https://`, a lowercase host and an optional port, without a path or trailing
    /// slash. Set it to the public URL of `listen.web` if verifiers discover the keys through the issuer. Without it,
    /// the issuer is `https://CLUSTER_ID.kindred.invalid`.
    pub issuer: Option<String>,
    /// Whether tokens name a Token Status List, from which a verifier without the revocation feed can learn that a
    /// session has ended. It requires `tokens.issuer`. First route `/statuslists/` under the issuer to `listen.web`,
    /// because verifiers reject a token whose list they cannot fetch.
    pub status_lists: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Accounts {
    /// Whether the id of a deleted account can be registered again, as a new account. Turn it on if a user who deletes
    /// an account can come back with the same id.
    pub reuse_deleted_ids: bool,
    /// Whether a fresh login can add a companion beside the account's devices: `off`, `approval` or `allowed`. With
    /// `approval`, one of those devices must approve, unless the account is new or awaits a primary. With `allowed`,
    /// whoever steals a login gets a session at once. Give all nodes the same value.
    pub join: Join,
}

/// Whether a login can add a companion.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
#[non_exhaustive]
pub enum Join {
    #[default]
    Off,
    Approval,
    Allowed,
}

impl Join {
    pub fn for_node(self) -> kindred_node::JoinMode {
        match self {
            Self::Off => kindred_node::JoinMode::Off,
            Self::Approval => kindred_node::JoinMode::Approval,
            Self::Allowed => kindred_node::JoinMode::Allowed,
        }
    }
}

impl TryFrom<String> for Join {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Ok(match text.parse()? {
            kindred_node::JoinMode::Approval => Self::Approval,
            kindred_node::JoinMode::Allowed => Self::Allowed,
            _ => Self::Off,
        })
    }
}
