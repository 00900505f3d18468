//! ACME challenge responses (RFC 8555, section 8), and the messages by which members ask each other
//! to serve and check them.

use data_encoding::BASE64URL_NOPAD;
use peerage_cluster::wire::{StreamKind, truncate_message};
use peerage_types::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Challenge, Finding};

#[cfg(test)]
mod tests;

/// The URL path prefix of http-01 challenges.
pub const WELL_KNOWN: &str = "/.well-known/acme-challenge/";

/// Maximum number of findings in a pre-flight check.
pub const FINDINGS_MAX: usize = 64;

/// Maximum number of names, challenges or tokens in a request.
pub const NAMES_MAX: usize = 128;

/// Maximum length of a name or token, in bytes. A token is also used as a file name.
const WORD_BYTES_MAX: usize = 255;

/// The names that an account wants to validate, and the plugin to use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The name of the plugin.
    pub plugin: String,
    /// DNS names and IP addresses.
    pub names: Vec<String>,
    /// The thumbprint of the account key (RFC 7638), in base64url.
    pub thumbprint: String,
    /// The account URL, as used in CAA records.
    pub account_url: String,
    /// The CA's identities, as used in CAA records. If empty, CAA is not checked.
    pub caa_identities: Vec<String>,
}

/// Whether `text` is base64url of bounded length, and thus safe in a path or response.
pub fn is_token(text: &str) -> bool {
    is_bounded_ascii_word(text, b"-_")
}

fn is_valid_name(text: &str) -> bool {
    is_bounded_ascii_word(text, b"-_.:*")
}

fn is_bounded_ascii_word(text: &str, allowed_punctuation: &[u8]) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || allowed_punctuation.contains(&byte))
}

/// Returns the http-01 response body.
pub fn key_authorization(token: &str, thumbprint: &str) -> String {
    format!("{token}.{thumbprint}")
}

/// Returns the value of the dns-01 TXT record.
pub fn txt_value(token: &str, thumbprint: &str) -> String {
    BASE64URL_NOPAD.encode(&Sha256::digest(key_authorization(token, thumbprint)))
}

/// A request from the ordering node to a member, on a [`StreamKind::Challenge`] stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChallengeRequest {
    /// Asks the member to serve http-01 challenges for these hosts for a limited time. Repeating
    /// the request renews that lease.
    Lease {
        /// Distinguishes the requester's leases.
        id: u64,
        /// The name of the plugin.
        plugin: String,
        /// DNS names and IP addresses.
        hosts: Vec<String>,
        /// The thumbprint of the account key.
        thumbprint: String,
        /// The files to write into a webroot.
        tokens: Vec<String>,
    },
    /// Remove these files from a webroot, regardless of who requested them.
    Withdraw {
        /// The name of the plugin.
        plugin: String,
        /// The names of the files.
        tokens: Vec<String>,
    },
    /// Ends the lease with this ID, so that the member stops serving its challenges.
    Close(u64),
    /// Check these challenges as a CA would.
    Check {
        /// The account, plugin and names to validate.
        claim: Claim,
        /// The challenges to check.
        challenges: Vec<Challenge>,
    },
}

impl ChallengeRequest {
    /// Encodes the request.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`DecodeError`] if the input is malformed or has an invalid name or token.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let request: Self = codec::decode(bytes, StreamKind::Challenge.frame_bytes_max())?;
        if !request.has_valid_fields() {
            return Err(DecodeError::Malformed("a name or a token is too long or empty".into()));
        }
        Ok(request)
    }

    fn has_valid_fields(&self) -> bool {
        match self {
            Self::Lease { plugin, hosts, thumbprint, tokens, .. } => {
                is_valid_name(plugin)
                    && is_token(thumbprint)
                    && is_valid_list(hosts, is_valid_name)
                    && is_valid_list(tokens, is_token)
            }
            Self::Withdraw { plugin, tokens } => {
                is_valid_name(plugin) && is_valid_list(tokens, is_token)
            }
            Self::Close(_) => true,
            Self::Check { claim, challenges } => {
                is_valid_name(&claim.plugin)
                    && is_token(&claim.thumbprint)
                    && challenges.len() <= NAMES_MAX
                    && challenges.iter().all(|challenge| {
                        is_valid_name(&challenge.name) && is_token(&challenge.token)
                    })
            }
        }
    }
}

fn is_valid_list(words: &[String], fits: fn(&str) -> bool) -> bool {
    words.len() <= NAMES_MAX && words.iter().all(|word| fits(word))
}

/// A member's response to a [`ChallengeRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reply {
    /// The request succeeded.
    Done,
    /// The request was refused, with the reason.
    Refused(String),
    /// The results of a check.
    Seen(Vec<ChallengeObservation>),
}

impl Reply {
    /// Encodes the reply.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a reply and applies [`bounded`](Self::bounded).
    ///
    /// # Errors
    /// [`DecodeError`] if the input is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Challenge.frame_bytes_max()).map(Self::bounded)
    }

    /// Returns this reply with its size limited, so that it is safe to store and display even if it
    /// came from another node. Truncates each string, replaces control characters with spaces, and
    /// keeps at most [`FINDINGS_MAX`] observations, failures first.
    pub fn bounded(mut self) -> Self {
        match &mut self {
            Self::Done => {}
            Self::Refused(why) => sanitize(why),
            Self::Seen(observations) => {
                observations.sort_by_key(|result| (result.fault.is_none(), result.is_blind));
                observations.truncate(FINDINGS_MAX);
                for ChallengeObservation { name, target, fault, .. } in observations {
                    [name, target].into_iter().chain(fault).for_each(sanitize);
                }
            }
        }
        self
    }
}

fn sanitize(text: &mut String) {
    *text = truncate_message(text).replace(char::is_control, " ");
}

/// One node's result of checking a challenge. The requesting node adds the node's name to turn it
/// into a [`Finding`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChallengeObservation {
    /// The name being validated.
    pub name: String,
    /// The target that the node checked.
    pub target: String,
    /// The failure, or `None` if the check passed.
    pub fault: Option<String>,
    /// Whether the check failed because this node has no route to the target. Waiting does not fix
    /// that.
    #[serde(rename = "blind")]
    pub is_blind: bool,
}

/// Merges the nodes' results into at most [`FINDINGS_MAX`] findings, failures first.
///
/// A missing route counts as a failure only if no other node could reach the target.
pub fn findings(observations: &[(String, ChallengeObservation)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (from, observation) in observations {
        let ChallengeObservation { name, mut target, mut fault, is_blind } = observation.clone();
        let is_checked_elsewhere = is_blind
            && observations.iter().any(|(_, other)| !other.is_blind && other.target == target);
        if is_checked_elsewhere && let Some(why) = fault.take() {
            target = format!("{target} ({why})");
        }
        findings.push(Finding { from: from.clone(), name, target, fault });
    }

    findings.sort_by_key(|finding| finding.fault.is_none());
    findings.truncate(FINDINGS_MAX);
    findings
}
