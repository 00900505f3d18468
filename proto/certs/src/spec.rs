//! Certificate specs: the desired state, as configured in the settings.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use peerage_cluster::roster::{Member, Roster};
use peerage_settings::FieldProblem;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

use super::Authority;

/// Placeholders for the node's name, and for each of its addresses.
const NODE: &str = "{node}";
const ADDRESS: &str = "{address}";

/// Maximum number of names per certificate, as at Let's Encrypt.
const NAMES_MAX: usize = 100;

/// A certificate spec: a document under `certs/`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Spec {
    /// The issuer.
    #[serde(flatten)]
    pub issuer: Issuer,
    /// The names, which may contain placeholders.
    #[serde(default)]
    pub names: Vec<String>,
    /// Whether the certificate is per node or shared.
    pub shape: Shape,
    /// The key type.
    pub key_type: KeyType,
    /// Where the certificate is deployed for other services.
    #[serde(flatten)]
    pub files: Files,
    /// Whether the nodes' web UI uses the certificate.
    pub web: bool,
    /// How long the ordering node may be down before another takes over, in seconds.
    pub takeover: u64,
    /// The retry delay after the first failure, in seconds.
    pub retry: u64,
    /// Whether ordering and deployment are suspended.
    pub disable: bool,
    /// The nodes that get the certificate, or `None` for all.
    pub nodes: Option<BTreeSet<NodeId>>,
}

/// The issuer of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Issuer {
    /// An ACME CA.
    Acme {
        /// The name of the account.
        account: String,
        /// The name of the plugin.
        plugin: String,
        /// The CA's profile.
        profile: Option<String>,
    },
    /// The cluster's internal CA.
    Internal {
        /// How long a leaf is valid, in seconds.
        lifetime: u64,
    },
    /// A user imports the certificate and each renewal.
    Manual,
}

/// The scope of a certificate: per node or shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Shape {
    /// Each node has its own certificate, and its key never leaves it.
    Node,
    /// The listed nodes share one certificate and key.
    Shared,
    /// Like `Node`, and also covers the node's addresses.
    Address,
}

/// The type of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyType {
    /// ECDSA on P-256.
    P256,
    /// ECDSA on P-384.
    P384,
    /// RSA with 2048 bits.
    Rsa2048,
    /// RSA with 3072 bits.
    Rsa3072,
    /// RSA with 4096 bits.
    Rsa4096,
}

/// Where and how a certificate is deployed for other services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Files {
    /// The directory in which the `current` symlink points to the files.
    pub folder: Option<PathBuf>,
    /// The owner of the files.
    pub owner: Option<String>,
    /// The group of the files.
    pub group: Option<String>,
    /// The mode of the files that contain the private key, in octal.
    pub mode: String,
    /// Whether to overwrite files that peerage did not write.
    pub adopt: bool,
    /// The name of the command, from the host's allowlist, that makes a service reload the files.
    pub reload: Option<String>,
    /// The host and port to probe after deployment, to verify that it serves the certificate.
    pub check: Option<String>,
}

impl Spec {
    /// Whether a member gets the certificate. A member that awaits acceptance, because it joined
    /// beyond an invitation's use limit, gets none.
    pub fn is_for(&self, member: &Member, roster: &Roster) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.contains(&member.id))
            && member.is_current()
            && roster.why_unaccepted(member).is_none()
    }

    /// Returns the members that get the certificate.
    pub fn members<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = &'a Member> {
        roster.current().filter(|member| self.is_for(member, roster))
    }

    /// Returns the account name, if the issuer is an ACME CA.
    pub fn account(&self) -> Option<&str> {
        match &self.issuer {
            Issuer::Acme { account, .. } => Some(account),
            _ => None,
        }
    }

    /// Returns the sorted names for a member's certificate, or for the shared one. Names expanded
    /// from placeholders are omitted if the issuer cannot sign them.
    ///
    /// # Errors
    /// A message if the names are invalid.
    pub fn names_of(
        &self,
        member: Option<&Member>,
        authority: Option<&Authority>,
    ) -> Result<Vec<String>, FieldProblem> {
        // The name constraints of the cluster's CA apply only if it is the issuer.
        let authority = authority.filter(|_| matches!(self.issuer, Issuer::Internal { .. }));

        let widen = "to sign for more domains, run `peerage ca rotate --permit DOMAIN` and then \
             `--finish`";
        let implied = (self.shape == Shape::Address).then_some(ADDRESS);
        let mut names = BTreeSet::new();
        for name in self.names.iter().map(String::as_str).chain(implied) {
            let has_placeholder = name.contains('{');
            if !has_placeholder {
                let canonical = canonicalize_name(name);
                if authority.is_some_and(|ca| !ca.permits(&canonical)) {
                    return Err(names_problem(format!(
                        "the cluster's CA may not sign for {name}: {widen}"
                    )));
                }
                names.insert(canonical);
            } else if let Some(member) = member {
                let expanded = self.expand_placeholders(name, member).into_iter();
                names.extend(expanded.filter(|name| authority.is_none_or(|ca| ca.permits(name))));
            } else {
                return Err(names_problem(format!(
                    "a certificate that all nodes share cannot contain the per-node name {name}"
                )));
            }
        }

        match names.len() {
            0 if authority.is_some() && !self.names.is_empty() => Err(names_problem(format!(
                "the name constraints of the cluster's CA allow none of the \
                     certificate's names: {widen}"
            ))),
            0 => Err(names_problem("the certificate has no domain name: add at least one")),
            1..=NAMES_MAX => Ok(names.into_iter().collect()),
            _ => Err(names_problem(format!("it has more than {NAMES_MAX} names: split it"))),
        }
    }

    fn expand_placeholders(&self, name: &str, member: &Member) -> Vec<String> {
        if name != ADDRESS {
            return vec![canonicalize_name(&name.replace(NODE, &member.given_name))];
        }
        let mut hosts: Vec<_> =
            member.addresses.iter().map(|address| canonicalize_name(&address.host())).collect();
        if self.account().is_some() {
            hosts.retain(|host| host.parse::<IpAddr>().is_ok());
            // Drop private addresses, which a public CA cannot reach. If the node has only private
            // addresses, keep them and assume that the CA is private too.
            if !hosts.iter().all(|host| Authority::is_private_ip(host)) {
                hosts.retain(|host| !Authority::is_private_ip(host));
            }
        }
        hosts
    }
}

pub(super) fn names_problem(message: impl Into<String>) -> FieldProblem {
    FieldProblem::at("names", message)
}

fn canonicalize_name(name: &str) -> String {
    match name.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) => name.trim_end_matches('.').to_ascii_lowercase(),
    }
}
