//! The images that the forms offer, and the advice for a node without images, storages or networks.

use std::time::Duration;

use futures_util::future::join_all;
use maud::{Markup, html};
use peerage_api::images::{ListImageStorages, ListImages};
use peerage_api::text::url_encoded;
use peerage_api::vms::VmHost;
use peerage_model::access::{Privilege, Resource};
use tokio::time::timeout;

use super::widgets::render_warning;
use crate::menu::Page;
use crate::page::with_inline_code;
use crate::view::View;

/// How many storages are listed at once. Each takes a worker on the node.
const LISTINGS_MAX: usize = 3;

/// How long a form waits for one node or storage.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The images that the user may use on a node, as STORAGE/NAME.
#[derive(Default)]
pub(super) struct ImageOffers {
    pub(super) disks: Vec<String>,
    pub(super) isos: Vec<String>,
    /// A warning for each storage that could not be listed.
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
            let list = match answer {
                Ok(Ok(list)) => list,
                Ok(Err(error)) => {
                    let why = view.render_message(&error.message);
                    offers.add_problem(&html! { ((labels.not_listed)(id)) " " (why) });
                    continue;
                }
                Err(_timed_out) => {
                    offers.add_problem(&html! { ((labels.not_listed)(id)) });
                    continue;
                }
            };
            for image in list.images.iter().filter(|image| image.problem.is_none()) {
                let names = if image.name.is_iso() { &mut offers.isos } else { &mut offers.disks };
                names.push(format!("{id}/{}", image.name));
            }
        }

        offers.storage_links = render_storage_links(view, node, &ids);
        offers
    }

    fn add_problem(&mut self, text: &Markup) {
        self.problems = html! { (self.problems) (render_warning(text)) };
    }

    /// Returns whether every storage could be listed.
    pub(super) fn is_complete(&self) -> bool {
        self.problems.0.is_empty()
    }

    /// Renders the warning that there are no images, with links to where one can be added.
    pub(super) fn no_images_warning(&self, view: &View) -> Markup {
        render_warning(&html! { (view.messages().vms.no_images) (self.storage_links) })
    }
}

/// Renders a link to the content of each storage, or to the Storage page if there is none.
fn render_storage_links(view: &View, node: &str, ids: &[String]) -> Markup {
    let node = url_encoded(node, false);
    html! {
        @for id in ids {
            " "
            a href={ "/storage/" (url_encoded(id, false)) "/content?node=" (node) } { (id) }
        }
        @if ids.is_empty() { (render_link(view, Page::Storage)) }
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

pub(super) fn warning_if_no_storage(view: &View, host: &VmHost) -> Markup {
    let text = html! {
        (with_inline_code(view.messages().vms.no_storages)) (render_link(view, Page::Storage))
    };
    html! { @if host.storages.is_empty() { (render_warning(&text)) } }
}

pub(super) fn warning_if_no_network(view: &View, host: &VmHost) -> Markup {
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
