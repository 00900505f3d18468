//! Finds the nodes that the web UI shows to a user who may not list the members, and renamed nodes.

use std::collections::BTreeSet;

use peerage_access_proto::{Caller, Policy, Privilege, PrivilegeArea, Resource, decide};
use peerage_api::cluster::members::MemberState;
use peerage_api::target::Target;
use peerage_cluster::roster::{Roster, member_path};
use peerage_crdt::{Field, Replica};

use super::Agent;

/// Maximum number of nodes that are asked for their guests to find those of a user. A larger cluster
/// uses the inventories that this node has already.
const WATCHED_NODES_MAX: usize = 24;

/// The identity and state of a node, which any privilege on that node reveals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeOutline {
    /// The ID, in hexadecimal.
    pub id: String,
    /// The current name.
    pub name: String,
    /// The state.
    pub state: MemberState,
}

impl Agent {
    /// Returns the nodes on which the caller has any privilege, or may see a guest, sorted by name.
    pub fn permitted_nodes(&self, caller: &Caller) -> Vec<NodeOutline> {
        let policy = self.sign_in.rights().policy();
        let privileges = Privilege::all().filter(|privilege| {
            matches!(
                privilege.area(),
                PrivilegeArea::Node | PrivilegeArea::Member | PrivilegeArea::Guest
            )
        });
        let visibility = self.visibility_filter(caller);
        let creates_vms = visibility.is_allowed(Privilege::GuestCreate.on(Resource::Anywhere));
        let nodes = self.matching_nodes(&Target::default()).into_iter();
        let nodes = nodes.map(|node| NodeOutline {
            id: node.id.to_string(),
            name: node.name,
            state: node.state,
        });
        let nodes = Vec::from_iter(nodes.map(|node| {
            let resource = Resource::Node(&node.id);
            let is_permitted = privileges
                .clone()
                .any(|privilege| decide(&policy, caller, privilege.on(resource)).allows())
                || (creates_vms && visibility.may_create_in_pool(&node.id));
            (is_permitted, node)
        }));

        let mut with_guests = BTreeSet::new();
        if nodes.iter().any(|(is_permitted, _)| !is_permitted) {
            with_guests = self.nodes_with_visible_guests(caller, &policy, nodes.len());
        }
        let visible = nodes
            .into_iter()
            .filter(|(is_permitted, node)| *is_permitted || with_guests.contains(&node.id));
        visible.map(|(_, node)| node).collect()
    }

    /// Returns the IDs of the nodes on which the caller may see a guest.
    fn nodes_with_visible_guests(
        &self,
        caller: &Caller,
        policy: &Policy,
        node_count: usize,
    ) -> BTreeSet<String> {
        if node_count <= WATCHED_NODES_MAX {
            let tree = self.cached_tree(caller, &Target::default());
            return tree.into_iter().map(|branch| branch.id).collect();
        }
        let mut nodes = BTreeSet::new();
        for (node, inventory) in self.guests.known_inventories() {
            let node = node.to_string();
            let sees_guest = inventory.guests.iter().any(|guest| {
                let engine = guest.engine.as_str();
                let resource = Resource::Guest { node: &node, engine, key: guest.key() };
                decide(policy, caller, Privilege::GuestAudit.on(resource)).allows()
            });
            if sees_guest {
                nodes.insert(node);
            }
        }
        nodes
    }

    /// Returns the IDs of the nodes that joined with an invitation, without checking any privilege.
    pub fn nodes_admitted_with(&self, invite: &str) -> BTreeSet<String> {
        let Some(membership) = self.node.membership() else { return BTreeSet::new() };
        let Ok(invite) = invite.parse() else { return BTreeSet::new() };
        membership.roster().admitted_with(&invite).map(|id| id.to_string()).collect()
    }

    /// Returns the ID of the member that last had this name, as far as the history reaches. Returns
    /// `None` if a member has the name now, or the caller may not see the member.
    pub async fn find_renamed_node(&self, caller: &Caller, name: &str) -> Option<String> {
        let membership = self.node.membership()?;
        let roster = membership.roster();
        let name = name.to_owned();
        if roster.all().any(|member| member.name.eq_ignore_ascii_case(&name)) {
            return None;
        }
        let id =
            membership.replica.read(move |replica| last_holder_of_name(replica, &roster, &name));
        let id = id.await.ok()??;
        self.permitted_nodes(caller).iter().any(|node| node.id == id).then_some(id)
    }
}

fn last_holder_of_name(replica: &Replica, roster: &Roster, name: &str) -> Option<String> {
    let field = Field::named("name").ok()?;
    let named = roster.current().filter_map(|member| {
        let changes =
            replica.document(&member_path(&member.id))?.history().map(|(change, _)| change);
        let namings = changes.filter(|change| {
            let given = change.set.get(&field).and_then(|value| value.as_str());
            given.is_some_and(|given| given.eq_ignore_ascii_case(name))
        });
        let last_named = namings.map(|change| change.stamp()).max()?;
        Some((last_named, member.id))
    });
    named.max().map(|(_, id)| id.to_string())
}
