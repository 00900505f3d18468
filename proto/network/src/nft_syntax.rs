//! The parts of nftables rules that several tables share.

use super::plan::{Cidr, LinkName};

/// An nftables table that peerage owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftTable<'p> {
    /// Its family and name.
    pub name: &'static str,
    /// A script for `nft -f` that replaces the table atomically, or removes it if it has no rules.
    pub script: String,
    /// The IDs of the documents that have rules in it.
    pub documents: Vec<&'p str>,
}

impl<'p> NftTable<'p> {
    /// Returns a table with these chains and sets, which is removed unless a document needs it.
    pub(super) fn new(name: &'static str, documents: Vec<&'p str>, body: &str) -> Self {
        // Deleting a missing table is an error, and creating an existing one is not.
        let mut script = format!("table {name}\ndelete table {name}\n");
        if !documents.is_empty() {
            script += &format!("table {name} {{\n{body}\n}}\n");
        }
        Self { name, script, documents }
    }
}

/// A rule, after the ID of its document.
pub(super) type Rule<'p> = (&'p str, String);

pub(super) fn family(network: &Cidr) -> &'static str {
    if network.address().is_ipv6() { "ip6" } else { "ip" }
}

pub(super) fn name_set<'p>(names: impl Iterator<Item = &'p LinkName>) -> String {
    format!("{{ {} }}", Vec::from_iter(names.map(|name| format!("\"{name}\""))).join(", "))
}
