//! Decides whether another VM conflicts with a VM of this node.

use peerage_inventory::{Engine, Guest, Health, Inventory};

use crate::vm::names::VmId;

/// Returns whether another node's inventory has the VM too, outside of a migration.
pub fn is_duplicate(vm: &Guest, other_node: &Inventory) -> bool {
    let Some(other) = find_current(other_node, &vm.id) else { return false };
    !vm.is_migrating() && !other.is_migrating()
}

/// Returns whether the VM `copy` runs on the node with this inventory.
pub fn is_running_copy(copy: &VmId, inventory: &Inventory) -> bool {
    find_current(inventory, copy.as_str()).is_some_and(|guest| !guest.state.is_off())
}

/// Finds a guest, unless its engine does not answer: the inventory then has guests that may be gone.
fn find_current<'i>(inventory: &'i Inventory, uuid: &str) -> Option<&'i Guest> {
    let guest = &inventory.guests[inventory.position(Engine::of_uuid(uuid), uuid)?];
    let health = inventory.status(guest.source())?.health;
    matches!(health, Health::Ok | Health::Slow).then_some(guest)
}
