//! What a CA expects to see for a challenge (RFC 8555, section 8), and what members ask of each other to show it.

use data_encoding::BASE64URL_NOPAD;
use peerage_cluster::wire::{StreamKind, cut};
use peerage_types::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Challenge, Finding};

#[cfg(test)]
mod tests;

/// The path below which a CA asks for http-01.
pub const WELL_KNOWN: &str = "/.well-known/acme-challenge/";

/// How many findings a pre-flight reports.
pub const FINDINGS_MAX: usize = 64;

/// How many names, challenges or tokens a question holds.
pub const NAMES_MAX: usize = 128;

/// How long a name or a token may be. A token is also the name of a file.
const WORD_BYTES_MAX: usize = 255;

/// The names that an account wants to prove, and the plugin that proves them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The name of the plugin.
    pub plugin: String,
    /// DNS names and IP addresses.
    pub names: Vec<String>,
    /// The thumbprint of the account key (RFC 7638), in base64url.
    pub thumbprint: String,
    /// The account, as a CAA record names it.
    pub account_url: String,
    /// The CA, as a CAA record names it. CAA is not judged where this is empty.
    pub caa_identities: Vec<String>,
}

/// Whether a text is base64url and bounded, so that it is safe in a path and in an answer.
pub fn is_token(text: &str) -> bool {
    is_word(text, b"-_")
}

fn is_name(text: &str) -> bool {
    is_word(text, b"-_.:*")
}

fn is_word(text: &str, signs: &[u8]) -> bool {
    (1..=WORD_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
}

/// The answer to http-01.
pub fn key_authorization(token: &str, thumbprint: &str) -> String {
    format!("{token}.{thumbprint}")
}

/// The value of the TXT record for dns-01.
pub fn txt_value(token: &str, thumbprint: &str) -> String {
    BASE64URL_NOPAD.encode(&Sha256::digest(key_authorization(token, thumbprint)))
}

/// What the node that orders asks of a member, on a stream of kind [`StreamKind::Challenge`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Question {
    /// Answer http-01 for these hosts. This begins a lease, or renews it.
    Lease {
        /// Tells the leases of the asker apart.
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
    /// Remove these files from a webroot, whoever asked for them.
    Withdraw {
        /// The name of the plugin.
        plugin: String,
        /// The names of the files.
        tokens: Vec<String>,
    },
    /// End the lease with this id.
    Close(u64),
    /// Look for these challenges as a CA would.
    Check {
        /// Who wants to prove them.
        claim: Claim,
        /// What to look for.
        challenges: Vec<Challenge>,
    },
}

impl Question {
    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads the binary form.
    ///
    /// # Errors
    /// [`DecodeError`], also for a name or a token that is none.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let question: Self = codec::decode(bytes, StreamKind::Challenge.frame_bytes_max())?;
        let malformed = || DecodeError::Malformed("a name or a token is out of bounds".into());
        question.is_bounded().then_some(question).ok_or_else(malformed)
    }

    fn is_bounded(&self) -> bool {
        let all = |words: &[String], fits: fn(&str) -> bool| {
            words.len() <= NAMES_MAX && words.iter().all(|word| fits(word))
        };
        match self {
            Self::Lease { plugin, hosts, thumbprint, tokens, .. } => {
                is_name(plugin)
                    && is_token(thumbprint)
                    && all(hosts, is_name)
                    && all(tokens, is_token)
            }
            Self::Withdraw { plugin, tokens } => is_name(plugin) && all(tokens, is_token),
            Self::Close(_) => true,
            Self::Check { claim, challenges } => {
                is_name(&claim.plugin)
                    && is_token(&claim.thumbprint)
                    && challenges.len() <= NAMES_MAX
                    && challenges.iter().all(|one| is_name(&one.name) && is_token(&one.token))
            }
        }
    }
}

/// What a member answers to a [`Question`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reply {
    /// It did what was asked.
    Done,
    /// It did not, and why.
    Refused(String),
    /// What it saw in a check.
    Seen(Vec<Sighting>),
}

impl Reply {
    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads the binary form, and makes it [`bounded`](Self::bounded).
    ///
    /// # Errors
    /// [`DecodeError`], for bytes of any content.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Challenge.frame_bytes_max()).map(Self::bounded)
    }

    /// The reply with short texts of one line, and at most [`FINDINGS_MAX`] sightings, faults first.
    pub fn bounded(mut self) -> Self {
        let bound = |text: &mut String| *text = cut(text).replace(char::is_control, " ");
        match &mut self {
            Self::Done => {}
            Self::Refused(why) => bound(why),
            Self::Seen(sightings) => {
                sightings.sort_by_key(|one| (one.fault.is_none(), one.is_blind));
                sightings.truncate(FINDINGS_MAX);
                for Sighting { name, target, fault, .. } in sightings {
                    [name, target].into_iter().chain(fault).for_each(bound);
                }
            }
        }
        self
    }
}

/// A [`Finding`] as a node reports it. The asker adds which node that was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    /// The name that is to be proved.
    pub name: String,
    /// What the node looked at.
    pub target: String,
    /// What is wrong; `None` where the check passed.
    pub fault: Option<String>,
    /// Whether the fault is the node's own: it has no route to the target. Waiting does not cure that.
    #[serde(rename = "blind")]
    pub is_blind: bool,
}

/// The findings of what the named nodes saw: at most [`FINDINGS_MAX`], faults first.
///
/// A node without a route to a target reports a fault only if no other node could look there.
pub fn findings(seen: &[(String, Sighting)]) -> Vec<Finding> {
    let finding = |(from, one): &(String, Sighting)| {
        let Sighting { name, mut target, mut fault, is_blind } = one.clone();
        let covers = |other: &Sighting| !other.is_blind && other.target == one.target;
        if let Some(why) =
            fault.take_if(|_| is_blind && seen.iter().any(|(_, other)| covers(other)))
        {
            target = format!("{target} ({why})");
        }
        Finding { from: from.clone(), name, target, fault }
    };
    let mut findings: Vec<_> = seen.iter().map(finding).collect();
    findings.sort_by_key(|finding| finding.fault.is_none());
    findings.truncate(FINDINGS_MAX);
    findings
}
