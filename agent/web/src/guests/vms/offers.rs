//! The images that the forms offer, and the advice for a node without images, storages or networks.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use maud::{Markup, html};
use peerage_access_proto::{Privilege, Resource};
use peerage_api::guests::Kind;
use peerage_api::guests::images::catalog::{CatalogEntry, entries_for};
use peerage_api::guests::images::{Image, ImageList, ImageStorage, ListImageStorages, ListImages};
use peerage_api::guests::vms::VmHost;
use peerage_api::text::url_encoded;
use tokio::time::timeout;

use super::widgets::{render_advice, render_warning};
use crate::menu::Page;
use crate::page::with_inline_code;
use crate::view::View;
use crate::widgets::setup::render_network_remedy;

/// How many storages are listed at once. Each takes a worker on the node.
const LISTINGS_MAX: usize = 3;

/// How many lists of other nodes are searched for images to copy.
const OTHER_NODES_MAX: usize = 8;

/// How long a form waits for one node or storage.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The images that the user may use on a node, as STORAGE/NAME.
#[derive(Default)]
pub(super) struct ImageOffers {
    /// The disk images, or those of containers.
    pub(super) disks: Vec<String>,
    pub(super) isos: Vec<String>,
    /// The images of the catalog that the node lacks, if the user may have it download them.
    pub(super) downloads: Vec<&'static CatalogEntry>,
    /// A message for each storage that could not be listed.
    problems: Vec<Markup>,
    /// Links to the pages on which the user can add an image.
    pub(super) storage_links: Markup,
}

impl ImageOffers {
    /// Fetches the images for a kind of guest from all usable storages of the node with this name.
    pub(super) async fn load(view: &View, node: &str, kind: Kind) -> Self {
        let usable = usable_storages(view, node).await;
        let storages: Vec<String> = usable.iter().map(|storage| storage.id.clone()).collect();

        let own_listings = async {
            let mut listings = Vec::new();
            for batch in storages.chunks(LISTINGS_MAX) {
                let requests = batch.iter().map(|storage| list_images(view, node, storage));
                listings.extend(join_all(requests).await);
            }
            listings
        };
        let (listings, to_copy) =
            tokio::join!(own_listings, list_images_to_copy(view, node, &usable));

        let mut offers = Self::default();
        for (storage, listing) in storages.iter().zip(listings) {
            match listing {
                Ok(list) => offers.add_usable_images(storage, list.for_kind(kind)),
                Err(message) => offers.problems.push(message),
            }
        }
        for list in to_copy {
            offers.add_usable_images(&list.location.storage, list.for_kind(kind));
        }
        let may_download = storages.iter().any(|id| may_add_images(view, id));
        if may_download {
            for entry in entries_for(kind) {
                let suffix = format!("/{}", entry.stored_name());
                if !offers.disks.iter().any(|image| image.ends_with(&suffix)) {
                    offers.downloads.push(entry);
                }
            }
        }
        offers.storage_links = render_storage_links(view, node, &storages);
        offers
    }

    fn add_usable_images(&mut self, storage: &str, images: &[Image]) {
        for image in images.iter().filter(|image| image.problem.is_none()) {
            let names = if image.name.is_iso() { &mut self.isos } else { &mut self.disks };
            let name = format!("{storage}/{}", image.name);
            if !names.contains(&name) {
                names.push(name);
            }
        }
    }

    /// Returns the image that Create VM preselects: the only stored one, or the first of the catalog
    /// if there is none.
    pub(super) fn default_image(&self) -> Option<&str> {
        match (self.disks.as_slice(), self.isos.as_slice()) {
            ([only], []) | ([], [only]) => Some(only),
            ([], []) if self.is_complete() => self.downloads.first().map(|entry| entry.name),
            _ => None,
        }
    }

    pub(super) fn render_problems(&self) -> Markup {
        html! { @for message in &self.problems { (render_warning(message)) } }
    }

    /// Returns whether every storage could be listed.
    pub(super) fn is_complete(&self) -> bool {
        self.problems.is_empty()
    }

    /// Renders the warning that there are no images, with links to where one can be added.
    pub(super) fn no_images_warning(&self, view: &View) -> Markup {
        if !may_use_all(view, "storage") {
            return render_warning(&with_inline_code(view.messages().pools.no_usable_images));
        }
        render_warning(&html! { (view.messages().vms.no_images) (self.storage_links) })
    }
}

/// Returns those of these nodes that have an image which the user may use. A shared storage is
/// listed once, and only the first few storages are listed at all.
pub(super) async fn nodes_with_images(view: &View, nodes: &[&str], kind: Kind) -> BTreeSet<String> {
    let mut storages = view.visible_items(ListImageStorages {}).await;
    storages.retain(|storage| may_use_all(view, &format!("storage/{}", storage.id)));
    storages.truncate(LISTINGS_MAX);

    // Each entry is a storage, and nodes that see the same images on it.
    let mut places: Vec<(&str, Vec<&str>)> = Vec::new();
    for storage in &storages {
        let mut active = nodes.to_vec();
        active.retain(|node| storage.nodes.iter().any(|name| name == node));
        if !storage.shared {
            places.extend(active.into_iter().map(|node| (storage.id.as_str(), vec![node])));
        } else if !active.is_empty() {
            places.push((storage.id.as_str(), active));
        }
    }
    let requests = places.iter().map(|(storage, nodes)| list_images(view, nodes[0], storage));
    let listings = join_all(requests).await;

    let mut found = BTreeSet::new();
    for ((_, nodes), listing) in places.into_iter().zip(listings) {
        let Ok(list) = listing else { continue };
        if list.for_kind(kind).iter().any(|image| image.problem.is_none()) {
            found.extend(nodes.into_iter().map(str::to_owned));
        }
    }
    found
}

/// Lists the images that the node would copy from others. Only the first few of those are asked.
async fn list_images_to_copy(view: &View, node: &str, storages: &[ImageStorage]) -> Vec<ImageList> {
    let mut requests = Vec::new();
    for storage in storages {
        if !storage.shared && may_add_images(view, &storage.id) {
            let others = storage.nodes.iter().filter(|other| *other != node);
            requests.extend(others.map(|other| list_images(view, other, &storage.id)));
        }
    }
    requests.truncate(OTHER_NODES_MAX);
    // Another node's problem is no reason for a warning on this node's form.
    join_all(requests).await.into_iter().flatten().collect()
}

/// Lists the images on one storage. The error is a message for the user.
async fn list_images(view: &View, node: &str, storage: &str) -> Result<ImageList, Markup> {
    let request = ListImages { node: Some(node.to_owned()), storage: storage.to_owned() };
    let not_listed = (view.messages().vms.not_listed)(storage);
    match timeout(ANSWER_TIMEOUT, view.call(request)).await {
        Ok(Ok(list)) => Ok(list),
        Ok(Err(error)) => Err(html! { (not_listed) " " (view.render_message(&error.message)) }),
        Err(_timed_out) => Err(html! { (not_listed) }),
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

fn may_add_images(view: &View, storage: &str) -> bool {
    let path = format!("storage/{storage}");
    view.is_allowed(Privilege::SettingsImages.on(Resource::Setting(&path)))
}

/// Returns the storages that are active on a node, and that the user may use.
async fn usable_storages(view: &View, node: &str) -> Vec<ImageStorage> {
    let mut storages = view.visible_items(ListImageStorages {}).await;
    storages.retain(|storage| {
        let path = format!("storage/{}", storage.id);
        storage.nodes.iter().any(|name| name == node)
            && view.is_allowed(Privilege::SettingsUse.on(Resource::Setting(&path)))
    });
    storages
}

pub(super) fn warning_if_no_storage(view: &View, host: &VmHost) -> Markup {
    let labels = &view.messages().vms;
    if !host.storages.is_empty() {
        return Markup::default();
    }
    if !may_use_all(view, "storage") {
        return render_warning(&with_inline_code(labels.no_usable_storages));
    }
    render_warning(
        &html! { (with_inline_code(labels.no_storages)) (render_link(view, Page::Storage)) },
    )
}

pub(super) fn warning_if_no_network(view: &View, host: &VmHost) -> Markup {
    let labels = &view.messages().vms;
    if !host.networks.is_empty() {
        return Markup::default();
    }
    if !may_use_all(view, "network") {
        return render_warning(&with_inline_code(labels.no_usable_networks));
    }
    render_advice(&html! { p { b { (labels.no_networks) } } (render_network_remedy(view)) })
}

/// Returns whether the user may use all documents of a section, and so lacks no privilege for it.
fn may_use_all(view: &View, section: &str) -> bool {
    view.is_allowed(Privilege::SettingsUse.on(Resource::Setting(section)))
}

/// Renders a link to a page, or to the guide if the user may not open that page.
fn render_link(view: &View, page: Page) -> Markup {
    if view.can_open(page) {
        html! { " " a href=(page.path()) { (page.label(view.language)) } }
    } else {
        html! { " " a href="/guide/vms" { (view.messages().shell.guide) } }
    }
}
