//! The choice of a new VM's pool.

use maud::Markup;
use peerage_access_proto::{Privilege, Resource};

use super::Widgets;
use super::choices::Choices;
use crate::view::View;

impl View {
    /// Returns whether the user may create a VM on this node, in a pool or outside of all.
    pub(crate) fn can_create_vm_on(&self, node: &str) -> bool {
        self.can_create_vm_without_pool(node) || !self.pools_for_new_vms(node).is_empty()
    }

    fn can_create_vm_without_pool(&self, node: &str) -> bool {
        self.is_allowed(Privilege::GuestCreate.on(Resource::Node(node)))
    }

    fn pools_for_new_vms(&self, node: &str) -> Vec<String> {
        let Ok(caller) = &self.request_context.who else { return Vec::new() };
        self.agent.pool_names_for_new_vms(caller, node)
    }
}

impl Widgets<'_> {
    /// Renders the field `pool` for a VM on `node`, if there is a pool to choose. Only a user who
    /// needs no pool is offered none.
    pub(crate) fn pool_select(&self, node: &str) -> Markup {
        let mut choices = Choices::default();
        if self.view.can_create_vm_without_pool(node) {
            choices = Choices::blank(self.view.messages().pools.no_pool);
        }
        self.render_pool_field(node, choices)
    }

    /// Like [`pool_select`](Self::pool_select), but the first choice leaves the pool to the node.
    pub(crate) fn pool_select_with_default(&self, node: &str, label: &str) -> Markup {
        self.render_pool_field(node, Choices::blank(label))
    }

    fn render_pool_field(&self, node: &str, choices: Choices) -> Markup {
        let labels = &self.view.messages().pools;
        let names = self.view.pools_for_new_vms(node);
        if names.is_empty() {
            return Markup::default();
        }
        self.field("pool", labels.pool).help(labels.pool_help).select(&choices.names(&names))
    }
}
