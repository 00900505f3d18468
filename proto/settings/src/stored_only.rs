//! The types and fields that peerage stores and validates, but does not act on. They exist so that
//! settings from Proxmox VE survive an import, and for users' own templates and hooks.

use super::Section;

/// The section and the name of each type whose documents have no effect.
const TYPES: [(&str, &str); 2] = [("network", "eth"), ("network", "evpn")];

/// The fields without effect: their section, their types (empty for all), and their names.
const FIELDS: [(&str, &str, &str); 11] = [
    ("network", "vnet", "alias"),
    ("options", "", "console keyboard location next-id replication"),
    ("storage", "", "bwlimit format max-protected-backups prune-backups"),
    ("storage", "btrfs dir", "nocow"),
    ("storage", "iscsi pbs", "content"),
    ("storage", "cephfs", "fuse"),
    ("storage", "lvm", "base saferemove saferemove_throughput tagged_only"),
    ("storage", "pbs", "encryption-key master-pubkey namespace"),
    ("storage", "rbd", "krbd"),
    ("storage", "zfspool", "mountpoint"),
    ("time", "", "zone"),
];

impl Section {
    /// Returns whether documents of this type have no effect at all.
    pub fn is_type_stored_only(&self, type_name: &str) -> bool {
        TYPES.contains(&(self.name, type_name))
    }

    /// Returns whether a field has no effect in documents of this type. Without a type, returns
    /// whether it has none in any type.
    pub fn is_field_stored_only(&self, type_name: Option<&str>, field: &str) -> bool {
        type_name.is_some_and(|name| self.is_type_stored_only(name))
            || FIELDS.iter().any(|(section, types, fields)| {
                *section == self.name
                    && has_word(fields, field)
                    && (types.is_empty() || type_name.is_some_and(|name| has_word(types, name)))
            })
    }
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|candidate| candidate == word)
}
