//! The snapshots of Proxmox VE guests. They are read from the guest's configuration, in which each
//! is a section, and changed with `qm` and `pct`.

use peerage_guest::EngineSnapshot;
use peerage_guest::vm::snapshot::{Snapshot, SnapshotChange, SnapshotList};
use peerage_inventory::Kind;
use percent_encoding::percent_decode_str;

use super::{config_folder, kind_of, read_files};
use crate::command::run_command_within;
use crate::discovery::EngineSite;
use crate::driver::EngineError;

pub(super) async fn list(site: &EngineSite, id: &str) -> Result<SnapshotList, EngineError> {
    let kind = kind_of(site, id).await?;
    let file = format!("local/{}/{id}.conf", config_folder(kind));
    let mut list = parse(&read_files(site, move |pve| pve.read_file(&file)).await?);
    if kind == Kind::Container {
        list.memory_unavailable =
            Some("Proxmox VE cannot save the memory of a container".to_owned());
    }
    Ok(list)
}

/// Parses a configuration. Its first section has no name, and describes the guest as it is now.
fn parse(config: &str) -> SnapshotList {
    let mut sections = vec![Snapshot::default()];
    for line in config.lines().map(str::trim_end) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            sections.push(Snapshot { name: name.to_owned(), ..Snapshot::default() });
        }
        let (key, value) = if let Some(comment) = line.strip_prefix('#') {
            ("description", comment)
        } else if let Some(pair) = line.split_once(": ") {
            pair
        } else {
            continue;
        };
        let Some(section) = sections.last_mut() else { continue };
        match key {
            "description" => {
                let decoded = percent_decode_str(value).decode_utf8_lossy();
                let text = format!("{}\n{decoded}", section.description);
                text.trim().clone_into(&mut section.description);
            }
            "parent" => section.parent = Some(value.to_owned()),
            "snaptime" => {
                section.time_ms =
                    value.parse::<u32>().map_or(0, |seconds| u64::from(seconds) * 1000)
            }
            "vmstate" => section.memory = true,
            "snapstate" => {
                section.problem =
                    Some("Proxmox VE has not finished taking or deleting this snapshot".to_owned())
            }
            _ => {}
        }
    }
    let current = sections.remove(0).parent;
    // Sections such as `[special:cloudinit]` and `[PENDING]` are not snapshots.
    sections.retain(|section| !section.name.contains(':') && section.name != "PENDING");
    SnapshotList { snapshots: sections, current, ..SnapshotList::default() }
}

pub(super) async fn change(site: &EngineSite, request: &EngineSnapshot) -> Result<(), EngineError> {
    let id = request.guest.id.as_str();
    let program = if kind_of(site, id).await? == Kind::Vm { "qm" } else { "pct" };
    let mut options = Vec::new();
    let command = match &request.change {
        SnapshotChange::Add { description, memory, .. } => {
            if !description.is_empty() {
                options.push(format!("--description={description}"));
            }
            if *memory {
                options.push("--vmstate=1".to_owned());
            }
            "snapshot"
        }
        SnapshotChange::Rollback(_) | SnapshotChange::DestructiveRollback(..) => {
            if request.is_running {
                options.push("--start=1".to_owned());
            }
            "rollback"
        }
        SnapshotChange::Remove(_) => "delsnapshot",
    };
    let mut argv = vec![program, command, id, request.change.name()];
    argv.extend(options.iter().map(String::as_str));
    run_command_within(None, &argv, EngineSnapshot::TIMEOUT).await.map(drop)
}
