//! The permissions that the imported copy of a Proxmox VE VM gets from its original.

use peerage_types::id::NodeId;

use crate::access_map::Access;
use crate::grant::Grant;
use crate::resource_path::ResourcePath;

/// Returns the grants and deny rules that the guest `uuid` on `node` still lacks. They are those
/// on the guest `vmid` under any of its `hosts`, and those on all Proxmox VE guests of the first.
pub fn inherited_grants(
    access: &Access,
    hosts: &[NodeId],
    vmid: u32,
    node: NodeId,
    uuid: &str,
    now_ms: u64,
) -> Vec<Grant> {
    let engine = peerage_inventory::Engine::of_uuid(uuid);
    let Some(place) = ResourcePath::parse_stored(&format!("/nodes/{node}/guests/{engine}/{uuid}"))
    else {
        return Vec::new();
    };
    let own_paths: Vec<String> =
        hosts.iter().map(|host| format!("/nodes/{host}/guests/pve/{vmid}")).collect();
    let parent = hosts.first().map(|host| format!("/nodes/{host}/guests/pve"));
    // A suspended deny rule is going to return, and a suspended grant may be about to end.
    let current: Vec<&Grant> = access
        .grants()
        .filter(|grant| grant.is_active_at(now_ms) || (grant.forbid && !grant.is_over_at(now_ms)))
        .collect();

    let mut copies: Vec<Grant> = Vec::new();
    for &grant in &current {
        let path = grant.place.as_str();
        let applies = own_paths.iter().any(|own| own == path)
            || (grant.propagate && parent.as_deref() == Some(path));
        if !applies {
            continue;
        }

        let is_copied = current.iter().copied().chain(&copies).any(|other| {
            other.place == place
                && other.to == grant.to
                && other.role == grant.role
                && other.forbid == grant.forbid
                && other.until_ms == grant.until_ms
        });
        if !is_copied {
            copies.push(Grant {
                id: None,
                place: place.clone(),
                propagate: false,
                ..grant.clone()
            });
        }
    }
    copies
}
