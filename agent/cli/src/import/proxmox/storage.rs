//! Maps storage.cfg, and the secrets in priv/storage and priv/ceph, to `storage/`.

use serde_json::{Value, json};

use super::syntax::{Section, split_list, split_properties};
use super::{ConfigDir, MANAGED_BY_PVE};
use crate::import::documents::Draft;
use crate::import::report::Report;

/// The ports that a Ceph client tries when a monitor's address has none.
const CEPH_PORTS: [&str; 2] = ["3300", "6789"];

pub(super) fn map_storage(dir: &ConfigDir, report: &mut Report) -> Vec<Draft> {
    let mut sections = dir.sections("storage.cfg", report);
    // Proxmox VE has `local` even if the file lacks it.
    if !sections.is_empty() && sections.iter().all(|section| section.id != "local") {
        let entries = vec![("path".to_owned(), "/var/lib/vz".to_owned())];
        sections.push(Section { kind: "dir".to_owned(), id: "local".to_owned(), entries });
    }
    sections.iter().filter_map(|section| map_section(section, dir, report)).collect()
}

fn map_section(section: &Section, dir: &ConfigDir, report: &mut Report) -> Option<Draft> {
    let mut draft = section.to_draft("storage");
    draft.disable(MANAGED_BY_PVE);
    for (key, limit) in split_properties(&draft.take("bwlimit").unwrap_or_default(), "default") {
        match key {
            "default" => draft.set("bwlimit", limit),
            _ => report.skip(&draft.item(&format!("bwlimit.{key}")), "a storage has one limit"),
        }
    }
    if let Some(count) = draft.take("maxfiles") {
        let rule =
            if count == "0" { json!({"keep-all": true}) } else { json!({"keep-last": count}) };
        draft.set_default("prune-backups", rule);
    }
    if let Some(mkdir) = draft.take("mkdir") {
        draft.set_default("create-base-path", &*mkdir);
        draft.set_default("create-subdirs", mkdir);
    }
    if let Some(dirs) = draft.take("content-dirs") {
        draft.set("content-dirs", Value::from_iter(split_properties(&dirs, "")));
    }
    if let Some(monitors) = draft.take("monhost") {
        let mut hosts = Vec::new();
        for (host, port) in split_list(&monitors).map(split_port) {
            if let Some(port) = port.filter(|port| !CEPH_PORTS.contains(port)) {
                let reason = format!("peerage cannot store the port {port} of {host}");
                report.skip(&draft.item("monhost"), &reason);
            }
            if !hosts.contains(&host) {
                hosts.push(host);
            }
        }
        draft.set("monhost", hosts);
    }
    add_secrets(&mut draft, section, dir, report)?;
    Some(draft)
}

/// Splits `HOST:PORT` or `[IPV6]:PORT`. The port is optional.
fn split_port(address: &str) -> (&str, Option<&str>) {
    if let Some((host, rest)) = address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return (host, rest.strip_prefix(':'));
    }
    match address.split_once(':') {
        Some((host, port)) if !port.contains(':') => (host, Some(port)),
        _ => (address, None),
    }
}

/// Adds the secrets of a storage. Returns `None` if one is unreadable, so that a later run can
/// import the storage whole.
fn add_secrets(
    draft: &mut Draft,
    section: &Section,
    dir: &ConfigDir,
    report: &mut Report,
) -> Option<()> {
    // Each is a field, its file's directory and extension, and a key that implies the file.
    let secrets: &[_] = match section.kind.as_str() {
        "cifs" => &[("password", "storage", "pw", "username")],
        "pbs" => &[
            ("password", "storage", "pw", "username"),
            ("encryption-key", "storage", "enc", "encryption-key"),
            ("master-pubkey", "storage", "master.pem", "master-pubkey"),
        ],
        "rbd" => &[("keyring", "ceph", "keyring", "monhost")],
        "cephfs" => &[("keyring", "ceph", "secret", "monhost")],
        _ => &[],
    };
    for (field, folder, extension, implied_by) in secrets {
        // In storage.cfg, these keys hold only a fingerprint or a flag.
        draft.take(field);
        let file = format!("priv/{folder}/{}.{extension}", section.id);
        let text = dir.read_for(&draft.path, &file, report)?;
        let secret = match (*field, section.kind.as_str()) {
            ("password", "cifs") => {
                text.lines().find_map(|line| line.strip_prefix("password=")).unwrap_or_default()
            }
            ("password", _) | ("keyring", "cephfs") => text.lines().next().unwrap_or_default(),
            _ => &text,
        };
        if !secret.is_empty() {
            draft.set(field, secret);
        } else if !section.values(implied_by).is_empty() {
            report.skip(&draft.item(field), &format!("it is not in {file}"));
        }
    }
    Some(())
}
