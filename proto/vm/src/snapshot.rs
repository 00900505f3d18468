//! libvirt's records of snapshots (its `formatsnapshot.rst`), and the spec after a rollback.
//!
//! A *record* is the `<domainsnapshot>` XML that libvirt keeps about a snapshot. The data of an
//! *internal* snapshot is in the VM's qcow2 disks, while an *external* one has files of its own.

use peerage_guest::vm::snapshot::Snapshot;

use crate::domain::Domain;
use crate::plan::repair_boot_order;
use crate::spec::{Disk, VmSpec, Volume};
use crate::storage::DiskSource;
use crate::xml::{Element, element, escape, parse, parse_at, select, text, value};
use crate::{Result, fail};

/// Parses a record. Returns the snapshot, and `true` if the snapshot is external.
///
/// # Errors
/// It is not well-formed.
pub fn parse_snapshot(xml: &str) -> Result<(Snapshot, bool)> {
    let document = parse(xml)?;
    let root = document.root_element();
    let time_s: u32 = parse_at(root, "creationTime").unwrap_or(0);
    let snapshot = Snapshot {
        name: text(root, "name").unwrap_or_default(),
        parent: text(root, "parent/name"),
        description: text(root, "description").unwrap_or_default(),
        time_ms: u64::from(time_s) * 1000,
        memory: value(root, "memory@snapshot").is_some_and(|mode| mode != "no"),
        problem: None,
    };

    let parts = [select(root, "disks/disk"), select(root, "memory")].concat();
    let is_external = parts.iter().any(|part| part.attribute("snapshot") == Some("external"));
    Ok((snapshot, is_external))
}

fn snapshot_element(snapshot: &Snapshot) -> Element {
    element("domainsnapshot")
        .child(element("name").text(&snapshot.name))
        .child(element("description").text(&snapshot.description))
}

/// Returns the XML with which libvirt takes a snapshot that includes the memory.
pub fn request_xml(snapshot: &Snapshot) -> String {
    snapshot_element(snapshot).markup("<memory snapshot='internal'/>").to_string()
}

/// Returns the record of a snapshot that the disks already have. libvirt cannot take a snapshot of
/// a running VM without its memory, so such a record describes a snapshot of a stopped VM.
///
/// # Errors
/// `definition`, which is the domain's XML from libvirt, is not well-formed.
pub fn record_xml(snapshot: &Snapshot, definition: &str) -> Result<String> {
    let disks = Domain::parse(definition)?
        .disks
        .into_iter()
        .map(|disk| element("disk").set("name", disk.target).set("snapshot", "internal"));
    let parent =
        snapshot.parent.as_ref().map(|name| element("parent").child(element("name").text(name)));
    let state = if snapshot.memory {
        "<state>running</state><memory snapshot='internal'/>"
    } else {
        "<state>shutoff</state><memory snapshot='no'/>"
    };
    let record = snapshot_element(snapshot)
        .markup(state)
        .child(element("creationTime").text(snapshot.time_ms / 1000))
        .children(parent)
        .child(element("disks").children(disks));
    // The builder takes only constant markup, so the definitions are spliced in as the last children.
    let inactive = if snapshot.memory { as_inactive_domain(definition) } else { None };
    let inactive = inactive.unwrap_or_default();
    let end = format!("{definition}{inactive}</domainsnapshot>");
    Ok(record.to_string().replace("</domainsnapshot>", &end))
}

/// Without this element, libvirt's revert of a renamed domain defines it under its former name too.
fn as_inactive_domain(definition: &str) -> Option<String> {
    let contents = definition.trim().strip_prefix("<domain")?.strip_suffix("</domain>")?;
    Some(format!("<inactiveDomain{contents}</inactiveDomain>"))
}

/// Returns the hardware into which the memory of a snapshot is loaded, or `None` if the snapshot has
/// no memory. `spec` is the VM's spec at that time, which may have had pending changes.
///
/// # Errors
/// The record is not well-formed.
pub fn running_hardware(xml: &str, spec: &VmSpec) -> Result<Option<VmSpec>> {
    let (snapshot, _is_external) = parse_snapshot(xml)?;
    let document = parse(xml)?;
    let domains = select(document.root_element(), "domain");
    if !snapshot.memory {
        return Ok(None);
    }
    let Some(node) = domains.first() else { return Ok(None) };

    let domain = Domain::parse(&xml[node.range()])?;
    let running = domain.running_spec(&spec.without_secrets());
    // Memory cannot be loaded into hardware that lacks anything.
    let is_complete = domain.differences(&running)?.is_empty();
    Ok(is_complete.then_some(running))
}

/// Returns whether the record of a snapshot names the volume of this disk.
pub fn includes_disk(xml: &str, disk: &Disk) -> bool {
    match disk.source() {
        DiskSource::Rbd(image) => {
            xml.contains(&format!("'{}/{}'", escape(image.pool), escape(image.name)))
        }
        DiskSource::File(_) | DiskSource::Block(_) => xml.contains(&quoted_source(disk)),
    }
}

/// Returns a record in which the volume of `old` is replaced by that of `new`. If `new` has no
/// direct I/O, the disk's cache and I/O modes are replaced too.
pub fn with_moved_disk(xml: &str, old: &Disk, new: &Disk) -> String {
    let mut moved = String::new();
    for part in xml.split_inclusive("<disk ") {
        let mut text = part.replace(&quoted_source(old), &quoted_source(new));
        if includes_disk(part, old) && !new.is_direct {
            text = text
                .replace(" cache='none'", " cache='writeback'")
                .replace(" cache='directsync'", " cache='writethrough'")
                .replace(" io='native'", "");
        }
        moved.push_str(&text);
    }
    moved
}

fn quoted_source(disk: &Disk) -> String {
    format!("'{}'", escape(disk.source().name()))
}

impl VmSpec {
    /// Returns whether a key or the password that the VM had in the spec `old` is no longer valid.
    pub fn revokes_login_of(&self, old: &Self) -> bool {
        let settings = self.cloud_init.as_ref().zip(old.cloud_init.as_ref());
        settings.is_some_and(|(current, old)| current.revokes_login_of(old))
    }
}

/// Returns the VM's spec (its stored description) after a rollback. `saved` is the spec from the
/// time of the snapshot, with only the disks that are in the snapshot.
///
/// The hardware comes from `saved`, while the name and the options stay as in `current`. A disk
/// that was added after the snapshot is detached, and keeps its data. A device of the host that
/// was removed since does not come back, because adding one needs a privilege.
///
/// # Errors
/// The VM no longer has a disk of the snapshot.
pub fn rolled_back_spec(current: &VmSpec, saved: &VmSpec) -> Result<VmSpec> {
    check_saved_disks_exist(current, saved)?;

    let mut disks = Vec::new();
    for disk in &current.disks {
        match saved.disk_on(&disk.volume_id()) {
            Some(saved_disk) => {
                let mut restored = saved_disk.clone();
                restored.settings.backup = disk.settings.backup;
                if let Volume::Rbd(_) = &disk.chain.volume {
                    // Its user and the storage of its lease may have changed.
                    restored.chain.volume.clone_from(&disk.chain.volume);
                }
                disks.push(restored);
            }
            None => disks.push(Disk { is_detached: true, ..disk.clone() }),
        }
    }
    let VmSpec { platform, nics, devices, cd, cd_port, further_cds, boot, .. } = saved.clone();
    let mut spec = VmSpec {
        platform,
        nics,
        devices,
        cd,
        cd_port,
        further_cds,
        boot,
        disks,
        ..current.clone()
    };
    // Only root can open a port, by adopting a VM.
    spec.platform.settings.spice_port =
        current.platform.settings.spice_port.filter(|_| spec.platform.settings.spice);
    spec.retain_devices(|device| current.has_device_like(device));
    if spec.devices.len() < saved.devices.len() {
        repair_boot_order(&mut spec, saved);
    }
    Ok(spec)
}

/// Checks that the VM still has each saved disk, with the same volume, index and backing files.
fn check_saved_disks_exist(current: &VmSpec, saved: &VmSpec) -> Result<()> {
    for saved_disk in &saved.disks {
        let is_present = current.disk_on(&saved_disk.volume_id()).is_some_and(|disk| {
            disk.index == saved_disk.index && disk.chain.bases == saved_disk.chain.bases
        });
        if !is_present {
            fail!(
                Refused,
                "{} was removed or replaced after the snapshot was taken",
                saved_disk.name()
            );
        }
    }
    Ok(())
}
