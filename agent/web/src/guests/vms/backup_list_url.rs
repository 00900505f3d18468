//! The URLs of the backup list and the restore form.

use peerage_api::text::url_encoded;
use peerage_api::vm_backups::BackupRef;

pub(super) const PATH: &str = "/backup/vms";

/// Returns the address of the backups of a VM that a node sees.
pub(super) fn url(node: &str, vm: &str) -> String {
    format!("{PATH}?node={}&vm={}", url_encoded(node, false), url_encoded(vm, false))
}

/// Returns the address of the form that restores a backup. `node` gets a new VM.
pub(super) fn restore_url(node: &str, id: &BackupRef) -> String {
    let segments = [node, &id.storage, id.uuid.as_str(), id.backup.as_str()];
    format!("{PATH}/{}", segments.map(|segment| url_encoded(segment, false)).join("/"))
}
