//! The nodes and images that the forms offer, and what to do where something is missing.

use std::time::Duration;

use futures_util::future::join_all;
use maud::{Markup, html};
use peerage_api::guests::{Engine, GetTree};
use peerage_api::images::{ListImageStorages, ListImages};
use peerage_api::members::MemberState;
use peerage_api::text::url_encoded;
use peerage_api::vms::{GetVmHost, VmHost};
use peerage_model::access::{Privilege, Resource};
use peerage_server::api::NodeOutline;
use tokio::time::timeout;

use super::widgets::render_warning;
use crate::menu::Page;
use crate::page::with_inline_code;
use crate::view::View;

/// Maximum number of nodes that are asked for their free memory, to preselect one.
const CANDIDATES_MAX: usize = 16;

/// How many storages are listed at once. Each takes a worker on the node.
const LISTINGS_MAX: usize = 3;

/// How long a form waits for one node or storage.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the nodes that are online, and on which the user may create VMs.
pub(super) fn eligible_nodes(view: &View) -> impl Iterator<Item = &NodeOutline> {
    view.permitted_nodes().iter().filter(|node| {
        node.state == MemberState::Alive
            && view.denial_reason(Privilege::GuestCreate.on(Resource::Node(&node.id))).is_none()
    })
}

/// Returns the node with the most free memory among those that are best prepared for a VM.
pub(super) async fn preselect_node(view: &View) -> Option<&NodeOutline> {
    let mut nodes: Vec<_> = eligible_nodes(view).collect();
    let fallback = nodes.first().copied();
    if nodes.len() < 2 {
        return fallback;
    }

    // Ask only the nodes that have libvirt and are not in maintenance.
    let mut tree = view.visible_items(GetTree { target: String::new(), bare: true }).await;
    tree.retain(|branch| branch.maintenance.is_none());
    tree.retain(|branch| branch.engines.iter().any(|status| status.engine == Engine::Libvirt));
    nodes.retain(|node| tree.iter().any(|branch| branch.id == node.id));
    nodes.truncate(CANDIDATES_MAX);
    let ask = |node: &&NodeOutline| {
        timeout(ANSWER_TIMEOUT, view.call(GetVmHost { node: node.id.clone() }))
    };
    let answers = join_all(nodes.iter().map(ask)).await;

    let mut candidates: Vec<(&NodeOutline, VmHost)> = Vec::new();
    for (node, answer) in nodes.into_iter().zip(answers) {
        if let Ok(Ok(host)) = answer {
            candidates.push((node, host));
        }
    }
    // Having a storage counts most, then having a network, then the free memory.
    let rank =
        |host: &VmHost| (!host.storages.is_empty(), !host.networks.is_empty(), host.free_memory);
    let best = candidates.into_iter().max_by_key(|(_, host)| rank(host));
    match best {
        Some((node, _)) => Some(node),
        None => fallback,
    }
}

/// The images that the user may use on a node, as STORAGE/NAME.
#[derive(Default)]
pub(super) struct ImageOffers {
    pub(super) disks: Vec<String>,
    pub(super) isos: Vec<String>,
    /// The storages that could not be listed.
    pub(super) problems: Markup,
    /// Where to add an image.
    pub(super) storage_links: Markup,
}

impl ImageOffers {
    /// Lists the storages that are active on the node with this name.
    pub(super) async fn load(view: &View, node: &str) -> Self {
        let labels = &view.messages().vms;
        let ids = usable_storages(view, node).await;

        let mut answers = Vec::new();
        for batch in ids.chunks(LISTINGS_MAX) {
            let lists = batch.iter().map(|id| {
                let request = ListImages { node: Some(node.to_owned()), storage: id.clone() };
                timeout(ANSWER_TIMEOUT, view.call(request))
            });
            answers.extend(join_all(lists).await);
        }

        let mut offers = Self::default();
        for (id, answer) in ids.iter().zip(answers) {
            let Ok(Ok(list)) = answer else {
                let why = html! {
                    ((labels.not_listed)(id))
                    @if let Ok(Err(error)) = &answer { " " (view.render_message(&error.message)) }
                };
                offers.problems = html! { (offers.problems) (render_warning(&why)) };
                continue;
            };
            for image in list.images.iter().filter(|image| image.problem.is_none()) {
                let names = if image.name.is_iso() { &mut offers.isos } else { &mut offers.disks };
                names.push(format!("{id}/{}", image.name));
            }
        }

        offers.storage_links = html! {
            @for id in &ids {
                " "
                a href={
                    "/storage/" (url_encoded(id, false)) "/content?node=" (url_encoded(node, false))
                } { (id) }
            }
            @if ids.is_empty() { (render_link(view, Page::Storage)) }
        };
        offers
    }

    pub(super) fn render_advice(&self, view: &View) -> Markup {
        render_warning(&html! { (view.messages().vms.no_images) (self.storage_links) })
    }
}

/// Returns the IDs of the storages that are active on a node, and that the user may use.
async fn usable_storages(view: &View, node: &str) -> Vec<String> {
    let mut storages = view.visible_items(ListImageStorages {}).await;
    storages.retain(|storage| {
        let path = format!("storage/{}", storage.id);
        storage.nodes.iter().any(|name| name == node)
            && view.denial_reason(Privilege::SettingsUse.on(Resource::Setting(&path))).is_none()
    });
    storages.into_iter().map(|storage| storage.id).collect()
}

pub(super) fn render_storage_advice(view: &View, host: &VmHost) -> Markup {
    let text = html! {
        (with_inline_code(view.messages().vms.no_storages)) (render_link(view, Page::Storage))
    };
    html! { @if host.storages.is_empty() { (render_warning(&text)) } }
}

pub(super) fn render_network_advice(view: &View, host: &VmHost) -> Markup {
    let text = html! {
        (with_inline_code(view.messages().vms.no_networks)) (render_link(view, Page::Network))
    };
    html! { @if host.networks.is_empty() { (render_warning(&text)) } }
}

/// Renders a link to a page, or to the guide if the user may not open that page.
fn render_link(view: &View, page: Page) -> Markup {
    if view.can_open(page) {
        html! { " " a href=(page.path()) { (page.label(view.language)) } }
    } else {
        html! { " " a href="/guide/vms" { (view.messages().shell.guide) } }
    }
}
