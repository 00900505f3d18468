//! Reads the files of /etc/pve, or of a copy of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::{fs, io};

use peerage_api::text::decode_text;
use peerage_api::{ApiError, ErrorCode};
use serde_json::Value;

use super::syntax::{Section, parse_sections};
use crate::import::report::{Outcome, Report};

/// Maximum size of a file. Proxmox VE's own file system allows far less.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// A directory with none of these is not Proxmox VE's.
const KNOWN_ENTRIES: [&str; 10] = [
    "domains.cfg",
    "storage.cfg",
    "datacenter.cfg",
    "user.cfg",
    "notifications.cfg",
    "status.cfg",
    "jobs.cfg",
    "firewall",
    "priv/acme/plugins.cfg",
    "sdn",
];

/// The files that are not imported, with the reason. A name that ends in a slash is a directory.
const UNSUPPORTED_FILES: &[(&str, &str)] = &[
    (
        "vzdump.cron",
        "only the backup jobs in jobs.cfg are imported; Proxmox VE keeps running these",
    ),
    (
        "sdn/firewall/",
        "peerage filters each guest, and not a whole vnet: see `peerage guide firewall`",
    ),
    (
        "ha/resources.cfg",
        "peerage has no high availability; Proxmox VE keeps managing these guests",
    ),
    ("ha/groups.cfg", "peerage has no high availability"),
    ("ha/rules.cfg", "peerage has no high availability"),
    ("replication.cfg", "replication jobs are not imported; see `peerage guide replication`"),
    ("mapping/", "peerage has no resource mappings"),
    ("sdn/ipams.cfg", "peerage has no IPAM"),
    ("sdn/dns.cfg", "peerage does not register guests in DNS"),
    ("sdn/fabrics.cfg", "peerage has no fabrics"),
    ("ceph.conf", "peerage does not manage Ceph"),
    ("notification-templates/", "peerage has no notification templates"),
    ("priv/tfa.cfg", "second factors cannot be imported; enroll again: peerage user totp NAME"),
];

/// The configuration directory of Proxmox VE.
#[derive(Debug)]
pub(in crate::import) struct ConfigDir(pub(super) PathBuf);

impl ConfigDir {
    /// Checks that `path` is a readable directory with Proxmox VE's files.
    pub(in crate::import) fn open(path: PathBuf) -> Result<Self, ApiError> {
        let where_hint = "run this on a Proxmox VE node, or name a copy of its /etc/pve";
        if let Err(error) = fs::read_dir(&path) {
            let (code, hint) = match error.kind() {
                io::ErrorKind::NotFound => (ErrorCode::NotFound, where_hint),
                io::ErrorKind::PermissionDenied => (ErrorCode::Forbidden, "run this as root"),
                _ => (ErrorCode::Failed, where_hint),
            };
            let message = format!("cannot read the directory {}: {error}", path.display());
            return Err(ApiError::new(code, message).hint(hint));
        }
        if KNOWN_ENTRIES.iter().all(|name| matches!(path.join(name).try_exists(), Ok(false))) {
            let message = format!("{} has no configuration of Proxmox VE", path.display());
            let hint = format!("{where_hint}; /etc/pve is empty while pve-cluster is stopped");
            return Err(ApiError::new(ErrorCode::NotFound, message).hint(hint));
        }
        Ok(Self(path))
    }

    /// Reads a file. A missing one is empty, as it is for Proxmox VE.
    pub(super) fn read(&self, name: &str) -> io::Result<String> {
        let path = self.0.join(name);
        match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error),
            Ok(file) if !file.is_file() => Err(io::Error::other("it is not a regular file")),
            Ok(file) if file.len() > FILE_BYTES_MAX => Err(io::ErrorKind::FileTooLarge.into()),
            Ok(_) => Ok(decode_text(&fs::read(path)?)?),
        }
    }

    /// Reads a file that `item` needs. Returns `None` and reports the item if it is unreadable.
    pub(super) fn read_for(&self, item: &str, name: &str, report: &mut Report) -> Option<String> {
        let text = self.read(name);
        if let Err(error) = &text {
            report.record(Outcome::Failed, item, &format!("cannot read {name}: {error}"));
        }
        text.ok()
    }

    /// Reads a file. An unreadable one is reported and treated as empty.
    pub(super) fn read_or_report(&self, name: &str, report: &mut Report) -> String {
        self.read_for(name, name, report).unwrap_or_default()
    }

    pub(super) fn sections(&self, name: &str, report: &mut Report) -> Vec<Section> {
        parse_sections(name, &self.read_or_report(name, report), report)
    }

    /// Returns the nodes of the Proxmox VE cluster, each with the IDs of its guests.
    pub(super) fn guests_by_node(&self, report: &mut Report) -> BTreeMap<String, BTreeSet<String>> {
        let mut nodes = BTreeMap::<_, BTreeSet<_>>::new();
        for node in self.list("nodes") {
            let files =
                ["qemu-server", "lxc"].map(|kind| self.list(&format!("nodes/{node}/{kind}")));
            let ids = files.iter().flatten().filter_map(|file| file.strip_suffix(".conf"));
            nodes.insert(node, ids.map(str::to_owned).collect());
        }
        // A copy may have only this index, which the cluster file system generates.
        let index: Value =
            serde_json::from_str(&self.read_or_report(".vmlist", report)).unwrap_or_default();
        for (id, guest) in index["ids"].as_object().into_iter().flatten() {
            if let Some(node) = guest["node"].as_str() {
                nodes.entry(node.to_owned()).or_default().insert(id.clone());
            }
        }
        for ids in nodes.values_mut() {
            ids.retain(|id| id.parse::<u32>().is_ok());
        }
        nodes
    }

    pub(super) fn is_container(&self, node: &str, vmid: &str) -> bool {
        self.0.join(format!("nodes/{node}/lxc/{vmid}.conf")).exists()
    }

    pub(super) fn report_unsupported_files(&self, report: &mut Report) {
        for (name, reason) in UNSUPPORTED_FILES {
            if self.has_content(name) {
                report.skip(name, reason);
            }
        }
        for node in self.list("nodes") {
            let config = format!("nodes/{node}/config");
            let firewall = format!("nodes/{node}/host.fw");
            let text = self.read(&config).unwrap_or_default();
            if text.lines().any(|line| line.starts_with("acme")) {
                let why = "certificate domains are not imported; add them with: peerage cert add";
                report.skip(&config, why);
            }
            if self.has_content(&firewall) {
                report.skip(&firewall, "it filters the host, and peerage filters only guests");
            }
        }
        if self.list("priv/acme").iter().any(|name| name != "plugins.cfg") {
            let why = "ACME accounts are not imported; register one with: peerage acme account add";
            report.skip("priv/acme/", why);
        }
    }

    /// Returns whether a directory has entries, or a file has more than what Proxmox VE puts in a new one.
    pub(super) fn has_content(&self, name: &str) -> bool {
        if name.ends_with('/') {
            return !self.list(name).is_empty();
        }
        let Ok(text) = self.read(name) else { return self.0.join(name).exists() };
        text.lines().any(|line| {
            !line.trim().is_empty() && !line.starts_with('#') && !line.starts_with("PATH=")
        })
    }

    fn list(&self, name: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(self.0.join(name)).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }
}
