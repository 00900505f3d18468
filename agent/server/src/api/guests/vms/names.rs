//! Checks that the name of a new VM is unused in the cluster, for a create, a clone or a restore.
//!
//! There is no registry of names. The check searches the nodes' inventories: their lists of guests,
//! which this node fetches and caches.

use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::cluster::members::MemberState;
use peerage_inventory::{Engine, is_container_uuid};
use peerage_types::id::NodeId;

use crate::api::Agent;
use crate::api::failure::refused_error;

impl Agent {
    /// Refuses the name of a VM or a container on any node that answers. This is no lock: two nodes can
    /// still create the same name at once, and their VMs then differ by node or UUID.
    pub(super) async fn check_vm_name(&self, caller: &Caller, name: &str) -> ApiResult<()> {
        let mut nodes = self.all_nodes();
        nodes.retain(|node| node.state == MemberState::Alive);
        let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
        let Some((holder, _)) = self.find_vm_named(&ids, name).await else { return Ok(()) };
        // That VM may just have been removed, so refresh its node's inventory and look again.
        self.guests.refresh(holder);
        let Some((holder, key)) = self.find_vm_named(&ids, name).await else { return Ok(()) };

        let visibility = self.visibility_filter(caller);
        let is_visible =
            visibility.may_audit_guest(&holder.to_string(), Engine::of_uuid(&key), &key);
        let message = match nodes.iter().find(|node| node.id == holder) {
            Some(node) if is_visible && is_container_uuid(&key) => {
                format!("{} already has a container named {name}", node.name)
            }
            Some(node) if is_visible => format!("{} already has a VM named {name}", node.name),
            _ => format!("the name {name} belongs to another VM"),
        };
        Err(refused_error(message).hint("choose another name").at("name"))
    }

    /// Returns the node and the ID of a guest with this name. Ignores stale inventories.
    async fn find_vm_named(&self, nodes: &[NodeId], name: &str) -> Option<(NodeId, String)> {
        let guests_by_node = self.guests.fetch_guests(nodes).await;
        for (node, node_guests) in guests_by_node.iter().filter(|(_, known)| known.age.is_none()) {
            for guest in &node_guests.inventory.guests {
                if guest.is_manageable() && guest.name.eq_ignore_ascii_case(name) {
                    return Some((*node, guest.id.clone()));
                }
            }
        }
        None
    }
}
