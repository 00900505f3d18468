//! The vendor-data: a script that cloud-init runs at each boot, before its modules.
//!
//! It limits a new [revision](super::history) to what has changed, and fills gaps of cloud-init on
//! BSD and with ifupdown. Being vendor-data, it also works beside a user's own user-data.

use std::iter;

use peerage_guest::vm::VmId;

use super::network::card_name;
use super::settings::CloudInit;

const SCRIPT: &str = include_str!("boothook.sh");

impl CloudInit {
    /// Returns the script for the VM `id`.
    pub(super) fn boothook(&self, id: &VmId, macs: &[(u8, &str)]) -> String {
        let history = &self.history;
        let gateways = self.gateways.iter();
        let on_link_gateways = to_words(gateways.filter(|gateway| !self.is_in_subnets(gateway)));
        let revoked_keys =
            history.revoked_keys.iter().map(|key| format!("{}:{}", key.revision, key.base64));
        let card = macs.first().map(|(index, _)| card_name(*index));
        let ssh_passwords = if self.accepts_ssh_password() == Some(true) { "yes" } else { "no" };
        // Otherwise the user-data does not name the password that is valid in the guest. A recovery
        // without the secrets has lost the hash, but has not revoked it.
        let knows_password =
            self.password_hash.is_some() || self.user_data.is_some() || history.is_password_cleared;
        let manages_password =
            knows_password && (history.password > 0 || (!self.is_restored && self.has_login()));
        let variables = [
            // A prefix for all paths, which only tests set.
            ("root", String::new()),
            ("instance_id", history.instance_id(id)),
            ("vm_ids", to_words(iter::once(id).chain(&history.earlier_ids))),
            ("keeps_host_keys", self.is_restored.to_string()),
            ("hostname_revision", history.hostname.to_string()),
            ("ssh_keys_revision", history.ssh_keys.to_string()),
            ("password_revision", history.password.to_string()),
            ("user_data_revision", history.user_data.to_string()),
            ("revoked_keys", to_words(revoked_keys)),
            ("manages_password", manages_password.to_string()),
            ("ssh_password_revision", history.ssh_password.to_string()),
            ("ssh_passwords", ssh_passwords.to_owned()),
            ("replaces_login", self.replaces_login_of_source().to_string()),
            ("source_user", history.source_user.clone().unwrap_or_default()),
            ("group", self.user.clone().unwrap_or_default()),
            ("network_id", self.network_id(id, macs)),
            ("card", card.unwrap_or_default()),
            ("on_link_gateways", on_link_gateways),
            ("dns_servers", to_words(self.dns.iter())),
        ];
        let mut script = "#cloud-boothook\n#!/bin/sh\n".to_owned();
        for (name, value) in variables {
            script += &format!("{name}={}\n", shell_quote(&value));
        }
        script + SCRIPT
    }
}

fn to_words(items: impl Iterator<Item = impl ToString>) -> String {
    let words: Vec<String> = items.map(|item| item.to_string()).collect();
    words.join(" ")
}

pub(crate) fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
