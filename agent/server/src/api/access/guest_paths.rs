//! Lets a permission's path name a guest by its name. The stored path has its key, such as a VM's
//! UUID, so the permission survives a rename and never passes to a namesake.

use peerage_access_proto::Caller;
use peerage_api::guests::Guest;
use peerage_api::guests::vms::VmId;
use peerage_api::target::Target;
use peerage_inventory::Engine;

use crate::api::Agent;

impl Agent {
    /// Replaces `NAME` or `ENGINE/NAME` after `/nodes/NODE/guests/` by the guest's engine and key. Any
    /// other path stays as it is, as does a name that several guests or no visible one has.
    pub(super) async fn resolve_guest_path(&self, caller: &Caller, path: String) -> String {
        let segments: Vec<&str> = path.trim().trim_end_matches('/').split('/').collect();
        let (node, engine, name) = match segments[..] {
            ["", "nodes", node, "guests", name] if !is_engine(name) => (node, None, name),
            ["", "nodes", node, "guests", engine, name] => (node, Some(engine), name),
            _ => return path,
        };
        let Ok(node_id) = self.resolve_node_id(node) else { return path };
        let Ok(target) = Target::of_guests(&format!("node:{node_id}")) else { return path };

        let mut guests = self.visible_guests(caller, &target).await;
        guests.retain(|guest| engine.is_none_or(|engine| guest.engine.as_str() == engine));
        // A key is never mistaken for the name of another guest.
        let mut matches: Vec<&Guest> = guests.iter().filter(|guest| guest.key == name).collect();
        if matches.is_empty() && !is_key_of_vm(engine, name) {
            matches = guests.iter().filter(|guest| guest.name == name).collect();
        }
        match matches[..] {
            [guest] => format!("/nodes/{node}/guests/{}/{}", guest.engine, guest.key),
            _ => path,
        }
    }

    /// Applies [`resolve_guest_path`](Self::resolve_guest_path) to a token's scope.
    pub(super) async fn resolve_guest_scope(&self, caller: &Caller, scope: String) -> String {
        let Some((role, path)) = scope.split_once("@/") else { return scope };
        format!("{role}@{}", self.resolve_guest_path(caller, format!("/{path}")).await)
    }
}

fn is_engine(text: &str) -> bool {
    Engine::ALL.iter().any(|engine| engine.as_str() == text)
}

/// Returns whether `text` is a UUID or a VMID, which may belong to a VM that is not listed now.
fn is_key_of_vm(engine: Option<&str>, text: &str) -> bool {
    let is_vmid = engine == Some(Engine::Pve.as_str()) && text.parse::<u32>().is_ok();
    is_vmid || text.parse::<VmId>().is_ok()
}
