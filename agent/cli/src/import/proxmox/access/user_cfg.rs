//! Parses user.cfg, which has one record a line, with fields that end in colons.

use std::collections::{BTreeMap, BTreeSet};

use peerage_api::guests::import::pve_config::decode_percent;

use super::acl::{Acl, AclRole};
use super::privileges::{Privileges, UNMAPPED, built_in_role, parse_privilege};
use crate::import::proxmox::syntax::split_list;
use crate::import::report::Report;

#[derive(Debug)]
pub(super) struct PveUser {
    pub(super) enabled: bool,
    /// The expiry in Unix seconds, or 0 for never.
    pub(super) expires: u64,
    pub(super) mail: String,
    /// The full name and the comment.
    pub(super) comment: String,
}

#[derive(Debug, Default)]
pub(super) struct PveGroup {
    pub(super) users: BTreeSet<String>,
    pub(super) comment: String,
}

/// The contents of user.cfg.
#[derive(Debug, Default)]
pub(in crate::import::proxmox) struct UserConfig {
    pub(super) users: BTreeMap<String, PveUser>,
    pub(super) groups: BTreeMap<String, PveGroup>,
    pub(super) acl: Acl,
    /// The comment of each pool, by its name.
    pub(in crate::import::proxmox) pools: BTreeMap<String, String>,
    roles: BTreeMap<String, Privileges>,
}

impl UserConfig {
    /// Returns the name of a guest's pool.
    pub(in crate::import::proxmox) fn pool_of(&self, vmid: &str) -> Option<&str> {
        self.acl.pools_of(&format!("/vms/{vmid}")).next()?.strip_prefix("/pool/")
    }

    pub(in crate::import::proxmox) fn parse(text: &str, report: &mut Report) -> Self {
        let mut config = Self::default();
        for (number, line) in (1..).zip(text.lines()) {
            let mut fields = line.split(':').map(str::trim);
            let kind = fields.next().unwrap_or_default();
            let fields: [&str; 7] = std::array::from_fn(|_| fields.next().unwrap_or_default());
            let is_valid = match kind {
                _ if line.trim().is_empty() || kind.starts_with('#') => true,
                _ if kind != "acl" && fields[0].is_empty() => false,
                "user" => config.add_user(fields),
                "acl" => config.add_acl_entries(fields, report),
                _ => config.add_record(kind, fields, report),
            };
            if !is_valid {
                report.skip(&format!("user.cfg:{number}"), "the record is malformed or unknown");
            }
        }
        config
    }

    pub(in crate::import::proxmox) fn mail_of(&self, user: &str) -> Option<&str> {
        Some(self.users.get(user)?.mail.as_str()).filter(|mail| !mail.is_empty())
    }

    pub(in crate::import::proxmox) fn has_group(&self, name: &str) -> bool {
        self.groups.contains_key(name)
    }

    /// Like the other `add_` methods, returns whether the record is valid.
    fn add_user(
        &mut self,
        [name, enabled, expires, first, last, mail, comment]: [&str; 7],
    ) -> bool {
        let expires = if expires.is_empty() { Ok(0) } else { expires.parse() };
        let Ok(expires) = expires else { return false };
        if !name.contains('@') {
            return false;
        }
        let mut parts = vec![format!("{first} {last}").trim().to_owned(), comment.to_owned()];
        parts.retain(|part| !part.is_empty());
        let comment = decode_percent(&parts.join(": "));
        let user = PveUser { enabled: enabled == "1", expires, mail: mail.to_owned(), comment };
        self.users.insert(name.to_owned(), user);
        true
    }

    fn add_record(&mut self, kind: &str, fields: [&str; 7], report: &mut Report) -> bool {
        let name = fields[0];
        let item = format!("{kind} {name}");
        match kind {
            "group" => {
                let [_, users, comment, ..] = fields;
                let group = self.groups.entry(name.to_owned()).or_default();
                group.users.extend(split_list(users).map(str::to_owned));
                group.comment = decode_percent(comment);
            }
            "role" => {
                let [_, privilege_names, ..] = fields;
                let privileges = self.roles.entry(name.to_owned()).or_default();
                for name in split_list(privilege_names) {
                    *privileges |= parse_privilege(name);
                }
                let unmapped =
                    split_list(privilege_names).filter(|name| parse_privilege(name) == UNMAPPED);
                let unmapped = Vec::from_iter(unmapped).join(", ");
                let mut reason = "its holders get the roles that match its privileges".to_owned();
                if !unmapped.is_empty() {
                    reason += &format!("; none matches {unmapped}");
                }
                report.skip(&item, &reason);
            }
            "pool" => {
                let [_, comment, vmids, storages, ..] = fields;
                let guests = split_list(vmids).map(|id| format!("/vms/{id}"));
                for path in guests.chain(split_list(storages).map(|id| format!("/storage/{id}"))) {
                    self.acl.add_pool_member(name, path);
                }
                self.pools.insert(name.to_owned(), decode_percent(comment));
            }
            "token" => report.skip(&item, "its secret cannot be imported: peerage token add"),
            _ => return false,
        }
        true
    }

    fn add_acl_entries(&mut self, fields: [&str; 7], report: &mut Report) -> bool {
        let [propagate, path, subjects, roles, ..] = fields;
        if path.is_empty() || subjects.is_empty() || roles.is_empty() {
            return false;
        }
        let segments = Vec::from_iter(path.split('/').filter(|segment| !segment.is_empty()));
        let path = format!("/{}", segments.join("/"));
        for name in split_list(roles) {
            let privileges = built_in_role(name).or_else(|| self.roles.get(name).copied());
            let role = AclRole { privileges, propagate: !matches!(propagate, "" | "0") };
            for subject in split_list(subjects) {
                if privileges.is_none() {
                    let reason = format!("the role {name} is unknown");
                    report.skip(&format!("acl {path} {subject}"), &reason);
                }
                self.acl.add_role(&path, subject, name, role);
            }
        }
        true
    }
}
