//! Finds the backup that a user has named as `STORAGE/VM[/TIME]`.

use std::collections::BTreeSet;

use peerage_api::vm_backups::{ListVmBackups, VmBackup};
use peerage_api::{ApiError, ErrorCode};

use crate::Client;
use crate::guests::selector::usage_error;

const HINT: &str = "`peerage guest backup list` shows the backups; for those on another node's \
                    local storage, add --on NODE";

/// Which backup a name stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    /// The newest backup whose time starts as given, even if it is damaged. Only the user may
    /// decide to fall back to an older backup.
    Newest,
    /// The only backup whose time starts as given. The time is required.
    Exact,
}

/// Returns the name of the node that was asked, and the backup.
pub(super) async fn select_backup(
    text: &str,
    node: Option<String>,
    choice: Choice,
    client: &Client,
) -> Result<(String, VmBackup), ApiError> {
    let parts: Vec<&str> = text.split_terminator('/').collect();
    // A backup's name starts with its time without colons, so the greatest name is the newest.
    let (storage, vm, time_prefix) = match parts[..] {
        [storage, vm] if choice == Choice::Newest => (storage, vm, String::new()),
        [storage, vm, time] if !time.is_empty() => (storage, vm, time.replace(':', "")),
        _ => {
            let message = format!("{text:?} does not name a backup: write STORAGE/VM/TIME");
            return Err(usage_error(message).hint(HINT));
        }
    };

    let request =
        ListVmBackups { node, storage: Some(storage.to_owned()), vm: Some(vm.to_owned()) };
    let list = client.call(&request).await?;
    let mut matches = list.backups;
    matches.retain(|backup| backup.id.backup.as_str().starts_with(&time_prefix));

    let uuids: BTreeSet<&str> = matches.iter().map(|backup| backup.id.uuid.as_str()).collect();
    if uuids.len() > 1 {
        let uuids: Vec<&str> = uuids.into_iter().collect();
        let message = format!(
            "several VMs were named {vm}: give the time too, or one of the UUIDs {}",
            uuids.join(", ")
        );
        return Err(usage_error(message).hint(HINT));
    }
    if choice == Choice::Exact && matches.len() > 1 {
        let message = format!("{text} matches {} backups: give the whole time", matches.len());
        return Err(usage_error(message).hint(HINT));
    }

    let Some(newest) = matches.iter().max_by_key(|backup| &backup.id.backup) else {
        let message = format!("{} has no backup {text}", list.node);
        let hint = match list.problems.first() {
            Some(problem) => problem.as_str(),
            None => HINT,
        };
        return Err(ApiError::new(ErrorCode::NotFound, message).hint(hint));
    };
    Ok((list.node, newest.clone()))
}

/// Returns the shortest name that selects a backup among `all`.
pub(super) fn unique_label(backup: &VmBackup, all: &[VmBackup]) -> String {
    let is_vm_renamed =
        all.iter().any(|other| other.id.uuid == backup.id.uuid && other.name != backup.name);
    let is_label_ambiguous = all.iter().any(|other| {
        other.name == backup.name && other.id != backup.id && other.label() == backup.label()
    });
    if is_vm_renamed || is_label_ambiguous { backup.id.to_string() } else { backup.label() }
}
