//! A certificate as the settings want it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use peerage_cluster::roster::{Member, Roster};
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

use super::Authority;

/// Stands for the name of the node in a name, and for each of its addresses.
const NODE: &str = "{node}";
const ADDRESS: &str = "{address}";

/// How many names a certificate may have, as at Let's Encrypt.
const NAMES_MAX: usize = 100;

/// A document below `certs/`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Spec {
    /// Who signs it.
    #[serde(flatten)]
    pub issuer: Issuer,
    /// Its names, with placeholders.
    #[serde(default)]
    pub names: Vec<String>,
    /// Whether each node has its own.
    pub shape: Shape,
    /// The type of its key.
    pub key_type: KeyType,
    /// Where programs get it.
    #[serde(flatten)]
    pub files: Files,
    /// Whether the pages of its nodes use it.
    pub web: bool,
    /// For how long the ordering node may be down before another one goes on, in seconds.
    pub takeover: u64,
    /// The wait after the first failure, in seconds.
    pub retry: u64,
    /// Whether it is neither ordered nor deployed for now.
    pub disable: bool,
    /// The nodes that it names; `None` for all.
    pub nodes: Option<BTreeSet<NodeId>>,
}

/// Who signs a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Issuer {
    /// A CA that speaks ACME.
    Acme {
        /// The name of the account.
        account: String,
        /// The name of the plugin.
        plugin: String,
        /// The CA's profile.
        profile: Option<String>,
    },
    /// The Data Center's own CA.
    Internal {
        /// How long a leaf is valid, in seconds.
        lifetime: u64,
    },
    /// A person imports it, and each one after it.
    Manual,
}

/// Who has which key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Shape {
    /// Each node has its own certificate, and its key never leaves it.
    Node,
    /// The named nodes share one.
    Shared,
    /// As `Node`, also for the addresses of the node.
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

/// Where programs get a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Files {
    /// The folder whose link `current` leads to the files.
    pub folder: Option<PathBuf>,
    /// The user that the files belong to.
    pub owner: Option<String>,
    /// The group that they belong to.
    pub group: Option<String>,
    /// The mode of the files with the key, in octal.
    pub mode: String,
    /// Whether what peerage did not write may be replaced.
    pub adopt: bool,
    /// The listed command that makes a program load the files.
    pub reload: Option<String>,
    /// The host and port that must serve the certificate afterwards.
    pub check: Option<String>,
}

impl Spec {
    /// Whether a member gets it. A member that is not accepted yet gets no keys.
    pub fn is_for(&self, member: &Member, roster: &Roster) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.contains(&member.id))
            && member.is_current()
            && roster.why_unaccepted(member).is_none()
    }

    /// The members that get it.
    pub fn members<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = &'a Member> {
        roster.current().filter(|member| self.is_for(member, roster))
    }

    /// The name of its account, if a CA that speaks ACME signs it.
    pub fn account(&self) -> Option<&str> {
        match &self.issuer {
            Issuer::Acme { account, .. } => Some(account),
            _ => None,
        }
    }

    /// The names in the certificate of a member, or in the shared one, sorted. Names out of placeholders that the
    /// issuer cannot sign for are left out.
    ///
    /// # Errors
    /// Why no certificate can have these names, in words.
    pub fn names_of(
        &self,
        member: Option<&Member>,
        authority: Option<&Authority>,
    ) -> Result<Vec<String>, String> {
        let authority = authority.filter(|_| matches!(self.issuer, Issuer::Internal { .. }));
        let permitted = |name: &String| authority.is_none_or(|ca| ca.permits(name));
        let widen = "`peerage ca rotate --permit DOMAIN` and then `--finish` let it sign for more";
        let implied = (self.shape == Shape::Address).then_some(ADDRESS);
        let mut names = BTreeSet::new();
        for name in self.names.iter().map(String::as_str).chain(implied) {
            match (name.contains('{'), member) {
                (true, Some(member)) => {
                    names.extend(self.expanded(name, member).into_iter().filter(permitted));
                }
                (true, None) => return Err(format!("a shared certificate cannot name {name}")),
                (false, _) if permitted(&canonical(name)) => drop(names.insert(canonical(name))),
                (false, _) => {
                    return Err(format!("the Data Center's CA may not sign for {name}: {widen}"));
                }
            }
        }
        match names.len() {
            0 if authority.is_some() && !self.names.is_empty() => {
                Err(format!("the Data Center's CA may sign for none of its names: {widen}"))
            }
            0 => Err("it has no name: give it at least one".to_owned()),
            1..=NAMES_MAX => Ok(names.into_iter().collect()),
            _ => Err(format!("it has more than {NAMES_MAX} names: split it")),
        }
    }

    fn expanded(&self, name: &str, member: &Member) -> Vec<String> {
        if name != ADDRESS {
            return vec![canonical(&name.replace(NODE, &member.given_name))];
        }
        let mut hosts: Vec<_> = member.addresses.iter().map(|at| canonical(&at.host())).collect();
        if self.account().is_some() {
            hosts.retain(|host| host.parse::<IpAddr>().is_ok());
            // A public CA cannot reach private addresses. A node that has no others uses a private CA.
            if !hosts.iter().all(|host| Authority::is_private(host)) {
                hosts.retain(|host| !Authority::is_private(host));
            }
        }
        hosts
    }
}

fn canonical(name: &str) -> String {
    match name.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) => name.trim_end_matches('.').to_ascii_lowercase(),
    }
}
