//! The pools in the sidebar's tree, below the nodes.

use maud::{Markup, html};
use peerage_api::access::pools::{Pool, PoolGuest};
use peerage_api::guests::{Branch, Guest};
use peerage_api::text::url_encoded;

use crate::icons::Icon;
use crate::menu::Page;
use crate::state::guest_state_class;
use crate::view::View;

/// Maximum number of pools in the tree, and of guests below the open one.
const ENTRIES_MAX: usize = 30;

/// Returns the address of a pool's page.
pub(crate) fn pool_url(id: &str) -> String {
    format!("{}/{}", Page::Pools.path(), url_encoded(id, false))
}

/// Returns the address of the page of a guest in a pool.
pub(crate) fn member_url(guest: &PoolGuest) -> String {
    format!("/guests/{}/{}/{}", guest.node_id, guest.engine, url_encoded(&guest.key, false))
}

impl View {
    /// Renders a list item for each pool. Only the pool of this page lists its guests, since the nodes
    /// list them too.
    pub(crate) fn render_pool_branches(&self, branches: &[Branch]) -> Markup {
        let Ok(caller) = &self.request_context.who else { return Markup::default() };
        let pools = self.agent.pools_of_tree(caller, branches);
        html! {
            @for pool in pools.iter().take(ENTRIES_MAX) { (self.render_pool_branch(pool)) }
            @if pools.len() > ENTRIES_MAX {
                li {
                    a.soft href=(Page::Pools.path()) {
                        ((self.messages().guests.more)(pools.len() - ENTRIES_MAX))
                    }
                }
            }
        }
    }

    /// Renders the entry of a description list with a guest's pool, if the user may see one.
    pub(crate) fn render_pool_of(&self, guest: &Guest) -> Markup {
        let Ok(caller) = &self.request_context.who else { return Markup::default() };
        let Ok(node) = guest.node_id.parse() else { return Markup::default() };
        let access = self.agent.sign_in().rights().policy().access;
        let pools = access.pools_of(node, guest.engine, &guest.key);
        // `sure` is the pool on which all concurrent writes agree.
        let Some(id) = pools.sure.map(|id| id.to_string()) else { return Markup::default() };
        // Only the names of the pools are needed, so no guests are passed.
        let visible = self.agent.pools_of_tree(caller, &[]);
        html! {
            @if let Some(pool) = visible.iter().find(|pool| pool.id == id) {
                dt { (self.messages().pools.pool) }
                dd #guest-pool { a.named href=(pool_url(&id)) { (pool.name) } }
            }
        }
    }

    fn render_pool_branch(&self, pool: &Pool) -> Markup {
        let url = pool_url(&pool.id);
        let is_open = self.current_path() == url;
        // A guest has no name if no node lists it.
        let listed: Vec<_> = pool.guests.iter().filter(|guest| guest.name.is_some()).collect();
        html! {
            li data-key=(url) {
                a href=(url) aria-current=[is_open.then_some("true")] {
                    (Icon::POOL)
                    span.vh { (self.messages().pools.pool) " " }
                    span { (pool.name) }
                    small title=(self.messages().guests.guests) { (pool.guests.len()) }
                }
                @if is_open && !listed.is_empty() {
                    ul.guests {
                        @for guest in listed.into_iter().take(ENTRIES_MAX) {
                            (self.render_pool_leaf(guest))
                        }
                    }
                }
            }
        }
    }

    fn render_pool_leaf(&self, guest: &PoolGuest) -> Markup {
        let url = member_url(guest);
        html! {
            li data-key={ "pooled-" (url) } {
                a href=(url) {
                    i.g.(guest_state_class(guest.state)) role="img"
                        aria-label=(self.guest_state_label(guest.state)) {}
                    span { (guest.label()) }
                    small { (guest.node) }
                }
            }
        }
    }
}
