//! The resource tree in the sidebar: the Data Center, its nodes with their guests, and its storages.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Markup, html};
use peerage_api::cluster::members::{Member, MemberState};
use peerage_api::guests::migration::MIGRATING_STATUS;
use peerage_api::guests::{Branch, Guest};
use peerage_api::target::Target;
use peerage_api::text::url_encoded;
use peerage_server::api::NodeOutline;

use super::icons::{Icon, render_logo};
use super::state::{
    guest_state_class, guest_url, is_template, member_state_class, migration_duplicates,
    render_state_icon,
};
use super::view::View;
use crate::widgets::table::SortKey;

/// Cluster size above which the sidebar tree is compacted: adjacent healthy members are collapsed
/// into one entry, and only the current node lists its guests.
const COLLAPSE_THRESHOLD: usize = 24;

/// Minimum number of adjacent healthy members that are collapsed into one entry.
const RUN_MIN: usize = 4;

/// Maximum total number of guests up to which every node in the tree lists its guests.
const OPEN_MAX: usize = 100;

/// Maximum number of guests listed per node.
const GUESTS_MAX: usize = 30;

/// Maximum number of storages in the tree.
const STORAGES_MAX: usize = 20;

enum SidebarEntry<'m> {
    /// One member.
    Leaf(&'m NodeOutline),
    /// Adjacent healthy members, collapsed into one entry.
    Run(&'m [&'m NodeOutline]),
}

/// The data from which the tree of one page is rendered.
struct Tree<'t> {
    view: &'t View,
    /// The id of the member that the page is about.
    current: Option<&'t str>,
    /// The members that the user may see in full, by id.
    members: BTreeMap<&'t str, &'t Member>,
    /// The guests of the expanded nodes, by node id.
    open: BTreeMap<&'t str, &'t [Guest]>,
    /// The second copies of migrating VMs, which are left out.
    duplicates: Vec<&'t Guest>,
}

impl View {
    /// Renders the tree. `current` is the id of the member that the page is about.
    pub(super) fn render_sidebar_tree(&self, current: Option<&str>) -> Markup {
        let labels = &self.messages().shell;
        let count = self.permitted_nodes().len();
        let branches = self.branches.get_or_init(|| self.cached_branches(current, count));
        let is_small = count <= COLLAPSE_THRESHOLD
            && branches.iter().map(|branch| branch.guests.len()).sum::<usize>() <= OPEN_MAX;
        let open = branches.iter().filter(|branch| is_small || current == Some(&branch.id));
        let open = open
            .filter(|branch| self.permitted_nodes().iter().any(|member| member.id == branch.id));
        let tree = Tree {
            view: self,
            current,
            members: self.current_members().map(|member| (member.id.as_str(), member)).collect(),
            duplicates: migration_duplicates(open.clone().flat_map(|branch| &branch.guests)),
            open: open.map(|branch| (branch.id.as_str(), &branch.guests[..])).collect(),
        };
        // A node that runs in a listed guest appears below that guest instead.
        let shown = tree.open.values().flat_map(|guests| guests.iter().take(GUESTS_MAX));
        let nested: BTreeSet<&str> = shown.filter_map(|guest| guest.member.as_deref()).collect();
        let mut members = Vec::from_iter(self.permitted_nodes());
        members.retain(|member| !nested.contains(&*member.name));
        members.sort_by_cached_key(|member| SortKey::text(&member.name));
        let entries = group_entries(&members, |member| {
            member.state == MemberState::Alive
                && tree.members.get(&*member.id).is_none_or(|details| details.maintenance.is_none())
                && current != Some(&member.id)
        });
        html! {
            nav.tree #tree popover aria-label=(labels.tree) {
                input.js-only type="search" placeholder=(labels.filter_tree)
                    aria-label=(labels.filter_tree) data-filters="branches";
                ul {
                    li {
                        a href="/" aria-current=[(current.is_none() && self.current_storage().is_none()).then_some("true")] {
                            (render_logo())
                            span { (labels.datacenter) }
                            small { (count) }
                        }
                        ul #branches {
                            @for entry in entries {
                                @match entry {
                                    SidebarEntry::Leaf(member) => (tree.render_node(member)),
                                    SidebarEntry::Run(run) => (tree.render_run(run)),
                                }
                            }
                            (self.render_tree_storages())
                            (self.render_pool_branches(branches))
                        }
                    }
                }
            }
            // The script fills this with the menu of the guest that is right-clicked.
            div.context-menu #context-menu popover data-keep role="dialog" aria-label=(self.messages().lists.actions) {}
        }
    }

    /// Returns the ID of the storage that the page is about, as it is in the URL.
    fn current_storage(&self) -> Option<&str> {
        Some(self.current_path().strip_prefix("/storage/")?.split_once('/')?.0)
    }

    fn render_tree_storages(&self) -> Markup {
        html! {
            @for (id, _) in self.storages().take(STORAGES_MAX) {
                @let segment = url_encoded(id, false);
                @let is_here = self.current_storage() == Some(&segment);
                li.storage data-key={ "storage-" (id) } {
                    a href={ "/storage/" (segment) "/summary" } aria-current=[is_here.then_some("true")] {
                        (Icon::STORAGE)
                        span { (id) }
                        span.vh { " " (self.messages().shell.storage) }
                    }
                }
            }
        }
    }

    /// Returns the cached guests for the tree. Never waits for other nodes.
    fn cached_branches(&self, current: Option<&str>, node_count: usize) -> Vec<Branch> {
        let target = match current {
            _ if (1..=COLLAPSE_THRESHOLD).contains(&node_count) => {
                let names =
                    Vec::from_iter(self.permitted_nodes().iter().map(|node| node.name.as_str()));
                Some(Target::of_guests(&format!("node:{}", names.join(","))).unwrap_or_default())
            }
            current => current.and_then(|id| Target::of_guests(&format!("node:{id}")).ok()),
        };
        let (Some(caller), Some(target)) = (self.caller(), target) else { return Vec::new() };
        self.agent.cached_tree(caller, &target)
    }
}

impl Tree<'_> {
    fn render_run(&self, run: &[&NodeOutline]) -> Markup {
        let labels = &self.view.messages().shell;
        html! {
            li.fold data-key={ "run-" (run[0].id) } {
                details {
                    summary {
                        (render_state_icon(&MemberState::Alive))
                        span { (run[0].name) " – " (run[run.len() - 1].name) }
                        small { ((labels.alive_more)(run.len())) }
                    }
                    ul { @for member in run { (self.render_node(member)) } }
                }
            }
        }
    }

    fn render_node(&self, member: &NodeOutline) -> Markup {
        let view = self.view;
        let guests = self.open.get(&*member.id).copied().unwrap_or_default();
        let details = self.members.get(&*member.id);
        let is_here = self.current == Some(&member.id) && !view.current_url.starts_with("/guests/");
        html! {
            li data-key=(member.id) {
                a href={ "/nodes/" (member.id) } aria-current=[is_here.then_some("true")] {
                    i.g.(member_state_class(&member.state)) role="img" aria-label=(view.state_label(&member.state)) {}
                    span { (member.name) }
                    @if details.is_some_and(|details| details.maintenance.is_some()) {
                        small { (view.messages().guests.maintenance) }
                    } @else if member.state != MemberState::Alive {
                        small.(if member.state == MemberState::Down { "bad-t" } else { "warn-t" }) {
                            (view.state_label(&member.state))
                        }
                    } @else if let Some(summary) = details.and_then(|details| details.guests).filter(|_| guests.is_empty()) {
                        small title=(view.messages().guests.guests) { (summary.vms + summary.containers) }
                    }
                }
                @if !guests.is_empty() {
                    ul.guests {
                        @for guest in guests.iter().take(GUESTS_MAX) {
                            @if !self.duplicates.contains(&guest) { (self.render_guest(guest)) }
                        }
                        @if guests.len() > GUESTS_MAX {
                            li { a.soft href={ "/guests?q=node:" (member.name) } { ((view.messages().guests.more)(guests.len() - GUESTS_MAX)) } }
                        }
                    }
                }
            }
        }
    }

    fn render_guest(&self, guest: &Guest) -> Markup {
        let view = self.view;
        let page = guest_url(guest);
        let (icon, kind) = view.guest_kind(guest);
        let is_migrating = guest.engine_state == MIGRATING_STATUS;
        let glyph = if guest.age_s.is_some() { "stale" } else { guest_state_class(guest.state) };

        // The path of a guest's page is /guests/NODE/ENGINE/KEY/TAB. After a migration it still has
        // the former node.
        let path = Vec::from_iter(view.current_path().split('/').skip(1));
        let (shown_guest, tab) = match path[..] {
            ["guests", _, engine, key, ref rest @ ..] => (Some((engine, key)), rest.first()),
            _ => (None, None),
        };
        let is_here = self.current == Some(&guest.node_id)
            && shown_guest == Some((guest.engine.as_str(), &url_encoded(&guest.key, false)));
        // The link to another guest keeps the open tab, if that guest has it.
        let mut url = page.clone();
        if !is_here && let Some(tab) = tab {
            let tabs = view.guest_tabs(guest);
            if tabs.iter().any(|(segment, .., is_shown)| segment == tab && *is_shown) {
                url = format!("{page}/{tab}");
            }
        }
        html! {
            li data-key=(page) {
                a href=(url) data-menu={ (page) "/menu" } aria-current=[is_here.then_some("true")] {
                    span.kind role="img" aria-label=(kind) title=(kind) { (icon) }
                    span { (guest.name) }
                    small {
                        @if let Some(age_s) = guest.age_s {
                            (view.render_age(age_s)) (view.messages().shell.ago)
                        } @else if is_migrating {
                            (view.messages().migration.migrating)
                        } @else if !guest.is_manageable() {
                            (guest.engine)
                        }
                    }
                    @if !is_template(guest) {
                        i.g.(glyph) role="img" aria-label=(view.guest_state_label(guest.state)) {}
                    }
                }
                @if let Some(nested) = view.permitted_nodes().iter().find(|member| Some(&member.name) == guest.member.as_ref()) {
                    ul.inside { (self.render_node(nested)) }
                }
            }
        }
    }
}

/// Splits the members into tree entries. In a large cluster, runs of healthy members are collapsed.
fn group_entries<'m>(
    members: &'m [&'m NodeOutline],
    is_healthy: impl Fn(&NodeOutline) -> bool,
) -> Vec<SidebarEntry<'m>> {
    if members.len() <= COLLAPSE_THRESHOLD {
        return members.iter().map(|member| SidebarEntry::Leaf(member)).collect();
    }
    let runs = members.chunk_by(|a, b| is_healthy(a) && is_healthy(b));
    let mut entries = Vec::new();
    for run in runs {
        match run.len() {
            RUN_MIN.. => entries.push(SidebarEntry::Run(run)),
            _ => entries.extend(run.iter().map(|member| SidebarEntry::Leaf(member))),
        }
    }
    entries
}
