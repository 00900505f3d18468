//! The URLs of the backup list and the restore form.

use peerage_api::guests::backups::BackupRef;
use peerage_api::text::url_encoded;

pub(crate) const PATH: &str = "/backup/vms";

/// Returns the address of the backups of a VM that a node sees.
pub(crate) fn url(node: &str, vm: &str) -> String {
    format!("{PATH}?node={}&vm={}", url_encoded(node, false), url_encoded(vm, false))
}

/// Returns the address of the form that restores a backup. `node` gets a new VM.
pub(crate) fn restore_url(node: &str, id: &BackupRef) -> String {
    let segments = [node, &id.storage, id.uuid.as_str(), id.backup.as_str()];
    format!("{PATH}/{}", segments.map(|segment| url_encoded(segment, false)).join("/"))
}
