//! The sentences that name the kind of a guest. Each is whole, so that it can be translated.

use std::fmt::Display;

use peerage_guest::vm::{RelocationStep, VmDetails, VmRequest};
use peerage_inventory::Kind;

/// Returns the last line of a task that has succeeded.
pub(crate) fn describe_success(
    request: &VmRequest,
    VmDetails { id, name, .. }: &VmDetails,
) -> String {
    if id.is_container() {
        return match request {
            VmRequest::Change(..) => format!("the container {name} was changed"),
            VmRequest::Remove(..) | VmRequest::RemoveKeepingDisks(..) => {
                format!("the container {name} was removed")
            }
            VmRequest::Backup(_) => format!("the container {name} was restored"),
            _ => format!("the container {name} was created"),
        };
    }
    match request {
        VmRequest::Relocate(.., RelocationStep::Compare) => {
            format!("the VM {name} can follow its storage")
        }
        VmRequest::Change(..) | VmRequest::Relocate(..) => format!("the VM {name} was changed"),
        VmRequest::Remove(..) | VmRequest::RemoveKeepingDisks(..) => {
            format!("the VM {name} was removed")
        }
        VmRequest::Ownership(_) | VmRequest::Replica(_) => format!("the VM {name} was recovered"),
        VmRequest::Adopt(_) => format!("the VM {name} was adopted"),
        VmRequest::UndoAdoption(_) => format!("the VM {name} was given back to libvirt"),
        VmRequest::Backup(restore) if restore.single_disk().is_some() => {
            format!("a disk of the backup was added to the VM {name}")
        }
        VmRequest::Backup(_) => format!("the VM {name} was restored"),
        _ => format!("the VM {name} was created"),
    }
}

/// Says that a clone was created on the node with this `name`.
pub fn describe_delivery(vm: &VmDetails, name: &str) -> String {
    match vm.id.kind() {
        Kind::Vm => format!("the VM {vm} was created on {name}", vm = vm.name),
        Kind::Container => format!("the container {vm} was created on {name}", vm = vm.name),
    }
}

/// Says why a node was chosen for a new guest.
pub fn describe_placement(kind: Kind, node: &str, free: impl Display) -> String {
    match kind {
        Kind::Vm => format!(
            "{node} was chosen, because it has the most free memory ({free}) of the nodes that can \
             run this VM"
        ),
        Kind::Container => format!(
            "{node} was chosen, because it has the most free memory ({free}) of the nodes that can \
             run this container"
        ),
    }
}

/// Says that a new guest joins the pool with this `name`.
pub fn describe_pool(kind: Kind, name: &str) -> String {
    match kind {
        Kind::Vm => format!("the VM joins the pool {name}"),
        Kind::Container => format!("the container joins the pool {name}"),
    }
}

/// Says that an image of the catalog is not for this kind of guest.
pub fn describe_wrong_image(kind: Kind, image: &str) -> String {
    match kind {
        Kind::Vm => format!("{image} is the image of a container: add --container"),
        Kind::Container => {
            format!("the catalog has {image} only for VMs: see `peerage image catalog`")
        }
    }
}
