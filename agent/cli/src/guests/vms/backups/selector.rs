//! Finds the backup that a user has named as `STORAGE/VM[/TIME]`.

use std::collections::BTreeSet;

use peerage_api::guests::backups::{ListVmBackups, VmBackup, VmBackupList};
use peerage_api::guests::vms::VmId;
use peerage_api::guests::{Guest, ListGuests};
use peerage_api::{ApiError, ErrorCode};

use crate::guests::selector::usage_error;
use crate::{Client, Console};

const HINT: &str = "`peerage guest backup list` shows the backups";

/// Whose storages are searched.
pub(super) enum Nodes {
    Only(String),
    /// All nodes, beginning with the named one, or else with this one.
    All(Option<String>),
}

/// Which backup a name stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    /// The newest backup whose time starts as given, even if it is damaged. Only the user may
    /// decide to fall back to an older backup.
    Newest,
    /// The only backup whose time starts as given. The time is required.
    Exact,
}

/// The parts of `STORAGE/VM[/TIME]`.
struct Selector<'t> {
    storage: &'t str,
    vm: &'t str,
    /// The start of the time, without colons, as it is written in the names of backups.
    time_prefix: Option<String>,
}

fn parse_selector(text: &str, choice: Choice) -> Result<Selector<'_>, ApiError> {
    let parts: Vec<&str> = text.split_terminator('/').collect();
    match parts[..] {
        [storage, vm] if choice == Choice::Newest => {
            Ok(Selector { storage, vm, time_prefix: None })
        }
        [storage, vm, time] if !time.is_empty() => {
            Ok(Selector { storage, vm, time_prefix: Some(time.replace(':', "")) })
        }
        _ => {
            let message = format!("{text:?} does not name a backup: write STORAGE/VM/TIME");
            Err(usage_error(message).hint(HINT))
        }
    }
}

/// Finds the backup that `text` names. Returns the name of the first of `nodes`, and the backup.
pub(super) async fn select_backup(
    text: &str,
    nodes: Nodes,
    choice: Choice,
    client: &Client,
    console: &mut Console,
) -> Result<(String, VmBackup), ApiError> {
    let Selector { storage, vm, time_prefix } = parse_selector(text, choice)?;
    let (node, all_nodes) = match nodes {
        Nodes::Only(node) => (Some(node), false),
        // A forwarded request cannot be passed on to other nodes.
        Nodes::All(first) => (first, !client.is_forwarding()),
    };
    let request = ListVmBackups {
        node,
        storage: Some(storage.to_owned()),
        vm: Some(vm.to_owned()),
        all_nodes,
    };
    let list = fetch_backups(&request, client).await?;
    let mut matches = list.backups;
    if let Some(prefix) = &time_prefix {
        matches.retain(|backup| backup.id.backup.as_str().starts_with(prefix));
    }
    prefer_first_node(&mut matches, choice);

    let uuids: BTreeSet<&str> = matches.iter().map(|backup| backup.id.uuid.as_str()).collect();
    if uuids.len() > 1 {
        let message = format!(
            "several VMs were named {vm}: give the time too, or one of the UUIDs {}",
            Vec::from_iter(uuids).join(", ")
        );
        return Err(usage_error(message).hint(HINT));
    }
    if choice == Choice::Exact && matches.len() > 1 {
        let message = format!("{text} matches {} backups: give the whole time", matches.len());
        return Err(usage_error(message).hint(HINT));
    }

    // Of the copies of the newest backup, the first in the list is taken.
    let Some(newest) = matches.iter().rev().max_by_key(|backup| backup.recency()) else {
        let message = if all_nodes {
            format!("no backup {text} was found")
        } else {
            format!("{} has no backup {text}", list.node)
        };
        let hint = list.problems.first().map_or(HINT, String::as_str);
        return Err(ApiError::new(ErrorCode::NotFound, message).hint(hint));
    };
    // A node that has not answered may have a newer backup.
    for problem in &list.problems {
        console.warn(problem);
    }
    Ok((list.node, newest.clone()))
}

/// Lists backups. A name selects those that were made under it, and all of the VM that has it now.
pub(super) async fn fetch_backups(
    request: &ListVmBackups,
    client: &Client,
) -> Result<VmBackupList, ApiError> {
    let mut list = client.call(request).await?;
    let Some(name) = request.vm.as_ref().filter(|vm| vm.parse::<VmId>().is_err()) else {
        return Ok(list);
    };
    // A user may have the right to a backup without that to list VMs.
    let Ok(Some(vm)) = find_existing_vm(name, None, client).await else { return Ok(list) };

    let current =
        client.call(&ListVmBackups { vm: Some(vm.key.clone()), ..request.clone() }).await?;
    list.backups.retain(|backup| backup.id.uuid.as_str() != vm.key);
    list.backups.extend(current.backups);
    list.backups.sort_by(|a, b| b.id.backup.cmp(&a.id.backup));
    for problem in current.problems {
        if !list.problems.contains(&problem) {
            list.problems.push(problem);
        }
    }
    Ok(list)
}

/// Returns the VM or container with this name or UUID, if there is exactly one. Ignores stale data.
pub(super) async fn find_existing_vm(
    name_or_uuid: &str,
    node: Option<&str>,
    client: &Client,
) -> Result<Option<Guest>, ApiError> {
    let mut vms = client.call(&ListGuests::of_manageable_engines()).await?;
    vms.retain(|vm| {
        let is_named = vm.name.eq_ignore_ascii_case(name_or_uuid) || vm.key == name_or_uuid;
        let is_on_node =
            node.is_none_or(|node| vm.node.eq_ignore_ascii_case(node) || vm.node_id == node);
        // Only an outdated entry of the list has an age.
        let is_current = vm.age_s.is_none();
        vm.is_manageable() && is_named && is_on_node && is_current
    });
    if vms.len() == 1 { Ok(vms.pop()) } else { Ok(None) }
}

/// Keeps other nodes from making a name ambiguous that the first node knows. They can only add a
/// newer backup of the same VM. `stored_on` is set only for the backups of other nodes.
fn prefer_first_node(matches: &mut Vec<VmBackup>, choice: Choice) {
    let Some(local) = matches.iter().find(|backup| backup.stored_on.is_none()) else { return };
    let uuid = local.id.uuid.clone();
    matches.retain(|backup| {
        let is_on_first_node = backup.stored_on.is_none();
        let may_be_newer = choice == Choice::Newest && backup.id.uuid == uuid;
        is_on_first_node || may_be_newer
    });
}

/// Returns a name that selects only this backup in `list`. That is its label, STORAGE/VM/TIME,
/// unless the VM was renamed or another backup has the same label. Then it is the full ID, which
/// has the VM's UUID.
pub(super) fn unique_label(backup: &VmBackup, list: &[VmBackup]) -> String {
    let is_vm_renamed =
        list.iter().any(|other| other.id.uuid == backup.id.uuid && other.name != backup.name);
    let is_label_ambiguous = list.iter().any(|other| {
        other.name == backup.name && other.id != backup.id && other.label() == backup.label()
    });
    if is_vm_renamed || is_label_ambiguous { backup.id.to_string() } else { backup.label() }
}
